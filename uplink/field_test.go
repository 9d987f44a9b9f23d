package uplink

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/wire/pulsarpb"
)

// PT-07 of the cases that people met with other brokers: the forwarding of one partition
// stops for good after a burst, others go on. Here each drains by itself, over cuts too;
// one that the cloud does not have waits alone, its lag told, until it is there.
func TestFieldPT07EachPartitionDrainsByItself(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.BatchMessages = 20 })
	r.cloud.set(func() {
		r.cloud.partitions = 4
		r.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_TopicNotFound, strings.HasSuffix(topic, "out-a-partition-3")
		}
	})
	in := func(i int) string { return fmt.Sprint("in-a-partition-", i) }
	out := func(i int) string { return fmt.Sprint("out-a-partition-", i) }
	const burst = 600
	for i := range 4 {
		r.publish(in(i), 0, 10)
	}
	for n := 10; n < burst; n += 118 {
		r.publish(in(2), n, n+118)
		if n == 128 || n == 364 {
			r.cloud.cut()
		}
	}
	for i, want := range []int{10, 10, burst} {
		r.expect(out(i), want)
		r.settled(in(i))
	}
	if s := r.status(in(3), inState(api.Refused)); s.Backlog != 10 {
		t.Errorf("the one that is missing: %+v", s)
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	r.expect(out(3), 10)
	r.settled(in(3))
}

// DF-07: a full stream that refuses new data is expected to take some again as soon as old ones
// are with the cloud, while most still wait.
func TestFieldDF07ABridgedTopicTakesMoreAsItDrains(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.RateLimit = 200 << 10 })
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	const most, n = 400_000, 900
	err := r.broker.UpdatePolicies(t.Context(), "public/default", func(p *catalog.Policies) error {
		p.BacklogSize = &catalog.BacklogQuota{Size: most, Policy: catalog.QuotaFail}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for range n { // half a KB each
		r.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 450))
	}
	admitted := func() bool {
		p, err := r.topic("in-a").AddProducer(t.Context(), edge.ProducerOptions{}, inproc.Discard{}, local.Peer)
		if err != nil && !errors.Is(err, edge.ErrQuotaFail) {
			t.Fatal(err)
		}
		if err == nil {
			p.Close(func() {})
		}
		return err == nil
	}
	if admitted() {
		t.Fatal("the topic is not full")
	}
	r.cloud.set(func() { r.cloud.refuse = nil })
	s := r.status("in-a", func(s TopicStatus) bool { return admitted() })
	if s.Backlog < n/2 || s.Missing[edge.DropFull] != 0 {
		t.Errorf("it takes more only now: %+v", s)
	}
}
