package topic_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

var (
	modelFirstSeed = flag.Uint64("model.seed", 1, "first seed of the model test")
	modelSeeds     = flag.Uint64("model.seeds", 40, "number of seeds")
)

// TestSubscriptionAgainstModel runs random operations on a real subscription and checks them
// against edgetest.Model. The seed selects the subscription type. Time is simulated.
func TestSubscriptionAgainstModel(t *testing.T) {
	t.Parallel()
	seeds := *modelSeeds
	if testing.Short() {
		seeds = min(seeds, 15)
	}

	for seed := *modelFirstSeed; seed < *modelFirstSeed+seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newModelRun(t, seed).run(150) })
		})
	}
}

type modelRun struct {
	t          *testing.T
	rnd        *rand.Rand
	opts       broker.Options
	sub        edge.SubscribeOptions
	store      brokertest.Store
	broker     *broker.Broker
	topic      *topic.Topic
	producer   *topic.Producer
	model      *edgetest.Model
	clients    []*modelClient
	delays     bool
	slow       slowReads
	sequence   int64
	restarting atomic.Bool
	log        []string
}

var (
	modelTopic     = edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: "model"}
	modelConsumers = []string{"a", "b", "c", "d"}
	modelKeys      = []uint16{1, 7000, 16384, 16385, 30000, 40000, 65535}
)

func newModelRun(t *testing.T, seed uint64) *modelRun {
	rnd := rand.New(rand.NewPCG(seed, 0))
	r := &modelRun{
		t: t, rnd: rnd, store: brokertest.NewStore(t), opts: broker.DefaultOptions(),
		sub: edge.SubscribeOptions{
			Name: "sub", Durable: true, AutoSubscribe: true, Initial: edge.InitialEarliest, Epoch: -1,
			Type: edge.SubscriptionType(seed % 4), Sticky: rnd.IntN(3) == 0, OutOfOrder: rnd.IntN(4) == 0,
		},
	}
	limit := 0
	if r.sub.Type == edge.Shared || r.sub.Type == edge.KeyShared {
		limit = []int{0, 0, 10}[rnd.IntN(3)]
		r.delays = rnd.IntN(2) == 0
	}

	r.opts.UnackedPerConsumer = limit
	r.opts.FailoverDelay = []time.Duration{0, time.Second}[rnd.IntN(2)]
	r.slow.latency.Store(int64(rnd.IntN(3)) * int64(10*time.Millisecond))
	r.model = edgetest.NewModel(limit)
	r.start()

	return r
}

func (r *modelRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%v\n%s", err, strings.Join(r.log, "\n"))
	}
}

func (r *modelRun) logf(format string, args ...any) {
	r.log = append(r.log, fmt.Sprintf(format, args...))
}

func (r *modelRun) start() {
	var err error
	r.opts.Memory = memory.NewLimiter(32 << 20)
	r.broker, err = broker.New(slowStore{r.store, &r.slow}, r.opts)
	r.must(err)
	r.topic, err = r.broker.Open(r.t.Context(), modelTopic, true)
	r.must(err)
	if err := r.topic.Subscriptions().Create(r.t.Context(), r.sub.Name,
		edge.Earliest); !errors.Is(err, edge.ErrExists) {
		r.must(err)
	}

	r.producer, err = r.topic.AddProducer(r.t.Context(), edge.ProducerOptions{Name: "p"},
		nopProducerListener{}, modelPeer{})
	r.must(err)
}

func (r *modelRun) run(steps int) {
	defer func() { // do not leak goroutines after a failure
		if r.t.Failed() {
			r.slow.latency.Store(0)
			time.Sleep(time.Second)
			_ = r.broker.Close(context.Background())
			_ = r.store.Close()
		}
	}()

	for range steps {
		r.step()
	}

	r.drain()
	r.stop()
}

// step runs one operation while the broker is idle, several operations while reads are in progress,
// or several concurrently with deliveries. The last case relaxes the model.
func (r *modelRun) step() {
	switch r.rnd.IntN(4) {
	case 0:
		for range 1 + r.rnd.IntN(8) {
			r.randomOp(duringReads)
			time.Sleep(time.Duration(r.rnd.IntN(15)) * time.Millisecond)
			synctest.Wait()
		}
	case 1:
		r.model.Relax(true)
		if r.rnd.IntN(3) == 0 {
			r.store.Hold()
		}

		for range 1 + r.rnd.IntN(8) {
			r.randomOp(concurrent)
		}

		r.store.Release()
	default:
		r.randomOp(whileIdle)
	}

	r.settle()
	r.model.Relax(false)
}

