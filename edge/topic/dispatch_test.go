package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/topic"
)

func TestOrderedDeliveryAndRedeliveryOfUnacked(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("flow")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 10)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(4)
	if got := in.Await(t, 4); !slices.Equal(got, brokertest.Numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}

	c.Flow(100)
	in.Await(t, 10)
	k.Ack(c, at[0], at[1], at[2], at[5])
	c.Close()
	c, in = k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(100)
	if got := in.Await(t, 6); !slices.Equal(got, []string{"3", "4", "6", "7", "8", "9"}) {
		t.Fatalf("after reconnecting: got %v", got)
	}

	for _, d := range in.All() {
		if d.Redelivered != 0 {
			t.Errorf("%s has redelivery count %d after a reconnect, want 0", d.Entry.Data, d.Redelivered)
		}
	}
}

func TestPermitsAreCountedInMessages(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("permits")
	p, _ := k.Producer(topic, edge.ProducerOptions{})

	for range 4 {
		m := brokertest.Message("batch")
		m.Meta.Messages = 10
		m.Meta.Batch = true
		brokertest.Recv(t, brokertest.Send(p, m))
	}

	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(15)
	in.Await(t, 2)
	if got := c.Stats().Permits; got != -5 {
		t.Fatalf("permits = %d, want -5", got)
	}

	c.Flow(5) // brings the permits to 0
	c.Flow(1)
	in.Await(t, 3)
	if n := len(in.All()); n != 3 {
		t.Fatalf("got %d batches, want 3", n)
	}
}

func TestAckedBatchIndexesCostNoPermits(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("parts")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	m := brokertest.Message("batch")
	m.Meta.Messages = 10
	m.Meta.Batch = true
	at := brokertest.Recv(t, brokertest.Send(p, m)).Position
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	in.Await(t, 1)
	done := make(chan error, 1)
	c.Ack([]edge.AckID{{Position: at, AckSet: []uint64{0x3DC}}}, false, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); err != nil {
		t.Fatal(err)
	}

	if u := c.Stats().Unacked; u != 7 {
		t.Fatalf("unacked = %d, want 7", u)
	}

	c.Redeliver([]edge.Position{at}, -1)
	c.Flow(7)
	in.Await(t, 2)
	d := in.All()[1]
	if d.Redelivered != 1 || !slices.Equal(d.AckSet, []uint64{0x3DC}) {
		t.Fatalf("redelivered with count %d and ack set %x, want 1 and [3dc]", d.Redelivered, d.AckSet)
	}

	if got := c.Stats().Permits; got != 0 {
		t.Fatalf("permits = %d, want 0", got)
	}
}

func TestExclusiveRejectsSecondConsumer(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("seat")
	k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	_, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Exclusive),
		&brokertest.Inbox{}, &brokertest.Peer{})
	var inUse *edge.InUseError
	if !errors.As(err, &inUse) || inUse.Holder == nil || !errors.Is(err, edge.ErrConsumerBusy) {
		t.Fatalf("second consumer: got %v, want ErrConsumerBusy with a holder", err)
	}

	_, err = topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Shared),
		&brokertest.Inbox{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrTypeMismatch) {
		t.Fatalf("different type: got %v, want ErrTypeMismatch", err)
	}
}

func TestFailoverRedeliversUnackedToNextConsumer(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("failover")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 5)...)
	o := brokertest.Subscription("s", edge.Failover)
	o.Consumer = "a"
	o.Priority = 0
	a, inA := k.Subscribe(topic, o)
	o.Consumer = "b"
	o.Priority = 1
	b, inB := k.Subscribe(topic, o)
	a.Flow(100)
	b.Flow(100)
	inA.Await(t, 5)
	k.Ack(a, at[0], at[1])
	a.Close()
	if got := inB.Await(t, 3); !slices.Equal(got, brokertest.Numbers(2, 3)) {
		t.Fatalf("the second consumer got %v, want [2 3 4]", got)
	}

	if !slices.Equal(inA.Active, []bool{true}) || !slices.Equal(inB.Active, []bool{false, true}) {
		t.Fatalf("active notifications: a got %v, b got %v; want [true] and [false true]", inA.Active, inB.Active)
	}
}

