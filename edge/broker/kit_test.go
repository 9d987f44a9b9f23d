package broker_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"wayside/boltstore"
	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

func TestMain(m *testing.M) {
	edgetest.PreferMemoryForTempFiles()
	goleak.VerifyTestMain(m)
}

// waitTimeout bounds every wait in these tests. A passing test needs far less.
const waitTimeout = 10 * time.Second

// kit is a broker on a testStore.
type kit struct {
	*testing.T
	store  testStore
	hooks  *hooks
	broker *broker.Broker
}

func newKit(t *testing.T, change func(*broker.Options)) *kit {
	t.Helper()
	return newKitOn(t, newTestStore(t), change)
}

func newKitOn(t *testing.T, store testStore, change func(*broker.Options)) *kit {
	t.Helper()
	k := &kit{T: t, store: store, hooks: &hooks{}}
	k.start(change)
	t.Cleanup(k.stop)
	return k
}

func (k *kit) start(change func(*broker.Options)) {
	k.Helper()
	o := broker.DefaultOptions()
	o.FailoverDelay = 10 * time.Millisecond
	o.MaintenanceInterval = time.Hour // tests call RunMaintenance
	if change != nil {
		change(&o)
	}
	if o.Memory == nil {
		o.Memory = memory.NewLimiter(32 << 20)
	}
	var err error
	if k.broker, err = broker.New(hookedStore{k.store, k.hooks}, o); err != nil {
		k.Fatal(err)
	}
}

// stop closes the broker and the store, and fails the test if memory has leaked.
func (k *kit) stop() {
	k.Helper()
	k.hooks.read.Store(nil)
	k.store.Release()
	if err := k.broker.Close(context.Background()); err != nil {
		k.Error(err)
	}
	if err := k.store.Close(); err != nil {
		k.Error(err)
	}
	for _, s := range []memory.Pool{memory.PoolPublish, memory.PoolRead, memory.PoolSubscription, memory.PoolCache} {
		if used, _ := k.broker.Memory().Usage(s); used != 0 {
			k.Errorf("%d bytes of pool %d were not released", used, s)
		}
	}
	objects, _ := k.broker.Memory().Objects().Usage()
	if metadata, _ := k.broker.Memory().Metadata().Usage(); objects != metadata {
		k.Errorf("%d bytes of objects were not released", objects-metadata)
	}
}

// restart stops the broker and starts a new one on the same data.
func (k *kit) restart(change func(*broker.Options)) {
	k.Helper()
	k.stop()
	k.store = k.store.reopen()
	k.start(change)
}

func (k *kit) name(name string) edge.TopicName {
	k.Helper()
	n, err := edge.ParseTopicName(name)
	if err != nil {
		k.Fatal(err)
	}
	return n
}

func (k *kit) topic(name string) *topic.Topic {
	k.Helper()
	t, err := k.broker.Open(k.Context(), k.name(name), true)
	if err != nil {
		k.Fatal(err)
	}
	return t
}

// peer is a fake edge.Peer.
type peer struct{ dead bool }

func (p *peer) Alive(context.Context) bool { return !p.dead }

func (p *peer) Address() string { return "127.0.0.1:1" }

func (p *peer) Principal() string { return edge.SystemPrincipal }

func (p *peer) Version() string { return "test" }

// producerEvents records the callbacks of a producer.
type producerEvents struct {
	mu     sync.Mutex
	ready  []int64
	closed error
}

func (e *producerEvents) Ready(epoch int64) {
	e.mu.Lock()
	e.ready = append(e.ready, epoch)
	e.mu.Unlock()
}

func (e *producerEvents) Closed(err error) { e.mu.Lock(); e.closed = err; e.mu.Unlock() }

func (e *producerEvents) closeErr() error { e.mu.Lock(); defer e.mu.Unlock(); return e.closed }

func (e *producerEvents) readyEpochs() []int64 { e.mu.Lock(); defer e.mu.Unlock(); return e.ready }