// timing describes the broker's activity during an operation.
type timing int

const (
	whileIdle timing = iota
	duringReads
	concurrent
)

// randomOp runs one random operation.
func (r *modelRun) randomOp(when timing) {
	switch n := r.rnd.IntN(100); {
	case n < 25:
		r.publish(1 + r.rnd.IntN(6))
	case n < 35:
		r.join()
	case n < 40:
		switch {
		case n < 38 && when != concurrent: // a seek waits for a commit, which may be held
			r.seek()
		case n >= 38 && when == whileIdle: // a restart waits for reads
			r.restart()
		}
	case len(r.clients) > 0:
		r.randomClientOp(r.clients[r.rnd.IntN(len(r.clients))], n, when)
	}
}

func (r *modelRun) randomClientOp(c *modelClient, n int, when timing) {
	shares := r.sub.Type == edge.Shared || r.sub.Type == edge.KeyShared
	switch {
	case n < 60:
		c.flow(1 + r.rnd.IntN(12))
	case n < 80:
		c.receive()
		c.ack()
	case n < 87 && when != concurrent: // the model could not determine the affected deliveries
		c.receive()
		c.nack()
	case n < 91 && (when != concurrent || shares): // nor the delivery order of Exclusive and Failover
		c.returnUnsent()
	case n < 95:
		c.stall(!c.stalled.Load())
	default:
		c.leave()
	}
}

// settle waits until dispatch is idle and checks the state against the model.
func (r *modelRun) settle() {
	r.t.Helper()

	for rounds, before := 0, int64(-1); before != r.slow.reads.Load(); rounds++ {
		if rounds == 100 {
			r.t.Fatalf("dispatch does not become idle\n%s", strings.Join(r.log, "\n"))
		}

		before = r.slow.reads.Load()
		time.Sleep(1100 * time.Millisecond)
		synctest.Wait()
	}

	st := r.topic.Stats().Subscriptions[r.sub.Name]
	r.model.Trimmed(r.topic.Ledgers().Start())
	r.model.CheckIdle(st.MarkDelete, st.Backlog, time.Now())
	r.must(r.model.Err())
}

func (r *modelRun) publish(n int) {
	for range n {
		f := edge.EntryMetadata{
			Producer: "p", SequenceID: r.sequence, HighestSequenceID: r.sequence, Messages: 1,
			KeyHash: modelKeys[r.rnd.IntN(len(modelKeys))], PublishTime: time.Now().UnixMilli(),
		}
		if r.rnd.IntN(3) == 0 {
			f.Batch = true
			f.Messages = int32(1 + r.rnd.IntN(9))
		}

		if r.delays && r.rnd.IntN(4) == 0 {
			f.DeliverAt = time.Now().UnixMilli() + r.rnd.Int64N(8000)
		}

		r.sequence++
		g, _ := r.broker.Memory().TryAcquire(memory.PoolPublish, 10)
		r.producer.Publish(edge.Message{Meta: f, Data: make([]byte, 10), Lease: g}, func(got edge.Receipt, err error) {
			if err != nil {
				r.t.Errorf("publish: %v", err)
				return
			}

			r.model.Published(got.Position, &f)
		})
	}

	r.logf("publish %d", n)
}

func (r *modelRun) join() {
	free := map[string]bool{}
	for _, name := range modelConsumers {
		free[name] = true
	}

	for _, c := range r.clients {
		delete(free, c.name)
	}

	name := modelConsumers[r.rnd.IntN(len(modelConsumers))]
	if !free[name] || (r.sub.Type == edge.Exclusive && len(r.clients) > 0) {
		return
	}

	r.joinAs(name)
}

func (r *modelRun) joinAs(name string) {
	c := &modelClient{r: r, name: name}
	o := r.sub
	o.Consumer = name
	o.Priority = r.rnd.IntN(2)
	for i, n := range modelConsumers {
		if n == name && o.Type == edge.KeyShared && o.Sticky {
			o.Ranges = []edge.HashRange{{First: i * 16384, Last: i*16384 + 16383}}
		}
	}

	r.logf("join %s", name)
	r.model.Joined(&o)
	var err error
	c.c, err = r.topic.Subscribe(r.t.Context(), o, c, modelPeer{})
	r.must(err)
	r.clients = append(r.clients, c)
}

