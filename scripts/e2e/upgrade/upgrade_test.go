package upgrade

import (
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// Every stream has the messages 0 to total-1. The archives depend on these numbers.
const (
	consumed  = 40  // the local consumers have finished those below
	forwarded = 100 // the cloud has those below
	recorded  = 200 // the earlier build has acknowledged those below
	total     = 210
)

func TestRecordArchive(t *testing.T) {
	archive := harness.Env(t, "WAYSIDE_ARCHIVE")
	s := startSite(t, t.TempDir(), `"*"`)
	s.cloud.Request(t, http.MethodPost, "/admin/v2/namespaces/public/default/deduplication", "true")
	for _, topic := range cloudTopics() {
		s.cloud.Request(t, http.MethodPut, "/admin/v2/persistent/public/default/"+topic+"/subscription/reader", "")
	}
	s.gateway.Request(t, http.MethodPut, "/admin/v2/persistent/public/default/readings/subscription/reader", "")
	for _, session := range sessions() {
		c := s.resume(session.id)
		c.Subscribe(session.filter, session.qos)
		c.Disconnect()
	}
	s.publish(0, consumed)
	s.consume(0, consumed)
	s.publish(consumed, forwarded)
	client := s.cloud.Client()
	for _, topic := range cloudTopics() {
		consumer := harness.NewConsumer(t, client, topic, "recorder")
		harness.Receive(t, consumer, forwarded)
		consumer.Close()
	}
	s.gateway.Stop() // it saves the acknowledgements
	s.cloud.Stop()
	s.gateway = harness.StartBrokerWith(t, s.gateway.Config)
	s.publish(forwarded, recorded)
	s.gateway.Kill()
	tar(t, "--create", "--gzip", "--owner=0", "--group=0", "--numeric-owner", "--file", archive, "--directory", s.dir, "gateway", "cloud")
}

func TestBuiltBrokerOpensDirectoriesOfEarlierBuilds(t *testing.T) {
	archives, err := filepath.Glob("testdata/*.tar.gz")
	if len(archives) == 0 {
		t.Fatalf("found no archive: %v", err)
	}
	for _, archive := range archives {
		for _, c := range []struct {
			kills   int
			sources []string // of the routes; the archives have "*"
		}{{0, []string{`"*"`}}, {2, []string{`"*"`}}, {1, []string{"readings", "mqtt", `"e*"`}}} {
			t.Run(fmt.Sprintf("%s/%d kills/%d routes", filepath.Base(archive), c.kills, len(c.sources)), func(t *testing.T) {
				dir := t.TempDir()
				tar(t, "--extract", "--no-same-owner", "--file", archive, "--directory", dir)
				s := startSite(t, dir, c.sources...)
				for range c.kills {
					s.gateway.Kill()
					s.gateway = harness.StartBrokerWith(t, s.gateway.Config)
				}
				s.checkRetained(recorded - 1)
				s.publish(recorded, total)
				s.consume(consumed, total)
				for _, topic := range cloudTopics() {
					s.expect("the cloud's "+topic, 0, total, harness.Receive(t, harness.NewConsumer(t, s.cloud.Client(), topic, "reader"), total))
				}
				if line := harness.FindLine(s.gateway.Log(), `"level":"ERROR"`); line != "" {
					t.Errorf("the broker logged: %s", line)
				}
			})
		}
	}
}

func cloudTopics() []string { return []string{"gateway-readings", "gateway-mqtt", "gateway-events"} }

func tar(t *testing.T, args ...string) {
	t.Helper()
	if output, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, output)
	}
}

// A site is a gateway with its cloud.
type site struct {
	t              *testing.T
	dir            string
	gateway, cloud *harness.Broker
	mqtt, kafka    string // the gateway's addresses
}

const configTemplate = `
edge: {id: gateway}
listen: {mqtt: %q, kafka: %q}
mqtt: {session_expiry: 18250d}
kafka: {group_expiry: 18250d}
uplink:
  url: %s
  routes:
`

