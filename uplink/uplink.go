package uplink

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/downlink"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
	"wayside/wire"
)

// Uplink forwards the topics that its routes name, and brings down those that its
// downlinks do.
type Uplink struct {
	deleted deletedLosses

	o           Options
	table       atomic.Pointer[route.Table]
	link        *remote.Pool
	pullers     []*downlink.Worker        // one for each downlink
	holding     atomic.Int64              // bytes that all forwarders have
	fed         atomic.Pointer[forwarder] // the starved one that gets the rest of its batch in any case
	limiter     *rate.Limiter
	dataCap     *datacap.Controller
	flight      *flow.SharedWindow
	entries     *remote.EntryReader // from Start on
	deadLetters *dlq.Queue          // from Start on
	down        *downlink.Config    // from Start on
	last        atomic.Pointer[LastError]
	unpacker    wire.BatchReader
	oversized   oversizedQueue
	broker      *broker.Broker // from Start on

	run      context.Context // ends when the uplink stops
	stop     context.CancelFunc
	cut      chan struct{} // closed when there is no more time to wait for receipts
	wg       *group
	attaches chan struct{} // bounds how many topics are opened at once
	again    chan struct{} // capacity one: a forwarder has ended with its topic

	hurry sync.Once

	slots       slotPool
	slotsLogged sync.Once     // that topics have to wait for a slot
	succeeded   chan struct{} // capacity one: a topic got its first receipt, or its first after a failure

	readBacks chan struct{} // semaphore, see maxReadBacks

	retrying chan struct{} // capacity one: a parked message is being sent again

	mu          sync.Mutex
	lines       map[line]*forwarder
	totals      map[line]*counts         // of topics on routes that are there, or will be again
	limits      map[string]*rate.Limiter // of each route
	pauses      pauseSet
	former      former
	untold      string // why the cloud cannot be told of gaps, "" if it can
	ended       bool   // nothing is started any more
	admission   admission
	assignments assignmentStore
}

type assignmentStore struct {
	u *Uplink

	spreads map[line]*shard.Assignment // likewise
}

type admission struct {
	u *Uplink

	deferred atomic.Int64  // topics that wait for memory; see admission.go
	retained map[line]bool // deferred topics whose subscription exists or is being created
}

// line is one strand of a topic on a route. Without a strand it stands for all of them.
type line struct {
	route  string
	topic  edge.TopicName
	strand shard.ID
}

// concurrentAttaches bounds how many topics the uplink opens at once when it starts.
const concurrentAttaches = 4

// New checks everything and says all that is wrong in one error. Nothing runs yet and
// nothing is connected. Reserved is ready for the broker's Options.OnCreate, Reservation for
// its Options.Reserved.
func New(o Options) (*Uplink, error) {
	if err := o.check(); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	t, err := o.routeTable(o.Routes)
	if err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	u := &Uplink{o: o, cut: make(chan struct{}), lines: map[line]*forwarder{}, totals: map[line]*counts{}, limits: map[string]*rate.Limiter{},
		wg: newGroup(), attaches: make(chan struct{}, concurrentAttaches), again: make(chan struct{}, 1), retrying: make(chan struct{}, 1),
		succeeded: make(chan struct{}, 1)}
	u.readBacks = make(chan struct{}, maxReadBacks)
	u.admission.retained = map[line]bool{}
	u.slots.limit = o.MaxProducers
	u.table.Store(t)
	if u.pauses, err = loadPauses(o.Store); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	if u.former, err = loadFormer(o.Store); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	if u.assignments.spreads, err = loadSpreads(&u.o); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	if u.dataCap, err = u.newDataCap(len(t.Downlinks)); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	u.admission.u, u.assignments.u, u.former.u = u, u, u
	u.run, u.stop = context.WithCancel(context.Background())
	u.limiter = rate.NewLimiter(rate.Inf, o.WindowBytes)
	u.SetRateLimit(o.RateLimit)
	u.limitLocked(t)
	u.flight = flow.NewSharedWindow(o.WindowBytes-o.BatchBytes, o.ReceiptTimeout/4)
	config := o.linkConfig()
	config.DataCap = u.dataCap
	u.link = remote.NewPool(config, u.wg)
	for _, d := range t.Downlinks {
		u.pullers = append(u.pullers, downlink.NewWorker(d, o.Clock()))
	}
	return u, nil
}

