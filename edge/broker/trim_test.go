package broker_test

import (
	"slices"
	"strconv"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/topic"
)

// Acknowledged entries stay readable up to Options.KeepAcked. Beyond that, the oldest ledgers
// across all topics are trimmed.
func TestNewestAcknowledgedDataIsKept(t *testing.T) {
	const entry, minute = 100, 60_000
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
	fill(a, 2, 10*minute)
	fill(b, 1, 5*minute)
	k.broker.RunMaintenance(0)
	if stored(a) != 2*edgetest.MemRollAfter || stored(b) != edgetest.MemRollAfter {
		t.Fatalf("%d and %d entries are stored, want none trimmed", stored(a), stored(b))
	}
	fill(a, 1, 1) // the newest ledger, although its producer's clock went back
	k.broker.RunMaintenance(0)
	barrier(t, k, b)
	k.broker.RunMaintenance(0)
	barrier(t, k, b)
	if stored(a) != 3*edgetest.MemRollAfter || stored(b) != 0 {
		t.Fatalf("%d and %d entries are stored, want only b trimmed", stored(a), stored(b))
	}
	late, in := k.subscribe(a, subscription("late", edge.Exclusive))
	late.Flow(5000)
	in.await(t, 3*edgetest.MemRollAfter)
}

// Each trimmed ledger costs several pages of the store, however small it is. Devices that always publish in the same
// order must not make maintenance close the same, nearly empty ledgers in every round.
func TestTopicsThatPublishInTurnAreTrimmedRarely(t *testing.T) {
	const topics, keptRounds, rounds, entry = 20, 10, 50, 100
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = topics * keptRounds * entry })
	var list []*topic.Topic
	var producers []*topic.Producer
	for i := range topics {
		list = append(list, k.topic(strconv.Itoa(i)))
		p, _ := k.producer(list[i], edge.ProducerOptions{})
		producers = append(producers, p)
	}
	ledgers := map[[2]int64]bool{}
	for round := range rounds {
		for i, p := range producers {
			at := k.publishAll(p, messages(1, func(_ int, m *edge.Message) {
				m.Data, m.Meta.PublishTime = make([]byte, entry), int64(1000*round+i+1)
			})...)
			ledgers[[2]int64{int64(i), at[0].Ledger}] = true
		}
		k.broker.RunMaintenance(0)
		barrier(t, k, list[0])
	}
	if n, limit := len(ledgers), topics*(1+rounds/keptRounds); n <= topics || n > limit {
		t.Errorf("the topics have had %d ledgers, want between %d and %d", n, topics+1, limit)
	}
}

// Acknowledged data never exceeds the free space, so that it cannot fill the store.
func TestAcknowledgedDataLeavesRoom(t *testing.T) {
	const entry = 100
	k := newKit(t, nil)
	topic := k.topic("a")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(4*edgetest.MemRollAfter, hundredBytes)...)
	for _, ledgers := range []int64{4, 2, 1} {
		room := ledgers * edgetest.MemRollAfter * entry
		hook := func(st *edge.StoreStats) { st.FreeBytes, st.Headroom = room, 0 }
		k.hooks.stats.Store(&hook)
		k.broker.RunMaintenance(0)
		barrier(t, k, topic)
		if _, _, bytes := topic.Ledgers().Totals(); bytes != room {
			t.Errorf("%d bytes are stored, want %d", bytes, room)
		}
	}
}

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
		t.Fatalf("%d entries are stored, want one ledger plus 10", entries)
	}
}

// TrimNow ignores Options.KeepAcked but keeps unacknowledged and retained entries.
func TestTrimNow(t *testing.T) {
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
		t.Fatalf("%d unacknowledged entries are stored, want 10", n)
	}
	for _, d := range in.all() {
		k.ack(c, d.Entry.Position)
	}
	if n := entries(); n != 0 {
		t.Fatalf("%d acknowledged entries are stored, want 0", n)
	}
	k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.Retention = &catalog.Retention{Minutes: -1, MiB: -1} })
	k.publishAll(p, messages(5, nil)...)
	in.await(t, 15)
	for _, d := range in.all()[10:] {
		k.ack(c, d.Entry.Position)
	}
	if n := entries(); n != 5 {
		t.Fatalf("%d retained entries are stored, want 5", n)
	}
}

// Heavy publishing triggers trimming before the next maintenance round.
func TestTrimmingKeepsUpWithPublishers(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 1 << 20 }) // maintenance runs hourly
	topic := k.topic("busy")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	for range 8 {
		k.publishAll(p, messages(edgetest.MemRollAfter, func(_ int, m *edge.Message) { m.Data = make([]byte, 1000) })...)
		eventually(t, "the topic exceeds KeepAcked by at most one ledger and one trim interval", func() bool {
			_, _, bytes := topic.Ledgers().Totals()
			return bytes <= 1<<20+1<<20+edgetest.MemRollAfter*1000
		})
	}
	if topic.Ledgers().Start().Ledger == 0 && topic.Ledgers().Start().Entry == 0 {
		t.Error("nothing was trimmed")
	}
}

// Acknowledged entries in the open ledger remain available to readers and seeks.
func TestAcknowledgedEntriesCanBeReadAgain(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("kept")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 5)...)
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	in.await(t, 5)
	k.ack(c, at...)
	for range 3 { // a ledger closed in one round would be trimmed in the next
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
		t.Errorf("after a seek: got %v", bodies)
	}
}
