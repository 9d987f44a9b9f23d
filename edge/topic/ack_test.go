package topic_test

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
)

func liveHeapBytes() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func oddPositions(at []edge.Position) (odd []edge.Position) {
	for i := 1; i < len(at); i += 2 {
		odd = append(odd, at[i])
	}

	return odd
}

func TestOversizedAckSetIsShortenedAndAcknowledgesNothing(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 50)...)
	rest := make([]uint64, 1<<16)
	rest[len(rest)-1] = 1
	before := liveHeapBytes()

	for _, position := range at {
		c.Ack([]edge.AckID{{Position: position, AckSet: rest}}, false, nil)
	}

	if grown := liveHeapBytes() - before; grown > 1<<20 {
		t.Errorf("the heap grew by %d KiB", grown>>10)
	}

	if backlog := topic.Stats().Subscriptions["s"].Backlog; backlog != 50 {
		t.Errorf("the backlog is %d, want 50", backlog)
	}
}

func TestAckBeyondTheMemoryLimitIsRefused(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(14_000, nil)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(14_000)
	in.Await(t, 14_000)
	at := in.From(0)
	empty := k.ObjectBytes()

	done := make(chan error, 1)
	c.Ack(brokertest.AckIDs(oddPositions(at)...), false, func(err error) { done <- err })
	brokertest.WantMemoryRefusal(t, brokertest.Recv(t, done))
	c.Ack(brokertest.AckIDs(at[len(at)-1]), false, nil) // without a callback, the consumer is closed instead
	brokertest.WantMemoryRefusal(t, in.CloseErr())

	c, _ = k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	k.Ack(c, at...)
	if backlog := topic.Stats().Subscriptions["s"].Backlog; backlog != 0 || k.ObjectBytes() != empty {
		t.Errorf("a backlog of %d takes %d bytes, want 0 and 0", backlog, k.ObjectBytes()-empty)
	}
}

// The broker must not confirm an acknowledgement that exists only in memory, because a crash would
// redeliver the message.
func TestOnlyDurableAcksAreConfirmed(t *testing.T) {
	k := &brokertest.Kit{T: t, Store: brokertest.NewMemStore(), Hooks: &brokertest.Hooks{}}
	k.Start(nil)
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(100, nil)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(1000)
	in.Await(t, 100)
	k.Ack(c, at[:40]...)
	broken := errors.New("read-only file system")
	k.Store.Fail(broken)

	for _, p := range at[40:] {
		done := make(chan error, 1)
		c.Ack(brokertest.AckIDs(p), false, func(err error) { done <- err })
		if err := brokertest.Recv(t, done); err == nil {
			t.Fatalf("the acknowledgement of %v was confirmed", p)
		}
	}

	// Simulate a crash. Both Close calls may fail because the store rejects writes.
	_ = k.Store.Close()
	_ = k.Broker.Close(context.Background())
	after := &brokertest.Kit{T: t, Store: k.Store.Reopen(), Hooks: &brokertest.Hooks{}}
	after.Start(nil)
	c, in = after.Subscribe(after.Topic("t"), brokertest.Subscription("s", edge.Shared))
	c.Flow(1000)
	if got := in.Await(t, 60); !slices.Equal(got, brokertest.Numbers(40, 60)) {
		t.Errorf("after the crash: got %v, want 40 to 99", got)
	}

	after.Stop()
}

func TestCumulativeAckBeyondEndIsIgnored(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("beyond")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a", "b")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	for _, beyond := range []edge.Position{
		{Ledger: at[1].Ledger, Entry: at[1].Entry + 1}, {Ledger: at[1].Ledger + 1}, edge.Latest,
	} {
		done := make(chan error, 1)
		c.Ack(brokertest.AckIDs(beyond), true, func(err error) { done <- err })
		if err := brokertest.Recv(t, done); err != nil {
			t.Fatal(err)
		}

		if n := topic.Stats().Subscriptions["s"].Backlog; n != 2 {
			t.Fatalf("backlog after acknowledging %v = %d, want 2", beyond, n)
		}
	}
}

func TestFailedAckIsSavedLater(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("later")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a", "b")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	save := func() error { return errors.New("no space") }
	k.Hooks.Save.Store(&save)
	done := make(chan error, 1)
	c.Ack(brokertest.AckIDs(at[0]), false, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); err == nil {
		t.Fatal("a failed write was confirmed")
	}

	k.Hooks.Save.Store(nil)
	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	if n := k.Topic("later").Stats().Subscriptions["s"].Backlog; n != 1 {
		t.Fatalf("backlog after reload = %d, want 1", n)
	}
}

func TestAttachmentIsSavedWithAck(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("plan")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 4)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	in.Await(t, 4)
	if c.Attachment() != nil || c.Topic() != topic {
		t.Fatalf("unexpected attachment %q or topic %v", c.Attachment(), c.Topic().Name())
	}

	done := make(chan error, 1)
	beyond := edge.Position{Ledger: at[3].Ledger + 1}
	for i, upTo := range []*edge.Position{&at[1], nil, &beyond} {
		attachment := []byte{byte(i)}
		c.SaveAttachment(attachment, 0, upTo, func(err error) { done <- err })
		if err := brokertest.Recv(t, done); err != nil {
			t.Fatal(err)
		}

		attachment[0] = 99 // the caller still owns the slice
		if got := c.Attachment(); !slices.Equal(got, []byte{byte(i)}) {
			t.Fatalf("unexpected attachment %v", got)
		}

		if n, want := topic.Stats().Subscriptions["s"].Backlog, []int64{2, 2, 0}[i]; n != want {
			t.Fatalf("backlog %d, want %d", n, want)
		}
	}

	k.Restart(nil)
	topic = k.Topic("plan")
	c, _ = k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	if got := c.Attachment(); !slices.Equal(got, []byte{2}) {
		t.Fatalf("attachment after restart = %v, want [2]", got)
	}

	c.Close()
	c.SaveAttachment(nil, 0, nil, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("SaveAttachment after Close: got %v, want ErrClosed", err)
	}

	c.Ack(brokertest.AckIDs(at[0]), false, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("Ack after Close: got %v, want ErrClosed", err)
	}
}
