package broker_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

var (
	stressFirst  = flag.Uint64("stress.seed", 1, "first seed of the stress runs")
	stressSeeds  = flag.Uint64("stress.seeds", 2, "number of seeds")
	stressRounds = flag.Int("stress.rounds", 150, "operations per client in a stress run")
)

// TestStressWithStoreFaults runs many concurrent clients on a few topics while the store stalls and
// fails intermittently. It checks these invariants:
//
//   - Every message with a receipt is stored at the position in the receipt.
//   - Positions under a topic name only increase, even across unloads and deletions.
//   - A consumer receives entries only while it has permits, and none after it is closed.
//   - Every backlog drains once the faults stop.
//   - No memory or goroutine leaks.
func TestStressWithStoreFaults(t *testing.T) {
	t.Parallel()

	for seed := *stressFirst; seed < *stressFirst+*stressSeeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { newStress(t, seed).run() })
	}
}

type stress struct {
	*brokertest.Kit
	rnd   *rand.Rand
	names []edge.TopicName
	subs  []edge.SubscribeOptions

	mu       sync.Mutex
	last     map[edge.TopicName]edge.Position
	receipts map[edge.TopicName]map[edge.Position]string
}

func newStress(t *testing.T, seed uint64) *stress {
	s := &stress{
		rnd:      rand.New(rand.NewPCG(seed, 0)),
		last:     map[edge.TopicName]edge.Position{},
		receipts: map[edge.TopicName]map[edge.Position]string{},
	}
	s.Kit = brokertest.New(t, func(o *broker.Options) {
		o.Deduplication = seed%2 == 0
		o.UnackedPerConsumer = 40
		o.UnackedPerSubscription = 100
		o.KeepAcked = 1 << 10
		o.Memory = memory.NewLimiter(1 << 20)
		o.FailoverDelay = time.Millisecond
	})
	for _, name := range []string{"kept", "mortal"} {
		s.names = append(s.names, s.TopicName(name))
	}

	for kind := edge.Exclusive; kind <= edge.KeyShared; kind++ {
		s.subs = append(s.subs, brokertest.Subscription(kind.String(), kind))
	}

	reader := edge.SubscribeOptions{Name: "reader", Type: edge.Exclusive, Start: &edge.Earliest, Epoch: -1}
	follower := brokertest.Subscription("follower", edge.Exclusive)
	follower.Follow = edge.Shared.String()
	s.subs = append(s.subs, reader, follower)

	return s
}

func (s *stress) run() {
	ctx, cancel := context.WithTimeout(s.Context(), 6*brokertest.WaitTimeout)
	defer cancel()

	stop := make(chan struct{})
	var faults, clients sync.WaitGroup
	faults.Go(func() { s.injectFaults(stop) })

	for range 3 {
		clients.Go(s.client(ctx, (*stressClient).produce))
	}

	for range 8 {
		clients.Go(s.client(ctx, (*stressClient).consume))
	}

	clients.Go(s.client(ctx, (*stressClient).administer))
	clients.Wait()
	close(stop)
	faults.Wait()
	if ctx.Err() != nil {
		s.Fatal("the clients timed out")
	}

	for _, name := range s.names {
		s.drain(name)
		s.verifyReceipts(name)
	}
}

// injectFaults briefly stalls and fails the store until stop is closed.
func (s *stress) injectFaults(stop <-chan struct{}) {
	for i := 0; ; i++ {
		switch i % 6 {
		case 1, 3:
			s.Store.Hold()
		case 5:
			if mem, ok := s.Store.(brokertest.MemStore); ok {
				mem.Fail(errors.New("no space"))
			}
		default:
			s.Store.Fail(nil)
			s.Store.Release()
		}

		select {
		case <-time.After(3 * time.Millisecond):
		case <-stop:
			s.Store.Fail(nil)
			s.Store.Release()
			return
		}
	}
}

