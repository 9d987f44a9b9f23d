package uplink

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

// recordInterval is the shortest uplink.status.every.
const recordInterval = 5 * time.Second

// A statusCloud is a namespace with retention, in which the role "device" may only produce.
type statusCloud struct {
	*harness.Pulsar
	t         *testing.T
	namespace string
	topic     string // for status records
}

func newStatusCloud(t *testing.T) *statusCloud {
	t.Parallel()
	c := &statusCloud{
		Pulsar:    harness.FindPulsar(t),
		t:         t,
		namespace: fmt.Sprint("public/status-", time.Now().UnixNano()),
	}
	c.topic = c.namespace + "/wayside.status"
	c.admin("PUT", "namespaces/"+c.namespace, "{}")
	c.admin("POST", "namespaces/"+c.namespace+"/retention", `{"retentionTimeInMinutes":60,"retentionSizeInMB":10}`)
	c.admin("POST", "namespaces/"+c.namespace+"/permissions/device", `["produce"]`)

	return c
}

func (c *statusCloud) admin(method, path, body string) string {
	c.t.Helper()
	return c.Request(c.t, method, "/admin/v2/"+path, body)
}

// token returns the setting for a token of the role "device".
func (c *statusCloud) token(life time.Duration) string {
	key, err := os.ReadFile(filepath.Join(harness.Env(c.t, "WAYSIDE_PULSAR_KEYS"), "secret"))
	harness.Must(c.t, err)
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." +
		encode(fmt.Appendf(nil, `{"sub":"device","exp":%d}`, time.Now().Add(life).Unix()))
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))

	return "uplink.auth.token_file=" + harness.TempFile(c.t, []byte(text+"."+encode(mac.Sum(nil))))
}

// start starts a device. settings replace those with the same key.
func (c *statusCloud) start(id string, settings ...string) *harness.Broker {
	for _, s := range []string{
		"edge.id=" + id, "uplink.url=" + c.URL, c.token(365 * 24 * time.Hour), "uplink.status.to=" + c.topic,
		fmt.Sprint("uplink.status.every=", recordInterval),
	} {
		key, _, _ := strings.Cut(s, "=")
		if !slices.ContainsFunc(settings, func(own string) bool { return strings.HasPrefix(own, key+"=") }) {
			settings = append(settings, s)
		}
	}

	return harness.StartBroker(c.t, c.t.TempDir(), harness.Set(settings...)...)
}

func (c *statusCloud) fleet(flags ...string) harness.Result {
	return harness.Run(c.t, append([]string{"fleet", "--url", c.URL, c.topic}, flags...)...)
}

// await polls slowly, because each check takes a process or a request.
func (c *statusCloud) await(what string, is func() bool) {
	c.t.Helper()

	for deadline := time.Now().Add(2 * time.Minute); !is(); time.Sleep(500 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting for %s; wayside fleet: %+v", what, c.fleet())
		}
	}
}

func (c *statusCloud) awaitRecords(b *harness.Broker, n int64) {
	c.t.Helper()
	c.await(fmt.Sprint(n, " records"), func() bool { return b.UplinkStatus().Records.Sent >= n })
}

func TestCloudFleetNamesTheUnhealthyDevices(t *testing.T) {
	c := newStatusCloud(t)
	c.fleet().Want(t, harness.ExitFailed, "", "topic not found")
	c.admin("PUT", "persistent/"+c.topic+"/partitions", "3")
	c.fleet().Want(t, harness.ExitFailed, "0 gateways", "no status records")

	killed := c.start("killed")
	stopped := c.start("stopped", "uplink.status.every=15m")
	c.start("fine")
	c.start("expiring", c.token(50*time.Hour))
	full := c.start("full", "storage.quota=1MiB", `uplink.routes=[{from: in, to: public/missing/out}]`)
	p := harness.NewProducer(t, full.Client(), pulsar.ProducerOptions{
		Topic:           "in",
		DisableBatching: true,
		SendTimeout:     time.Second,
	})

	for range 20 {
		p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: make([]byte, 100<<10)},
			func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
	}

	foreign := harness.NewProducer(t, harness.NewClient(t, c.URL), pulsar.ProducerOptions{Topic: c.topic})
	_, err := foreign.Send(t.Context(), &pulsar.ProducerMessage{Key: "other", Payload: []byte("\x1b[2J")})
	harness.Must(t, err)
	c.awaitRecords(killed, 1)
	killed.Kill()
	stopped.Stop()

	want := [][]string{
		{"killed", "silent"},
		{"full", "critical", "cloud refuses it"},
		{"expiring", "warning", "credential expires in 2d"},
		{"stopped ", " stopped"},
		{"fine", "ok"},
		{"5 gateways, 3 unhealthy; ignored 1 other message"},
		{"configuration differs"},
	}
	isComplete := func() bool {
		result := c.fleet()
		continues := func(line string) bool { return strings.HasPrefix(line, "  ") && len(line) <= 80 }
		lines := slices.DeleteFunc(strings.Split(result.Stdout, "\n"), func(line string) bool {
			return line == "" || continues(line)
		})
		complete := result.Code == harness.ExitFailed && len(lines) == len(want)+1 &&
			slices.EqualFunc(lines[1:], want, func(line string, parts []string) bool {
				return len(line) <= 80 && harness.FindLine(line, parts...) != ""
			})
		if complete {
			t.Logf("\n%s", result.Stdout)
		}

		return complete
	}
	c.await("the table", isComplete)
	stats := func() string { return c.admin("GET", "persistent/"+c.topic+"/partitioned-stats", "") }
	c.await("the end of the subscriptions", func() bool { return !strings.Contains(stats(), "wayside-fleet") })

	c.admin("PUT", "persistent/"+c.topic+"/compaction", "")

	for i := range 3 {
		c.await("compaction", func() bool {
			return strings.Contains(c.admin("GET",
				fmt.Sprintf("persistent/%s-partition-%d/compaction", c.topic, i), ""), "SUCCESS")
		})
	}

	c.await("the table after compaction", isComplete)
}