// Start begins to forward from a broker, which stays its caller's.
func (u *Uplink) Start(b *broker.Broker) {
	u.broker, u.slots.memory = b, b.Memory().Forwarding()
	u.entries = remote.NewEntryReader(b.Memory(), &u.unpacker, u.o.MaxMessageSize)
	u.deadLetters = dlq.NewQueue(b, func(name edge.TopicName) bool { return u.table.Load().IsDeadLetterTopic(name) }, u.o.MaxMessageSize, u.o.Logger)
	u.down = u.pullerConfig()
	u.link.Breaker.DelayAfterBoot(time.Duration(b.Clock().Now().Up)*time.Millisecond, time.Now())
	u.former.note()
	u.dataCap.Start(b.Clock) // before anything leaves
	u.wg.Go(func() { u.dataCap.Run(u.run) })
	u.wg.Go(u.watch)
	u.wg.Go(func() { u.link.WatchRoutes(u.run) })
	u.wg.Go(u.tellGaps)
	u.wg.Go(u.retryAfterSuccess)
	for _, r := range u.pullers {
		u.wg.Go(func() { r.Run(u.down) })
	}
}

// watch finds topics that match a route, from now on.
func (u *Uplink) watch() {
	watcher := u.broker.WatchAll()
	wake, stop := watcher.Wake(), watcher.Stop
	defer stop()
	var t *route.Table
	for {
		if current := u.table.Load(); current != t {
			t = current
			u.admission.forgetRetained() // a route may have been forgotten and added again
		}
		var deferred int
		var first edge.TopicName
		for _, name := range u.broker.Names("") {
			for _, r := range t.Match(name) {
				if key := (line{route: r.Name, topic: name}); !u.admission.admits(key) {
					u.admission.retain(r, key)
					deferred, first = deferred+1, cmp.Or(first, name)
				} else if !u.forward(t, r, name) {
					return
				}
			}
			if u.ending() {
				return
			}
		}
		u.admission.setDeferred(deferred, first)
		var retry <-chan time.Time
		if deferred > 0 { // nothing signals that memory is free
			retry = time.After(u.o.BackoffMax)
		}
		select {
		case <-retry:
		case <-wake:
		case <-u.again:
		case <-u.run.Done():
			return
		}
	}
}

// forward begins with all strands of a topic that are not known. It returns false when
// the uplink stops.
func (u *Uplink) forward(t *route.Table, r *route.Rule, name edge.TopicName) bool {
	key := line{route: r.Name, topic: name}
	u.mu.Lock()
	f, sp := u.lines[key], u.assignments.spreads[key]
	u.mu.Unlock()
	if f != nil && sp.Unsharded() {
		return u.run.Err() == nil
	}
	to, park, err := t.Resolve(r, name)
	if err != nil {
		u.o.Logger.Error("a topic cannot be forwarded", "topic", name.String(), "error", err)
		return true
	}
	sp = u.assignments.spreadOf(key, to)
	for _, key.strand = range sp.Shards() {
		if !u.begin(t, key, func() *forwarder { return newForwarder(u, r, key, sp, to, park) }) {
			return false
		}
	}
	return true
}

// begin starts the forwarder of a strand, unless there is one.
func (u *Uplink) begin(t *route.Table, key line, made func() *forwarder) bool {
	u.mu.Lock()
	f := u.lines[key]
	u.mu.Unlock()
	if f != nil {
		return u.run.Err() == nil
	}
	select {
	case u.attaches <- struct{}{}:
	case <-u.run.Done():
		return false
	}
	f = made()
	f.attaching = true
	if !u.enter(t, key, f) {
		<-u.attaches
		return true
	}
	u.wg.Go(func() {
		defer func() { <-u.attaches }()
		f.subscribe()
	})
	return true
}

