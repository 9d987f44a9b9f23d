package main

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/uplink/api"
)

// Batches are as large as they are set. Those that were planned before a kill go as they were, also with a smaller
// window and an eighth of the memory. The cloud is WAYSIDE_PULSAR, or another Wayside.
func TestBuiltBatchesAreSetAnewAfterKills(t *testing.T) {
	const each = 8000 // messages in a life: more than one reads ahead
	url, topic := os.Getenv("WAYSIDE_PULSAR"), fmt.Sprint("batches-", time.Now().UnixNano())
	if url == "" {
		url = launch(t, t.TempDir(), sets("topics.deduplication=true")...).url
	}
	dir, route := t.TempDir(), sets("uplink.routes=[{from: in, to: "+topic+"}]", "uplink.rate_limit=20MB")
	large, least := fastLink(400, 512, 6), []string{"uplink.batch.messages=10", "uplink.batch.in_flight=4"}
	lives := [][]string{large, nil, large, least, nil}
	live := func(url string, settings []string) *process {
		return launch(t, dir, append(sets(append(settings, "uplink.url="+url)...), route...)...)
	}
	arrived := consumerOf(t, clientOf(t, url), topic, "check")
	want := bodies(fmt.Sprintf("%990s", "reading"), each*(len(lives)+2))
	b := live("pulsar://127.0.0.1:1", nil)
	client := b.official()
	publish(t, producerOf(t, client, pulsar.ProducerOptions{Topic: "in"}), want...)
	client.Close()
	for _, settings := range lives {
		b.signals <- syscall.SIGKILL
		b.wait()
		b = live(url, settings)
		cmdtest.Eventually(t, "the drain", func() bool {
			return b.sum("wayside_uplink_sent_total") >= each || b.drained()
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
		case <-time.After(cmdtest.Timeout):
			t.Fatalf("%d of %d messages came", i, len(want))
		}
	}
	if !sizes[400] {
		t.Errorf("batches had the sizes %v", sizes)
	}
}

// drained reports whether nothing waits for the cloud.
func (b *testBroker) drained() bool {
	var r api.Status
	section(b.t, b, "uplink", &r)
	return len(r.Topics) > 0 && r.Backlog == 0 && r.Uncounted == 0
}