func (r *modelRun) seek() {
	if len(r.clients) == 0 {
		return
	}

	to := edge.SeekTarget{Position: edge.Earliest}
	c := r.clients[r.rnd.IntN(len(r.clients))]
	seen := c.received()
	switch r.rnd.IntN(4) {
	case 0:
		to.Position = edge.Latest
	case 1, 2:
		if len(seen) == 0 {
			break
		}

		d := seen[r.rnd.IntN(len(seen))]
		to.Position = d.Entry.Position
		if r.rnd.IntN(2) == 0 {
			to.AckSet = r.randomAckSet(&d)
		}
	}

	r.logf("seek %s to %v %x", c.name, to.Position, to.AckSet)
	r.model.Seek(to.Position, to.AckSet, func() { r.must(c.c.Seek(r.t.Context(), to)) })
	r.dropClosed()
}

// randomAckSet returns a non-empty ack set for the batch in d.
func (r *modelRun) randomAckSet(d *edge.Delivery) []uint64 {
	all := ^uint64(0) >> (64 - d.Entry.Meta.Messages)
	if rest := r.rnd.Uint64() & all; rest != 0 {
		return []uint64{rest}
	}

	return []uint64{all}
}

// restart stops the broker and starts a new one on the same store. It may roll the topic's ledger
// in between.
func (r *modelRun) restart() {
	r.logf("restart")
	r.stop()
	r.store = r.store.Reopen()
	if r.rnd.IntN(2) == 0 {
		l, err := r.store.OpenLog(modelTopic, nil)
		r.must(err)

		for _, change := range []func(func(error)){l.Roll, l.Close} {
			done := make(chan error, 1)
			change(func(err error) { done <- err })
			r.must(<-done)
		}
	}

	r.start()
}

// stop closes the broker and checks that no memory has leaked.
func (r *modelRun) stop() {
	r.restarting.Store(true)
	r.must(r.broker.Close(r.t.Context()))
	r.restarting.Store(false)
	r.dropClosed()
	r.must(r.store.Close())

	for _, pool := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolSubscription} {
		if used, _ := r.broker.Memory().Usage(pool); used != 0 {
			r.t.Errorf("%d bytes of pool %d were not released", used, pool)
		}
	}
}

// dropClosed forgets the clients whose consumers were closed.
func (r *modelRun) dropClosed() {
	var open []*modelClient
	for _, c := range r.clients {
		if c.closed.Load() {
			c.receive()
			continue
		}

		open = append(open, c)
	}

	r.clients = open
}

// drain consumes and acknowledges the whole backlog.
func (r *modelRun) drain() {
	r.model.Relax(true) // a closing consumer's entries may go to the next one while it closes

	for len(r.clients) > 0 {
		r.clients[0].leave()
	}

	r.settle()
	r.model.Relax(false)

	for range 200 {
		if r.topic.Stats().Subscriptions[r.sub.Name].Backlog == 0 {
			return
		}

		for _, name := range modelConsumers {
			here := slices.ContainsFunc(r.clients, func(c *modelClient) bool { return c.name == name })
			if !here && (len(r.clients) == 0 || r.sub.Type != edge.Exclusive) {
				r.joinAs(name)
			}
		}

		for _, c := range r.clients {
			c.flow(50)
		}

		r.settle()

		for _, c := range r.clients {
			c.receive()

			for _, d := range c.received() {
				c.sendAcks([]edge.AckID{{Position: d.Entry.Position}}, false)
			}
		}

		r.settle()
	}

	r.t.Fatalf("the backlog does not drain\n%s", strings.Join(r.log, "\n"))
}

// modelClient is a consumer and its simulated client. Deliveries are unseen while they are still in
// the connection's write queue.
type modelClient struct {
	r       *modelRun
	name    string
	c       *topic.Consumer
	stalled atomic.Bool
	closed  atomic.Bool

	mu     sync.Mutex
	unseen []edge.Delivery
	seen   []edge.Delivery
}

func (c *modelClient) WritableBytes() int {
	if c.stalled.Load() {
		return 0
	}

	return 1 << 20
}

func (*modelClient) Flush() {}

func (c *modelClient) Deliver(d edge.Delivery) {
	c.r.model.Delivered(c.name, &d, time.Now())
	c.mu.Lock()
	defer c.mu.Unlock()

	c.unseen = append(c.unseen, d)
}

func (c *modelClient) ActiveChanged(active bool) { c.r.model.ActiveChanged(c.name, active) }

func (c *modelClient) EndReached() { c.r.t.Error("unexpected end of topic") }

func (c *modelClient) Closed(error) {
	c.r.model.Left(c.name, c.r.restarting.Load())
	c.closed.Store(true)
}

