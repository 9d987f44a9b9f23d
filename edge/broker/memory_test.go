package broker_test

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/edge/txn"
)

// withMemory sets limits.memory. Of 1 MiB, objects get 640 KiB, and metadata and one topic 240 KiB each.
func withMemory(limit int64) func(*broker.Options) {
	return func(o *broker.Options) { o.Memory = memory.NewLimiter(limit) }
}

func liveHeapBytes() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func (k *kit) objectBytes() int64 {
	used, _ := k.broker.Memory().Objects().Usage()
	return used
}

func wantMemoryRefusal(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, edge.ErrLimit) || !strings.Contains(err.Error(), "limits.memory") {
		t.Fatalf("got %v, want ErrLimit with a reason that names limits.memory", err)
	}
}

func oddPositions(at []edge.Position) (odd []edge.Position) {
	for i := 1; i < len(at); i += 2 {
		odd = append(odd, at[i])
	}
	return odd
}

// countingReceiver counts deliveries without retaining them.
type countingReceiver struct {
	inbox
	delivered atomic.Int64
}

func (r *countingReceiver) Deliver(d edge.Delivery) {
	d.Lease.Release()
	r.delivered.Add(1)
}

// ackAsDelivered acknowledges deliveries until there have been n.
func (k *kit) ackAsDelivered(c *topic.Consumer, in *inbox, n int) {
	k.Helper()
	for acked := 0; acked < n; {
		eventually(k.T, fmt.Sprintf("more than %d of %d entries are delivered", acked, n), func() bool { return in.count() > acked })
		at := in.from(acked)
		c.Ack(ackIDs(at...), false, nil)
		acked += len(at)
		c.Flow(len(at))
	}
}

func alternatelyDelayed(n int) []edge.Message {
	list := messages(n, nil)
	for i := 0; i < n; i += 2 {
		list[i].Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
	}
	return list
}

func TestDelayedMessagesDoNotHoldBackImmediateOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		topic := k.topic("t")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, alternatelyDelayed(30_000)...)
		c, in := k.subscribe(topic, subscription("s", edge.Shared))
		c.Flow(1000)
		k.ackAsDelivered(c, in, 15_000)
		if backlog := topic.Stats().Subscriptions["s"].Backlog; in.count() != 15_000 || backlog != 15_000 {
			t.Errorf("%d delivered and a backlog of %d, want 15000 each", in.count(), backlog)
		}
	})
}

func TestDelayedMessagesLeaveMemoryForOtherDeliveries(t *testing.T) {
	k := newKit(t, withMemory(1<<20)) // room for 2,200 delayed or pending entries
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	list := messages(3_500, nil)
	for i := range 3_000 {
		list[i].Meta.DeliverAt = time.Now().Add(time.Hour).UnixMilli()
	}
	k.publishAll(p, list...)
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(1000)
	in.await(t, 500)
}

func TestConsumerThatNeverAcknowledgesDoesNotStopOthers(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(3_000, nil)...)
	greedy, _ := k.subscribe(topic, subscription("greedy", edge.Shared))
	greedy.Flow(10_000)
	eventually(t, "the memory is used up", func() bool { return k.broker.Stats().Paused[edge.PausedPendingMemory] == 1 })
	if got := greedy.Progress().PausedBy; got != edge.PausedPendingMemory.String() {
		t.Errorf("the consumer is paused by %q, want the memory limit", got)
	}
	c, in := k.subscribe(topic, subscription("modest", edge.Shared))
	c.Flow(100)
	k.ackAsDelivered(c, in, 100)
}

// lockedLog is a log destination that tests may read while the broker runs.
type lockedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lockedLog) contains(s string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), s)
}

func TestEveryPauseIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	consume := func(k *kit, topic *topic.Topic, o edge.SubscribeOptions, list []edge.Message) (*topic.Consumer, *inbox) {
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, list...)
		c, in := k.subscribe(topic, o)
		c.Flow(100_000)
		return c, in
	}
	shared := subscription("s", edge.Shared)
	withPolicies := func(p catalog.Policies) func(*kit, *topic.Topic) {
		return func(k *kit, topic *topic.Topic) {
			if err := k.broker.UpdatePolicies(k.Context(), "public/default", func(set *catalog.Policies) error { *set = p; return nil }); err != nil {
				k.Fatal(err)
			}
			consume(k, topic, shared, messages(20, nil))
		}
	}
	ten := int64(10)
	for reason, cause := range map[edge.PauseReason]func(*kit, *topic.Topic){
		edge.PausedConsumerUnacked:     withPolicies(catalog.Policies{UnackedPerConsumer: &ten}),
		edge.PausedSubscriptionUnacked: withPolicies(catalog.Policies{UnackedPerSubscription: &ten}),
		edge.PausedDispatchRate:        withPolicies(catalog.Policies{DispatchRate: &catalog.DispatchRate{Messages: 1, Period: 3600}}),
		edge.PausedPendingMemory:       func(k *kit, topic *topic.Topic) { consume(k, topic, shared, messages(8_500, nil)) },
		edge.PausedAckMemory: func(k *kit, topic *topic.Topic) {
			c, in := consume(k, topic, subscription("s", edge.Exclusive), messages(21_000, nil))
			in.await(k.T, 21_000)
			k.ack(c, oddPositions(in.from(0))...)
			c.Wake()
		},
		edge.PausedReplayLimit: func(k *kit, topic *topic.Topic) {
			o := subscription("s", edge.KeyShared)
			o.Sticky, o.Ranges = true, []edge.HashRange{{First: 1, Last: 1}} // no consumer owns key hash 0
			consume(k, topic, o, messages(2_500, nil))
		},
		edge.PausedTransaction: func(k *kit, topic *topic.Topic) {
			begun, joined := make(chan edge.TxnID, 1), make(chan error, 1)
			k.broker.Coordinator().Begin(nil, time.Hour, func(id edge.TxnID, _ error) { begun <- id })
			list := messages(1, nil)
			list[0].Meta.InTxn, list[0].Meta.Txn = true, recv(k.T, begun)
			k.broker.Coordinator().Join(list[0].Meta.Txn, []txn.Member{{Topic: "t"}}, func(err error) { joined <- err })
			if err := recv(k.T, joined); err != nil {
				k.Fatal(err)
			}
			consume(k, topic, shared, list)
		},
	} {
		t.Run(reason.Label(), func(t *testing.T) {
			var log lockedLog
			k := newKit(t, func(o *broker.Options) {
				o.Memory, o.Logger = memory.NewLimiter(limitForObjects(1280<<10)), slog.New(slog.NewTextHandler(&log, nil))
			})
			topic := k.topic("t")
			cause(k, topic)
			eventually(t, "the subscription is paused", func() bool { return k.broker.Stats().Paused[reason] == 1 })
			k.broker.RunMaintenance(10 * time.Second)
			if got := topic.Stats().Subscriptions["s"].Paused; got != reason.String() || k.broker.Stats().Pauses[reason] == 0 {
				t.Errorf("stats say %q after %d pauses, want %q", got, k.broker.Stats().Pauses[reason], reason)
			}
			if !log.contains("reason=" + reason.Label()) {
				t.Error("the pause is not logged")
			}
		})
	}
}

func TestOversizedAckSetIsShortenedAndAcknowledgesNothing(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("t")
	c, _ := k.subscribe(topic, subscription("s", edge.Shared))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 50)...)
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
	k := newKit(t, withMemory(1<<20))
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(14_000, nil)...)
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(14_000)
	in.await(t, 14_000)
	at, empty := in.from(0), k.objectBytes()

	done := make(chan error, 1)
	c.Ack(ackIDs(oddPositions(at)...), false, func(err error) { done <- err })
	wantMemoryRefusal(t, recv(t, done))
	c.Ack(ackIDs(at[len(at)-1]), false, nil) // without a callback, the consumer is closed instead
	wantMemoryRefusal(t, in.closeErr())

	c, _ = k.subscribe(topic, subscription("s", edge.Exclusive))
	k.ack(c, at...)
	if backlog := topic.Stats().Subscriptions["s"].Backlog; backlog != 0 || k.objectBytes() != empty {
		t.Errorf("a backlog of %d takes %d bytes, want 0 and 0", backlog, k.objectBytes()-empty)
	}
}

