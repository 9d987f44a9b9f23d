package broker_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

func TestOrderedDeliveryAndRedeliveryOfUnacked(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("flow")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 10)...)
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(4)
	if got := in.await(t, 4); !slices.Equal(got, numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}
	c.Flow(100)
	in.await(t, 10)
	k.ack(c, at[0], at[1], at[2], at[5])
	c.Close()
	c, in = k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(100)
	if got := in.await(t, 6); !slices.Equal(got, []string{"3", "4", "6", "7", "8", "9"}) {
		t.Fatalf("after reconnecting: got %v", got)
	}
	for _, d := range in.all() {
		if d.Redelivered != 0 {
			t.Errorf("%s has redelivery count %d after a reconnect, want 0", d.Entry.Data, d.Redelivered)
		}
	}
}

func TestPermitsAreCountedInMessages(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("permits")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	for range 4 {
		m := message("batch")
		m.Meta.Messages, m.Meta.Batch = 10, true
		recv(t, send(p, m))
	}
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(15)
	in.await(t, 2)
	if got := c.Stats().Permits; got != -5 {
		t.Fatalf("permits = %d, want -5", got)
	}
	c.Flow(5) // brings the permits to 0
	c.Flow(1)
	in.await(t, 3)
	if n := len(in.all()); n != 3 {
		t.Fatalf("got %d batches, want 3", n)
	}
}

func TestAckedBatchIndexesCostNoPermits(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("parts")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("batch")
	m.Meta.Messages, m.Meta.Batch = 10, true
	at := recv(t, send(p, m)).Position
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	in.await(t, 1)
	done := make(chan error, 1)
	c.Ack([]edge.AckID{{Position: at, AckSet: []uint64{0x3DC}}}, false, func(err error) { done <- err })
	if err := recv(t, done); err != nil {
		t.Fatal(err)
	}
	if u := c.Stats().Unacked; u != 7 {
		t.Fatalf("unacked = %d, want 7", u)
	}
	c.Redeliver([]edge.Position{at}, -1)
	c.Flow(7)
	in.await(t, 2)
	d := in.all()[1]
	if d.Redelivered != 1 || !slices.Equal(d.AckSet, []uint64{0x3DC}) {
		t.Fatalf("redelivered with count %d and ack set %x, want 1 and [3dc]", d.Redelivered, d.AckSet)
	}
	if got := c.Stats().Permits; got != 0 {
		t.Fatalf("permits = %d, want 0", got)
	}
}

func TestExclusiveRejectsSecondConsumer(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("seat")
	k.subscribe(topic, subscription("s", edge.Exclusive))
	_, err := topic.Subscribe(t.Context(), subscription("s", edge.Exclusive), &inbox{}, &peer{})
	var inUse *edge.InUseError
	if !errors.As(err, &inUse) || inUse.Holder == nil || !errors.Is(err, edge.ErrConsumerBusy) {
		t.Fatalf("second consumer: got %v, want ErrConsumerBusy with a holder", err)
	}
	_, err = topic.Subscribe(t.Context(), subscription("s", edge.Shared), &inbox{}, &peer{})
	if !errors.Is(err, edge.ErrTypeMismatch) {
		t.Fatalf("different type: got %v, want ErrTypeMismatch", err)
	}
}

func TestFailoverRedeliversUnackedToNextConsumer(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("failover")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 5)...)
	o := subscription("s", edge.Failover)
	o.Consumer, o.Priority = "a", 0
	a, inA := k.subscribe(topic, o)
	o.Consumer, o.Priority = "b", 1
	b, inB := k.subscribe(topic, o)
	a.Flow(100)
	b.Flow(100)
	inA.await(t, 5)
	k.ack(a, at[0], at[1])
	a.Close()
	if got := inB.await(t, 3); !slices.Equal(got, numbers(2, 3)) {
		t.Fatalf("the second consumer got %v, want [2 3 4]", got)
	}
	if !slices.Equal(inA.active, []bool{true}) || !slices.Equal(inB.active, []bool{false, true}) {
		t.Fatalf("active notifications: a got %v, b got %v; want [true] and [false true]", inA.active, inB.active)
	}
}

