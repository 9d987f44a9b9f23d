package topic_test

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
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

func TestFollowerReadsUpToLeaderMarkDelete(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("follow")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 4)...)
	lead, _ := k.Subscribe(topic, brokertest.Subscription("lead", edge.Shared))
	o := brokertest.Subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	c, in := k.Subscribe(topic, o)
	c.Flow(100)
	k.Ack(lead, at[1], at[0])
	if got := in.Await(t, 2); !slices.Equal(got, []string{"0", "1"}) {
		t.Fatalf("got %v", got)
	}

	k.Ack(lead, at[3]) // leaves entry 2 unacknowledged
	k.Ack(lead, at[2])
	if got := in.Await(t, 4); !slices.Equal(got, brokertest.Numbers(0, 4)) {
		t.Fatalf("got %v", got)
	}
}

func TestDamagedEntriesAreSkippedByEveryType(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared, edge.KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("damaged")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			at := k.Publish(p, brokertest.Numbers(0, 5)...)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
			c.Flow(5)
			in.Await(t, 5)
			k.Store.Damage(topic.Name(), at[1])
			k.Store.Damage(topic.Name(), at[2])
			c.Redeliver([]edge.Position{at[1], at[3]}, -1) // Exclusive redelivers all entries
			c.Flow(5)
			want := map[edge.SubscriptionType]int{edge.Exclusive: 8, edge.Shared: 6, edge.KeyShared: 6}[kind]
			in.Await(t, want)
			brokertest.Eventually(t, "the damaged entries are skipped", func() bool {
				return topic.Stats().Subscriptions["s"].Backlog <= 4
			})
			st := topic.Stats().Subscriptions["s"]
			if st.Replay != 0 || len(in.All()) != want {
				t.Fatalf("replay %d, delivered %v", st.Replay, in.Bodies())
			}
		})
	}
}

func TestEntryDamagedBeforeRedeliveryIsSkippedOnce(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Shared, edge.KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("damage")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			at := k.Publish(p, brokertest.Numbers(0, 3)...)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
			c.Flow(100)
			in.Await(t, 3)
			k.Store.Damage(topic.Name(), at[1])
			var reads atomic.Int32
			read := func([]edge.Range) error { reads.Add(1); return nil }
			topic.ClearCache()
			k.Hooks.Read.Store(&read)
			c.Redeliver(at, -1)
			if got := in.Await(t, 5)[3:]; !slices.Equal(got, []string{"0", "2"}) {
				t.Fatalf("redelivered %v, want [0 2]", got)
			}

			<-time.After(brokertest.QuietPeriod)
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
			k := brokertest.New(t, nil)
			topic := k.Topic("holes")
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			c, _ := k.Subscribe(topic, brokertest.Subscription("s", kind))
			at := k.PublishAll(p, brokertest.Messages(20_050, nil)...)
			var even []edge.Position

			for i := 1; i < 20_004; i += 2 {
				even = append(even, at[i])
			}

			k.Ack(c, even...)
			c.Close()
			c, in := k.Subscribe(topic, brokertest.Subscription("s", kind))
			c.Flow(20_000)
			seen := 0
			for want := len(at) - len(even); seen < want; {
				brokertest.Eventually(t, "more entries are delivered", func() bool { return in.Count() > seen })
				next := in.From(seen)
				seen += len(next)
				k.Ack(c, next...)
			}

			if n := topic.Stats().Subscriptions["s"].Backlog; n != 0 {
				t.Fatalf("backlog = %d, want 0", n)
			}
		})
	}
}

func TestIdleConsumersTakeNoMemory(t *testing.T) {
	limiter := memory.NewLimiter(1 << 20) // enough for 2,300 unacknowledged entries in total
	k := brokertest.New(t, func(o *broker.Options) { o.Memory = limiter })

	for i := range 50 {
		topic := k.Topic(fmt.Sprint("idle", i))
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(10)
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		at := k.Publish(p, "a")
		in.Await(t, 1)
		k.Ack(c, at...)
	}

	brokertest.Eventually(t, "the subscription pool is empty", func() bool {
		used, _ := limiter.Usage(memory.PoolSubscription)
		return used == 0
	})
}