// enter takes a new forwarder in, unless there are other routes by now: then the watch
// looks again.
func (u *Uplink) enter(t *route.Table, key line, f *forwarder) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.table.Load() != t {
		return false
	}
	all := line{route: key.route, topic: key.topic}
	if u.totals[all] == nil {
		u.totals[all] = &counts{}
	}
	f.counts, f.limiter = u.totals[all], u.limits[key.route]
	f.paused.Store(u.pauses.of(key.route) != nil)
	f.memory = u.broker.ChargeForwarding(f.memoryBytes())
	u.lines[key] = f
	return true
}

// forget drops a forwarder whose topic is gone, or whose route has changed.
func (u *Uplink) forget(f *forwarder, gone bool) {
	f.cancel()
	all := f.key()
	key := line{all.route, all.topic, f.sharder.strand}
	u.mu.Lock()
	if u.lines[key] == f {
		delete(u.lines, key)
		f.memory.Release()
		if gone {
			delete(u.totals, all)
			delete(u.assignments.spreads, all)
		}
	}
	left := 0
	for other := range u.lines {
		if other.route == all.route && other.topic == all.topic {
			left++
		}
	}
	u.mu.Unlock()
	if gone {
		u.assignments.deleteSpread(all, f.sharder.spread)
	} else if left == 0 && f.sharder.spread.Repartitioning() && !u.ending() {
		u.wg.Go(func() { u.assignments.turn(all, f.route, f.sharder.spread) })
		return
	}
	u.lookAgain()
}

// lookAgain has the watch compare topics and routes.
func (u *Uplink) lookAgain() {
	select {
	case u.again <- struct{}{}:
	default:
	}
}

// start runs a forwarder's goroutine if it has none.
func (u *Uplink) start(f *forwarder, needed bool) {
	if !needed {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.ended {
		u.wg.Go(f.loop)
	}
}

func (u *Uplink) ending() bool { return u.run.Err() != nil }

// late reports whether there is no more time to wait for receipts.
func (u *Uplink) late() bool {
	select {
	case <-u.cut:
		return true
	default:
		return false
	}
}

func (u *Uplink) forwarders() []*forwarder {
	u.mu.Lock()
	defer u.mu.Unlock()
	all := make([]*forwarder, 0, len(u.lines))
	for _, f := range u.lines {
		all = append(all, f)
	}
	return all
}

// Close stops sending, waits for the receipts of what is in flight until ctx ends,
// hands the last plans to the core and lets the cloud go. What has no receipt by then
// is sent again by the next life. The broker must still be open. After an error
// goroutines may linger until the official client's own timeouts.
func (u *Uplink) Close(ctx context.Context) error {
	u.stop()
	for _, f := range u.forwarders() {
		u.start(f, f.inbox.rouse())
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		u.finished()
	}()
	var err error
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		err = fmt.Errorf("uplink: close: %w", ctx.Err())
	}
	u.hurry.Do(func() { close(u.cut) })
	select {
	case <-done:
		return nil
	case <-time.After(u.o.grace()):
		return err
	}
}

// finished waits for everything that was started.
func (u *Uplink) finished() {
	u.wg.Wait()
	u.mu.Lock()
	u.ended = true
	u.mu.Unlock()
	u.link.Disconnect()
	u.wg.Wait()
	u.dataCap.Close()
	u.unpacker.Close()
}

// PullerConfig returns what the downlinks need. The broker must be set.
func (u *Uplink) pullerConfig() *downlink.Config {
	o := &u.o
	return &downlink.Config{
		Broker: u.broker, Pool: u.link, Entries: u.entries, DataCap: u.dataCap, Logger: o.Logger, Clock: o.Clock,
		Context: u.run, Abort: u.cut, Blocked: u.timeless, OnState: u.stateChanged,
		URL: o.URL, EdgeID: o.EdgeID, Cluster: o.Cluster,
		MaxMessageSize: o.MaxMessageSize, WindowMessages: o.downMessages(), WindowBytes: o.downBytes(),
		OperationTimeout: o.OperationTimeout, PartitionCheckInterval: o.PartitionCheckInterval,
		BackoffMin: o.BackoffMin, BackoffMax: o.BackoffMax, RefusedBackoffMax: o.RefusedBackoffMax,
		ReconnectsPerMinute: o.ReconnectsPerMinute, ReconnectWindow: o.ReconnectWindow,
	}
}