func (k *kit) producer(t *topic.Topic, o edge.ProducerOptions) (*topic.Producer, *producerEvents) {
	k.Helper()
	e := &producerEvents{}
	p, err := t.AddProducer(k.Context(), o, e, &peer{})
	for k.reopened(&t, err) {
		p, err = t.AddProducer(k.Context(), o, e, &peer{})
	}
	if err != nil {
		k.Fatal(err)
	}
	return p, e
}

func message(body string) edge.Message {
	return edge.Message{Data: []byte(body), Meta: edge.EntryMetadata{Messages: 1, PublishTime: time.Now().UnixMilli()}}
}

type publishResult struct {
	edge.Receipt
	err error
}

// send publishes m and returns a channel for the result.
func send(p *topic.Producer, m edge.Message) <-chan publishResult {
	ch := make(chan publishResult, 1)
	p.Publish(m, func(r edge.Receipt, err error) { ch <- publishResult{r, err} })
	return ch
}

// publish publishes messages one at a time and returns their positions.
func (k *kit) publish(p *topic.Producer, bodies ...string) []edge.Position {
	k.Helper()
	var at []edge.Position
	for i, b := range bodies {
		m := message(b)
		m.Meta.Producer, m.Meta.SequenceID, m.Meta.HighestSequenceID = p.Name(), int64(i), int64(i)
		res := recv(k.T, send(p, m))
		if res.err != nil {
			k.Fatal(res.err)
		}
		at = append(at, res.Position)
	}
	return at
}

func recv[V any](t *testing.T, ch <-chan V) V {
	t.Helper()
	select {
	case v := <-ch:
		return v
	case <-time.After(waitTimeout):
		t.Fatal("timed out waiting on a channel")
		panic("unreachable")
	}
}

// eventually polls until ok returns true and fails the test after waitTimeout.
func eventually(t *testing.T, desc string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); !ok(); {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", desc)
		}
		wake := time.NewTimer(time.Millisecond)
		<-wake.C
	}
}

// inbox is an edge.Receiver that records all calls. Deliveries become visible after Flush.
type inbox struct {
	mu        sync.Mutex
	unflushed []edge.Delivery // not flushed yet
	got       []edge.Delivery
	active    []bool
	ended     int
	closed    error
	writable  int // writable bytes; negative means unlimited
}

func (in *inbox) WritableBytes() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.writable < 0 {
		return 1 << 20
	}
	return in.writable
}

func (in *inbox) Flush() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.got, in.unflushed = append(in.got, in.unflushed...), nil
}

func (in *inbox) Deliver(d edge.Delivery) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.writable >= 0 {
		in.writable -= len(d.Entry.Data)
	}
	d.Lease.Release()
	d.Lease = memory.Lease{}
	in.unflushed = append(in.unflushed, d)
}

func (in *inbox) ActiveChanged(active bool) {
	in.mu.Lock()
	in.active = append(in.active, active)
	in.mu.Unlock()
}

func (in *inbox) EndReached() { in.mu.Lock(); in.ended++; in.mu.Unlock() }

func (in *inbox) Closed(err error) { in.mu.Lock(); in.closed = err; in.mu.Unlock() }

func (in *inbox) all() []edge.Delivery {
	in.mu.Lock()
	defer in.mu.Unlock()
	return append([]edge.Delivery(nil), in.got...)
}

func (in *inbox) count() int { in.mu.Lock(); defer in.mu.Unlock(); return len(in.got) }

func (in *inbox) bodies() []string { return bodiesOf(in.all()) }

func bodiesOf(all []edge.Delivery) []string {
	var s []string
	for _, d := range all {
		s = append(s, string(d.Entry.Data))
	}
	return s
}

func (in *inbox) closeErr() error { in.mu.Lock(); defer in.mu.Unlock(); return in.closed }

// await waits for a total of n deliveries and returns all bodies.
func (in *inbox) await(t *testing.T, n int) []string {
	t.Helper()
	eventually(t, fmt.Sprintf("%d entries are delivered", n), func() bool { return in.count() >= n })
	return in.bodies()
}

