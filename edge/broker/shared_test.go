package broker_test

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
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// worker is a client that acknowledges each delivery and grants one permit per message, unless it
// is paused.
type worker struct {
	*topic.Consumer
	mu     sync.Mutex
	in     *inbox
	done   int // number of deliveries processed
	paused bool
}

func (w *worker) work() (messages int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.paused {
		return 0
	}
	for _, d := range w.in.all()[w.done:] {
		w.Ack(ackIDs(d.Entry.Position), false, nil)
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
		batches := rounds(1000)
		k := newKit(t, nil)
		topic := k.topic("t")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		var workers []*worker
		for range 3 {
			c, in := k.subscribe(topic, subscription("s", edge.Shared))
			workers = append(workers, &worker{Consumer: c, in: in})
		}
		k.publishAll(p, messages(batches, func(_ int, m *edge.Message) { m.Meta.Messages, m.Meta.Batch = size, true })...)
		for _, w := range workers {
			w.Flow(queue)
		}
		sleeper, got := workers[0], 0
		eventually(t, "all messages are delivered", func() bool {
			// This worker pauses twice, each time until the others have consumed a fifth of the
			// messages.
			sleeper.paused = got > batches*size/5 && got < batches*size*2/5 || got > batches*size*3/5 && got < batches*size*4/5
			for _, w := range workers {
				got += w.work()
				if permits := w.Stats().Permits; permits > queue || permits <= queue-size-1 {
					t.Fatalf("a consumer with a queue of %d has %d permits", queue, permits)
				}
			}
			return got == batches*size
		})
		eventually(t, "the backlog is empty", func() bool { return topic.Stats().Subscriptions["s"].Backlog == 0 })
		for i, w := range workers {
			if st := w.Stats(); st.Permits != queue || st.Unacked != 0 || w.done == 0 {
				t.Errorf("consumer %d ends with %d permits, %d unacknowledged, after %d batches", i, st.Permits, st.Unacked, w.done)
			}
		}
	})
}

// Adding a Key_Shared consumer must not stall delivery.
func TestNewKeySharedConsumerGetsKeysWithoutPendingEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, held, more = 100, 500, 500
		for acks := held - 25; acks >= 0; acks -= held / rounds(20) {
			k := newKit(t, nil)
			topic := k.topic("t")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			slot := func(i int) uint16 { return uint16(1 + i%keys*650) }
			all := messages(held+more, func(i int, m *edge.Message) { m.Meta.KeyHash = slot(i) })
			c1, in1 := k.subscribe(topic, subscription("s", edge.KeyShared))
			c1.Flow(1000)
			k.publishAll(p, all[:held]...)
			in1.await(t, held)
			c2, in2 := k.subscribe(topic, subscription("s", edge.KeyShared))
			c2.Flow(10_000)
			k.publishAll(p, all[held:]...)
			acked := map[uint16]int{} // acks per key by the first consumer
			for i := range acks {
				k.ack(c1, in1.from(i)[0])
				acked[slot(i)]++
			}
			for _, n := range acked {
				if n == held/keys { // this key has no pending entries
					in2.await(t, 1)
				}
			}
			for _, d := range in2.all() {
				if s := d.Entry.Meta.KeyHash; acked[s] < held/keys {
					t.Fatalf("after %d acks, the new consumer got %s while the previous owner has its key pending", acks, d.Entry.Data)
				}
			}
			c1.Close()
			in2.await(t, held+more-acks) // all unacknowledged messages
			wantKeyOrder(t, in2)
			k.stop()
		}
	})
}

