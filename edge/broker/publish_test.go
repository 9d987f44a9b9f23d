package broker_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
)

func TestProducerNamesAreUnique(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("names")
	key := new(int)
	p, e := k.producer(topic, edge.ProducerOptions{Name: "p", PeerKey: key})
	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Name: "p", PeerKey: new(int)}, &producerEvents{}, &peer{})
	var inUse *edge.InUseError
	if !errors.As(err, &inUse) || !errors.Is(err, edge.ErrProducerBusy) {
		t.Fatalf("second producer: got %v, want ErrProducerBusy", err)
	}
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Name: "p", PeerKey: key, Epoch: 1}, &producerEvents{}, &peer{}); err != nil {
		t.Fatalf("the successor got %v", err)
	}
	if res := recv(t, send(p, message("old"))); !errors.Is(res.err, edge.ErrClosed) || e.closeErr() != nil {
		t.Fatalf("replaced producer: publish error %v, close error %v; want ErrClosed and nil", res.err, e.closeErr())
	}
	q, _ := k.producer(topic, edge.ProducerOptions{})
	r, _ := k.producer(topic, edge.ProducerOptions{})
	if q.Name() == r.Name() {
		t.Fatalf("two producers are named %s", q.Name())
	}
}

func TestReceiptPrecedesDeliveryToAnIdleConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKitOn(t, newMemStore(), nil)
		topic := k.topic("order")
		c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
		c.Flow(1)
		p, _ := k.producer(topic, edge.ProducerOptions{})
		synctest.Wait()
		delivered := make(chan int, 1)
		p.Publish(message("m"), func(edge.Receipt, error) {
			synctest.Wait()
			delivered <- in.count()
		})
		if n := recv(t, delivered); n != 0 {
			t.Errorf("%d messages were delivered before the receipt, want 0", n)
		}
		in.await(t, 1)
	})
}

func TestDuplicateOfInFlightMessageIsDetected(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("dedup")
	p, _ := k.producer(topic, edge.ProducerOptions{Name: "p"})
	numbered := func(s, h int64) edge.Message {
		m := message("x")
		m.Meta.Producer, m.Meta.SequenceID, m.Meta.HighestSequenceID = "p", s, h
		return m
	}
	k.store.Hold()
	first := send(p, numbered(5, 7))
	again := send(p, numbered(6, 6)) // while the first is in flight
	next := send(p, numbered(8, 8))
	k.store.Release()
	if a := recv(t, first); a.err != nil || a.Duplicate {
		t.Fatalf("first: %+v", a)
	}
	if a := recv(t, again); a.err != nil || !a.Duplicate {
		t.Fatalf("within the first batch: got %+v, want a duplicate", a)
	}
	if a := recv(t, next); a.err != nil || a.Duplicate {
		t.Fatalf("next: %+v", a)
	}
	p.Close(nil)
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	p, _ = k.producer(k.topic("dedup"), edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != 8 {
		t.Fatalf("last sequence after reload = %d, want 8", p.LastSequence())
	}
}

func TestChunksShareASequence(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	p, _ := k.producer(k.topic("chunks"), edge.ProducerOptions{Name: "p"})
	chunk := func(id int32) publishResult {
		m := message("x")
		m.Meta.Producer, m.Meta.SequenceID, m.Meta.HighestSequenceID = "p", 3, 3
		m.Meta.Chunk = edge.Chunk{UUID: "u", ID: id, Total: 3}
		return recv(t, send(p, m))
	}
	for id := range int32(3) {
		if a := chunk(id); a.err != nil || a.Duplicate {
			t.Fatalf("chunk %d: %+v", id, a)
		}
	}
	for id := range int32(3) {
		if a := chunk(id); !a.Duplicate {
			t.Errorf("chunk %d was stored again", id)
		}
	}
}

func TestFailedAppendClosesProducersAndNothingOvertakes(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("fail")
	p, e := k.producer(topic, edge.ProducerOptions{Name: "p"})
	numbered := func(s int64) edge.Message {
		m := message("x")
		m.Meta.Producer, m.Meta.SequenceID, m.Meta.HighestSequenceID = "p", s, s
		return m
	}
	k.store.Hold()
	k.store.Fail(errors.New("no space"))
	one, two := send(p, numbered(1)), send(p, numbered(2))
	k.store.Release()
	for _, ch := range []<-chan publishResult{one, two} {
		if res := recv(t, ch); res.err == nil {
			t.Fatal("a failed write got a receipt")
		}
	}
	eventually(t, "the producer is closed", func() bool { return e.closeErr() != nil })
	k.store.Fail(nil)
	p, _ = k.producer(topic, edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != -1 {
		t.Fatalf("last sequence after a failed write = %d, want -1", p.LastSequence())
	}
	if res := recv(t, send(p, numbered(1))); res.err != nil || res.Duplicate {
		t.Fatalf("the resend: %+v: %v", res, res.err)
	}
}

func TestAccessModes(t *testing.T) {
	k := newKit(t, nil)
	to := k.topic("access")
	add := func(name string, m edge.AccessMode) (*topic.Producer, *producerEvents, error) {
		e := &producerEvents{}
		p, err := to.AddProducer(t.Context(), edge.ProducerOptions{Name: name, Access: m}, e, &peer{})
		return p, e, err
	}
	a, _, err := add("a", edge.AccessExclusive)
	if err != nil {
		t.Fatal(err)
	}
	if epoch, ok := a.TopicEpoch(); !ok || epoch != 0 {
		t.Fatalf("TopicEpoch = %d, %t; want 0, true", epoch, ok)
	}
	if _, _, err := add("b", edge.AccessExclusive); !errors.Is(err, edge.ErrFenced) {
		t.Fatalf("second exclusive producer: got %v, want ErrFenced", err)
	}
	if _, _, err := add("c", edge.AccessShared); !errors.Is(err, edge.ErrProducerBusy) {
		t.Fatalf("shared producer: got %v, want ErrProducerBusy", err)
	}
	d, dEvents, err := add("d", edge.AccessWait)
	if err != nil || d.Ready() {
		t.Fatalf("waiting producer: error %v, ready %t; want nil and false", err, d.Ready())
	}
	a.Close(nil)
	eventually(t, "the waiting producer is ready", func() bool { return len(dEvents.readyEpochs()) == 1 })
	if a := recv(t, send(d, message("x"))); a.err != nil {
		t.Fatal(a.err)
	}
	f, _, err := add("f", edge.AccessFence)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the owner is fenced", func() bool { return errors.Is(dEvents.closeErr(), edge.ErrFenced) })
	if epoch, _ := f.TopicEpoch(); epoch != 2 {
		t.Fatalf("epoch = %d, want 2", epoch)
	}
	_, err = to.AddProducer(t.Context(), edge.ProducerOptions{Name: "g", Access: edge.AccessFence, HasTopicEpoch: true, TopicEpoch: 1}, &producerEvents{}, &peer{})
	if !errors.Is(err, edge.ErrFenced) {
		t.Fatalf("stale epoch: got %v, want ErrFenced", err)
	}
}

func TestTerminateClosesProducersAndNotifiesConsumers(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("ended")
	p, e := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a")
	last, err := k.broker.Terminate(t.Context(), topic.Name())
	if err != nil || last != at[0] {
		t.Fatalf("Terminate = %v, %v; want the last position", last, err)
	}
	eventually(t, "the producer is closed", func() bool { return errors.Is(e.closeErr(), edge.ErrTerminated) })
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); !errors.Is(err, edge.ErrTerminated) {
		t.Fatalf("new producer: got %v, want ErrTerminated", err)
	}
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	in.await(t, 1)
	k.ack(c, at...)
	eventually(t, "end of topic is reported", func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.ended == 1 })
}