func TestSharedRedeliversEntriesOfClosedConsumer(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("shared")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, numbers(0, 50)...) // more than one consumer receives in a single turn
	a, inA := k.subscribe(topic, subscription("s", edge.Shared))
	b, inB := k.subscribe(topic, subscription("s", edge.Shared))
	a.Flow(20)
	b.Flow(100)
	eventually(t, "all messages are delivered", func() bool { return len(inA.all())+len(inB.all()) == 50 })
	if len(inA.all()) == 0 || len(inB.all()) == 0 {
		t.Fatalf("the consumers got %d and %d messages, want some for each", len(inA.all()), len(inB.all()))
	}
	held := inA.bodies()
	before := len(inB.all())
	a.Close()
	got := inB.await(t, 50)[before:]
	if !slices.Equal(got, held) {
		t.Fatalf("the closed consumer held %v, but the other got %v", held, got)
	}
	for _, d := range inB.all() {
		if d.Redelivered != 0 {
			t.Errorf("%s has redelivery count %d, want 0", d.Entry.Data, d.Redelivered)
		}
	}
}

func TestRedeliveryCountSurvivesUnload(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("nack")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a", "b")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 2)
	c.Redeliver([]edge.Position{at[1]}, -1)
	in.await(t, 3)
	if d := in.all()[2]; string(d.Entry.Data) != "b" || d.Redelivered != 1 {
		t.Fatalf("got %s with redelivery count %d, want b with 1", d.Entry.Data, d.Redelivered)
	}
	if n := c.Stats().Redelivered; n != 1 {
		t.Errorf("the consumer counts %d redeliveries, want 1", n)
	}
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(in.closeErr(), edge.ErrUnloaded) {
		t.Fatalf("consumer closed with %v, want ErrUnloaded", in.closeErr())
	}
	topic = k.topic("nack")
	c, in = k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 2)
	if d := in.all()[1]; d.Redelivered != 1 {
		t.Fatalf("redelivery count after reload = %d, want 1", d.Redelivered)
	}
}

func TestUnackedLimitUnblocksAtHalf(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.UnackedPerConsumer = 10 })
	topic := k.topic("limit")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 30)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	in.await(t, 10)
	k.ack(c, at[:4]...)
	if st := c.Stats(); !st.Blocked || st.Unacked != 6 || len(in.all()) != 10 {
		t.Fatalf("blocked %t, unacked %d, delivered %d; want true, 6, 10", st.Blocked, st.Unacked, len(in.all()))
	}
	k.ack(c, at[4])
	in.await(t, 15)
	if st := c.Stats(); st.Unacked != 10 {
		t.Fatalf("unacked = %d, want 10", st.Unacked)
	}
}

func TestReturnKeepsRedeliveryCount(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("back")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.publish(p, numbers(0, 3)...)
			c, in := k.subscribe(topic, subscription("s", kind))
			c.Flow(3)
			in.await(t, 3)
			c.Return(in.all()[1:])
			if got := in.await(t, 5)[3:]; !slices.Equal(got, []string{"1", "2"}) {
				t.Fatalf("redelivered %v, want [1 2]", got)
			}
			if st := c.Stats(); st.Permits != 0 {
				t.Fatalf("permits = %d, want 0", st.Permits)
			}
			if d := in.all()[4]; d.Redelivered != 0 {
				t.Fatalf("redelivery count = %d, want 0", d.Redelivered)
			}
		})
	}
}

func TestUnwritableConsumerPausesDispatchUntilWake(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("room")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, numbers(0, 5)...)
	in := &inbox{writable: 2}
	c, err := topic.Subscribe(t.Context(), subscription("s", edge.Shared), in, &peer{})
	if err != nil {
		t.Fatal(err)
	}
	c.Flow(100)
	in.await(t, 2)
	in.mu.Lock()
	if len(in.got) != 2 {
		t.Errorf("got %d deliveries, want 2", len(in.got))
	}
	in.writable = -1
	in.mu.Unlock()
	c.Wake()
	in.await(t, 5)
}