// client returns a function that calls do repeatedly for a new client with a separate random
// source.
func (s *stress) client(ctx context.Context, do func(*stressClient)) func() {
	c := &stressClient{stress: s, ctx: ctx, rnd: rand.New(rand.NewPCG(s.rnd.Uint64(), 0))}

	return func() {
		for range *stressRounds {
			if ctx.Err() != nil {
				return
			}

			do(c)
		}

		c.leave()
	}
}

// drain consumes and acknowledges the backlog of every subscription of a topic.
func (s *stress) drain(name edge.TopicName) {
	topic, err := s.Broker.Open(s.Context(), name, true)
	if err != nil {
		s.Fatal(err)
	}

	kinds := map[string]edge.SubscriptionType{}
	for _, o := range s.subs {
		kinds[o.Name] = o.Type
	}

	for _, sub := range topic.Subscriptions().Names() {
		in := &stressInbox{s: s}
		c, err := topic.Subscribe(s.Context(), brokertest.Subscription(sub, kinds[sub]), in, &brokertest.Peer{})
		if err != nil {
			s.Fatal(err)
		}

		in.flow(c, 1<<20)
		brokertest.Eventually(s.T, fmt.Sprintf("%s of %s drains", sub, name), func() bool {
			if at := in.take(100); len(at) > 0 {
				c.Ack(brokertest.AckIDs(at...), false, nil)
			}

			return topic.Stats().Subscriptions[sub].Backlog == 0
		})
		if st := topic.Stats().Subscriptions[sub]; st.Unacked != 0 || st.Replay != 0 {
			s.Errorf("%s of %s: %d unacknowledged, %d to be replayed", sub, name, st.Unacked, st.Replay)
		}

		c.Close()
		in.drop()
	}
}

// verifyReceipts checks every receipt for an untrimmed entry against the stored data.
func (s *stress) verifyReceipts(name edge.TopicName) {
	topic, err := s.Broker.Open(s.Context(), name, true)
	if err != nil {
		s.Fatal(err)
	}

	ledgers := topic.Ledgers()
	seen := 0
	s.mu.Lock()
	receipts := s.receipts[name]
	s.mu.Unlock()

	for at, body := range receipts {
		if !ledgers.Start().Less(at) {
			continue
		}

		seen++
		e, err := topic.Entry(s.Context(), at)
		if err != nil || string(e.Data) != body {
			s.Fatalf("%v of %s holds %q, %v; its receipt was for %q", at, name, e.Data, err, body)
		}
	}

	s.Logf("%s: %d receipts, %d entries looked up", name, len(receipts), seen)
}

// recordReceipt records a receipt and checks that positions increase.
func (s *stress) recordReceipt(name edge.TopicName, at edge.Position, body string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.last[name].Less(at) {
		s.Errorf("%v of %s followed %v", at, name, s.last[name])
	}

	s.last[name] = at
	if s.receipts[name] == nil {
		s.receipts[name] = map[edge.Position]string{}
	}

	s.receipts[name][at] = body
}

// stressClient is a producer, consumer or administrator that acts at random.
type stressClient struct {
	*stress
	ctx       context.Context
	rnd       *rand.Rand
	producer  *topic.Producer
	topicName edge.TopicName // the producer's topic
	sequence  int64
	consumer  *topic.Consumer
	in        *stressInbox
}

func (c *stressClient) anyTopic() (*topic.Topic, error) {
	return c.Broker.Open(c.ctx, c.names[c.rnd.IntN(len(c.names))], true)
}

func (c *stressClient) leave() {
	if c.producer != nil {
		c.producer.Close(nil)
	}

	if c.consumer != nil {
		c.consumer.Close()
		c.in.drop() // no more deliveries can arrive
	}

	c.producer = nil
	c.consumer = nil
}

// produce connects if necessary, publishes a few messages and sometimes disconnects.
func (c *stressClient) produce() {
	if c.producer == nil {
		topic, err := c.anyTopic()
		if err != nil {
			return
		}

		o := edge.ProducerOptions{Access: []edge.AccessMode{0, 0, 0, edge.AccessWait, edge.AccessFence}[c.rnd.IntN(5)]}
		if c.producer, err = topic.AddProducer(c.ctx, o, &brokertest.ProducerEvents{}, &brokertest.Peer{}); err != nil {
			c.producer = nil
			return
		}

		c.topicName = topic.Name()
		c.sequence = 0
	}

	for range 1 + c.rnd.IntN(20) {
		c.publish()
	}

	if c.rnd.IntN(4) == 0 {
		c.leave()
	}
}

