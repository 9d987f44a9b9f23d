package soak

import (
	"fmt"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// A drain continues exactly after each kill, even with another batch size and an eighth of the memory.
func TestBuiltBatchSettingsCanChangeAcrossKills(t *testing.T) {
	const each = 8000 // messages per process run
	url := harness.FindPulsar(t).URL
	topic := fmt.Sprint("batches-", time.Now().UnixNano())
	dir := t.TempDir()
	route := harness.Set("uplink.routes=[{from: in, to: "+topic+"}]", "uplink.rate_limit=20MB")
	large := []string{"limits.memory=512MiB", "uplink.batch.size=512KiB"}
	small := []string{"uplink.batch.size=8KiB"}
	runs := [][]string{large, nil, large, small, nil}
	start := func(url string, settings []string) *harness.Broker {
		return harness.StartBroker(t, dir, append(harness.Set(append(settings, "uplink.url="+url)...), route...)...)
	}
	arrived := harness.NewConsumer(t, harness.NewClient(t, url), topic, "check")
	var want []string

	for i := range each * (len(runs) + 2) {
		want = append(want, fmt.Sprintf("%990s-%04d.", "reading", i))
	}

	b := start("pulsar://127.0.0.1:1", nil)
	client := b.Client()
	harness.Publish(t, harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: "in"}), want...)
	client.Close()

	for _, settings := range runs {
		b.Kill()
		b = start(url, settings)
		harness.Eventually(t, "the drain", func() bool {
			if b.MetricSum("wayside_uplink_sent_total") >= each {
				return true
			}

			status := b.UplinkStatus()

			return len(status.Topics) > 0 && status.Backlog == 0 && status.Uncounted == 0
		})
	}

	largest := int32(0)
	for i, body := range want {
		select {
		case m := <-arrived.Chan():
			if largest = max(largest, m.ID().BatchSize()); string(m.Payload()) != body {
				t.Fatalf("message %d is %q", i, m.Payload()[990:])
			}

			_ = arrived.Ack(m.Message) // a Shared subscription stalls without acks
		case <-time.After(harness.Timeout):
			t.Fatalf("received %d messages, want %d", i, len(want))
		}
	}

	if largest < 400 {
		t.Errorf("the largest batch has %d messages, want at least 400", largest)
	}
}
