package broker_test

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
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

var (
	twinFirst = flag.Uint64("model.seed", 1, "first seed of the model test")
	twinSeeds = flag.Uint64("model.seeds", 40, "number of seeds")
)

// TestSubscriptionAgainstModel runs random operations on a real subscription and checks them
// against edgetest.Model. The seed selects the subscription type. Time is simulated.
func TestSubscriptionAgainstTwin(t *testing.T) {
	for seed := *twinFirst; seed < *twinFirst+*twinSeeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newTwinRun(t, seed).run(150) })
		})
	}
}

type twinRun struct {
	t          *testing.T
	rnd        *rand.Rand
	opts       broker.Options
	sub        edge.SubscribeOptions
	store      testStore
	broker     *broker.Broker
	topic      *topic.Topic
	producer   *topic.Producer
	twin       *edgetest.Model
	clients    []*twinClient
	delays     bool
	slow       slowReads
	sequence   int64
	restarting atomic.Bool
	log        []string
}

var (
	twinTopic = edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: "model"}
	twinNames = []string{"a", "b", "c", "d"}
	twinKeys  = []uint16{1, 7000, 16384, 16385, 30000, 40000, 65535}
)

func newTwinRun(t *testing.T, seed uint64) *twinRun {
	rnd := rand.New(rand.NewPCG(seed, 0))
	r := &twinRun{
		t: t, rnd: rnd, store: newTestStore(t), opts: broker.DefaultOptions(),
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
	r.slow.takes.Store(int64(rnd.IntN(3)) * int64(10*time.Millisecond))
	r.twin = edgetest.NewModel(limit)
	r.start()
	return r
}

func (r *twinRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%v\n%s", err, strings.Join(r.log, "\n"))
	}
}

func (r *twinRun) note(format string, args ...any) {
	r.log = append(r.log, fmt.Sprintf(format, args...))
}

func (r *twinRun) start() {
	var err error
	r.opts.Memory = memory.NewLimiter(32 << 20)
	r.broker, err = broker.New(slowStore{r.store, &r.slow}, r.opts)
	r.must(err)
	r.topic, err = r.broker.Open(r.t.Context(), twinTopic, true)
	r.must(err)
	if err := r.topic.Subscriptions().Create(r.t.Context(), r.sub.Name, edge.Earliest); !errors.Is(err, edge.ErrExists) {
		r.must(err)
	}
	r.producer, err = r.topic.AddProducer(r.t.Context(), edge.ProducerOptions{Name: "p"}, twinEnd{}, twinPeer{})
	r.must(err)
}

func (r *twinRun) run(steps int) {
	defer func() { // do not leak goroutines after a failure
		if r.t.Failed() {
			r.slow.takes.Store(0)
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
func (r *twinRun) step() {
	switch r.rnd.IntN(4) {
	case 0:
		for range 1 + r.rnd.IntN(8) {
			r.one(amidReads)
			time.Sleep(time.Duration(r.rnd.IntN(15)) * time.Millisecond)
			synctest.Wait()
		}
	case 1:
		r.twin.Relax(true)
		if r.rnd.IntN(3) == 0 {
			r.store.Hold()
		}
		for range 1 + r.rnd.IntN(8) {
			r.one(atOnce)
		}
		r.store.Release()
	default:
		r.one(atRest)
	}
	r.settle()
	r.twin.Relax(false)
}

// timing describes the broker's activity during an operation.
type moment int

const (
	atRest moment = iota
	amidReads
	atOnce
)

// randomOp runs one random operation.
func (r *twinRun) one(m moment) {
	switch n := r.rnd.IntN(100); {
	case n < 25:
		r.publish(1 + r.rnd.IntN(6))
	case n < 35:
		r.join()
	case n < 40:
		switch {
		case n < 38 && m != atOnce: // a seek waits for a commit, which may be held
			r.seek()
		case n >= 38 && m == atRest: // a restart waits for reads
			r.restart()
		}
	case len(r.clients) > 0:
		r.oneOf(r.clients[r.rnd.IntN(len(r.clients))], n, m)
	}
}

func (r *twinRun) oneOf(c *twinClient, n int, m moment) {
	shares := r.sub.Type == edge.Shared || r.sub.Type == edge.KeyShared
	switch {
	case n < 60:
		c.flow(1 + r.rnd.IntN(12))
	case n < 80:
		c.see()
		c.ack()
	case n < 87 && m != atOnce: // the model could not determine the affected deliveries
		c.see()
		c.nack()
	case n < 91 && (m != atOnce || shares): // nor the delivery order of Exclusive and Failover
		c.giveBack()
	case n < 95:
		c.stall(!c.stalled.Load())
	default:
		c.leave()
	}
}

// settle waits until dispatch is idle and checks the state against the model.
func (r *twinRun) settle() {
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
	r.twin.Trimmed(r.topic.Ledgers().Start())
	r.twin.CheckIdle(st.MarkDelete, st.Backlog, time.Now())
	r.must(r.twin.Err())
}

func (r *twinRun) publish(n int) {
	for range n {
		f := edge.EntryMetadata{
			Producer: "p", SequenceID: r.sequence, HighestSequenceID: r.sequence, Messages: 1,
			KeyHash: twinKeys[r.rnd.IntN(len(twinKeys))], PublishTime: time.Now().UnixMilli(),
		}
		if r.rnd.IntN(3) == 0 {
			f.Batch, f.Messages = true, int32(1+r.rnd.IntN(9))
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
			r.twin.Published(got.Position, &f)
		})
	}
	r.note("publish %d", n)
}

func (r *twinRun) join() {
	free := map[string]bool{}
	for _, name := range twinNames {
		free[name] = true
	}
	for _, c := range r.clients {
		delete(free, c.name)
	}
	name := twinNames[r.rnd.IntN(len(twinNames))]
	if !free[name] || r.sub.Type == edge.Exclusive && len(r.clients) > 0 {
		return
	}
	r.joinAs(name)
}

func (r *twinRun) joinAs(name string) {
	c := &twinClient{r: r, name: name}
	o := r.sub
	o.Consumer = name
	o.Priority = r.rnd.IntN(2)
	for i, n := range twinNames {
		if n == name && o.Type == edge.KeyShared && o.Sticky {
			o.Ranges = []edge.HashRange{{First: i * 16384, Last: i*16384 + 16383}}
		}
	}
	r.note("join %s", name)
	r.twin.Joined(&o)
	var err error
	c.c, err = r.topic.Subscribe(r.t.Context(), o, c, twinPeer{})
	r.must(err)
	r.clients = append(r.clients, c)
}

func (r *twinRun) seek() {
	if len(r.clients) == 0 {
		return
	}
	to := edge.SeekTarget{Position: edge.Earliest}
	c := r.clients[r.rnd.IntN(len(r.clients))]
	seen := c.known()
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
			to.AckSet = r.someOf(&d)
		}
	}
	r.note("seek %s to %v %x", c.name, to.Position, to.AckSet)
	r.twin.Seek(to.Position, to.AckSet, func() { r.must(c.c.Seek(r.t.Context(), to)) })
	r.dropClosed()
}

