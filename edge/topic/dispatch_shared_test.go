package topic_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// worker is a client that acknowledges each delivery and grants one permit per message, unless it
// is paused.
type worker struct {
	*topic.Consumer
	mu     sync.Mutex
	in     *brokertest.Inbox
	done   int // number of deliveries processed
	paused bool
}

func (w *worker) work() (messages int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.paused {
		return 0
	}

	for _, d := range w.in.All()[w.done:] {
		w.Ack(brokertest.AckIDs(d.Entry.Position), false, nil)
		w.Flow(int(d.Entry.Meta.Messages))
		messages += int(d.Entry.Meta.Messages)
		w.done++
	}

	return messages
}

// Batches can drive permits below zero. The subscription must not stall.
func TestNegativePermitsRecover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, queue = 100, 10
		batches := brokertest.Rounds(1000)
		k := brokertest.New(t, nil)
		topic := k.Topic("t")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		var workers []*worker

		for range 3 {
			c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
			workers = append(workers, &worker{Consumer: c, in: in})
		}

		k.PublishAll(p, brokertest.Messages(batches, func(_ int, m *edge.Message) {
			m.Meta.Messages = size
			m.Meta.Batch = true
		})...)

		for _, w := range workers {
			w.Flow(queue)
		}

		sleeper := workers[0]
		got := 0
		brokertest.Eventually(t, "all messages are delivered", func() bool {
			// This worker pauses twice, each time until the others have consumed a fifth of the
			// messages.
			sleeper.paused = (got > batches*size/5 && got < batches*size*2/5) ||
				(got > batches*size*3/5 && got < batches*size*4/5)
			for _, w := range workers {
				got += w.work()
				if permits := w.Stats().Permits; permits > queue || permits <= queue-size-1 {
					t.Fatalf("a consumer with a queue of %d has %d permits", queue, permits)
				}
			}

			return got == batches*size
		})
		brokertest.Eventually(t, "the backlog is empty", func() bool {
			return topic.Stats().Subscriptions["s"].Backlog == 0
		})

		for i, w := range workers {
			if st := w.Stats(); st.Permits != queue || st.Unacked != 0 || w.done == 0 {
				t.Errorf("consumer %d ends with %d permits, %d unacknowledged, after %d batches",
					i, st.Permits, st.Unacked, w.done)
			}
		}
	})
}

// Adding a Key_Shared consumer must not stall delivery.
func TestNewKeySharedConsumerGetsKeysWithoutPendingEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, held, more = 100, 500, 500
		for acks := held - 25; acks >= 0; acks -= held / brokertest.Rounds(20) {
			k := brokertest.New(t, nil)
			topic := k.Topic("t")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			slot := func(i int) uint16 { return uint16(1 + i%keys*650) }
			all := brokertest.Messages(held+more, func(i int, m *edge.Message) { m.Meta.KeyHash = slot(i) })
			c1, in1 := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
			c1.Flow(1000)
			k.PublishAll(p, all[:held]...)
			in1.Await(t, held)
			c2, in2 := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
			c2.Flow(10_000)
			k.PublishAll(p, all[held:]...)
			acked := map[uint16]int{} // acks per key by the first consumer
			for i := range acks {
				k.Ack(c1, in1.From(i)[0])
				acked[slot(i)]++
			}

			for _, n := range acked {
				if n == held/keys { // this key has no pending entries
					in2.Await(t, 1)
				}
			}

			for _, d := range in2.All() {
				if s := d.Entry.Meta.KeyHash; acked[s] < held/keys {
					t.Fatalf("after %d acks, the new consumer got %s while the previous owner has its key pending",
						acks, d.Entry.Data)
				}
			}

			c1.Close()
			in2.Await(t, held+more-acks) // all unacknowledged messages
			wantKeyOrder(t, in2)
			k.Stop()
		}
	})
}