func TestDelayedEntryDoesNotBlockLaterEntries(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("delay")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(100)
	m := message("later")
	due := time.Now().Add(50 * time.Millisecond)
	m.Meta.DeliverAt = due.UnixMilli()
	recv(t, send(p, m))
	k.publish(p, "now")
	if got := in.await(t, 1); got[0] != "now" {
		t.Fatalf("got %v, want the immediate message first", got)
	}
	in.await(t, 2)
	if time.Now().UnixMilli() < due.UnixMilli() {
		t.Fatal("the delayed message was delivered early")
	}
}

// Clients truncate the delivery time to a millisecond, so a message is due only at the end of that
// millisecond.
func TestDelayRoundsUpToMillisecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		p, _ := k.producer(k.topic("delay"), edge.ProducerOptions{})
		c, in := k.subscribe(k.topic("delay"), subscription("s", edge.Shared))
		c.Flow(1)
		m, due := message("later"), time.Now().Add(time.Second+900*time.Microsecond)
		m.Meta.DeliverAt = due.UnixMilli()
		recv(t, send(p, m))
		for want, at := range []time.Time{due.Add(-time.Microsecond), due.Add(time.Millisecond)} {
			time.Sleep(time.Until(at))
			if synctest.Wait(); in.count() != want {
				t.Errorf("unexpected count of %d deliveries at %v relative to the due time", in.count(), at.Sub(due))
			}
		}
	})
}

func TestFollowerReadsUpToLeaderMarkDelete(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("follow")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 4)...)
	lead, _ := k.subscribe(topic, subscription("lead", edge.Shared))
	o := subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	c, in := k.subscribe(topic, o)
	c.Flow(100)
	k.ack(lead, at[1], at[0])
	if got := in.await(t, 2); !slices.Equal(got, []string{"0", "1"}) {
		t.Fatalf("got %v", got)
	}
	k.ack(lead, at[3]) // leaves entry 2 unacknowledged
	k.ack(lead, at[2])
	if got := in.await(t, 4); !slices.Equal(got, numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}
}

func TestKeyOrderSurvivesConsumerChanges(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("keys")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	put := func(slot uint16, body string) {
		m := message(body)
		m.Meta.KeyHash = slot
		recv(t, send(p, m))
	}
	a, inA := k.subscribe(topic, subscription("s", edge.KeyShared))
	a.Flow(100)
	put(1, "1a")
	put(60000, "2a")
	inA.await(t, 2)
	b, inB := k.subscribe(topic, subscription("s", edge.KeyShared)) // takes the lower hash range
	b.Flow(100)
	put(1, "1b")
	put(60000, "2b")
	inA.await(t, 3)
	if n := len(inB.all()); n != 0 {
		t.Fatalf("the new owner got %v while the previous owner has the key pending", inB.bodies())
	}
	k.ack(a, inA.all()[0].Entry.Position)
	if got := inB.await(t, 1); got[0] != "1b" {
		t.Fatalf("after the ack: got %v, want [1b]", got)
	}
	b.Close()
	if got := inA.await(t, 4)[3]; got != "1b" {
		t.Fatalf("after the close: got %s, want 1b", got)
	}
}

func TestDamagedEntriesAreSkippedByEveryType(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("damaged")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.publish(p, numbers(0, 5)...)
			c, in := k.subscribe(topic, subscription("s", kind))
			c.Flow(5)
			in.await(t, 5)
			k.store.Damage(topic.Name(), at[1])
			k.store.Damage(topic.Name(), at[2])
			c.Redeliver([]edge.Position{at[1], at[3]}, -1) // Exclusive redelivers all entries
			c.Flow(5)
			want := map[edge.SubscriptionType]int{edge.Exclusive: 8, edge.Shared: 6, edge.KeyShared: 6}[kind]
			in.await(t, want)
			eventually(t, "the damaged entries are skipped", func() bool { return topic.Stats().Subscriptions["s"].Backlog <= 4 })
			st := topic.Stats().Subscriptions["s"]
			if st.Replay != 0 || len(in.all()) != want {
				t.Fatalf("replay %d, delivered %v", st.Replay, in.bodies())
			}
		})
	}
}

func TestManyDelayedEntriesAreAllDelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		topic := k.topic("delays")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		const n = 12_000 // more than are tracked individually
		due := time.Now().Add(300 * time.Millisecond).UnixMilli()
		var last <-chan publishResult
		for i := range n {
			m := message("x")
			m.Meta.DeliverAt = due + int64(i%50)
			last = send(p, m)
		}
		recv(t, last)
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(2 * n)
		in.await(t, n)
		if got := len(in.all()); got != n {
			t.Fatalf("got %d deliveries, want %d", got, n)
		}
	})
}

// publishAll publishes messages in a pipeline, waits for the receipts and returns the positions.
func (k *kit) publishAll(p *topic.Producer, all ...edge.Message) []edge.Position {
	k.Helper()
	answers := make(chan publishResult, len(all))
	for _, m := range all {
		p.Publish(m, func(r edge.Receipt, err error) { answers <- publishResult{r, err} })
	}
	var at []edge.Position
	for range all {
		a := recv(k.T, answers)
		if a.err != nil {
			k.Fatal(a.err)
		}
		at = append(at, a.Position)
	}
	return at
}

func messages(n int, change func(i int, m *edge.Message)) []edge.Message {
	all := make([]edge.Message, n)
	for i := range all {
		all[i] = message(fmt.Sprint(i))
		if change != nil {
			change(i, &all[i])
		}
	}
	return all
}

// from returns the positions of all deliveries after the first n.
func (in *inbox) from(n int) []edge.Position {
	in.mu.Lock()
	defer in.mu.Unlock()
	var at []edge.Position
	for _, d := range in.got[n:] {
		at = append(at, d.Entry.Position)
	}
	return at
}

func TestEntryDamagedBeforeRedeliveryIsSkippedOnce(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Shared, edge.KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("damage")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			at := k.publish(p, numbers(0, 3)...)
			c, in := k.subscribe(topic, subscription("s", kind))
			c.Flow(100)
			in.await(t, 3)
			k.store.Damage(topic.Name(), at[1])
			var reads atomic.Int32
			read := func([]edge.Range) error { reads.Add(1); return nil }
			k.broker.ClearCache()
			k.hooks.read.Store(&read)
			c.Redeliver(at, -1)
			if got := in.await(t, 5)[3:]; !slices.Equal(got, []string{"0", "2"}) {
				t.Fatalf("redelivered %v, want [0 2]", got)
			}
			<-time.After(quietPeriod)
			if n := reads.Load(); n > 3 {
				t.Fatalf("got %d reads, want at most 3", n)
			}
			st := topic.Stats().Subscriptions["s"]
			if st.Backlog != 2 || st.Replay != 0 {
				t.Fatalf("backlog = %d, replay = %d; want 2 and 0", st.Backlog, st.Replay)
			}
		})
	}
}

// A subscription with many individually acknowledged ranges must still deliver the entries between
// them to a new consumer.
func TestManyAckRangesDoNotStallSubscription(t *testing.T) {
	t.Parallel()
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("holes")
			p, _ := k.producer(topic, edge.ProducerOptions{})
			c, _ := k.subscribe(topic, subscription("s", kind))
			at := k.publishAll(p, messages(20_050, nil)...)
			var even []edge.Position
			for i := 1; i < 20_004; i += 2 {
				even = append(even, at[i])
			}
			k.ack(c, even...)
			c.Close()
			c, in := k.subscribe(topic, subscription("s", kind))
			c.Flow(20_000)
			seen := 0
			for want := len(at) - len(even); seen < want; {
				eventually(t, "more entries are delivered", func() bool { return in.count() > seen })
				next := in.from(seen)
				seen += len(next)
				k.ack(c, next...)
			}
			if n := topic.Stats().Subscriptions["s"].Backlog; n != 0 {
				t.Fatalf("backlog = %d, want 0", n)
			}
		})
	}
}