func TestDrainedSubscriptionsFreeTheirPendingEntries(t *testing.T) {
	const entries = 10_000
	k := newKit(t, nil)
	topic := k.topic("t")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(entries, nil)...)
	first, in := k.subscribe(topic, subscription("first", edge.Exclusive))
	first.Flow(entries)
	in.await(t, entries)
	all, before := ackIDs(in.from(0)...), liveHeapBytes()
	for i := range 6 {
		r := &countingReceiver{inbox: inbox{writable: -1}}
		c, err := topic.Subscribe(t.Context(), subscription(fmt.Sprint(i), edge.Shared), r, &peer{})
		if err != nil {
			t.Fatal(err)
		}
		c.Flow(entries)
		eventually(t, "all are delivered", func() bool { return r.delivered.Load() == entries })
		c.Ack(all[i%2:], false, nil) // half of them keep one entry pending
	}
	if grown := liveHeapBytes() - before; grown > 1<<20 {
		t.Errorf("the heap grew by %d KiB", grown>>10)
	}
	runtime.KeepAlive(all)
}

func TestSubscriptionPropertiesAreChargedAlsoAfterRestart(t *testing.T) {
	k := newKit(t, withMemory(limitForObjects(2560<<10)))
	large := map[string]string{"k": strings.Repeat("v", 60_000)}
	create := func(topic string, i int) error {
		return k.topic(topic).Subscriptions().CreateWithProperties(t.Context(), fmt.Sprint(i), edge.Latest, large)
	}
	const fit = 8 // into the 960 KiB of one topic
	for _, topic := range numbers(0, 6) {
		for i := range fit {
			if err := create(topic, i); err != nil {
				t.Fatal(err)
			}
		}
		wantMemoryRefusal(t, create(topic, fit))
	}

	k.restart(withMemory(limitForObjects(2560 << 10)))
	_, limit := k.broker.Memory().Objects().Usage()
	for _, name := range numbers(0, 6) {
		c, _ := k.subscribe(k.topic(name), subscription("0", edge.Shared))
		if used := k.objectBytes(); used > limit {
			t.Fatalf("objects take %d of %d bytes", used, limit)
		}
		wantMemoryRefusal(t, create(name, fit))
		if err := c.Unsubscribe(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if err := create(name, fit); err != nil {
			t.Fatal(err)
		}
	}
}

func TestIdleTopicsAreUnloadedAndNewOnesRefusedAtTheLimit(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	busy := k.topic("busy")
	_, listener := k.producer(busy, edge.ProducerOptions{})
	var err error
	count := 0
	for ; err == nil && count < 1000; count++ {
		var topic *topic.Topic
		if topic, err = k.broker.Open(t.Context(), k.name(fmt.Sprint(count)), true); err == nil {
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.publish(p, "a")
			p.Close(nil)
		}
	}
	wantMemoryRefusal(t, err)
	if st := k.broker.Stats(); st.Open >= st.Topics || st.MemoryRefusals != 1 || listener.closeErr() != nil {
		t.Errorf("%d of %d topics are loaded, %d refusals, the producer was closed by %v", st.Open, st.Topics, st.MemoryRefusals, listener.closeErr())
	}
	c, in := k.subscribe(k.topic("0"), subscription("s", edge.Shared))
	c.Flow(1)
	in.await(t, 1)
	if err := k.broker.Delete(t.Context(), k.name("100"), false); err != nil {
		t.Fatal(err)
	}
	k.topic("new")
}

// problem returns the message of the health problem with the given code, or "".
func (k *kit) problem(code string) string {
	for _, p := range k.broker.Health() {
		if p.Code == code {
			return p.Message
		}
	}
	return ""
}

func TestHealthReportsFullForwardingMemory(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	_, limit := k.broker.Memory().Forwarding().Usage()
	charge := k.broker.ChargeForwarding(limit + 1)
	if got := k.problem("memory_full"); !strings.Contains(got, "topics with an uplink route") {
		t.Errorf("memory_full is %q, want it to name the routed topics", got)
	}
	charge.Release()
	if got := k.problem("memory_full"); got != "" {
		t.Errorf("memory_full is %q after the release, want none", got)
	}
}

func TestHealthReportsRefusalOfLargeObjectBelowTheLimit(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	_, limit := k.broker.Memory().Objects().Usage()
	_, err := k.broker.Reserve(k.client("", ""), limit+1, "a consumer")
	wantMemoryRefusal(t, err)
	if got := k.problem("memory_full"); !strings.Contains(got, "a consumer") {
		t.Errorf("memory_full is %q, want it to name the refused consumer", got)
	}
}

func TestGeneratedProducerNamesDoNotFillTheMemory(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Memory, o.Deduplication = memory.NewLimiter(1<<20), true })
	for _, name := range numbers(0, 10) { // together more names than fit
		topic := k.topic(name)
		k.subscribe(topic, subscription("keeps it loaded", edge.Shared))
		for i := range 500 {
			p, _ := k.producer(topic, edge.ProducerOptions{})
			p.Close(nil)
			if i%100 == 0 {
				k.broker.RunMaintenance(0)
			}
		}
	}
}

