package uplink

import (
	"context"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/wire"
)

// link holds the resources that all forwarders share. It is safe for concurrent use.
type link struct {
	opts   Options
	broker *broker.Broker  // Start sets it
	run    context.Context // run is canceled when the uplink stops
	wg     *taskGroup

	pool      *remote.Pool
	entries   *remote.EntryReader // Start sets it
	readBacks chan struct{}       // a semaphore; see maxReadBacks
	homes     homePartitions
	runID     string // random; it is part of the producer names of shared routes
	window    *flow.SharedWindow
	limiter   *rate.Limiter
	highShare *rate.Limiter // see highRateShare
	dataCap   *datacap.Controller

	unpacker  wire.BatchReader
	heldBytes atomic.Int64      // the sum of budget.heldBytes
	overdraft *memory.Overdraft // see budget.holdsOverdraft
	oversized oversizedQueue
	slots     slotPool

	succeeded chan struct{} // capacity one: a topic got its first receipt, or its first after a failure
	lastError atomic.Pointer[LastError]
}

func (l *link) stopping() bool { return l.run.Err() != nil }

// blockedReason returns why the link must not be used now, or "". Besides the data cap, a clock
// that is known to be wrong blocks it: certificates would not verify, and timestamps could not be
// corrected after sending. A clock that is merely unsynchronized does not.
func (l *link) blockedReason() string {
	if b := l.dataCap.Blocked(); b != nil {
		return b.Reason
	}
	if r := l.broker.Clock().Status(); r.Lost {
		return "waiting for time: " + r.Reason
	}
	return ""
}

// sameClockTolerance is the largest difference between publish and receive time, in milliseconds,
// at which the producer is assumed to share the broker's clock.
const sameClockTolerance = 60_000

// publishTime returns an entry's publish time in Unix milliseconds. If the producer's clock agreed
// with the broker's, it gets the same correction as the receive time.
func (l *link) publishTime(ref *entryRef) int64 {
	if skew := ref.publishTime - ref.receiveTime; skew > sameClockTolerance || skew < -sameClockTolerance {
		return ref.publishTime
	}
	return ref.publishTime + l.receiveTime(ref) - ref.receiveTime
}

// receiveTime returns an entry's corrected receive time in Unix milliseconds.
func (l *link) receiveTime(ref *entryRef) int64 {
	return l.broker.Clock().ReceivedAt(&edge.EntryMetadata{ReceiveTime: ref.receiveTime, ReceiveMono: ref.receiveMono, Boot: ref.boot})
}

// eventTime returns a message's event time in Unix milliseconds, or its publish time if it has
// none.
func (l *link) eventTime(it *item) int64 {
	if it.Msg.eventTime != 0 {
		return clampTime(it.Msg.eventTime)
	}
	return clampTime(l.publishTime(it.Msg.entry))
}

// clampTime limits Unix milliseconds to the years 1970 to 2262, which the official client can
// represent in nanoseconds. A delivery time that overflows would make the client batch the message,
// and later messages would overtake it.
func clampTime(ms int64) int64 { return min(max(ms, 0), math.MaxInt64/int64(time.Millisecond)) }

// stateChanged records the last error, and calls Options.OnStateChange if a topic or downlink has
// entered or left a failure state.
func (l *link) stateChanged(state, old api.State, name, reason string, attrs ...any) {
	if state.Failing() && reason != "" {
		l.lastError.Store(&LastError{l.opts.Clock(), name, reason})
	}
	if state == old || !state.Failing() && !old.Failing() {
		return
	}
	l.opts.Logger.Debug("uplink state changed", append(attrs, "reason", reason, "state", string(state))...)
	if l.opts.OnStateChange != nil {
		l.opts.OnStateChange()
	}
}

// readBack reads the end of the cloud topic. It blocks until it has a result or ctx ends.
func (l *link) readBack(ctx context.Context, q *plan.ReadBackQuery) plan.ReadBackResult {
	if q.Contested && q.Incarnation == "" {
		return plan.ReadBackResult{Inconclusive: "the route has provenance: none, so messages from a copy of this store cannot be recognized"}
	}
	select {
	case l.readBacks <- struct{}{}:
		defer func() { <-l.readBacks }()
	case <-ctx.Done():
		return plan.ReadBackResult{Err: ctx.Err()}
	}
	ctx, cancel := context.WithTimeout(ctx, readBackTimeouts*l.opts.ReceiptTimeout)
	defer cancel()
	s := plan.NewScan(q, l.entries.Open)
	visit := func(at edge.Position, entry []byte) bool { return s.Visit(plan.MessageID(at), entry) }
	return s.Result(markDenied(l.pool.ReadTail(ctx, l.entries, q.Topic, edge.Position(q.Start), visit)))
}

// markDenied replaces an authentication or authorization error by plan.ErrReadDenied.
func markDenied(err error) error {
	if err != nil && (remote.Classify(err) == remote.ClassCredentials || strings.Contains(err.Error(), "AuthorizationError")) {
		return plan.ErrReadDenied
	}
	return err
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// taskGroup tracks goroutines. Unlike with a sync.WaitGroup, Go may be called during Wait even if
// the count is zero. A delivery can start a forwarder's goroutine at any time.
type taskGroup struct {
	mu    sync.Mutex
	n     int
	empty sync.Cond
}

func newTaskGroup() *taskGroup {
	g := &taskGroup{}
	g.empty.L = &g.mu
	return g
}

// Go runs f on a goroutine of the group.
func (g *taskGroup) Go(f func()) {
	g.mu.Lock()
	g.n++
	g.mu.Unlock()
	go func() {
		defer g.done()
		f()
	}()
}

func (g *taskGroup) done() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.n--
	if g.n == 0 {
		g.empty.Broadcast()
	}
}

// Wait blocks until the group is empty. More goroutines may start afterward.
func (g *taskGroup) Wait() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for g.n > 0 {
		g.empty.Wait()
	}
}