// randomAckSet returns a non-empty ack set for the batch in d.
func (r *twinRun) someOf(d *edge.Delivery) []uint64 {
	all := ^uint64(0) >> (64 - d.Entry.Meta.Messages)
	if rest := r.rnd.Uint64() & all; rest != 0 {
		return []uint64{rest}
	}
	return []uint64{all}
}

// restart stops the broker and starts a new one on the same store. It may roll the topic's ledger
// in between.
func (r *twinRun) restart() {
	r.note("restart")
	r.stop()
	r.store = r.store.reopen()
	if r.rnd.IntN(2) == 0 {
		l, err := r.store.OpenLog(twinTopic, nil)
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
func (r *twinRun) stop() {
	r.restarting.Store(true)
	r.must(r.broker.Close(r.t.Context()))
	r.restarting.Store(false)
	r.dropClosed()
	r.must(r.store.Close())
	for _, share := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolSubscription} {
		if used, _ := r.broker.Memory().Usage(share); used != 0 {
			r.t.Errorf("%d bytes of pool %d were not released", used, share)
		}
	}
}

// dropClosed forgets the clients whose consumers were closed.
func (r *twinRun) dropClosed() {
	var open []*twinClient
	for _, c := range r.clients {
		if c.closed.Load() {
			c.see()
			continue
		}
		open = append(open, c)
	}
	r.clients = open
}

// drain consumes and acknowledges the whole backlog.
func (r *twinRun) drain() {
	r.twin.Relax(true) // a closing consumer's entries may go to the next one while it closes
	for len(r.clients) > 0 {
		r.clients[0].leave()
	}
	r.settle()
	r.twin.Relax(false)
	for range 200 {
		if r.topic.Stats().Subscriptions[r.sub.Name].Backlog == 0 {
			return
		}
		for _, name := range twinNames {
			here := slices.ContainsFunc(r.clients, func(c *twinClient) bool { return c.name == name })
			if !here && (len(r.clients) == 0 || r.sub.Type != edge.Exclusive) {
				r.joinAs(name)
			}
		}
		for _, c := range r.clients {
			c.flow(50)
		}
		r.settle()
		for _, c := range r.clients {
			c.see()
			for _, d := range c.known() {
				c.ackParts([]edge.AckID{{Position: d.Entry.Position}}, false)
			}
		}
		r.settle()
	}
	r.t.Fatalf("the backlog does not drain\n%s", strings.Join(r.log, "\n"))
}

// modelClient is a consumer and its simulated client. Deliveries are unseen while they are still in
// the connection's write queue.
type twinClient struct {
	r       *twinRun
	name    string
	c       *topic.Consumer
	stalled atomic.Bool
	closed  atomic.Bool

	mu     sync.Mutex
	unseen []edge.Delivery
	seen   []edge.Delivery
}

func (c *twinClient) WritableBytes() int {
	if c.stalled.Load() {
		return 0
	}
	return 1 << 20
}

func (*twinClient) Flush() {}

func (c *twinClient) Deliver(d edge.Delivery) {
	c.r.twin.Delivered(c.name, &d, time.Now())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unseen = append(c.unseen, d)
}

func (c *twinClient) ActiveChanged(active bool) { c.r.twin.ActiveChanged(c.name, active) }

func (c *twinClient) EndReached() { c.r.t.Error("unexpected end of topic") }

func (c *twinClient) Closed(error) {
	c.r.twin.Left(c.name, c.r.restarting.Load())
	c.closed.Store(true)
}

// receive passes the queued deliveries to the client.
func (c *twinClient) see() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.unseen {
		d.Lease.Release()
	}
	c.seen = append(c.seen, c.unseen...)
	c.seen = c.seen[max(0, len(c.seen)-100):]
	c.unseen = nil
}

