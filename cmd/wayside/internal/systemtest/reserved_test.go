package systemtest

import (
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/wire/pulsarpb"
)

const (
	routedTopic        = "persistent://plant/line/t"
	routedPath         = "/admin/v2/persistent/plant/line/t"
	uplinkSubscription = "wayside.uplink.r"
)

// offlineRoute configures a route for all of plant/line to a cloud that is unreachable.
func offlineRoute() []string {
	return setFlags("uplink.url=pulsar://127.0.0.1:1",
		`uplink.routes=[{name: r, from: "plant/line/*", apply_ttl: true}]`)
}

func (b *authBroker) expect(role, request string, want int) string {
	b.t.Helper()
	status, text := b.request(role, request)
	if status != want {
		b.t.Errorf("%s as %s: %d %s, want %d", request, role, status, text, want)
	}

	return text
}

// metricSum adds up the series of a metric that contain part.
func (b *authBroker) metricSum(name, part string) (sum float64) {
	b.t.Helper()

	for line := range strings.Lines(b.expect("root", "GET /metrics", http.StatusOK)) {
		if strings.HasPrefix(line, name+"{") && strings.Contains(line, part) {
			n, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, " "):]), 64)
			if err != nil {
				b.t.Fatal(err)
			}

			sum += n
		}
	}

	return sum
}

func TestOnlyAdministratorsChangeInternalSubscriptions(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, offlineRoute()...)
	const sub = routedPath + "/subscription/" + uplinkSubscription
	b.expect("root", "PUT /admin/v2/persistent/plant/line/empty", http.StatusNoContent)
	b.expect("root", "POST /admin/v2/wayside/uplink/pause {}", http.StatusNoContent)

	for range 20 {
		b.expect("producer", "POST "+routedPath+`/wayside/messages {"payload":"x"}`, http.StatusOK)
	}

	for _, name := range []string{uplinkSubscription, uplinkSubscription + "%2F1.0", "wayside.dlq", "__compaction"} {
		sub := routedPath + "/subscription/" + name
		for _, request := range []string{
			"POST " + sub + "/skip_all",
			"POST " + sub + "/skip/1",
			"POST " + sub + "/resetcursor/99999999999999",
			"POST " + sub + `/resetcursor "latest"`,
			"POST " + sub + "/expireMessages/-1",
			"POST " + sub + `/expireMessages "latest"`,
			"PUT " + sub + `/properties {"a":"b"}`,
			"PUT " + sub,
			"DELETE " + sub + "?force=true",
			"POST /admin/v2/namespaces/plant/line/clearBacklog/" + name,
			"POST /admin/v2/namespaces/plant/line/unsubscribe/" + name,
		} {
			b.expect("consumer", request, http.StatusForbidden)
		}
	}

	b.expect("consumer", "DELETE "+routedPath+"/truncate", http.StatusForbidden)
	b.expect("consumer", "POST "+routedPath+"/all_subscription/expireMessages/-1", http.StatusNoContent)
	b.expect("consumer", "GET "+sub+"/position/1", http.StatusOK)

	// These would lose messages without a gap record, so not even a superuser may.
	b.expect("root", "PUT "+routedPath+"/subscription/wayside.uplink.future", http.StatusForbidden)
	b.expect("root", "DELETE /admin/v2/persistent/plant/line/empty/subscription/"+uplinkSubscription,
		http.StatusPreconditionFailed)
	b.expect("root", "PUT "+routedPath+`/subscription/s/properties {"wayside.gaps":"[{\"f\":0,\"l\":9}]"}`,
		http.StatusBadRequest)

	cmdtest.Eventually(t, "the backlog is intact", func() bool {
		return b.metricSum("pulsar_replication_backlog", routedTopic) == 20
	})
	b.expect("tenantadmin", "POST "+sub+"/skip_all", http.StatusNoContent)
	// The uplink may already hold the first message, and then still delivers it.
	cmdtest.Eventually(t, "the skipped messages are recorded as a gap", func() bool {
		return b.metricSum("wayside_uplink_missing_total", `"skipped"`) >= 19
	})
}