// wantKeyOrder checks that the entries of each key were delivered once and in order.
func wantKeyOrder(t *testing.T, in *brokertest.Inbox) {
	t.Helper()
	last := map[uint16]edge.Position{}
	for _, d := range in.All() {
		s := d.Entry.Meta.KeyHash
		if before, ok := last[s]; ok && !before.Less(d.Entry.Position) {
			t.Fatalf("key hash %d: %v followed %v", s, d.Entry.Position, before)
		}

		last[s] = d.Entry.Position
	}
}

// To a user, a consumer at its unacked limit looks like a hang, so the broker must report it.
func TestUnackedLimitIsReported(t *testing.T) {
	var log bytes.Buffer
	const limit = 50
	k := brokertest.New(t, func(o *broker.Options) {
		o.UnackedPerConsumer = limit
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(4*limit, nil)...)

	for round := range 3 { // a closed consumer's entries no longer count against the limit
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(10 * limit)
		in.Await(t, limit)
		if st := c.Stats(); !st.Blocked || st.Unacked != limit || in.Count() != limit {
			t.Fatalf("round %d: blocked %t with %d unacknowledged of %d", round, st.Blocked, st.Unacked, in.Count())
		}

		k.Ack(c, in.From(0)[:limit/2]...)
		in.Await(t, limit+limit/2)
		c.Close()
	}

	k.Stop()
	if n := strings.Count(log.String(), "a consumer has reached its limit of unacknowledged messages"); n != 1 {
		t.Errorf("the limit was logged %d times, want once:\n%s", n, log.String())
	}
}

// Consumer churn must not leave the dispatcher waiting for a read that is no longer pending.
func TestDispatchContinuesAfterConsumerChurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(5)) })
		topic := k.Topic("t")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		var clients sync.WaitGroup
		lives := 50
		each := brokertest.Rounds(20)
		for i := range lives {
			clients.Go(func() {
				rnd := rand.New(rand.NewPCG(uint64(i), 0))
				for range each {
					in := &brokertest.Inbox{Writable: -1}
					c, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.Shared),
						in, &brokertest.Peer{})
					if err != nil {
						t.Error(err)
						return
					}

					c.Flow(1 + rnd.IntN(20))

					for range rnd.IntN(3) {
						p.Publish(brokertest.Message("x"), func(edge.Receipt, error) {})
					}

					if got := in.All(); len(got) > 0 && rnd.IntN(2) == 0 {
						c.Ack(brokertest.AckIDs(got[0].Entry.Position), false, nil)
					}

					if i == 0 {
						k.Broker.RunMaintenance(0) // expires messages
					}

					c.Close()
				}
			})
		}

		clients.Wait()
		k.Publish(p, "last")
		stay := []*worker{{}, {}}
		for _, w := range stay {
			w.Consumer, w.in = k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
			w.Flow(10)
		}

		brokertest.Eventually(t, "the backlog is empty", func() bool {
			for _, w := range stay {
				w.work()
			}

			return topic.Stats().Subscriptions["s"].Backlog == 0
		})
		// From here on, only the message or its permit wakes the dispatcher.
		for _, w := range stay {
			w.Close()
		}

		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		for n := range brokertest.Rounds(1000) {
			published := brokertest.Send(p, brokertest.Message("x"))
			c.Flow(1)
			brokertest.Recv(t, published)
			in.Await(t, n+1)
		}
	})
}