func TestReleasedMemoryResumesOtherSubscriptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) })
		greedy := k.Topic("greedy")
		modest := k.Topic("modest")
		p, _ := k.Producer(greedy, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(3_000, nil)...)
		c, in := k.Subscribe(greedy, brokertest.Subscription("s", edge.Shared))
		c.Flow(10_000)
		full := func(topic *topic.Topic) func() bool {
			return func() bool { return strings.Contains(topic.Stats().Subscriptions["s"].Paused, "memory") }
		}
		brokertest.Eventually(t, "the first subscription is paused for memory", full(greedy))
		q, _ := k.Producer(modest, edge.ProducerOptions{})
		k.PublishAll(q, brokertest.Messages(100, nil)...)
		d, inD := k.Subscribe(modest, brokertest.Subscription("s", edge.Shared))
		d.Flow(100)
		brokertest.Eventually(t, "the second subscription is paused for memory", full(modest))
		c.Ack(brokertest.AckIDs(in.From(0)...), false, nil) // causes no event on the second subscription
		start := time.Now()
		inD.Await(t, 100)
		if took := time.Since(start); took > brokertest.WaitTimeout/2 {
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

func TestFailedScanOfDelayedEntriesIsRetried(t *testing.T) {
	clock := &countingClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = clock.now })
	topic := k.Topic("scan")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	const n = 10_100
	k.PublishAll(p, brokertest.Messages(n, func(i int, m *edge.Message) { m.Meta.DeliverAt = 1_000_000 })...)
	var failed atomic.Int32
	scan := func() error {
		if failed.Add(1) == 1 {
			return errors.New("scan failed")
		}

		return nil
	}
	k.Hooks.Scan.Store(&scan)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(n)
	brokertest.Eventually(t, "all entries are delayed", func() bool {
		return topic.Stats().Subscriptions["s"].Read == topic.Ledgers().End().Next()
	})
	clock.ms.Store(1_000_001)
	c.Wake()
	brokertest.Eventually(t, "all entries are delivered", func() bool { return in.Count() == n })
	if failed.Load() < 2 {
		t.Fatal("the failed scan was not retried")
	}
}

func TestMaximumDelayDoesNotBusyLoop(t *testing.T) {
	clock := &countingClock{}
	clock.ms.Store(1_000_000)
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = clock.now })
	topic := k.Topic("ages")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	m := brokertest.Message("much later")
	m.Meta.DeliverAt = math.MaxInt64
	brokertest.Recv(t, brokertest.Send(p, m))
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	brokertest.Eventually(t, "the entry is delayed", func() bool {
		return topic.Stats().Subscriptions["s"].Delayed == 1
	})
	before := clock.reads.Load()
	<-time.After(brokertest.QuietPeriod)
	if n := clock.reads.Load() - before; n > 5 {
		t.Fatalf("the idle dispatcher read the clock %d times, want at most 5", n)
	}
}

func TestKeyOrderHoldsWithRedeliveryDuringRead(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("overtake")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	other, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared)) // owns the hash range from 32769
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
	other.Flow(100)
	c.Flow(1)
	at := k.PublishAll(p, brokertest.Messages(2, func(_ int, m *edge.Message) { m.Meta.KeyHash = 7 })...)
	in.Await(t, 1)
	brokertest.Eventually(t, "the second entry is queued for replay", func() bool {
		return topic.Stats().Subscriptions["s"].Replay == 1
	})
	once := false
	read := func([]edge.Range) error {
		if !once {
			once = true
			c.Redeliver(at[:1], -1)
		}

		return nil
	}
	topic.ClearCache()
	k.Hooks.Read.Store(&read)
	c.Flow(2)
	if got := in.Await(t, 3)[1:]; !slices.Equal(got, []string{"0", "1"}) {
		t.Fatalf("got %v, want [0 1]", got)
	}
}