func subscription(name string, kind edge.SubscriptionType) edge.SubscribeOptions {
	return edge.SubscribeOptions{
		Name: name, Type: kind, Durable: true, AutoSubscribe: true, Epoch: -1, Initial: edge.InitialEarliest,
	}
}

func (k *kit) subscribe(t *topic.Topic, o edge.SubscribeOptions) (*topic.Consumer, *inbox) {
	k.Helper()
	in := &inbox{writable: -1}
	c, err := t.Subscribe(k.Context(), o, in, &peer{})
	for k.reopened(&t, err) {
		c, err = t.Subscribe(k.Context(), o, in, &peer{})
	}
	if err != nil {
		k.Fatal(err)
	}
	return c, in
}

// reopened opens *t again if err says that it was unloaded, as a front end does. Under memory
// pressure, the broker unloads an idle topic at any moment.
func (k *kit) reopened(t **topic.Topic, err error) bool {
	k.Helper()
	if !errors.Is(err, edge.ErrUnloaded) {
		return false
	}
	*t = k.topic((*t).Name().String())
	return true
}

func ackIDs(at ...edge.Position) []edge.AckID {
	var ps []edge.AckID
	for _, p := range at {
		ps = append(ps, edge.AckID{Position: p})
	}
	return ps
}

// ack acknowledges entries and waits until the acknowledgement is durable.
func (k *kit) ack(c *topic.Consumer, at ...edge.Position) {
	k.Helper()
	done := make(chan error, 1)
	c.Ack(ackIDs(at...), false, func(err error) { done <- err })
	if err := recv(k.T, done); err != nil {
		k.Fatal(err)
	}
}

func numbers(from, n int) []string {
	s := make([]string, n)
	for i := range s {
		s[i] = fmt.Sprint(from + i)
	}
	return s
}

// hooks intercept calls from the broker to its store. The atomic fields may be set while the broker
// runs; nil disables a hook.
type hooks struct {
	read         atomic.Pointer[func([]edge.Range) error] // runs before Read; an error fails the call
	open         atomic.Pointer[func(edge.TopicName)]     // runs before OpenLog
	closed       atomic.Pointer[func(edge.TopicName)]     // runs before Log.Close
	rejectAppend atomic.Pointer[func(*edge.Message) bool] // returning true rejects the Append
	find         atomic.Pointer[func()]                   // runs before Find
	scan         atomic.Pointer[func() error]             // runs before Scan; an error fails the call
	save         atomic.Pointer[func() error]             // runs before a SaveCursor with a callback; an error fails it
	deleteCursor atomic.Pointer[func(string)]             // runs before DeleteCursor
	stats        atomic.Pointer[func(*edge.StoreStats)]

	retains func(edge.TopicName) bool // the function that the broker passed to Retain
}

type hookedStore struct {
	edge.Store
	h *hooks
}

func (s hookedStore) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	if hook := s.h.open.Load(); hook != nil {
		(*hook)(name)
	}
	l, err := s.Store.OpenLog(name, reserved)
	if err != nil {
		return nil, err
	}
	return hookedLog{l, name, s.h}, nil
}

func (s hookedStore) Retain(keeps func(edge.TopicName) bool) {
	s.h.retains = keeps
	s.Store.Retain(keeps)
}

func (s hookedStore) Stats() edge.StoreStats {
	st := s.Store.Stats()
	if hook := s.h.stats.Load(); hook != nil {
		(*hook)(&st)
	}
	return st
}

type hookedLog struct {
	edge.Log
	name edge.TopicName
	h    *hooks
}

func (l hookedLog) Read(want []edge.Range, entries, bytes int) (edge.ReadResult, error) {
	if hook := l.h.read.Load(); hook != nil {
		if err := (*hook)(want); err != nil {
			return edge.ReadResult{}, err
		}
	}
	return l.Log.Read(want, entries, bytes)
}