// As in Pulsar, only negative acknowledgements increase the redelivery count. The count is kept per
// message and survives consumer failures and broker restarts, so that a poison message reaches the
// dead letter limit.
func TestRedeliveryCountsArePerMessageAndDurable(t *testing.T) {
	k := brokertest.New(t, nil)
	counts := func(in *brokertest.Inbox, want map[string]uint32) {
		t.Helper()

		for _, d := range in.All()[in.Count()-4:] {
			if d.Redelivered != want[string(d.Entry.Data)] {
				t.Errorf("%s has redelivery count %d, want %d", d.Entry.Data, d.Redelivered, want[string(d.Entry.Data)])
			}
		}
	}
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a", "poison", "b", "c")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 4)
	counts(in, nil)

	for round := uint32(1); round <= 3; round++ {
		c.Redeliver([]edge.Position{at[1]}, -1)
		brokertest.Eventually(t, "the message is redelivered", func() bool {
			all := in.All()
			return all[len(all)-1].Redelivered == round
		})
		successor, successorIn := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
		successor.Flow(100)
		c.Close() // the consumer fails with the message pending
		successorIn.Await(t, 4)
		counts(successorIn, map[string]uint32{"poison": round})
		c = successor
		in = successorIn
		if round == 2 {
			k.Restart(nil)
			c, in = k.Subscribe(k.Topic("t"), brokertest.Subscription("s", edge.Shared))
			c.Flow(100)
			in.Await(t, 4)
			counts(in, map[string]uint32{"poison": round})
		}
	}

	if got := in.Bodies(); !slices.Contains(got, "poison") {
		t.Error(fmt.Sprint(got))
	}
}

func TestUnackedLimitsApplyPerEntryAndRelease(t *testing.T) {
	const limit, n = 10, 100
	for name, set := range map[string]func(*broker.Options){
		"consumer":     func(o *broker.Options) { o.UnackedPerConsumer = limit },
		"subscription": func(o *broker.Options) { o.UnackedPerSubscription = limit },
	} {
		for _, kind := range []edge.SubscriptionType{edge.Shared, edge.KeyShared} {
			t.Run(name+" "+kind.String(), func(t *testing.T) {
				k := brokertest.New(t, set)
				topic := k.Topic("limit")
				p, _ := k.Producer(topic, edge.ProducerOptions{})
				k.PublishAll(p, brokertest.Messages(n, func(i int, m *edge.Message) {
					m.Meta.KeyHash = uint16(1 + i%7)
				})...)
				c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
				c.Flow(10 * n)

				for acked := range n {
					brokertest.Eventually(t, "another entry is delivered", func() bool { return in.Count() > acked })
					if held := in.Count() - acked; held > limit {
						t.Fatalf("%d are unacknowledged after %d acks", held, acked)
					}

					k.Ack(c, in.From(acked)[0])
				}
			})
		}
	}
}

func withKeyHash(body string, keyHash uint16) edge.Message {
	m := brokertest.Message(body)
	m.Meta.KeyHash = keyHash
	return m
}

func TestKeyUnblocksWhenItsQueuedEntryIsAcked(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("slots")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	put := func(body string, keyHash uint16) edge.Position {
		return brokertest.Recv(t, brokertest.Send(p, withKeyHash(body, keyHash))).Position
	}
	a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	a.Flow(100)
	put("x1", 1)
	y1 := put("y1", 2)
	inA.Await(t, 2)
	b, inB := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared)) // owns both key hashes now
	b.Flow(100)
	waiting := func(n int64) func() bool {
		return func() bool { return topic.Stats().Subscriptions["s"].Replay == n }
	}
	put("x2", 1)
	brokertest.Eventually(t, "x2 is queued for replay", waiting(1))
	y2 := put("y2", 2)
	brokertest.Eventually(t, "y2 is queued for replay", waiting(2))
	k.Ack(b, y2)
	k.Ack(a, y1)
	put("y3", 2)
	if got := inB.Await(t, 1); got[0] != "y3" {
		t.Fatalf("got %v", got)
	}
}