// wantKeyOrder checks that the entries of each key were delivered once and in order.
func wantKeyOrder(t *testing.T, in *inbox) {
	t.Helper()
	last := map[uint16]edge.Position{}
	for _, d := range in.all() {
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
	k := newKit(t, func(o *broker.Options) {
		o.UnackedPerConsumer = limit
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(4*limit, nil)...)
	for round := range 3 { // a closed consumer's entries no longer count against the limit
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(10 * limit)
		in.await(t, limit)
		if st := c.Stats(); !st.Blocked || st.Unacked != limit || in.count() != limit {
			t.Fatalf("round %d: blocked %t with %d unacknowledged of %d", round, st.Blocked, st.Unacked, in.count())
		}
		k.ack(c, in.from(0)[:limit/2]...)
		in.await(t, limit+limit/2)
		c.Close()
	}
	k.stop()
	if n := strings.Count(log.String(), "a consumer has reached its limit of unacknowledged messages"); n != 1 {
		t.Errorf("the limit was logged %d times, want once:\n%s", n, log.String())
	}
}

// Consumer churn must not leave the dispatcher waiting for a read that is no longer pending.
func TestDispatchContinuesAfterConsumerChurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(5)) })
		topic := k.topic("t")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		var clients sync.WaitGroup
		lives, each := 50, rounds(20)
		for i := range lives {
			clients.Go(func() {
				rnd := rand.New(rand.NewPCG(uint64(i), 0))
				for range each {
					in := &inbox{writable: -1}
					c, err := topic.Subscribe(t.Context(), subscription("s", edge.Shared), in, &peer{})
					if err != nil {
						t.Error(err)
						return
					}
					c.Flow(1 + rnd.IntN(20))
					for range rnd.IntN(3) {
						p.Publish(message("x"), func(edge.Receipt, error) {})
					}
					if got := in.all(); len(got) > 0 && rnd.IntN(2) == 0 {
						c.Ack(ackIDs(got[0].Entry.Position), false, nil)
					}
					if i == 0 {
						k.broker.RunMaintenance(0) // expires messages
					}
					c.Close()
				}
			})
		}
		clients.Wait()
		k.publish(p, "last")
		stay := []*worker{{}, {}}
		for _, w := range stay {
			w.Consumer, w.in = k.subscribe(topic, subscription("s", edge.Shared))
			w.Flow(10)
		}
		eventually(t, "the backlog is empty", func() bool {
			for _, w := range stay {
				w.work()
			}
			return topic.Stats().Subscriptions["s"].Backlog == 0
		})
		// From here on, only the message or its permit wakes the dispatcher.
		for _, w := range stay {
			w.Close()
		}
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		for n := range rounds(1000) {
			published := send(p, message("x"))
			c.Flow(1)
			recv(t, published)
			in.await(t, n+1)
		}
	})
}

// As in Pulsar, only negative acknowledgements increase the redelivery count. The count is kept per
// message and survives consumer failures and broker restarts, so that a poison message reaches the
// dead letter limit.
func TestRedeliveryCountsArePerMessageAndDurable(t *testing.T) {
	k := newKit(t, nil)
	counts := func(in *inbox, want map[string]uint32) {
		t.Helper()
		for _, d := range in.all()[in.count()-4:] {
			if d.Redelivered != want[string(d.Entry.Data)] {
				t.Errorf("%s has redelivery count %d, want %d", d.Entry.Data, d.Redelivered, want[string(d.Entry.Data)])
			}
		}
	}
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a", "poison", "b", "c")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 4)
	counts(in, nil)
	for round := uint32(1); round <= 3; round++ {
		c.Redeliver([]edge.Position{at[1]}, -1)
		eventually(t, "the message is redelivered", func() bool { all := in.all(); return all[len(all)-1].Redelivered == round })
		successor, successorIn := k.subscribe(k.topic("t"), subscription("s", edge.Shared))
		successor.Flow(100)
		c.Close() // the consumer fails with the message pending
		successorIn.await(t, 4)
		counts(successorIn, map[string]uint32{"poison": round})
		c, in = successor, successorIn
		if round == 2 {
			k.restart(nil)
			c, in = k.subscribe(k.topic("t"), subscription("s", edge.Shared))
			c.Flow(100)
			in.await(t, 4)
			counts(in, map[string]uint32{"poison": round})
		}
	}
	if got := in.bodies(); !slices.Contains(got, "poison") {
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
				k := newKit(t, set)
				topic := k.topic("limit")
				p, _ := k.producer(topic, edge.ProducerOptions{})
				k.publishAll(p, messages(n, func(i int, m *edge.Message) { m.Meta.KeyHash = uint16(1 + i%7) })...)
				c, in := k.subscribe(topic, subscription("s", kind))
				c.Flow(10 * n)
				for acked := range n {
					eventually(t, "another entry is delivered", func() bool { return in.count() > acked })
					if held := in.count() - acked; held > limit {
						t.Fatalf("%d are unacknowledged after %d acks", held, acked)
					}
					k.ack(c, in.from(acked)[0])
				}
			})
		}
	}
}

func withKeyHash(body string, keyHash uint16) edge.Message {
	m := message(body)
	m.Meta.KeyHash = keyHash
	return m
}