func TestSharedRedeliversEntriesOfClosedConsumer(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("shared")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, brokertest.Numbers(0, 50)...) // more than one consumer receives in a single turn
	a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	b, inB := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	a.Flow(20)
	b.Flow(100)
	brokertest.Eventually(t, "all messages are delivered", func() bool { return len(inA.All())+len(inB.All()) == 50 })
	if len(inA.All()) == 0 || len(inB.All()) == 0 {
		t.Fatalf("the consumers got %d and %d messages, want some for each", len(inA.All()), len(inB.All()))
	}

	held := inA.Bodies()
	before := len(inB.All())
	a.Close()
	got := inB.Await(t, 50)[before:]
	if !slices.Equal(got, held) {
		t.Fatalf("the closed consumer held %v, but the other got %v", held, got)
	}

	for _, d := range inB.All() {
		if d.Redelivered != 0 {
			t.Errorf("%s has redelivery count %d, want 0", d.Entry.Data, d.Redelivered)
		}
	}
}

func TestRedeliveryCountSurvivesUnload(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("nack")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a", "b")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 2)
	c.Redeliver([]edge.Position{at[1]}, -1)
	in.Await(t, 3)
	if d := in.All()[2]; string(d.Entry.Data) != "b" || d.Redelivered != 1 {
		t.Fatalf("got %s with redelivery count %d, want b with 1", d.Entry.Data, d.Redelivered)
	}

	if n := c.Stats().Redelivered; n != 1 {
		t.Errorf("the consumer counts %d redeliveries, want 1", n)
	}

	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	if !errors.Is(in.CloseErr(), edge.ErrUnloaded) {
		t.Fatalf("consumer closed with %v, want ErrUnloaded", in.CloseErr())
	}

	topic = k.Topic("nack")
	c, in = k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 2)
	if d := in.All()[1]; d.Redelivered != 1 {
		t.Fatalf("redelivery count after reload = %d, want 1", d.Redelivered)
	}
}

func TestUnackedLimitUnblocksAtHalf(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.UnackedPerConsumer = 10 })
	topic := k.Topic("limit")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 30)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 10)
	k.Ack(c, at[:4]...)
	if st := c.Stats(); !st.Blocked || st.Unacked != 6 || len(in.All()) != 10 {
		t.Fatalf("blocked %t, unacked %d, delivered %d; want true, 6, 10", st.Blocked, st.Unacked, len(in.All()))
	}

	k.Ack(c, at[4])
	in.Await(t, 15)
	if st := c.Stats(); st.Unacked != 10 {
		t.Fatalf("unacked = %d, want 10", st.Unacked)
	}
}

func TestReturnKeepsRedeliveryCount(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("back")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			k.Publish(p, brokertest.Numbers(0, 3)...)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
			c.Flow(3)
			in.Await(t, 3)
			c.Return(in.All()[1:])
			if got := in.Await(t, 5)[3:]; !slices.Equal(got, []string{"1", "2"}) {
				t.Fatalf("redelivered %v, want [1 2]", got)
			}

			if st := c.Stats(); st.Permits != 0 {
				t.Fatalf("permits = %d, want 0", st.Permits)
			}

			if d := in.All()[4]; d.Redelivered != 0 {
				t.Fatalf("redelivery count = %d, want 0", d.Redelivered)
			}
		})
	}
}

func TestUnwritableConsumerPausesDispatchUntilWake(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("room")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, brokertest.Numbers(0, 5)...)
	in := &brokertest.Inbox{Writable: 2}
	c, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Shared), in, &brokertest.Peer{})
	if err != nil {
		t.Fatal(err)
	}

	c.Flow(100)
	in.Await(t, 2)
	in.Mu.Lock()
	if len(in.Got) != 2 {
		t.Errorf("got %d deliveries, want 2", len(in.Got))
	}

	in.Writable = -1
	in.Mu.Unlock()
	c.Wake()
	in.Await(t, 5)
}

func TestDelayedEntryDoesNotBlockLaterEntries(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("delay")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	m := brokertest.Message("later")
	due := time.Now().Add(50 * time.Millisecond)
	m.Meta.DeliverAt = due.UnixMilli()
	brokertest.Recv(t, brokertest.Send(p, m))
	k.Publish(p, "now")
	if got := in.Await(t, 1); got[0] != "now" {
		t.Fatalf("got %v, want the immediate message first", got)
	}

	in.Await(t, 2)
	if time.Now().UnixMilli() < due.UnixMilli() {
		t.Fatal("the delayed message was delivered early")
	}
}