func TestIdleConsumersTakeNoMemory(t *testing.T) {
	limiter := memory.NewLimiter(1 << 20) // enough for 2,300 unacknowledged entries in total
	k := newKit(t, func(o *broker.Options) { o.Memory = limiter })
	for i := range 50 {
		topic := k.topic(fmt.Sprint("idle", i))
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(10)
		p, _ := k.producer(topic, edge.ProducerOptions{})
		at := k.publish(p, "a")
		in.await(t, 1)
		k.ack(c, at...)
	}
	eventually(t, "the subscription pool is empty", func() bool {
		used, _ := limiter.Usage(memory.PoolSubscription)
		return used == 0
	})
}

func TestReleasedMemoryResumesOtherSubscriptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) })
		greedy, modest := k.topic("greedy"), k.topic("modest")
		p, _ := k.producer(greedy, edge.ProducerOptions{})
		k.publishAll(p, messages(3_000, nil)...)
		c, in := k.subscribe(greedy, subscription("s", edge.Shared))
		c.Flow(10_000)
		full := func(topic *topic.Topic) func() bool {
			return func() bool { return strings.Contains(topic.Stats().Subscriptions["s"].Paused, "memory") }
		}
		eventually(t, "the first subscription is paused for memory", full(greedy))
		q, _ := k.producer(modest, edge.ProducerOptions{})
		k.publishAll(q, messages(100, nil)...)
		d, inD := k.subscribe(modest, subscription("s", edge.Shared))
		d.Flow(100)
		eventually(t, "the second subscription is paused for memory", full(modest))
		c.Ack(ackIDs(in.from(0)...), false, nil) // causes no event on the second subscription
		start := time.Now()
		inD.await(t, 100)
		if took := time.Since(start); took > waitTimeout/2 {
			t.Fatalf("resuming took %v", took)
		}
	})
}

// countingClock is a settable wall clock that counts its reads.
type countingClock struct {
	ms    atomic.Int64
	reads atomic.Int64
}

func (c *countingClock) now() time.Time {
	c.reads.Add(1)
	return time.UnixMilli(c.ms.Load())
}

func TestDelayedEntriesBeyondTrackerLimitAreDelivered(t *testing.T) {
	t.Parallel()
	for _, kind := range []edge.SubscriptionType{edge.Shared, edge.KeyShared} {
		for _, apart := range []int64{0, 1} {
			t.Run(fmt.Sprint(kind, " ", apart, " ms apart"), func(t *testing.T) {
				clock := &countingClock{}
				clock.ms.Store(1_000)
				k := newKit(t, func(o *broker.Options) { o.Clock = clock.now })
				topic := k.topic("delayed")
				p, _ := k.producer(topic, edge.ProducerOptions{})
				const n = 12_000 // 10,000 are tracked individually
				k.publishAll(p, messages(n, func(i int, m *edge.Message) {
					m.Meta.DeliverAt = 1_000_000 + int64(n-i)*apart // latest first
					m.Meta.KeyHash = uint16(1 + i%100)
				})...)
				c, in := k.subscribe(topic, subscription("s", kind))
				c.Flow(n)
				eventually(t, "all entries are delayed", func() bool {
					st := topic.Stats().Subscriptions["s"]
					return st.Delayed == 10_000 && st.Read == topic.Ledgers().End().Next()
				})
				clock.ms.Store(1_000_001 + n*apart)
				c.Wake()
				eventually(t, "all entries are delivered", func() bool { return in.count() == n })
			})
		}
	}
}