// route attaches a consumer like the uplink's, which keeps the topic loaded.
func (k *kit) route(name string) *topic.Topic {
	k.Helper()
	topic, o := k.topic(name), subscription("up", edge.Exclusive)
	o.System = true
	c, _ := k.subscribe(topic, o)
	return c.Topic()
}

// connectAndPublish takes the memory that a front end takes for a sensor, and publishes.
func (k *kit) connectAndPublish(topic string) {
	k.Helper()
	connection, err := k.broker.Reserve(k.client("", ""), 14<<10, "a connection")
	k.must(err)
	defer connection.Release()
	p, _ := k.producer(k.topic(topic), edge.ProducerOptions{})
	k.publish(p, "reading")
	p.Close(nil)
}

var largeProperties = map[string]string{"k": strings.Repeat("v", 4_000)}

// fillWithSubscriptions creates subscriptions until one is refused.
func (k *kit) fillWithSubscriptions(topic *topic.Topic) {
	k.Helper()
	var err error
	for i := 0; (err == nil || k.reopened(&topic, err)) && i < 1000; i++ {
		err = topic.Subscriptions().CreateWithProperties(k.Context(), fmt.Sprint(i), edge.Latest, largeProperties)
	}
	wantMemoryRefusal(k.T, err)
}

func TestSubscriptionsOfRoutedTopicsLeaveMemoryForClients(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	k.topic("local")
	for _, topic := range []*topic.Topic{k.route("a"), k.route("b"), k.route("c")} {
		k.fillWithSubscriptions(topic)
	}
	if used, limit := k.broker.Memory().Objects().Usage(); used > limit/8*7 {
		t.Errorf("objects take %d of %d bytes without any client", used, limit)
	}
	k.connectAndPublish("a")
	k.connectAndPublish("local")
}