// receive passes the queued deliveries to the client.
func (c *modelClient) receive() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, d := range c.unseen {
		d.Lease.Release()
	}

	c.seen = append(c.seen, c.unseen...)
	c.seen = c.seen[max(0, len(c.seen)-100):]
	c.unseen = nil
}

func (c *modelClient) received() []edge.Delivery {
	c.mu.Lock()
	defer c.mu.Unlock()

	return append([]edge.Delivery{}, c.seen...)
}

func (c *modelClient) flow(n int) {
	c.r.logf("flow %s %d", c.name, n)
	c.r.model.Flowed(c.name, n)
	c.c.Flow(n)
}

func (c *modelClient) stall(on bool) {
	c.r.logf("stall %s %v", c.name, on)
	c.r.model.Stalled(c.name, on)
	c.stalled.Store(on)
	if !on {
		c.c.Wake()
	}
}

// ack acknowledges random deliveries, fully or by batch index. Some are already acknowledged or do
// not exist.
func (c *modelClient) ack() {
	rnd := c.r.rnd
	seen := c.received()
	if len(seen) == 0 {
		return
	}

	var parts []edge.AckID
	cumulative := rnd.IntN(4) == 0
	for range 1 + rnd.IntN(5) {
		d := seen[rnd.IntN(len(seen))]
		part := edge.AckID{Position: d.Entry.Position}
		if d.Entry.Meta.Batch && rnd.IntN(2) == 0 {
			part.AckSet = c.r.randomAckSet(&d)
		}

		if !cumulative && rnd.IntN(20) == 0 {
			part.Position.Ledger += 100
		}

		parts = append(parts, part)
		if cumulative {
			break
		}
	}

	c.sendAcks(parts, cumulative)
}

func (c *modelClient) sendAcks(parts []edge.AckID, cumulative bool) {
	c.r.logf("ack %s %v %v", c.name, parts, cumulative)

	for _, part := range parts { // one at a time, because an ID may occur twice
		c.r.model.Acked([]edge.AckID{part}, cumulative, func() { c.c.Ack([]edge.AckID{part}, cumulative, nil) })
	}
}

func (c *modelClient) nack() {
	var ids []edge.Position
	if seen := c.received(); c.r.rnd.IntN(4) > 0 && len(seen) > 0 {
		ids = []edge.Position{}
		for range 1 + c.r.rnd.IntN(4) {
			ids = append(ids, seen[c.r.rnd.IntN(len(seen))].Entry.Position)
		}
	}

	c.r.logf("nack %s %v", c.name, ids)
	c.r.model.Nacked(c.name, ids)
	c.c.Redeliver(ids, -1)
}

// returnUnsent returns the newest deliveries that have not reached the client.
func (c *modelClient) returnUnsent() {
	c.mu.Lock()
	from := 0
	if len(c.unseen) > 0 {
		from = c.r.rnd.IntN(len(c.unseen))
	}

	back := c.unseen[from:]
	c.unseen = c.unseen[:from:from]
	c.mu.Unlock()
	c.r.logf("return %s %d", c.name, len(back))
	c.r.model.Returned(c.name, back)
	c.c.Return(back)
}

func (c *modelClient) leave() {
	c.r.logf("leave %s", c.name)
	c.r.model.Left(c.name, false)
	c.c.Close()
	c.closed.Store(true)
	c.r.dropClosed()
}

type modelPeer struct{}

func (modelPeer) Alive(context.Context) bool { return true }

func (modelPeer) Address() string { return "127.0.0.1:1" }

func (modelPeer) Principal() string { return "" }

func (modelPeer) Version() string { return "model" }

type nopProducerListener struct{}

func (nopProducerListener) Ready(int64) {}

func (nopProducerListener) Closed(error) {}

// slowStore delays reads, so that operations occur between the planning of a read and its result.
type slowStore struct {
	edge.Store
	slow *slowReads
}

type slowReads struct {
	latency atomic.Int64 // duration of a read in nanoseconds
	reads   atomic.Int64 // number of reads started
}

func (s slowStore) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	l, err := s.Store.OpenLog(name, reserved)
	return slowLog{l, s.slow}, err
}

type slowLog struct {
	edge.Log
	slow *slowReads
}

func (l slowLog) Read(want []edge.Range, entries, bytes int) (edge.ReadResult, error) {
	l.slow.reads.Add(1)
	half := time.Duration(l.slow.latency.Load() / 2)
	time.Sleep(half)
	defer time.Sleep(half)

	return l.Log.Read(want, entries, bytes)
}
