package topic_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
)

func TestRetentionKeepsAcknowledgedEntries(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time })
	topic := k.Topic("kept")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(5_000)
	k.PublishAll(p, brokertest.Messages(4_500, func(i int, m *edge.Message) { // four closed ledgers
		brokertest.HundredBytes(i, m)
		m.Meta.ReceiveTime = now.Time().UnixMilli()
		m.Meta.PublishTime = now.Time().UnixMilli()
	})...)
	in.Await(t, 4_500)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.Retention = &catalog.Retention{Minutes: 10, MiB: -1}
	})
	k.Ack(c, in.From(0)...)
	start := topic.Ledgers().Start()
	now.Advance(9 * time.Minute)
	k.Broker.RunMaintenance(0)
	brokertest.Barrier(t, k, topic)
	if topic.Ledgers().Start() != start {
		t.Fatal("entries were trimmed within the retention time")
	}

	now.Advance(2 * time.Minute)
	k.Broker.RunMaintenance(0)
	brokertest.Eventually(t, "all closed ledgers are trimmed", func() bool { return len(topic.Ledgers().Closed) == 0 })
}

func TestConnectedReaderPreventsTrimming(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 0 })
	topic := k.Topic("floor")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(2_500, nil)...) // three ledgers
	durable, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	durable.Flow(3_000)
	reader, inReader := k.Subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	brokertest.Eventually(t, "the consumer has received all entries", func() bool { return in.Count() == 2_500 })
	k.Ack(durable, in.From(0)...)
	start := topic.Ledgers().Start()
	k.Broker.RunMaintenance(0)
	brokertest.Barrier(t, k, topic)
	if topic.Ledgers().Start() != start {
		t.Fatal("entries were trimmed before a connected reader read them")
	}

	reader.Flow(3_000)
	brokertest.Eventually(t, "the reader has received all entries", func() bool { return inReader.Count() == 2_500 })
	k.Ack(reader, inReader.From(0)...)
	k.Broker.RunMaintenance(0)
	brokertest.Eventually(t, "closed ledgers are trimmed", func() bool { return start.Less(topic.Ledgers().Start()) })
}

func TestUnacknowledgedDataIsNotTrimmed(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 0 })
	topic := k.Topic("held")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	k.PublishAll(p, brokertest.Messages(2*edgetest.MemRollAfter+10, nil)...)
	c.Flow(edgetest.MemRollAfter + 1)
	in.Await(t, edgetest.MemRollAfter+1)

	for i, d := range in.All() {
		if i < edgetest.MemRollAfter {
			k.Ack(c, d.Entry.Position)
		}
	}

	for range 3 {
		k.Broker.RunMaintenance(0)
		brokertest.Barrier(t, k, topic)
	}

	if entries, _, _ := topic.Ledgers().Totals(); entries != edgetest.MemRollAfter+10 {
		t.Fatalf("%d entries are stored, want one ledger plus 10", entries)
	}
}

// TrimNow ignores Options.KeepAcked but keeps unacknowledged and retained entries.
func TestTrimNow(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.KeepAcked = 1 << 30 })
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	k.PublishAll(p, brokertest.Messages(10, nil)...)
	c.Flow(100)
	in.Await(t, 10)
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

	for _, d := range in.All() {
		k.Ack(c, d.Entry.Position)
	}

	if n := entries(); n != 0 {
		t.Fatalf("%d acknowledged entries are stored, want 0", n)
	}

	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) {
		p.Retention = &catalog.Retention{Minutes: -1, MiB: -1}
	})
	k.PublishAll(p, brokertest.Messages(5, nil)...)
	in.Await(t, 15)

	for _, d := range in.All()[10:] {
		k.Ack(c, d.Entry.Position)
	}

	if n := entries(); n != 5 {
		t.Fatalf("%d retained entries are stored, want 5", n)
	}
}

// Acknowledged entries in the open ledger remain available to readers and seeks.
func TestAcknowledgedEntriesCanBeReadAgain(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("kept")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 5)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	in.Await(t, 5)
	k.Ack(c, at...)

	for range 3 { // a ledger closed in one round would be trimmed in the next
		k.Broker.RunMaintenance(0)
		brokertest.Barrier(t, k, topic)
	}

	r, got := k.Subscribe(topic, edge.SubscribeOptions{
		Name:  "r",
		Type:  edge.Exclusive,
		Start: &edge.Earliest,
		Epoch: -1,
	})
	r.Flow(10)
	if bodies := got.Await(t, 5); !slices.Equal(bodies, brokertest.Numbers(0, 5)) {
		t.Errorf("a reader got %v", bodies)
	}

	if err := c.Seek(t.Context(), edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}

	c, in = k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	if bodies := in.Await(t, 5); !slices.Equal(bodies, brokertest.Numbers(0, 5)) {
		t.Errorf("after a seek: got %v", bodies)
	}
}