func TestClientsCannotUseInternalObjects(t *testing.T) {
	t.Parallel()
	id := proto.Uint64
	text := proto.String
	subscribe := func(topic, name string, durable bool) *pulsarpb.CommandSubscribe {
		return &pulsarpb.CommandSubscribe{
			Topic:        &topic,
			Subscription: &name,
			Durable:      &durable,
			SubType:      pulsarpb.CommandSubscribe_Shared.Enum(),
			ConsumerId:   id(1),
			RequestId:    id(1),
		}
	}
	produce := func(topic, name, initial string) *pulsarpb.CommandProducer {
		return &pulsarpb.CommandProducer{
			Topic:                   &topic,
			ProducerName:            &name,
			InitialSubscriptionName: &initial,
			ProducerId:              id(1),
			RequestId:               id(1),
		}
	}
	const deadLetters, gaps = "plant/line/wayside.dlq", "plant/line/wayside.gaps"
	schema := &pulsarpb.Schema{Name: text("s"), Type: pulsarpb.Schema_String.Enum(), SchemaData: []byte{}}
	forged := subscribe(routedTopic, "mine", true)
	forged.SubscriptionProperties = []*pulsarpb.KeyValue{{Key: text("wayside.gaps"), Value: text(`[{"f":0,"l":9}]`)}}
	reader := subscribe(deadLetters, "audit", true)
	reader.Schema = schema

	secured := serveWithAuth(t, offlineRoute()...)
	secured.expect("root", `POST /admin/v2/namespaces/plant/line/permissions/other ["produce","consume"]`,
		http.StatusNoContent)
	open := &authBroker{
		testBroker: serve(t, filepath.Join(t.TempDir(), "data"),
			append(offlineRoute(), setFlags("topics.auto_create_namespaces=true", "topics.auto_partitions=2")...)...),
	}
	t.Cleanup(open.stop)

	for _, g := range []*authBroker{secured, open} {
		answer := func(role string, command proto.Message) string {
			p, _ := g.dial(role)
			defer p.Close()

			return g.roundTrip(p, command)
		}
		for _, command := range []proto.Message{
			subscribe(routedTopic, uplinkSubscription+"/1.0", true),
			subscribe(routedTopic, "wayside.uplink.future", false),
			subscribe(deadLetters, "wayside.dlq", true),
			forged,
			produce(routedTopic, "", "wayside.uplink.future"),
			produce(routedTopic, "wayside.down:abc:1.2", ""),
			produce(deadLetters, "", ""),
			produce(gaps, "", ""),
			&pulsarpb.CommandGetOrCreateSchema{RequestId: id(1), Topic: text(deadLetters), Schema: schema},
		} {
			if got := answer("other", command); !strings.Contains(got, "reserved") {
				t.Errorf("auth %t: %v: %s", g == secured, command, got)
			}
		}

		if got := answer("root", subscribe(deadLetters, "wayside.dlq", true)); !strings.Contains(got, "reserved") {
			t.Errorf("a superuser's acknowledgements would leave no gap record: %s", got)
		}

		// Dead letters can be read with another subscription, which must not give the topic a schema or partitions.
		answer("other", &pulsarpb.CommandPartitionedTopicMetadata{Topic: text(deadLetters), RequestId: id(1)})
		if got := answer("other", reader); !strings.HasPrefix(got, "SUCCESS") {
			t.Error(got)
		}

		g.expect("root", "GET /admin/v2/schemas/"+deadLetters+"/schema", http.StatusNotFound)
		g.expect("other", "POST /admin/v2/persistent/"+deadLetters+`/wayside/messages {"payload":"x"}`,
			http.StatusForbidden)
		g.expect("root", "DELETE /admin/v2/persistent/"+deadLetters+"/subscription/wayside.dlq",
			http.StatusPreconditionFailed)
	}

	secured.expect("other", "POST /admin/v2/schemas/"+deadLetters+`/schema {"type":"STRING","schema":""}`,
		http.StatusForbidden)
	p, _ := secured.dial("other")
	if got := secured.roundTrip(p, subscribe(routedTopic, "__compaction", true)); !strings.Contains(got, "reserved") {
		t.Error(got)
	}
}

func TestLossCounterSurvivesUnloadingAndDeletion(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, offlineRoute()...)
	b.expect("root", "POST /admin/v2/wayside/uplink/pause {}", http.StatusNoContent)

	for range 20 {
		b.expect("producer", "POST "+routedPath+`/wayside/messages {"payload":"x"}`, http.StatusOK)
	}

	b.expect("tenantadmin", "POST "+routedPath+"/subscription/"+uplinkSubscription+"/skip/10", http.StatusNoContent)
	b.expect("tenantadmin", "PUT "+routedPath+"/unload", http.StatusNoContent)
	missing := func(reason string) float64 { return b.metricSum("wayside_uplink_missing_total", reason) }
	cmdtest.Eventually(t, "the skipped messages are counted", func() bool { return missing(`"skipped"`) == 10 })
	b.expect("tenantadmin", "DELETE "+routedPath+"?force=true", http.StatusNoContent)
	cmdtest.Eventually(t, "the topic has left the uplink", func() bool {
		return b.metricSum("pulsar_replication_backlog", routedTopic) == 0
	})
	cmdtest.Eventually(t, "all messages are counted once", func() bool {
		return missing(`"skipped"`) == 10 && missing(`"deleted"`) == 10
	})
}