func (c *stressClient) publish() {
	m := brokertest.Message(fmt.Sprintf("%p %s %d", c, c.producer.Name(), c.sequence))
	m.Meta.Producer = c.producer.Name()
	m.Meta.SequenceID = c.sequence
	m.Meta.HighestSequenceID = c.sequence
	m.Meta.KeyHash = uint16(c.rnd.IntN(5) * 13_000)
	switch c.rnd.IntN(8) {
	case 0:
		m.Meta.Batch = true
		m.Meta.Messages = int32(1 + c.rnd.IntN(20))
	case 1:
		m.Meta.DeliverAt = time.Now().UnixMilli() + c.rnd.Int64N(20)
	case 2:
		m.Meta.Chunk = edge.Chunk{UUID: fmt.Sprint(c.sequence / 3), ID: int32(c.sequence % 3), Total: 3}
	}

	c.sequence++
	m.Lease, _ = c.Broker.Memory().TryAcquire(memory.PoolPublish, int64(len(m.Data)))
	name := c.topicName
	body := string(m.Data)
	c.producer.Publish(m, func(r edge.Receipt, err error) {
		if err == nil && !r.Duplicate {
			c.recordReceipt(name, r.Position, body)
		}
	})
}

// consume subscribes if necessary, and otherwise runs one random consumer operation.
func (c *stressClient) consume() {
	if c.consumer == nil || c.in.closed.Load() {
		c.join()
		return
	}

	switch n := c.rnd.IntN(100); {
	case n < 30:
		c.in.flow(c.consumer, 1+c.rnd.IntN(30))
	case n < 70:
		c.ack()
	case n < 80:
		c.nack()
	case n < 85:
		c.in.stalled.Store(!c.in.stalled.Load())
		c.consumer.Wake()
	case n < 89:
		c.in.returnUnsent(c.consumer)
	case n < 92:
		_ = c.consumer.Seek(c.ctx, edge.SeekTarget{Position: edge.Earliest})
	case n < 94:
		_ = c.consumer.Seek(c.ctx, edge.SeekTarget{ByTime: true, Time: time.Now().UnixMilli() - c.rnd.Int64N(50)})
	case n < 96:
		_ = c.consumer.Unsubscribe(c.ctx, c.rnd.IntN(2) == 0)
	case n < 98:
		c.consumer.LastID()
		c.consumer.Stats()
	default:
		c.leave()
	}
}

func (c *stressClient) join() {
	c.leave()
	topic, err := c.anyTopic()
	if err != nil {
		return
	}

	o := c.subs[c.rnd.IntN(len(c.subs))]
	o.Consumer = fmt.Sprint(c.rnd.IntN(5))
	o.Priority = c.rnd.IntN(2)
	c.in = &stressInbox{s: c.stress}
	if c.consumer, err = topic.Subscribe(c.ctx, o, c.in, &brokertest.Peer{}); err != nil {
		c.consumer = nil
		if errors.Is(err, edge.ErrClosed) {
			c.Errorf("subscribe: %v", err)
		}
	}
}

func (c *stressClient) ack() {
	at := c.in.take(1 + c.rnd.IntN(20))
	if len(at) == 0 {
		return
	}

	cumulative := c.rnd.IntN(4) == 0
	if cumulative {
		at = at[len(at)-1:]
	}

	all := brokertest.AckIDs(at...)
	if c.rnd.IntN(5) == 0 {
		all[0].AckSet = []uint64{c.rnd.Uint64()}
	}

	if c.rnd.IntN(3) > 0 {
		c.consumer.Ack(all, cumulative, nil)
		return
	}

	done := make(chan error, 1)
	c.consumer.Ack(all, cumulative, func(err error) { done <- err })

	select {
	case <-done:
	case <-c.ctx.Done():
	}
}