func TestKeyUnblocksWhenItsQueuedEntryIsAcked(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("slots")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	put := func(body string, keyHash uint16) edge.Position {
		return recv(t, send(p, withKeyHash(body, keyHash))).Position
	}
	a, inA := k.subscribe(topic, subscription("s", edge.KeyShared))
	a.Flow(100)
	put("x1", 1)
	y1 := put("y1", 2)
	inA.await(t, 2)
	b, inB := k.subscribe(topic, subscription("s", edge.KeyShared)) // owns both key hashes now
	b.Flow(100)
	waiting := func(n int64) func() bool {
		return func() bool { return topic.Stats().Subscriptions["s"].Replay == n }
	}
	put("x2", 1)
	eventually(t, "x2 is queued for replay", waiting(1))
	y2 := put("y2", 2)
	eventually(t, "y2 is queued for replay", waiting(2))
	k.ack(b, y2)
	k.ack(a, y1)
	put("y3", 2)
	if got := inB.await(t, 1); got[0] != "y3" {
		t.Fatalf("got %v", got)
	}
}

// Each key's messages must be delivered completely and in order.
func TestKeyOrderHoldsWhenOwnerLeavesDuringRead(t *testing.T) {
	for seed := range uint64(rounds(40)) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		k := newKit(t, nil)
		topic := k.topic("amid")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		var all []edge.Message
		for i := range 40 {
			all = append(all, withKeyHash(fmt.Sprint(i), uint16(1+i%2*60_000)))
		}
		a, inA := k.subscribe(topic, subscription("s", edge.KeyShared))
		a.Flow(5 + rnd.IntN(20))
		k.publishAll(p, all[:20]...)
		inA.await(t, 5)
		b, inB := k.subscribe(topic, subscription("s", edge.KeyShared))
		var reads atomic.Int64
		at := rnd.Int64N(4)
		read := func([]edge.Range) error {
			if reads.Add(1)-1 == at {
				a.Close()
			}
			return nil
		}
		k.broker.ClearCache()
		k.hooks.read.Store(&read)
		b.Flow(1_000)
		k.publishAll(p, all[20:]...)
		a.Close()
		eventually(t, "all messages are delivered", func() bool { return inB.count() >= 40 })
		byKey := map[uint16][]string{}
		for _, d := range inB.all() {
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
		k.stop()
	}
}

// scriptedReceiver reports no writable bytes on the WritableBytes calls that full selects.
type scriptedReceiver struct {
	*inbox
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
	k := newKit(t, nil)
	topic := k.topic("room")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(4, func(_ int, m *edge.Message) { m.Meta.KeyHash = 7 })...)
	r := &scriptedReceiver{inbox: &inbox{writable: -1}, full: func(asked int32) bool { return asked == 2 || asked == 8 }} // the first offer of each round
	c, err := topic.Subscribe(t.Context(), subscription("s", edge.KeyShared), r, &peer{})
	if err != nil {
		t.Fatal(err)
	}
	c.Flow(10)
	eventually(t, "both rounds are over", func() bool { return r.calls.Load() >= 8 })
	c.Wake()
	if got := r.await(t, 4); !slices.Equal(got, numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}
}

// The consumer becomes unwritable between the planning of a read and its result.
func TestUnwritableConsumerDoesNotBlockOthers(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.UnackedPerConsumer = 1 })
	topic := k.topic("others")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	const slotA, slotB = 60_000, 1
	a, inA := k.subscribe(topic, subscription("s", edge.KeyShared))
	b := &scriptedReceiver{inbox: &inbox{writable: -1}, full: func(int32) bool { return false }}
	cb, err := topic.Subscribe(t.Context(), subscription("s", edge.KeyShared), b, &peer{})
	if err != nil {
		t.Fatal(err)
	}
	a.Flow(10)
	cb.Flow(10)
	first := []edge.Position{recv(t, send(p, withKeyHash("a1", slotA))).Position, recv(t, send(p, withKeyHash("b1", slotB))).Position}
	inA.await(t, 1)
	b.await(t, 1)
	// Both consumers are at their limit. The entry for b fills a whole read, and the entry for a
	// follows it.
	recv(t, send(p, withKeyHash(strings.Repeat("b", 256<<10), slotB)))
	recv(t, send(p, withKeyHash("a2", slotA)))
	b.full = func(asked int32) bool { return asked == 2 || asked >= 5 } // at the first offer, at the second and from then on
	b.calls.Store(0)
	k.ack(a, first...)
	if got := inA.await(t, 2); got[1] != "a2" {
		t.Fatalf("got %v", got)
	}
}
