package soak

import (
	"fmt"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// Batches are as large as they are set. Those that were planned before a kill go as they were, also with a smaller
// window and an eighth of the memory.
func TestBuiltBatchesAreSetAnewAfterKills(t *testing.T) {
	const each = 8000 // messages in a life: more than one reads ahead
	url, topic := harness.FindPulsar(t).URL, fmt.Sprint("batches-", time.Now().UnixNano())
	dir, route := t.TempDir(), harness.Set("uplink.routes=[{from: in, to: "+topic+"}]", "uplink.rate_limit=20MB")
	large, least := harness.FastLink(400, 512, 6), []string{"uplink.batch.messages=10", "uplink.batch.in_flight=4"}
	lives := [][]string{large, nil, large, least, nil}
	live := func(url string, settings []string) *harness.Broker {
		return harness.StartBroker(t, dir, append(harness.Set(append(settings, "uplink.url="+url)...), route...)...)
	}
	arrived := harness.NewConsumer(t, harness.NewClient(t, url), topic, "check")
	var want []string
	for i := range each * (len(lives) + 2) {
		want = append(want, fmt.Sprintf("%990s-%04d.", "reading", i))
	}
	b := live("pulsar://127.0.0.1:1", nil)
	client := b.Client()
	harness.Publish(t, harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: "in"}), want...)
	client.Close()
	for _, settings := range lives {
		b.Kill()
		b = live(url, settings)
		harness.Eventually(t, "the drain", func() bool {
			return b.MetricSum("wayside_uplink_sent_total") >= each || b.UplinkStatus().Drained()
		})
	}
	sizes := map[int32]bool{}
	for i, body := range want {
		select {
		case m := <-arrived.Chan():
			if sizes[m.ID().BatchSize()] = true; string(m.Payload()) != body {
				t.Fatalf("message %d is %q", i, m.Payload()[990:])
			}
			_ = arrived.Ack(m.Message) // or a Shared subscription stops
		case <-time.After(harness.Timeout):
			t.Fatalf("%d of %d messages came", i, len(want))
		}
	}
	if !sizes[400] {
		t.Errorf("batches had the sizes %v", sizes)
	}
}