func TestClientsConnectWhenStoredRoutedTopicsExceedTheLimit(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	routed := numbers(0, 4)
	for _, name := range append(routed, "local") {
		k.fillWithSubscriptions(k.topic(name))
	}
	k.restart(withMemory(1 << 20))
	for _, name := range routed {
		k.route(name)
	}
	k.connectAndPublish("0")
	k.connectAndPublish("local")
	c, _ := k.subscribe(k.topic("0"), subscription("0", edge.Exclusive))
	k.must(c.Unsubscribe(t.Context(), false))
	if !slices.ContainsFunc(k.broker.Health(), func(p edge.Problem) bool { return p.Code == "memory_full" }) {
		t.Errorf("health is %v", k.broker.Health())
	}

	_, limit := k.broker.Memory().Objects().Usage()
	client := k.client("", "")
	all, err := k.broker.Reserve(client, limit/8, "connections")
	k.must(err)
	defer all.Release()
	_, err = k.broker.Reserve(client, 1, "a connection")
	wantMemoryRefusal(t, err)
}

func TestProducerNamesDoNotGrowRoutedTopicsBeyondTheLimit(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Memory, o.Deduplication = memory.NewLimiter(1<<20), true })
	to := k.route("t")
	forwarding := k.broker.ChargeForwarding(1 << 20)
	defer forwarding.Release()
	before := k.objectBytes()
	var producers []*topic.Producer
	for _, name := range numbers(0, 50) {
		p, _ := k.producer(to, edge.ProducerOptions{Name: name, UserProvided: true})
		producers = append(producers, p)
	}
	k.publish(producers[49], "a")
	for _, p := range producers {
		p.Close(nil)
	}
	eventually(t, "the oldest names are dropped", func() bool { return k.objectBytes()-before <= 1<<10 })
	const kept = 6 // in 1 KiB
	eventually(t, "the dropped names are counted", func() bool { return k.broker.Stats().EvictedProducerNames == 50-kept })
	if p, _ := k.producer(to, edge.ProducerOptions{Name: "49", UserProvided: true}); p.LastSequence() != 0 {
		t.Errorf("the most recent name has sequence %d, want 0", p.LastSequence())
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
	k := newKit(t, func(o *broker.Options) { o.Memory = limiter })
	topic := k.topic("large")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, strings.Repeat("x", size), strings.Repeat("y", size))
	var all []*leaseHolder
	for i := range 12 {
		h := &leaseHolder{}
		all = append(all, h)
		c, err := topic.Subscribe(t.Context(), subscription(fmt.Sprint("s", i), edge.Exclusive), h, &peer{})
		if err != nil {
			t.Fatal(err)
		}
		c.Flow(10)
	}
	eventually(t, "a read waits for memory", func() bool { return limiter.Contended(memory.PoolRead) })
	if used, limit := limiter.Usage(memory.PoolRead); used > limit+size {
		t.Errorf("%d bytes are in use with a limit of %d", used, limit)
	}
	for _, h := range all {
		h.release()
	}
	eventually(t, "the read pool is empty", func() bool {
		used, _ := limiter.Usage(memory.PoolRead)
		return used == 0 && !limiter.Contended(memory.PoolRead)
	})
}

// client returns a connection that ends with the test. It ignores an eviction.
func (k *kit) client(role, host string) *memory.Client {
	c := k.broker.Memory().NewClient(host, func(error) {})
	c.SetRole(role)
	k.Cleanup(c.Close)
	return c
}

// limitForObjects returns the memory limit that leaves n bytes for objects.
func limitForObjects(n int64) int64 { return (n + 8) / 9 * 16 }

// The uplink opens many topics in a row to create their subscriptions, and connects to none of them.
func TestTopicsThatWereOnlyOpenedLeaveRoomForAClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes, so all topics stay recently opened
		k := newKit(t, nil)
		for i := range 100 {
			k.topic(fmt.Sprint("t", i))
		}
		k.restart(withMemory(1 << 20))
		pinned := k.broker.ChargeForwarding(k.broker.Memory().Pinned().Limit() - k.broker.Memory().Pinned().Used())
		defer pinned.Release()
		for i := range 100 {
			k.topic(fmt.Sprint("t", i))
		}
		k.producer(k.topic("t0"), edge.ProducerOptions{})
	})
}
