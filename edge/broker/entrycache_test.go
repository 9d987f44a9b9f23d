package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// Every caught-up subscription gets complete entries from the cache, even if store reads fail.
func TestCaughtUpConsumersReadFromCache(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("tail")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	var ins []*inbox
	for i := range 3 {
		c, in := k.subscribe(topic, subscription(fmt.Sprint("s", i), edge.Shared))
		c.Flow(100)
		ins = append(ins, in)
	}
	broken := func([]edge.Range) error { return errors.New("unexpected read") }
	k.hooks.read.Store(&broken)
	k.publishAll(p, messages(20, func(i int, m *edge.Message) { m.Meta.Producer, m.Meta.SequenceID = "p", int64(i) })...)
	for _, in := range ins {
		in.await(t, 20)
		for i, d := range in.all() {
			if e := d.Entry; string(e.Data) != fmt.Sprint(i) || e.Index != uint64(i) || e.Meta.SequenceID != int64(i) || e.Meta.Messages != 1 {
				t.Fatalf("delivery %d is %+v", i, e)
			}
		}
	}
}

func TestCacheStaysWithinPoolAndEvictsIdleEntries(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(4 << 20) })
	_, limit := k.broker.Memory().Usage(memory.PoolCache)
	topics := []*topic.Topic{k.topic("a"), k.topic("b")}
	ins := make([]*inbox, len(topics))
	for round := range 40 {
		for i, topic := range topics {
			p, _ := k.producer(topic, edge.ProducerOptions{})
			if round == 0 {
				c, in := k.subscribe(topic, subscription("s", edge.Shared))
				c.Flow(10_000)
				ins[i] = in
			}
			size := 1 << (round % 18)
			k.publishAll(p, messages(10, func(_ int, m *edge.Message) { m.Data = make([]byte, size) })...)
			if used, _ := k.broker.Memory().Usage(memory.PoolCache); used > limit {
				t.Fatalf("the cache uses %d bytes, want at most %d", used, limit)
			}
			p.Close(nil)
		}
	}
	for _, in := range ins {
		in.await(t, 400)
		for i, d := range in.all() {
			if want := 1 << (i / 10 % 18); len(d.Entry.Data) != want || d.Entry.Index != uint64(i) {
				t.Fatalf("entry %d has %d bytes and index %d", i, len(d.Entry.Data), d.Entry.Index)
			}
		}
	}
	k.publish(mustProduce(k, topics[0]), "x")
	if used, _ := k.broker.Memory().Usage(memory.PoolCache); used == 0 {
		t.Error("the cache is empty")
	}
	k.broker.RunMaintenance(0)
	k.broker.RunMaintenance(0)
	if used, _ := k.broker.Memory().Usage(memory.PoolCache); used != 0 {
		t.Errorf("the idle cache uses %d bytes, want 0", used)
	}
}

func TestPartlyCachedEntriesAreDeliveredInOrder(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("joined")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a", "b")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(1)
	in.await(t, 1)
	k.publish(p, "c")
	other, _ := k.subscribe(topic, subscription("other", edge.Shared))
	other.Flow(100)
	k.publish(p, "d", "e")
	c.Flow(100)
	if got := in.await(t, 5); !slices.Equal(got, []string{"a", "b", "c", "d", "e"}) {
		t.Fatalf("%v", got)
	}
}

func mustProduce(k *kit, topic *topic.Topic) *topic.Producer {
	p, _ := k.producer(topic, edge.ProducerOptions{})
	return p
}