// Subscriptions that are blocked in a store read must not delay those served from the cache, even
// if they outnumber the processors.
func TestBlockedReadsDoNotDelayCachedReads(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.ConcurrentReads = 2 })
	fast := k.Topic("fast")
	q, _ := k.Producer(fast, edge.ProducerOptions{})
	c, in := k.Subscribe(fast, brokertest.Subscription("s", edge.Shared))
	c.Flow(1000)
	k.Publish(q, "first")
	in.Await(t, 1) // the consumer has caught up, so later entries are cached
	release := make(chan struct{})
	stuck := func([]edge.Range) error { <-release; return errors.New("released") }
	t.Cleanup(func() {
		k.Hooks.Read.Store(nil)
		close(release)
	})
	slow := k.Topic("slow")
	p, _ := k.Producer(slow, edge.ProducerOptions{})
	k.Publish(p, "x")
	slow.ClearCache()
	k.Hooks.Read.Store(&stuck)

	for i := range 64 {
		c, _ := k.Subscribe(slow, brokertest.Subscription(fmt.Sprint("s", i), edge.Shared))
		c.Flow(1)
	}

	for i := range 100 {
		k.Publish(q, fmt.Sprint(i))
		in.Await(t, i+2)
	}
}

// Every caught-up subscription gets complete entries from the cache, even if store reads fail.
func TestCaughtUpConsumersReadFromCache(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("tail")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	var ins []*brokertest.Inbox
	for i := range 3 {
		c, in := k.Subscribe(topic, brokertest.Subscription(fmt.Sprint("s", i), edge.Shared))
		c.Flow(100)
		ins = append(ins, in)
	}

	broken := func([]edge.Range) error { return errors.New("unexpected read") }
	k.Hooks.Read.Store(&broken)
	k.PublishAll(p, brokertest.Messages(20, func(i int, m *edge.Message) {
		m.Meta.Producer = "p"
		m.Meta.SequenceID = int64(i)
	})...)

	for _, in := range ins {
		in.Await(t, 20)

		for i, d := range in.All() {
			e := d.Entry
			if string(e.Data) != fmt.Sprint(i) || e.Index != uint64(i) || e.Meta.SequenceID != int64(i) ||
				e.Meta.Messages != 1 {
				t.Fatalf("delivery %d is %+v", i, e)
			}
		}
	}
}

func TestCacheStaysWithinPoolAndEvictsIdleEntries(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Memory = memory.NewLimiter(4 << 20) })
	_, limit := k.Broker.Memory().Usage(memory.PoolCache)
	topics := []*topic.Topic{k.Topic("a"), k.Topic("b")}
	ins := make([]*brokertest.Inbox, len(topics))
	for round := range 40 {
		for i, topic := range topics {
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			if round == 0 {
				c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
				c.Flow(10_000)
				ins[i] = in
			}

			size := 1 << (round % 18)
			k.PublishAll(p, brokertest.Messages(10, func(_ int, m *edge.Message) { m.Data = make([]byte, size) })...)
			if used, _ := k.Broker.Memory().Usage(memory.PoolCache); used > limit {
				t.Fatalf("the cache uses %d bytes, want at most %d", used, limit)
			}

			p.Close(nil)
		}
	}

	for _, in := range ins {
		in.Await(t, 400)

		for i, d := range in.All() {
			if want := 1 << (i / 10 % 18); len(d.Entry.Data) != want || d.Entry.Index != uint64(i) {
				t.Fatalf("entry %d has %d bytes and index %d", i, len(d.Entry.Data), d.Entry.Index)
			}
		}
	}

	k.Publish(mustProduce(k, topics[0]), "x")
	if used, _ := k.Broker.Memory().Usage(memory.PoolCache); used == 0 {
		t.Error("the cache is empty")
	}

	k.Broker.RunMaintenance(0)
	k.Broker.RunMaintenance(0)
	if used, _ := k.Broker.Memory().Usage(memory.PoolCache); used != 0 {
		t.Errorf("the idle cache uses %d bytes, want 0", used)
	}
}

func TestPartlyCachedEntriesAreDeliveredInOrder(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("joined")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a", "b")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(1)
	in.Await(t, 1)
	k.Publish(p, "c")
	other, _ := k.Subscribe(topic, brokertest.Subscription("other", edge.Shared))
	other.Flow(100)
	k.Publish(p, "d", "e")
	c.Flow(100)
	if got := in.Await(t, 5); !slices.Equal(got, []string{"a", "b", "c", "d", "e"}) {
		t.Fatalf("%v", got)
	}
}

func mustProduce(k *brokertest.Kit, topic *topic.Topic) *topic.Producer {
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	return p
}