func TestCloudGetsOneStatusRecordAfterAnOutage(t *testing.T) {
	c := newStatusCloud(t)
	proxy, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: c.Addr()})
	harness.Must(t, err)
	defer proxy.Close()

	harness.Must(t, proxy.SetMode(wiretest.Refuse))
	b := c.start("pump", "uplink.url=pulsar://"+proxy.Addr(),
		fmt.Sprintf("uplink.routes=[{from: in, to: %s/out}]", c.namespace))
	harness.Publish(t, harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "in"}), "a", "b")
	c.await("a failed record", func() bool { return b.UplinkStatus().Records.Failures > 0 })
	time.Sleep(2 * recordInterval) // the outage continues while more records become due
	ended := time.Now()
	harness.Must(t, proxy.SetMode(wiretest.Pass))
	c.awaitRecords(b, 2)

	consumer := harness.NewConsumer(t, harness.NewClient(t, c.URL), c.topic, "check")
	var records [2]api.Record
	for i, payload := range harness.Receive(t, consumer, 2) {
		harness.Must(t, json.Unmarshal([]byte(payload), &records[i]))
	}

	first := records[0]
	gap := time.Duration(records[1].Time-records[0].Time) * time.Millisecond
	if first.Time < ended.UnixMilli() || gap < recordInterval*9/10 {
		t.Errorf("the outage ended at %d, and the records are %+v; want a new one, and the next after an interval",
			ended.UnixMilli(), records)
	}

	c.fleet("--json").Want(t, harness.ExitOK, `"edge":"pump"`, "")
}

func TestCloudGetsMessagesWhileItRefusesStatusRecords(t *testing.T) {
	c := newStatusCloud(t)
	client := harness.NewClient(t, c.URL)
	harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: c.topic, Schema: pulsar.NewStringSchema(nil)})
	route := fmt.Sprintf(`uplink.routes=[{from: in, to: "%s/{edge}"}]`, c.namespace)
	for _, d := range []struct {
		id, reason string
		broker     *harness.Broker
	}{
		{"denied", "does not allow", c.start("denied", route, "uplink.status.to=public/default/not-granted")},
		{"typed", "schema", c.start("typed", route)},
	} {
		c.await("a refusal", func() bool { return strings.Contains(d.broker.UplinkStatus().Records.Error, d.reason) })
		harness.Publish(t, harness.NewProducer(t, d.broker.Client(), pulsar.ProducerOptions{Topic: "in"}), "a", "b",
			"c")
		got := harness.Receive(t, harness.NewConsumer(t, client, c.namespace+"/"+d.id, "check"), 3)
		if !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("%s: got %q", d.id, got)
		}

		status := d.broker.Request(t, "GET", harness.StatusPath, "")
		if !strings.Contains(status, "uplink_status_failed") {
			t.Errorf("%s: health does not name the failure: %s", d.id, status)
		}
	}
}

// A later version has added a field to the topic's schema. The test also logs the traffic of records. Run it alone
// for that, because a broker also counts the connections that other local processes make to its cloud.
func TestCloudAcceptsStatusRecordsOfSeveralVersions(t *testing.T) {
	c := newStatusCloud(t)
	later := strings.TrimSuffix(string(api.RecordSchema()), "]}") +
		`,{"name":"added","type":["null","long"],"default":null}]}`
	upload, err := json.Marshal(map[string]any{"type": "JSON", "schema": later, "properties": map[string]string{}})
	harness.Must(t, err)
	c.admin("POST", "schemas/"+c.topic+"/schema", string(upload))

	for name, b := range map[string]*harness.Broker{
		"plain": c.start("pump-0001"),
		"TLS": c.start("pump-0002", "uplink.url="+harness.Env(t, "WAYSIDE_PULSAR_TLS"),
			"uplink.tls.ca_file="+filepath.Join(harness.Env(t, "WAYSIDE_PULSAR_KEYS"), "cloud.pem")),
	} {
		c.awaitRecords(b, 2)
		st := b.UplinkStatus()
		t.Logf("%s: %d bytes on the wire for %d records and %d failures",
			name, st.DataCap.Wire, st.Records.Sent, st.Records.Failures)
	}
}

// The cloud was prepared for a version whose records ended with the field process.
func TestCloudWithAnEarlierSchemaAcceptsStatusRecords(t *testing.T) {
	c := newStatusCloud(t)

	earlier, _, _ := strings.Cut(string(api.RecordSchema()), `,{"name":"clients"`)
	upload, err := json.Marshal(map[string]any{
		"type":       "JSON",
		"schema":     earlier + "]}",
		"properties": map[string]string{},
	})
	harness.Must(t, err)
	c.admin("POST", "schemas/"+c.topic+"/schema", string(upload))

	c.awaitRecords(c.start("pump"), 1)
	c.fleet().Want(t, harness.ExitOK, "CLIENTS  MESSAGE", "")
}