func TestRecreatedTopicDoesNotReuseIDs(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("ids")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	before := k.publish(p, "a")[0]
	incarnation := topic.IncarnationID()
	if err := k.broker.Delete(t.Context(), topic.Name(), false); !errors.Is(err, edge.ErrTopicInUse) {
		t.Fatalf("deleting a topic in use: got %v, want ErrTopicInUse", err)
	}
	if err := k.broker.Delete(t.Context(), topic.Name(), true); err != nil {
		t.Fatal(err)
	}
	topic = k.topic("ids")
	if topic.IncarnationID() == incarnation {
		t.Fatal("the recreated topic has the old incarnation ID")
	}
	p, _ = k.producer(topic, edge.ProducerOptions{})
	if after := k.publish(p, "b")[0]; !before.Less(after) {
		t.Fatalf("got position %v, want one after %v", after, before)
	}
}

func TestRejectedAppendKeepsProducerOpen(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("refused")
	p, e := k.producer(topic, edge.ProducerOptions{Name: "p"})
	refuse := func(m *edge.Message) bool { return string(m.Data) == "bad" }
	k.hooks.rejectAppend.Store(&refuse)
	bad := numbered(0)
	bad.Data = []byte("bad")
	if res := recv(t, send(p, bad)); !errors.Is(res.err, edge.ErrBadRequest) || errors.Is(res.err, edge.ErrStorage) {
		t.Fatalf("got %v, want ErrBadRequest without ErrStorage", res.err)
	}
	if r := k.send(p, numbered(0)); r.Duplicate {
		t.Fatal("the rejected message counts for deduplication")
	}
	if e.closeErr() != nil {
		t.Fatalf("the producer was closed: %v", e.closeErr())
	}
}

// The broker must not confirm an acknowledgement that exists only in memory, because a crash would
// redeliver the message.
func TestOnlyDurableAcksAreConfirmed(t *testing.T) {
	k := &kit{T: t, store: newMemStore(), hooks: &hooks{}}
	k.start(nil)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publishAll(p, messages(100, nil)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(1000)
	in.await(t, 100)
	k.ack(c, at[:40]...)
	broken := errors.New("read-only file system")
	k.store.Fail(broken)
	for _, p := range at[40:] {
		done := make(chan error, 1)
		c.Ack(ackIDs(p), false, func(err error) { done <- err })
		if err := recv(t, done); err == nil {
			t.Fatalf("the acknowledgement of %v was confirmed", p)
		}
	}
	// Simulate a crash. Both Close calls may fail because the store rejects writes.
	_ = k.store.Close()
	_ = k.broker.Close(context.Background())
	after := &kit{T: t, store: k.store.reopen(), hooks: &hooks{}}
	after.start(nil)
	c, in = after.subscribe(after.topic("t"), subscription("s", edge.Shared))
	c.Flow(1000)
	if got := in.await(t, 60); !slices.Equal(got, numbers(40, 60)) {
		t.Errorf("after the crash: got %v, want 40 to 99", got)
	}
	after.stop()
}

// meterProducer adds a producer with the user-provided name "meter".
func meterProducer(k *kit, topic *topic.Topic) *topic.Producer {
	p, _ := k.producer(topic, edge.ProducerOptions{Name: "meter", UserProvided: true})
	return p
}