func startSite(t *testing.T, dir string, sources ...string) *site {
	s := &site{t: t, dir: dir, mqtt: harness.FreeAddr(), kafka: harness.FreeAddr()}
	s.cloud = harness.StartBroker(t, filepath.Join(dir, "cloud"))
	text := fmt.Appendf(nil, configTemplate, s.mqtt, s.kafka, s.cloud.URL)
	for _, from := range sources {
		text = fmt.Appendf(text, "    - {from: %s, to: \"public/default/gateway-{topic}\"}\n", from)
	}
	config := harness.TempFile(t, text)
	s.gateway = harness.StartBroker(t, filepath.Join(dir, "gateway"), "-c", config)
	return s
}

type session struct {
	id, filter string
	qos        byte
}

func sessions() []session {
	return []session{{"at-least-once", "data/#", 1}, {"exactly-once", "data/+", 2}, {"member", "$share/group/data/#", 1}}
}

func (s *site) resume(clientID string) *mqtttest.Client {
	return mqtttest.Connect(s.t, s.mqtt, mqtttest.V311, mqtttest.Packet{ClientID: clientID, CleanStart: clientID == ""})
}

func (s *site) kafkaClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.kafka), kgo.AllowAutoTopicCreation())...)
	harness.Must(s.t, err)
	return client
}

func numbers(from, to int) (payloads []string) {
	for n := from; n < to; n++ {
		payloads = append(payloads, strconv.Itoa(n))
	}
	return payloads
}

func (s *site) expect(consumer string, from, to int, got []string) {
	s.t.Helper()
	if !slices.Equal(got, numbers(from, to)) {
		s.t.Errorf("%s received %v, want %d to %d", consumer, got, from, to-1)
	}
}

// publish publishes the messages from to to-1 with each protocol.
func (s *site) publish(from, to int) {
	producer := harness.NewProducer(s.t, s.gateway.Client(), pulsar.ProducerOptions{Topic: "readings", DisableBatching: true})
	defer producer.Close()
	harness.Publish(s.t, producer, numbers(from, to)...)
	mqtt, kafka := s.resume(""), s.kafkaClient()
	defer mqtt.Disconnect()
	defer kafka.Close()
	for _, payload := range numbers(from, to) {
		mqtt.Publish(mqtttest.Packet{Topic: "data/pump", Payload: payload, QoS: 2, Retain: true})
		harness.Must(s.t, kafka.ProduceSync(s.t.Context(), &kgo.Record{Topic: "events", Value: []byte(payload)}).FirstErr())
	}
}

// consume checks that each local consumer receives exactly the messages from to to-1, and acknowledges them.
func (s *site) consume(from, to int) {
	consumer := harness.NewConsumer(s.t, s.gateway.Client(), "readings", "reader")
	defer consumer.Close()
	s.expect("the Pulsar subscription", from, to, harness.Receive(s.t, consumer, to-from))
	for _, session := range sessions() {
		c := s.resume(session.id)
		var got []string
		for range to - from {
			got = append(got, c.Receive().Payload)
		}
		c.Ping() // the broker has then read the acknowledgements
		c.Disconnect()
		s.expect("the MQTT session "+session.id, from, to, got)
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Timeout)
	defer cancel()
	kafka := s.kafkaClient(kgo.ConsumeTopics("events"), kgo.ConsumerGroup("billing"), kgo.DisableAutoCommit())
	defer kafka.Close()
	var got []string
	for len(got) < to-from {
		fetches := kafka.PollFetches(ctx)
		harness.Must(s.t, fetches.Err())
		for record := range fetches.RecordsAll() {
			got = append(got, string(record.Value))
		}
	}
	harness.Must(s.t, kafka.CommitUncommittedOffsets(ctx))
	s.expect("the Kafka group", from, to, got)
}

func (s *site) checkRetained(n int) {
	c := s.resume("")
	defer c.Disconnect()
	c.Subscribe("data/#", 0)
	s.expect("a new MQTT subscriber", n, n+1, []string{c.Receive().Payload})
}