// Clients truncate the delivery time to a millisecond, so a message is due only at the end of that
// millisecond.
func TestDelayRoundsUpToMillisecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		p, _ := k.Producer(k.Topic("delay"), edge.ProducerOptions{})
		c, in := k.Subscribe(k.Topic("delay"), brokertest.Subscription("s", edge.Shared))
		c.Flow(1)
		m := brokertest.Message("later")
		due := time.Now().Add(time.Second + 900*time.Microsecond)
		m.Meta.DeliverAt = due.UnixMilli()
		brokertest.Recv(t, brokertest.Send(p, m))

		for want, at := range []time.Time{due.Add(-time.Microsecond), due.Add(time.Millisecond)} {
			time.Sleep(time.Until(at))
			if synctest.Wait(); in.Count() != want {
				t.Errorf("unexpected count of %d deliveries at %v relative to the due time", in.Count(), at.Sub(due))
			}
		}
	})
}

func TestKeyOrderSurvivesConsumerChanges(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("keys")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	put := func(slot uint16, body string) {
		m := brokertest.Message(body)
		m.Meta.KeyHash = slot
		brokertest.Recv(t, brokertest.Send(p, m))
	}
	a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	a.Flow(100)
	put(1, "1a")
	put(60000, "2a")
	inA.Await(t, 2)
	b, inB := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared)) // takes the lower hash range
	b.Flow(100)
	put(1, "1b")
	put(60000, "2b")
	inA.Await(t, 3)
	if n := len(inB.All()); n != 0 {
		t.Fatalf("the new owner got %v while the previous owner has the key pending", inB.Bodies())
	}

	k.Ack(a, inA.All()[0].Entry.Position)
	if got := inB.Await(t, 1); got[0] != "1b" {
		t.Fatalf("after the ack: got %v, want [1b]", got)
	}

	b.Close()
	if got := inA.Await(t, 4)[3]; got != "1b" {
		t.Fatalf("after the close: got %s, want 1b", got)
	}
}

func TestManyDelayedEntriesAreAllDelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		topic := k.Topic("delays")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		const n = 12_000 // more than are tracked individually
		due := time.Now().Add(300 * time.Millisecond).UnixMilli()
		var last <-chan brokertest.PublishResult

		for i := range n {
			m := brokertest.Message("x")
			m.Meta.DeliverAt = due + int64(i%50)
			last = brokertest.Send(p, m)
		}

		brokertest.Recv(t, last)
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(2 * n)
		in.Await(t, n)
		if got := len(in.All()); got != n {
			t.Fatalf("got %d deliveries, want %d", got, n)
		}
	})
}

func TestDelayedEntriesBeyondTrackerLimitAreDelivered(t *testing.T) {
	t.Parallel()

	for _, kind := range []edge.SubscriptionType{edge.Shared, edge.KeyShared} {
		for _, apart := range []int64{0, 1} {
			t.Run(fmt.Sprint(kind, " ", apart, " ms apart"), func(t *testing.T) {
				clock := &countingClock{}
				clock.ms.Store(1_000)
				k := brokertest.New(t, func(o *broker.Options) { o.Clock = clock.now })
				topic := k.Topic("delayed")
				p, _ := k.Producer(topic, edge.ProducerOptions{})
				const n = 12_000 // 10,000 are tracked individually
				k.PublishAll(p, brokertest.Messages(n, func(i int, m *edge.Message) {
					m.Meta.DeliverAt = 1_000_000 + int64(n-i)*apart // latest first
					m.Meta.KeyHash = uint16(1 + i%100)
				})...)
				c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
				c.Flow(n)
				brokertest.Eventually(t, "all entries are delayed", func() bool {
					st := topic.Stats().Subscriptions["s"]
					return st.Delayed == 10_000 && st.Read == topic.Ledgers().End().Next()
				})
				clock.ms.Store(1_000_001 + n*apart)
				c.Wake()
				brokertest.Eventually(t, "all entries are delivered", func() bool { return in.Count() == n })
			})
		}
	}
}