func TestFailedScanOfDelayedEntriesIsRetried(t *testing.T) {
	clock := &countingClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = clock.now })
	topic := k.topic("scan")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	const n = 10_100
	k.publishAll(p, messages(n, func(i int, m *edge.Message) { m.Meta.DeliverAt = 1_000_000 })...)
	var failed atomic.Int32
	scan := func() error {
		if failed.Add(1) == 1 {
			return errors.New("scan failed")
		}
		return nil
	}
	k.hooks.scan.Store(&scan)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(n)
	eventually(t, "all entries are delayed", func() bool {
		return topic.Stats().Subscriptions["s"].Read == topic.Ledgers().End().Next()
	})
	clock.ms.Store(1_000_001)
	c.Wake()
	eventually(t, "all entries are delivered", func() bool { return in.count() == n })
	if failed.Load() < 2 {
		t.Fatal("the failed scan was not retried")
	}
}

func TestMaximumDelayDoesNotBusyLoop(t *testing.T) {
	clock := &countingClock{}
	clock.ms.Store(1_000_000)
	k := newKit(t, func(o *broker.Options) { o.Clock = clock.now })
	topic := k.topic("ages")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("much later")
	m.Meta.DeliverAt = math.MaxInt64
	recv(t, send(p, m))
	c, _ := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	eventually(t, "the entry is delayed", func() bool { return topic.Stats().Subscriptions["s"].Delayed == 1 })
	before := clock.reads.Load()
	<-time.After(quietPeriod)
	if n := clock.reads.Load() - before; n > 5 {
		t.Fatalf("the idle dispatcher read the clock %d times, want at most 5", n)
	}
}

func TestChunkAwaitingItsConsumerDoesNotBlockOthers(t *testing.T) {
	chunk := func(id int32) edge.Message {
		m := message(fmt.Sprint("chunk", id))
		m.Meta.Chunk = edge.Chunk{UUID: "u", ID: id, Total: 3}
		return m
	}
	setUp := func(t *testing.T) (k *kit, a, b *topic.Consumer, inA, inB *inbox) {
		k = newKit(t, nil)
		topic := k.topic("chunks")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		a, inA = k.subscribe(topic, subscription("s", edge.Shared))
		b, inB = k.subscribe(topic, subscription("s", edge.Shared))
		a.Flow(1)
		recv(t, send(p, chunk(0)))
		inA.await(t, 1)
		b.Flow(100)
		recv(t, send(p, chunk(1)))
		k.publish(p, "x", "y")
		if got := inB.await(t, 2); !slices.Equal(got, []string{"x", "y"}) {
			t.Fatalf("the other consumer got %v, want [x y]", got)
		}
		return k, a, b, inA, inB
	}
	t.Run("owner grants a permit", func(t *testing.T) {
		_, a, _, inA, inB := setUp(t)
		a.Flow(1)
		if got := inA.await(t, 2); got[1] != "chunk1" || len(inB.all()) != 2 {
			t.Fatalf("the owner got %v, the other %v", got, inB.bodies())
		}
	})
	t.Run("owner disconnects", func(t *testing.T) {
		_, a, _, _, inB := setUp(t)
		a.Close()
		if got := inB.await(t, 4)[2:]; !slices.Equal(got, []string{"chunk0", "chunk1"}) {
			t.Fatalf("the other consumer got %v, want [chunk0 chunk1]", got)
		}
	})
	t.Run("acknowledged meanwhile", func(t *testing.T) {
		k, a, b, inA, _ := setUp(t)
		at := inA.all()[0].Entry.Position
		k.ack(b, at.Next())
		a.Flow(1)
		k.ack(a, at)
		st := k.topic("chunks").Stats().Subscriptions["s"]
		if st.Backlog != 2 || st.Replay != 0 || len(inA.all()) != 1 {
			t.Fatalf("%+v", st)
		}
	})
}