func (l hookedLog) Close(done func(error)) {
	if hook := l.h.closed.Load(); hook != nil {
		(*hook)(l.name)
	}
	l.Log.Close(done)
}

func (l hookedLog) Find(from edge.Position, publish int64) (edge.Position, bool, error) {
	if hook := l.h.find.Load(); hook != nil {
		(*hook)()
	}
	return l.Log.Find(from, publish)
}

func (l hookedLog) DeleteCursor(name string, done func(error)) {
	if hook := l.h.deleteCursor.Load(); hook != nil {
		(*hook)(name)
	}
	l.Log.DeleteCursor(name, done)
}

func (l hookedLog) Scan(want edge.Range, visit func(edge.Position, edge.EntryMetadata) bool) error {
	if hook := l.h.scan.Load(); hook != nil {
		if err := (*hook)(); err != nil {
			return err
		}
	}
	return l.Log.Scan(want, visit)
}

func (l hookedLog) SaveCursor(name string, state func() edge.CursorState, done func(error)) {
	if hook := l.h.save.Load(); hook != nil && done != nil {
		if err := (*hook)(); err != nil {
			go done(err) // the caller may hold locks
			return
		}
	}
	l.Log.SaveCursor(name, state, done)
}

func (l hookedLog) Append(m edge.Message, done func(edge.Entry, error)) {
	if hook := l.h.rejectAppend.Load(); hook != nil && (*hook)(&m) {
		m.Lease.Release()
		l.Barrier(func(error) { done(edge.Entry{}, edge.ErrBadRequest) })
		return
	}
	l.Log.Append(m, done)
}

// testStore is the store under a test broker. By default it is an edgetest.MemStore. With
// WAYSIDE_STORE=bolt the tests of this package run on boltstore with its journal, as the
// server does.
type testStore interface {
	edge.Store
	Hold()
	Release()
	Fail(error)
	Damage(edge.TopicName, edge.Position)
	// reopen returns a new store with the contents of this one, which must be closed.
	reopen() testStore
}

func newTestStore(t *testing.T) testStore {
	if os.Getenv("WAYSIDE_STORE") == "bolt" {
		return openBoltStore(t, t.TempDir())
	}
	return newMemStore()
}

func newMemStore() testStore { return memStore{edgetest.NewMemStore()} }

type memStore struct{ *edgetest.MemStore }

func (s memStore) reopen() testStore { return memStore{s.Reopen()} }

type boltStore struct {
	*boltstore.Store
	t   *testing.T
	dir string

	mu   sync.Mutex
	held chan struct{} // closed by Release; nil while commits run
}

// openBoltStore opens a store whose journal is small, so that entries also reach the main file.
func openBoltStore(t *testing.T, dir string) *boltStore {
	t.Helper()
	o := boltstore.DefaultOptions()
	o.Path, o.Quota, o.LedgerEntries = dir, 256<<20, edgetest.MemRollAfter
	o.JournalBytes, o.JournalSegment = 256<<10, 64<<10
	s, err := boltstore.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return &boltStore{Store: s, t: t, dir: dir}
}

func (s *boltStore) reopen() testStore { return openBoltStore(s.t, s.dir) }

// Hold blocks the committer until Release.
func (s *boltStore) Hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		return
	}
	held, blocked := make(chan struct{}), make(chan struct{})
	s.held = held
	s.Pulse(func(error) { close(blocked); <-held })
	<-blocked
}

func (s *boltStore) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		close(s.held)
		s.held = nil
	}
}

func (s *boltStore) Close() error {
	s.Release()
	return s.Store.Close()
}

func (s *boltStore) Fail(err error) {
	if err != nil {
		s.t.Skip("only MemStore can inject write failures")
	}
}

func (s *boltStore) Damage(edge.TopicName, edge.Position) {
	s.t.Skip("only MemStore can damage an entry by its position")
}

// rounds returns how often a test repeats a step that depends on chance: n times, or a fifth of that with -short.
func rounds(n int) int {
	if testing.Short() {
		return n / 5
	}
	return n
}