func TestChunkAwaitingItsConsumerDoesNotBlockOthers(t *testing.T) {
	chunk := func(id int32) edge.Message {
		m := brokertest.Message(fmt.Sprint("chunk", id))
		m.Meta.Chunk = edge.Chunk{UUID: "u", ID: id, Total: 3}
		return m
	}
	setUp := func(t *testing.T) (k *brokertest.Kit, a, b *topic.Consumer, inA, inB *brokertest.Inbox) {
		k = brokertest.New(t, nil)
		topic := k.Topic("chunks")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		a, inA = k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		b, inB = k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		a.Flow(1)
		brokertest.Recv(t, brokertest.Send(p, chunk(0)))
		inA.Await(t, 1)
		b.Flow(100)
		brokertest.Recv(t, brokertest.Send(p, chunk(1)))
		k.Publish(p, "x", "y")
		if got := inB.Await(t, 2); !slices.Equal(got, []string{"x", "y"}) {
			t.Fatalf("the other consumer got %v, want [x y]", got)
		}

		return k, a, b, inA, inB
	}
	t.Run("owner grants a permit", func(t *testing.T) {
		_, a, _, inA, inB := setUp(t)
		a.Flow(1)
		if got := inA.Await(t, 2); got[1] != "chunk1" || len(inB.All()) != 2 {
			t.Fatalf("the owner got %v, the other %v", got, inB.Bodies())
		}
	})
	t.Run("owner disconnects", func(t *testing.T) {
		_, a, _, _, inB := setUp(t)
		a.Close()
		if got := inB.Await(t, 4)[2:]; !slices.Equal(got, []string{"chunk0", "chunk1"}) {
			t.Fatalf("the other consumer got %v, want [chunk0 chunk1]", got)
		}
	})
	t.Run("acknowledged meanwhile", func(t *testing.T) {
		k, a, b, inA, _ := setUp(t)
		at := inA.All()[0].Entry.Position
		k.Ack(b, at.Next())
		a.Flow(1)
		k.Ack(a, at)
		st := k.Topic("chunks").Stats().Subscriptions["s"]
		if st.Backlog != 2 || st.Replay != 0 || len(inA.All()) != 1 {
			t.Fatalf("%+v", st)
		}
	})
}

func TestRoundRobinCountsMessages(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("turns")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(8, func(_ int, m *edge.Message) {
		m.Meta.Messages = 10
		m.Meta.Batch = true
	})...)
	a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	in := &brokertest.Inbox{Writable: -1}
	b, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Shared), in, &brokertest.Peer{})
	if err != nil {
		t.Fatal(err)
	}

	var reads atomic.Int32
	gate := make(chan struct{})
	read := func([]edge.Range) error { reads.Add(1); <-gate; return nil }
	topic.ClearCache()
	k.Hooks.Read.Store(&read)
	a.Flow(80)
	b.Flow(80)
	close(gate)
	brokertest.Eventually(t, "all batches are delivered", func() bool { return len(inA.All())+len(in.All()) == 8 })
	if len(inA.All()) != 4 || reads.Load() != 1 {
		t.Fatalf("got %d reads and %d batches for the first consumer, want 1 and 4", reads.Load(), len(inA.All()))
	}
}

func TestReturnedEntriesAreNotCountedAsSent(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("counts")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "abc")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(1)
	in.Await(t, 1)
	c.Return(in.All())
	in.Await(t, 2)
	st := topic.Stats()
	if st.MsgOut != 1 || st.BytesOut != 3 || st.Subscriptions["s"].MsgOut != 1 || k.Broker.Stats().MsgOut != 1 {
		t.Fatalf("topic %d messages, %d bytes; subscription %d; broker %d",
			st.MsgOut, st.BytesOut, st.Subscriptions["s"].MsgOut, k.Broker.Stats().MsgOut)
	}
}

func TestUnackedLimitOfOneUnblocks(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.UnackedPerSubscription = 1 })
	topic := k.Topic("one")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, brokertest.Numbers(0, 3)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(1)

	for n := range 3 {
		in.Await(t, n+1)
		k.Ack(c, in.From(n)...)
		c.Flow(1)
	}
}