func TestKeyOrderHoldsWithRedeliveryDuringRead(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("overtake")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	other, _ := k.subscribe(topic, subscription("s", edge.KeyShared)) // owns the hash range from 32769
	c, in := k.subscribe(topic, subscription("s", edge.KeyShared))
	other.Flow(100)
	c.Flow(1)
	at := k.publishAll(p, messages(2, func(_ int, m *edge.Message) { m.Meta.KeyHash = 7 })...)
	in.await(t, 1)
	eventually(t, "the second entry is queued for replay", func() bool { return topic.Stats().Subscriptions["s"].Replay == 1 })
	once := false
	read := func([]edge.Range) error {
		if !once {
			once = true
			c.Redeliver(at[:1], -1)
		}
		return nil
	}
	k.broker.ClearCache()
	k.hooks.read.Store(&read)
	c.Flow(2)
	if got := in.await(t, 3)[1:]; !slices.Equal(got, []string{"0", "1"}) {
		t.Fatalf("got %v, want [0 1]", got)
	}
}

func TestRoundRobinCountsMessages(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("turns")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(8, func(_ int, m *edge.Message) { m.Meta.Messages, m.Meta.Batch = 10, true })...)
	a, inA := k.subscribe(topic, subscription("s", edge.Shared))
	in := &inbox{writable: -1}
	b, err := topic.Subscribe(t.Context(), subscription("s", edge.Shared), in, &peer{})
	if err != nil {
		t.Fatal(err)
	}
	var reads atomic.Int32
	gate := make(chan struct{})
	read := func([]edge.Range) error { reads.Add(1); <-gate; return nil }
	k.broker.ClearCache()
	k.hooks.read.Store(&read)
	a.Flow(80)
	b.Flow(80)
	close(gate)
	eventually(t, "all batches are delivered", func() bool { return len(inA.all())+len(in.all()) == 8 })
	if len(inA.all()) != 4 || reads.Load() != 1 {
		t.Fatalf("got %d reads and %d batches for the first consumer, want 1 and 4", reads.Load(), len(inA.all()))
	}
}

func TestReturnedEntriesAreNotCountedAsSent(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("counts")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "abc")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(1)
	in.await(t, 1)
	c.Return(in.all())
	in.await(t, 2)
	st := topic.Stats()
	if st.MsgOut != 1 || st.BytesOut != 3 || st.Subscriptions["s"].MsgOut != 1 || k.broker.Stats().MsgOut != 1 {
		t.Fatalf("topic %d messages, %d bytes; subscription %d; broker %d",
			st.MsgOut, st.BytesOut, st.Subscriptions["s"].MsgOut, k.broker.Stats().MsgOut)
	}
}

func TestUnackedLimitOfOneUnblocks(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.UnackedPerSubscription = 1 })
	topic := k.topic("one")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, numbers(0, 3)...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(1)
	for n := range 3 {
		in.await(t, n+1)
		k.ack(c, in.from(n)...)
		c.Flow(1)
	}
}

// Subscriptions that are blocked in a store read must not delay those served from the cache, even
// if they outnumber the processors.
func TestBlockedReadsDoNotDelayCachedReads(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.ConcurrentReads = 2 })
	fast := k.topic("fast")
	q, _ := k.producer(fast, edge.ProducerOptions{})
	c, in := k.subscribe(fast, subscription("s", edge.Shared))
	c.Flow(1000)
	k.publish(q, "first")
	in.await(t, 1) // the consumer has caught up, so later entries are cached
	release := make(chan struct{})
	stuck := func([]edge.Range) error { <-release; return errors.New("released") }
	t.Cleanup(func() {
		k.hooks.read.Store(nil)
		close(release)
	})
	slow := k.topic("slow")
	p, _ := k.producer(slow, edge.ProducerOptions{})
	k.publish(p, "x")
	k.broker.ClearCache()
	k.hooks.read.Store(&stuck)
	for i := range 64 {
		c, _ := k.subscribe(slow, subscription(fmt.Sprint("s", i), edge.Shared))
		c.Flow(1)
	}
	for i := range 100 {
		k.publish(q, fmt.Sprint(i))
		in.await(t, i+2)
	}
}
