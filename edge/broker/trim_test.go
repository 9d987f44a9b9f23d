package broker_test

import (
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/topic"
)

// What is acknowledged stays readable up to keep_acked, and of what is more the oldest
// ledgers go, of whatever topic.
func TestTheNewestAcknowledgedDataIsKept(t *testing.T) {
	const entry = 100
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 3 * edgetest.MemRollAfter * entry })
	stored := func(topic *topic.Topic) int64 {
		_, _, bytes := topic.Ledgers().Totals()
		return bytes / entry
	}
	fill := func(topic *topic.Topic, ledgers int, publish int64) {
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, messages(ledgers*edgetest.MemRollAfter, func(_ int, m *edge.Message) {
			m.Data, m.Meta.PublishTime = make([]byte, entry), publish
		})...)
		p.Close(nil)
	}
	a, b := k.topic("a"), k.topic("b")
	fill(a, 2, 10)
	fill(b, 1, 5)
	k.broker.RunMaintenance(0)
	if stored(a) != 2*edgetest.MemRollAfter || stored(b) != edgetest.MemRollAfter {
		t.Fatalf("%d and %d entries are kept of what fits", stored(a), stored(b))
	}
	fill(a, 1, 1) // whose clock went back: it is the newest all the same
	k.broker.RunMaintenance(0)
	barrier(t, k, b)
	k.broker.RunMaintenance(0)
	barrier(t, k, b)
	if stored(a) != 3*edgetest.MemRollAfter || stored(b) != 0 {
		t.Fatalf("%d and %d entries are kept, the oldest are b's", stored(a), stored(b))
	}
	late, in := k.subscribe(a, subscription("late", edge.Exclusive))
	late.Flow(5000)
	in.await(t, 3*edgetest.MemRollAfter)
}

// It is never more than there is room beside it, so that publishers do not meet a full store.
func TestAcknowledgedDataLeavesRoom(t *testing.T) {
	const entry = 100
	k := newKit(t, nil)
	topic := k.topic("a")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(4*edgetest.MemRollAfter, hundredBytes)...)
	for _, ledgers := range []int64{4, 2, 1} {
		room := ledgers * edgetest.MemRollAfter * entry
		hook := func(st *edge.StoreStats) { st.FreeBytes = room }
		k.hooks.stats.Store(&hook)
		k.broker.RunMaintenance(0)
		barrier(t, k, topic)
		if _, _, bytes := topic.Ledgers().Totals(); bytes != room {
			t.Errorf("%d bytes are kept where there is room for %d", bytes, room)
		}
	}
}

// Nothing goes that somebody has not acknowledged, however much it is.
func TestUnacknowledgedDataIsNotTrimmed(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 0 })
	topic := k.topic("held")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	k.publishAll(p, messages(2*edgetest.MemRollAfter+10, nil)...)
	c.Flow(edgetest.MemRollAfter + 1)
	in.await(t, edgetest.MemRollAfter+1)
	for i, d := range in.all() {
		if i < edgetest.MemRollAfter {
			k.ack(c, d.Entry.Position)
		}
	}
	for range 3 {
		k.broker.RunMaintenance(0)
		barrier(t, k, topic)
	}
	if entries, _, _ := topic.Ledgers().Totals(); entries != edgetest.MemRollAfter+10 {
		t.Fatalf("%d entries are there", entries)
	}
}

// TrimNow does not wait for the bounds of what is kept, and leaves what somebody wants or
// retention keeps.
func TestTrimmedByRequest(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 1 << 30 })
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	k.publishAll(p, messages(10, nil)...)
	c.Flow(100)
	in.await(t, 10)
	entries := func() (n int64) {
		if err := topic.Retention().TrimNow(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		n, _, _ = topic.Ledgers().Totals()
		return n
	}
	if n := entries(); n != 10 {
		t.Fatalf("%d entries are there of 10 that are not acknowledged", n)
	}
	for _, d := range in.all() {
		k.ack(c, d.Entry.Position)
	}
	if n := entries(); n != 0 {
		t.Fatalf("%d entries are there that nobody wants", n)
	}
	k.rule(topic.Name().String(), func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: -1, MiB: -1} })
	k.publishAll(p, messages(5, nil)...)
	in.await(t, 15)
	for _, d := range in.all()[10:] {
		k.ack(c, d.Entry.Position)
	}
	if n := entries(); n != 5 {
		t.Fatalf("%d entries are there of 5 that are retained", n)
	}
}

// Much that comes between two rounds of housekeeping is not waited for.
func TestTrimmingKeepsUpWithPublishers(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 1 << 20 }) // rounds come every hour
	topic := k.topic("busy")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	for range 8 {
		k.publishAll(p, messages(edgetest.MemRollAfter, func(_ int, m *edge.Message) { m.Data = make([]byte, 1000) })...)
		eventually(t, "no more is kept than a ledger and what comes between two trims beyond what may be", func() bool {
			_, _, bytes := topic.Ledgers().Totals()
			return bytes <= 1<<20+1<<20+edgetest.MemRollAfter*1000
		})
	}
	if topic.Ledgers().Start().Ledger == 0 && topic.Ledgers().Start().Entry == 0 {
		t.Error("nothing was trimmed")
	}
}

// What is acknowledged stays as long as its ledger is open, for readers and seeks to come.
func TestAcknowledgedEntriesCanBeReadAgain(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("kept")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 5)...)
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	in.await(t, 5)
	k.ack(c, at...)
	for range 3 { // a ledger that is closed by one round would go with the next
		k.broker.RunMaintenance(0)
		barrier(t, k, topic)
	}
	r, got := k.subscribe(topic, edge.SubscribeOptions{Name: "r", Type: edge.Exclusive, Start: &edge.Earliest, Epoch: -1})
	r.Flow(10)
	if bodies := got.await(t, 5); !slices.Equal(bodies, numbers(0, 5)) {
		t.Errorf("a reader got %v", bodies)
	}
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}
	c, in = k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	if bodies := in.await(t, 5); !slices.Equal(bodies, numbers(0, 5)) {
		t.Errorf("after a seek came %v", bodies)
	}
}
