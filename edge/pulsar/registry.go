package pulsar

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// States of a handle. Every transition is a compare-and-swap, so exactly one of completion, a close
// by either side and the end of the connection wins.
const (
	stateCreating int32 = iota // the request is in progress
	stateReady
	stateClosing // closed by the client; responses are outstanding
	stateClosed
)

// handle is the life cycle state common to producers and consumers. Only the reader goroutine looks
// handles up; any goroutine may change their state.
type handle struct {
	id    uint64
	state atomic.Int32
	// forgotten means that the ID is free for reuse. A handle that is closed but not forgotten was
	// closed by the broker, and commands in flight for it are ignored.
	forgotten atomic.Bool
	memory    memory.Charge // released on removal from the registry, under its lock
	remove    func()        // removes the handle from its registry; set by put
	closedAt  time.Time     // set before the state becomes stateClosed, unless forgotten
	done      chan struct{} // closed when creation has completed or been rolled back
	// markDone closes done, and cancel cancels the creation. Both are nil once it has succeeded.
	markDone func()
	cancel   context.CancelFunc
	// confirmed means that the client has registered the ID, so notifications may be sent. It is
	// set with outbox.mu held.
	confirmed atomic.Bool

	// Guarded by outbox.mu.
	responded bool        // the response to the creation is queued
	timer     *time.Timer // sets confirmed after confirmDelay
	notifying bool        // is in outbox.notifiers
}

// confirmDelay is how long a client may need to register a new producer or consumer. The Go client
// does that shortly after reading the response, and drops earlier notifications. They are therefore
// delayed until the client's first command for the ID, or for this long.
const confirmDelay = 200 * time.Millisecond

// notifyLocked schedules the notifications of n, the owner of the handle, as soon as the ID is
// confirmed.
func (p *handle) notifyLocked(o *outbox, n notifier) {
	switch {
	case !p.responded || p.notifying || !n.hasNotifications():
	case p.confirmed.Load():
		p.notifying = true
		o.notifyLocked(n)
	case p.timer == nil:
		p.timer = time.AfterFunc(confirmDelay, func() { p.confirm(o, n) })
	}
}

// confirm records that the client has registered the ID.
func (p *handle) confirm(o *outbox, n notifier) {
	if p.confirmed.Load() {
		return
	}
	o.mu.Lock()
	p.confirmed.Store(true)
	p.stopTimerLocked()
	p.notifyLocked(o, n)
	o.mu.Unlock()
	o.wake()
}

func (p *handle) stopTimer(o *outbox) {
	o.mu.Lock()
	defer o.mu.Unlock()
	p.stopTimerLocked()
}

func (p *handle) stopTimerLocked() {
	if p.timer != nil {
		p.timer.Stop()
	}
}

func (p *handle) init(id uint64, cancel context.CancelFunc) {
	done := make(chan struct{})
	p.id, p.cancel, p.done = id, cancel, done
	p.markDone = sync.OnceFunc(func() { close(done) })
}

// created finishes a successful creation. Clearing the functions is safe because their other users
// have lost the transition from stateCreating.
func (p *handle) created() {
	p.markDone()
	p.markDone, p.cancel = nil, nil
}

func (p *handle) transition(from, to int32) bool { return p.state.CompareAndSwap(from, to) }

// forget closes the handle and frees its ID. It returns false if the state was not from.
func (p *handle) forget(from int32) bool {
	if !p.transition(from, stateClosed) {
		return false
	}
	p.forgotten.Store(true)
	p.removeIfDone()
	return true
}

// removeIfDone removes the handle from its registry if it is forgotten and its creation has ended.
func (p *handle) removeIfDone() {
	if p.forgotten.Load() && p.isDone() {
		p.remove()
	}
}

func (p *handle) isDone() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// stale reports whether the handle may be removed from its registry.
func (p *handle) stale(now time.Time) bool {
	return p.state.Load() == stateClosed && (p.forgotten.Load() || now.Sub(p.closedAt) >= closedIDRetention)
}

// hasHandle is implemented by types that embed handle.
type hasHandle interface{ base() *handle }

func (p *handle) base() *handle { return p }

// registry holds a connection's producers or consumers by ID. Only the reader goroutine adds
// entries.
type registry[E hasHandle] struct {
	limit int

	mu      sync.Mutex // leaf lock
	entries map[uint64]E
	peak    int // for memory.ShrinkMap
	sweepAt int // size at which checkLimit next removes stale entries
}

func (t *registry[E]) get(id uint64) (e E, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, ok = t.entries[id]
	return e, ok
}

// all returns a copy of the entries.
func (t *registry[E]) all() []E {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.entries))
}

// find returns the entry for id unless it is stale.
func (t *registry[E]) find(id uint64) (e E, ok bool) {
	e, ok = t.get(id)
	return e, ok && (e.base().state.Load() != stateClosed || !e.base().stale(time.Now()))
}

// prior returns a channel that is closed when the creation of the current entry for id has ended,
// or nil if there is no entry.
func (t *registry[E]) prior(id uint64) <-chan struct{} {
	if e, ok := t.get(id); ok {
		return e.base().done
	}
	return nil
}

// checkLimit returns edge.ErrLimit if the registry is full after removing stale entries.
func (t *registry[E]) checkLimit(kind string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.entries) >= min(t.sweepAt, t.limit) {
		t.sweepLocked()
	}
	if len(t.entries) >= t.limit {
		return fmt.Errorf("%w: at most %d %s per connection", edge.ErrLimit, t.limit, kind)
	}
	return nil
}

// sweep removes the entries that the broker closed more than closedIDRetention ago.
func (t *registry[E]) sweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweepLocked()
}

func (t *registry[E]) sweepLocked() {
	now := time.Now()
	for _, e := range t.entries {
		if p := e.base(); p.isDone() && p.stale(now) {
			t.removeLocked(p)
		}
	}
	t.sweepAt = max(16, 2*len(t.entries))
}

// put adds or replaces an entry.
func (t *registry[E]) put(e E) {
	p := e.base()
	p.remove = func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.removeLocked(p)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.entries[p.id]; ok {
		t.removeLocked(old.base())
	}
	if t.entries == nil {
		t.entries = map[uint64]E{}
	}
	t.entries[p.id] = e
}

// removeLocked removes p and releases its memory, unless another entry has replaced it.
func (t *registry[E]) removeLocked(p *handle) {
	if e, ok := t.entries[p.id]; ok && e.base() == p {
		p.memory.Release()
		delete(t.entries, p.id)
		t.entries = memory.ShrinkMap(t.entries, &t.peak)
	}
}

// clear removes all entries.
func (t *registry[E]) clear() {
	for _, e := range t.all() {
		e.base().remove()
	}
}
