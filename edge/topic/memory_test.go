package topic_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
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

// countingReceiver counts deliveries without retaining them.
type countingReceiver struct {
	brokertest.Inbox
	delivered atomic.Int64
}

func (r *countingReceiver) Deliver(d edge.Delivery) {
	d.Lease.Release()
	r.delivered.Add(1)
}

// ackAsDelivered acknowledges deliveries until there have been n.
func ackAsDelivered(k *brokertest.Kit, c *topic.Consumer, in *brokertest.Inbox, n int) {
	k.Helper()

	for acked := 0; acked < n; {
		brokertest.Eventually(k.T, fmt.Sprintf("more than %d of %d entries are delivered", acked, n), func() bool {
			return in.Count() > acked
		})
		at := in.From(acked)
		c.Ack(brokertest.AckIDs(at...), false, nil)
		acked += len(at)
		c.Flow(len(at))
	}
}

func alternatelyDelayed(n int) []edge.Message {
	list := brokertest.Messages(n, nil)
	for i := 0; i < n; i += 2 {
		list[i].Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
	}

	return list
}

func TestDelayedMessagesDoNotHoldBackImmediateOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		topic := k.Topic("t")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, alternatelyDelayed(30_000)...)
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(1000)
		ackAsDelivered(k, c, in, 15_000)
		if backlog := topic.Stats().Subscriptions["s"].Backlog; in.Count() != 15_000 || backlog != 15_000 {
			t.Errorf("%d delivered and a backlog of %d, want 15000 each", in.Count(), backlog)
		}
	})
}

func TestDelayedMessagesLeaveMemoryForOtherDeliveries(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20)) // room for 2,200 delayed or pending entries
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	list := brokertest.Messages(3_500, nil)

	for i := range 3_000 {
		list[i].Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
	}

	k.PublishAll(p, list...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(1000)
	in.Await(t, 500)
}

func TestConsumerThatNeverAcknowledgesDoesNotStopOthers(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(3_000, nil)...)
	greedy, _ := k.Subscribe(topic, brokertest.Subscription("greedy", edge.Shared))
	greedy.Flow(10_000)
	brokertest.Eventually(t, "the memory is used up", func() bool {
		return k.Broker.Stats().Paused[edge.PausedPendingMemory] == 1
	})
	if got := greedy.Progress().PausedBy; got != edge.PausedPendingMemory.String() {
		t.Errorf("the consumer is paused by %q, want the memory limit", got)
	}

	c, in := k.Subscribe(topic, brokertest.Subscription("modest", edge.Shared))
	c.Flow(100)
	ackAsDelivered(k, c, in, 100)
}

func TestDrainedSubscriptionsFreeTheirPendingEntries(t *testing.T) {
	const entries = 10_000
	k := brokertest.New(t, nil)
	topic := k.Topic("t")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(entries, nil)...)
	first, in := k.Subscribe(topic, brokertest.Subscription("first", edge.Exclusive))
	first.Flow(entries)
	in.Await(t, entries)
	all := brokertest.AckIDs(in.From(0)...)
	before := liveHeapBytes()

	for i := range 6 {
		r := &countingReceiver{Inbox: brokertest.Inbox{Writable: -1}}
		c, err := topic.Subscribe(t.Context(), brokertest.Subscription(fmt.Sprint(i), edge.Shared),
			r, &brokertest.Peer{})
		if err != nil {
			t.Fatal(err)
		}

		c.Flow(entries)
		brokertest.Eventually(t, "all are delivered", func() bool { return r.delivered.Load() == entries })
		c.Ack(all[i%2:], false, nil) // half of them keep one entry pending
	}

	if grown := liveHeapBytes() - before; grown > 1<<20 {
		t.Errorf("the heap grew by %d KiB", grown>>10)
	}

	runtime.KeepAlive(all)
}

func TestSubscriptionPropertiesAreChargedAlsoAfterRestart(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(limitForObjects(2560<<10)))
	large := map[string]string{"k": strings.Repeat("v", 60_000)}
	create := func(topic string, i int) error {
		return k.Topic(topic).Subscriptions().CreateWithProperties(t.Context(), fmt.Sprint(i), edge.Latest, large)
	}
	const fit = 8 // into the 960 KiB of one topic

	for _, topic := range brokertest.Numbers(0, 6) {
		for i := range fit {
			if err := create(topic, i); err != nil {
				t.Fatal(err)
			}
		}

		brokertest.WantMemoryRefusal(t, create(topic, fit))
	}

	k.Restart(brokertest.WithMemory(limitForObjects(2560 << 10)))
	_, limit := k.Broker.Memory().Objects().Usage()
	for _, name := range brokertest.Numbers(0, 6) {
		c, _ := k.Subscribe(k.Topic(name), brokertest.Subscription("0", edge.Shared))
		if used := k.ObjectBytes(); used > limit {
			t.Fatalf("objects take %d of %d bytes", used, limit)
		}

		brokertest.WantMemoryRefusal(t, create(name, fit))
		if err := c.Unsubscribe(t.Context(), false); err != nil {
			t.Fatal(err)
		}

		if err := create(name, fit); err != nil {
			t.Fatal(err)
		}
	}
}

// leaseHolder is a receiver that holds the leases of its deliveries until release is called.
type leaseHolder struct {
	nopClient
	mu       sync.Mutex
	leases   []memory.Lease
	released bool
}

func (*leaseHolder) Flush() {}

func (h *leaseHolder) Deliver(d edge.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.released {
		d.Lease.Release()
		return
	}

	h.leases = append(h.leases, d.Lease)
}

func (h *leaseHolder) release() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.released = true
	for _, g := range h.leases {
		g.Release()
	}

	h.leases = nil
}

// Concurrent reads of large entries exceed the read pool by one entry in total, not by one per
// subscription.
func TestLargeReadsExceedPoolByOneEntry(t *testing.T) {
	const size = 512 << 10
	limiter := memory.NewLimiter(4 << 20)
	k := brokertest.New(t, func(o *broker.Options) { o.Memory = limiter })
	topic := k.Topic("large")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, strings.Repeat("x", size), strings.Repeat("y", size))
	var all []*leaseHolder
	for i := range 12 {
		h := &leaseHolder{}
		all = append(all, h)
		c, err := topic.Subscribe(t.Context(), brokertest.Subscription(fmt.Sprint("s", i), edge.Exclusive),
			h, &brokertest.Peer{})
		if err != nil {
			t.Fatal(err)
		}

		c.Flow(10)
	}

	brokertest.Eventually(t, "a read waits for memory", func() bool { return limiter.Contended(memory.PoolRead) })
	if used, limit := limiter.Usage(memory.PoolRead); used > limit+size {
		t.Errorf("%d bytes are in use with a limit of %d", used, limit)
	}

	for _, h := range all {
		h.release()
	}

	brokertest.Eventually(t, "the read pool is empty", func() bool {
		used, _ := limiter.Usage(memory.PoolRead)
		return used == 0 && !limiter.Contended(memory.PoolRead)
	})
}

// limitForObjects returns the memory limit that leaves n bytes for objects.
func limitForObjects(n int64) int64 { return (n + 8) / 9 * 16 }