func (c *stressClient) nack() {
	if c.rnd.IntN(4) == 0 {
		c.consumer.Redeliver(nil, c.rnd.Int64N(5))
	} else {
		c.consumer.Redeliver(c.in.take(5), -1)
	}
}

// administer runs one random admin operation.
func (c *stressClient) administer() {
	topic, err := c.anyTopic()
	if err != nil {
		return
	}

	name := topic.Name()
	sub := c.subs[c.rnd.IntN(len(c.subs))].Name
	switch n := c.rnd.IntN(100); {
	case n < 20:
		_ = c.Broker.Unload(c.ctx, name)
	case n < 25 && name == c.names[1]:
		_ = c.Broker.Delete(c.ctx, name, c.rnd.IntN(2) == 0)
	case n < 35:
		_ = topic.Subscriptions().Reset(c.ctx, sub, edge.SeekTarget{Position: edge.Latest})
	case n < 40:
		_ = topic.Subscriptions().SkipAll(c.ctx, sub)
	case n < 50:
		_ = topic.Subscriptions().Delete(c.ctx, sub, true)
	case n < 60:
		_ = topic.Subscriptions().Create(c.ctx, sub, edge.Earliest)
	case n < 64:
		c.Broker.RunMaintenance(time.Duration(c.rnd.IntN(2)) * time.Hour)
	default:
		topic.Stats()
		c.Broker.Stats()
		_, _ = topic.Subscriptions().Peek(c.ctx, sub, 1+c.rnd.IntN(5))
	}
}

// stressInbox is a receiver that checks its permits.
type stressInbox struct {
	s       *stress
	stalled atomic.Bool
	closed  atomic.Bool

	mu      sync.Mutex
	permits int
	got     []edge.Delivery
}

func (in *stressInbox) WritableBytes() int {
	if in.stalled.Load() {
		return 0
	}

	return 1 << 20
}

func (*stressInbox) Flush() {}

func (in *stressInbox) Deliver(d edge.Delivery) {
	if in.closed.Load() {
		in.s.Errorf("%v was delivered to a closed consumer", d.Entry.Position)
	}

	in.mu.Lock()
	defer in.mu.Unlock()

	if in.permits <= 0 {
		in.s.Errorf("%v was delivered with %d permits", d.Entry.Position, in.permits)
	}

	in.permits -= unacked(&d)
	in.got = append(in.got, d)
}

func unacked(d *edge.Delivery) int {
	if d.AckSet == nil {
		return int(d.Entry.Meta.Messages)
	}

	n := 0
	for _, w := range d.AckSet {
		for ; w != 0; w &= w - 1 {
			n++
		}
	}

	return min(n, int(d.Entry.Meta.Messages))
}

func (in *stressInbox) ActiveChanged(bool) {}

func (in *stressInbox) EndReached() {}

func (in *stressInbox) Closed(error) { in.closed.Store(true); in.drop() }

func (in *stressInbox) flow(c *topic.Consumer, n int) {
	in.mu.Lock()
	in.permits += n
	in.mu.Unlock()
	c.Flow(n)
}

// take removes the oldest n deliveries and returns their positions.
func (in *stressInbox) take(n int) []edge.Position {
	in.mu.Lock()
	defer in.mu.Unlock()

	var at []edge.Position
	for _, d := range in.got[:min(n, len(in.got))] {
		d.Lease.Release()
		at = append(at, d.Entry.Position)
	}

	in.got = in.got[len(at):]

	return at
}

// returnUnsent returns the newer half of the deliveries to the consumer.
func (in *stressInbox) returnUnsent(c *topic.Consumer) {
	in.mu.Lock()
	half := len(in.got) / 2
	back := in.got[half:]
	in.got = in.got[:half:half]
	for i := range back {
		in.permits += unacked(&back[i])
	}

	in.mu.Unlock()
	c.Return(back)
}

// drop releases all queued deliveries.
func (in *stressInbox) drop() {
	in.mu.Lock()
	defer in.mu.Unlock()

	for _, d := range in.got {
		d.Lease.Release()
	}

	in.got = nil
}