func (c *twinClient) known() []edge.Delivery {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]edge.Delivery{}, c.seen...)
}

func (c *twinClient) flow(n int) {
	c.r.note("flow %s %d", c.name, n)
	c.r.twin.Flowed(c.name, n)
	c.c.Flow(n)
}

func (c *twinClient) stall(on bool) {
	c.r.note("stall %s %v", c.name, on)
	c.r.twin.Stalled(c.name, on)
	c.stalled.Store(on)
	if !on {
		c.c.Wake()
	}
}

// ack acknowledges random deliveries, fully or by batch index. Some are already acknowledged or do
// not exist.
func (c *twinClient) ack() {
	rnd := c.r.rnd
	seen := c.known()
	if len(seen) == 0 {
		return
	}
	var parts []edge.AckID
	cumulative := rnd.IntN(4) == 0
	for range 1 + rnd.IntN(5) {
		d := seen[rnd.IntN(len(seen))]
		part := edge.AckID{Position: d.Entry.Position}
		if d.Entry.Meta.Batch && rnd.IntN(2) == 0 {
			part.AckSet = c.r.someOf(&d)
		}
		if !cumulative && rnd.IntN(20) == 0 {
			part.Position.Ledger += 100
		}
		parts = append(parts, part)
		if cumulative {
			break
		}
	}
	c.ackParts(parts, cumulative)
}

func (c *twinClient) ackParts(parts []edge.AckID, cumulative bool) {
	c.r.note("ack %s %v %v", c.name, parts, cumulative)
	for _, part := range parts { // one at a time, because an ID may occur twice
		c.r.twin.Acked([]edge.AckID{part}, cumulative, func() { c.c.Ack([]edge.AckID{part}, cumulative, nil) })
	}
}

func (c *twinClient) nack() {
	var ids []edge.Position
	if seen := c.known(); c.r.rnd.IntN(4) > 0 && len(seen) > 0 {
		ids = []edge.Position{}
		for range 1 + c.r.rnd.IntN(4) {
			ids = append(ids, seen[c.r.rnd.IntN(len(seen))].Entry.Position)
		}
	}
	c.r.note("nack %s %v", c.name, ids)
	c.r.twin.Nacked(c.name, ids)
	c.c.Redeliver(ids, -1)
}

// returnUnsent returns the newest deliveries that have not reached the client.
func (c *twinClient) giveBack() {
	c.mu.Lock()
	from := 0
	if len(c.unseen) > 0 {
		from = c.r.rnd.IntN(len(c.unseen))
	}
	back := c.unseen[from:]
	c.unseen = c.unseen[:from:from]
	c.mu.Unlock()
	c.r.note("return %s %d", c.name, len(back))
	c.r.twin.Returned(c.name, back)
	c.c.Return(back)
}

func (c *twinClient) leave() {
	c.r.note("leave %s", c.name)
	c.r.twin.Left(c.name, false)
	c.c.Close()
	c.closed.Store(true)
	c.r.dropClosed()
}

type twinPeer struct{}

func (twinPeer) Alive(context.Context) bool { return true }

func (twinPeer) Address() string { return "127.0.0.1:1" }

func (twinPeer) Principal() string { return "" }

func (twinPeer) Version() string { return "model" }

type twinEnd struct{}

func (twinEnd) Ready(int64) {}

func (twinEnd) Closed(error) {}

// slowStore delays reads, so that operations occur between the planning of a read and its result.
type slowStore struct {
	edge.Store
	slow *slowReads
}

type slowReads struct {
	takes atomic.Int64 // duration of a read in nanoseconds
	reads atomic.Int64 // number of reads started
}

func (s slowStore) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	l, err := s.Store.OpenLog(name, reserved)
	return slowLedger{l, s.slow}, err
}

type slowLedger struct {
	edge.Log
	slow *slowReads
}

func (l slowLedger) Read(want []edge.Range, entries, bytes int) (edge.ReadResult, error) {
	l.slow.reads.Add(1)
	half := time.Duration(l.slow.takes.Load() / 2)
	time.Sleep(half)
	defer time.Sleep(half)
	return l.Log.Read(want, entries, bytes)
}
