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

// States of a table entry. Whoever moves it on does so by one compare-and-set, so that
// completion, closing from either side and the end of the connection cannot both win.
const (
	creating int32 = iota // its request is being worked on
	ready
	closing // its client closes it, what is owed is still being answered
	gone
)

// place is what the table entries of producers and consumers have in common. The
// session's reader alone looks entries up; the rest may be done by anyone.
type place struct {
	id    uint64
	state atomic.Int32
	// forgotten says that the id may be used as if it had never been. An entry that is
	// gone and not forgotten was closed by the broker: what its client had sent before
	// it knew is ignored.
	forgotten atomic.Bool
	memory    memory.Charge // released when it leaves its table, under the table's lock
	remove    func()        // takes it out of its table; set by put
	goneAt    time.Time     // set before the state is gone, unless forgotten
	done      chan struct{} // closed when it has been made, or what was made of it undone
	// settled closes done, cancel ends the request that makes it. Both go when it is made.
	settled func()
	cancel  context.CancelFunc
	// known says that the client knows of it: pushed frames may follow. It is set with
	// the outbox locked.
	known atomic.Bool

	// guarded by the outbox's lock
	told   bool        // its creation was answered
	timer  *time.Timer // makes it known
	listed bool        // among those with something to tell
}

// getsKnown is how long after the answer to its creation a client surely knows of a
// producer or consumer. The Go client does so only a moment after it has read the
// answer, and loses what is pushed before: so that waits for the client's first
// command about it, or for this long.
const getsKnown = 200 * time.Millisecond

// tellLocked lists an entry that has something to tell, as soon as its client knows of it.
func (p *place) tellLocked(o *outbox, who pusher) {
	switch {
	case !p.told || p.listed || !who.pending():
	case p.known.Load():
		p.listed = true
		o.pushLocked(who)
	case p.timer == nil:
		p.timer = time.AfterFunc(getsKnown, func() { p.touch(o, who) })
	}
}

// touch notes that the client knows of the entry.
func (p *place) touch(o *outbox, who pusher) {
	if p.known.Load() {
		return
	}
	o.mu.Lock()
	p.known.Store(true)
	p.hushLocked()
	p.tellLocked(o, who)
	o.mu.Unlock()
	o.poke()
}

// hush stops the entry's timer.
func (p *place) hush(o *outbox) {
	o.mu.Lock()
	defer o.mu.Unlock()
	p.hushLocked()
}

func (p *place) hushLocked() {
	if p.timer != nil {
		p.timer.Stop()
	}
}

func (p *place) open(id uint64, cancel context.CancelFunc) {
	done := make(chan struct{})
	p.id, p.cancel, p.done = id, cancel, done
	p.settled = sync.OnceFunc(func() { close(done) })
}

// made ends the making of an entry that has become ready. Whoever else would use what
// is dropped here has lost to that.
func (p *place) made() {
	p.settled()
	p.settled, p.cancel = nil, nil
}

func (p *place) move(from, to int32) bool { return p.state.CompareAndSwap(from, to) }

// forget moves an entry away for good. It returns false if somebody was quicker.
func (p *place) forget(from int32) bool {
	if !p.move(from, gone) {
		return false
	}
	p.forgotten.Store(true)
	p.retire()
	return true
}

// retire takes the entry out of its table if it is forgotten and its request has ended.
func (p *place) retire() {
	if p.forgotten.Load() && p.isSettled() {
		p.remove()
	}
}

func (p *place) isSettled() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// stale reports whether the entry may be taken out of its table.
func (p *place) stale(now time.Time) bool {
	return p.state.Load() == gone && (p.forgotten.Load() || now.Sub(p.goneAt) >= keepGone)
}

// placed is a table entry.
type placed interface{ at() *place }

func (p *place) at() *place { return p }

// table holds the producers or the consumers of a connection by their ids. Only the
// session's reader adds entries.
type table[E placed] struct {
	limit int

	mu      sync.Mutex // leaf
	entries map[uint64]E
	peak    int // for edge.ShrinkMap
	sweepAt int // number of entries at which to look for stale ones
}

func (t *table[E]) get(id uint64) (e E, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, ok = t.entries[id]
	return e, ok
}

// all returns a copy of the entries.
func (t *table[E]) all() []E {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.entries))
}

// find returns an entry that still counts.
func (t *table[E]) find(id uint64) (e E, ok bool) {
	e, ok = t.get(id)
	return e, ok && (e.at().state.Load() != gone || !e.at().stale(time.Now()))
}

// prior is closed when the last entry of an id has been made or undone. It is nil if
// there was none.
func (t *table[E]) prior(id uint64) <-chan struct{} {
	if e, ok := t.get(id); ok {
		return e.at().done
	}
	return nil
}

// admit says why there is no room for one entry more, after taking stale ones out.
func (t *table[E]) admit(what string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.entries) >= min(t.sweepAt, t.limit) {
		t.sweepLocked()
	}
	if len(t.entries) >= t.limit {
		return fmt.Errorf("%w: one connection may have %d %s", edge.ErrLimit, t.limit, what)
	}
	return nil
}

// sweep removes the entries that the broker closed more than keepGone ago.
func (t *table[E]) sweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweepLocked()
}

func (t *table[E]) sweepLocked() {
	now := time.Now()
	for _, e := range t.entries {
		if p := e.at(); p.isSettled() && p.stale(now) {
			t.removeLocked(p)
		}
	}
	t.sweepAt = max(16, 2*len(t.entries))
}

// put adds or replaces an entry.
func (t *table[E]) put(e E) {
	p := e.at()
	p.remove = func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.removeLocked(p)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.entries[p.id]; ok {
		t.removeLocked(old.at())
	}
	if t.entries == nil {
		t.entries = map[uint64]E{}
	}
	t.entries[p.id] = e
}

// removeLocked removes p and releases its memory, unless another entry has replaced it.
func (t *table[E]) removeLocked(p *place) {
	if e, ok := t.entries[p.id]; ok && e.at() == p {
		p.memory.Release()
		delete(t.entries, p.id)
		t.entries = memory.ShrinkMap(t.entries, &t.peak)
	}
}

// clear takes all out.
func (t *table[E]) clear() {
	for _, e := range t.all() {
		e.at().remove()
	}
}