// Each key's messages must be delivered completely and in order.
func TestKeyOrderHoldsWhenOwnerLeavesDuringRead(t *testing.T) {
	for seed := range uint64(brokertest.Rounds(40)) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		k := brokertest.New(t, nil)
		topic := k.Topic("amid")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		var all []edge.Message

		for i := range 40 {
			all = append(all, withKeyHash(fmt.Sprint(i), uint16(1+i%2*60_000)))
		}

		a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
		a.Flow(5 + rnd.IntN(20))
		k.PublishAll(p, all[:20]...)
		inA.Await(t, 5)
		b, inB := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
		var reads atomic.Int64
		at := rnd.Int64N(4)
		read := func([]edge.Range) error {
			if reads.Add(1)-1 == at {
				a.Close()
			}

			return nil
		}
		topic.ClearCache()
		k.Hooks.Read.Store(&read)
		b.Flow(1_000)
		k.PublishAll(p, all[20:]...)
		a.Close()
		brokertest.Eventually(t, "all messages are delivered", func() bool { return inB.Count() >= 40 })
		byKey := map[uint16][]string{}
		for _, d := range inB.All() {
			byKey[d.Entry.Meta.KeyHash] = append(byKey[d.Entry.Meta.KeyHash], string(d.Entry.Data))
		}

		for slot, got := range byKey {
			var want []string
			for i, m := range all {
				if m.Meta.KeyHash == slot {
					want = append(want, fmt.Sprint(i))
				}
			}

			if !slices.Equal(got, want) {
				t.Fatalf("seed %d, slot %d: %v", seed, slot, got)
			}
		}

		k.Stop()
	}
}

// scriptedReceiver reports no writable bytes on the WritableBytes calls that full selects.
type scriptedReceiver struct {
	*brokertest.Inbox
	calls atomic.Int32
	full  func(asked int32) bool
}

func (r *scriptedReceiver) WritableBytes() int {
	if r.full(r.calls.Add(1)) {
		return 0
	}

	return 1 << 20
}

// A consumer that becomes writable during a dispatch round must not receive an entry ahead of a
// deferred entry with the same key hash.
func TestKeyOrderHoldsWhenConsumerBecomesWritable(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("room")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(4, func(_ int, m *edge.Message) { m.Meta.KeyHash = 7 })...)
	// the first offer of each round
	r := &scriptedReceiver{
		Inbox: &brokertest.Inbox{Writable: -1},
		full:  func(asked int32) bool { return asked == 2 || asked == 8 },
	}
	c, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.KeyShared), r, &brokertest.Peer{})
	if err != nil {
		t.Fatal(err)
	}

	c.Flow(10)
	brokertest.Eventually(t, "both rounds are over", func() bool { return r.calls.Load() >= 8 })
	c.Wake()
	if got := r.Await(t, 4); !slices.Equal(got, brokertest.Numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}
}

// The consumer becomes unwritable between the planning of a read and its result.
func TestUnwritableConsumerDoesNotBlockOthers(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.UnackedPerConsumer = 1 })
	topic := k.Topic("others")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	const slotA, slotB = 60_000, 1
	a, inA := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	b := &scriptedReceiver{Inbox: &brokertest.Inbox{Writable: -1}, full: func(int32) bool { return false }}
	cb, err := topic.Subscribe(t.Context(), brokertest.Subscription("s", edge.KeyShared), b, &brokertest.Peer{})
	if err != nil {
		t.Fatal(err)
	}

	a.Flow(10)
	cb.Flow(10)
	first := []edge.Position{
		brokertest.Recv(t, brokertest.Send(p, withKeyHash("a1", slotA))).Position,
		brokertest.Recv(t, brokertest.Send(p, withKeyHash("b1", slotB))).Position,
	}
	inA.Await(t, 1)
	b.Await(t, 1)
	// Both consumers are at their limit. The entry for b fills a whole read, and the entry for a
	// follows it.
	brokertest.Recv(t, brokertest.Send(p, withKeyHash(strings.Repeat("b", 256<<10), slotB)))
	brokertest.Recv(t, brokertest.Send(p, withKeyHash("a2", slotA)))
	// at the first offer, at the second and from then on
	b.full = func(asked int32) bool { return asked == 2 || asked >= 5 }
	b.calls.Store(0)
	k.Ack(a, first...)
	if got := inA.Await(t, 2); got[1] != "a2" {
		t.Fatalf("got %v", got)
	}
}
