package memory

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// poolState decides which requests for a Pool are granted. The package documentation has the rules.
type poolState struct {
	id         Pool
	limit      int64
	objects    *Account // borrows from this pool; may be nil
	holders    *holderTree
	overcommit *overcommitLock
	// hasReserve is set for the pools whose leases a slow client can hold. The others grant a request
	// that does not fit only while they are unused.
	hasReserve bool

	mu             sync.Mutex // precedes holders.mu
	used           int64
	large          int64     // the part of used that large leases hold
	extending      int64     // the part of large whose owners wait for more
	waiters        []*waiter // they are served in this order
	timer          *time.Timer
	overcommitting bool // it has taken the overcommitLock and not released it

	transfers    []*Transfer // those that hold bytes
	transferring int64       // their sum
	slow         int64       // the part of transferring that slow transfers hold
	largestSlow  *Transfer   // the last review found it; may be nil
}

// request asks for n more bytes.
type request struct {
	n          int64
	held       Lease     // the lease that the bytes are added to
	client     *Client   // the client whose speed decides when they are released, or nil
	transfer   *Transfer // that client's transfer, which gets the bytes; may be nil
	cannotWait bool
	large      bool
	rank       rank
}

type waiter struct {
	request
	since time.Time
	lease Lease // set before ready is closed
	ready chan struct{}
}

func (st *poolState) capacity() int64 { return st.limit - st.borrowed() }

// shared returns the capacity without the reserve.
func (st *poolState) shared() int64 { return st.capacity() / 4 * 3 }

func (st *poolState) isLarge(n int64) bool { return n > st.capacity()/4 }

func (st *poolState) isTiny(r *request) bool {
	return st.hasReserve && !r.large && r.held.n+r.n <= st.limit/512
}

// acquire returns r.held with r.n more bytes, or unchanged after an error. If it has to wait and pause
// is set, it calls pause(true) before and pause(false) afterward.
func (st *poolState) acquire(ctx context.Context, r request, pause func(bool)) (Lease, error) {
	st.mu.Lock()
	if lease, ok := st.tryGrantLocked(&r); ok {
		st.mu.Unlock()
		return lease, nil
	}

	w := &waiter{request: r, since: time.Now(), ready: make(chan struct{})}
	st.enqueueLocked(w)
	st.mu.Unlock()
	if pause != nil {
		pause(true)
		defer pause(false)
	}

	select {
	case <-w.ready:
		return w.lease, nil
	case <-ctx.Done():
	}

	st.mu.Lock()
	defer st.mu.Unlock()

	if i := slices.Index(st.waiters, w); i >= 0 {
		st.waiters = slices.Delete(st.waiters, i, i+1)
		st.setWaitingLocked(w, false)
	} else {
		st.replaceLocked(w.lease, r.held)
	}

	st.grantWaitersLocked()

	return r.held, fmt.Errorf("wait for memory: %w", ctx.Err())
}

// tryGrantLocked classifies r, and grants it if it fits and need not queue behind a waiter.
func (st *poolState) tryGrantLocked(r *request) (Lease, bool) {
	r.large = r.held.large || st.isLarge(r.held.n+r.n)
	if len(st.waiters) > 0 || !st.fitsShared(r) {
		st.rankLocked(r)
	}

	precedes := func(w *waiter) bool { return w.large == r.large && w.rank <= r.rank && st.isEligible(&w.request) }
	if !st.isEligible(r) || !st.fits(r) {
		return Lease{}, false
	}

	mustQueue := !st.isTiny(r) && slices.ContainsFunc(st.waiters, precedes)
	if mustQueue || !st.tryOvercommitLocked(r) {
		return Lease{}, false
	}

	return st.grantLocked(r), true
}

func (st *poolState) enqueueLocked(w *waiter) {
	st.rankLocked(&w.request)
	st.waiters = append(st.waiters, w)
	st.setWaitingLocked(w, true)
	if w.held.n > 0 {
		st.grantWaitersLocked()
	}

	if st.timer == nil {
		st.timer = time.AfterFunc(reviewInterval, st.review)
	}
}

func (st *poolState) setWaitingLocked(w *waiter, waiting bool) {
	switch {
	case w.held.large && waiting:
		st.extending += w.held.n
	case w.held.large:
		st.extending -= w.held.n
	}

	if w.transfer != nil {
		w.transfer.paused = waiting
	}
}

// fitsShared reports whether transfers would stay out of the reserve with r.
func (st *poolState) fitsShared(r *request) bool { return st.transferring+r.n <= st.shared() }

// isEligible reports whether r may have free memory. A request that may not does not delay others.
func (st *poolState) isEligible(r *request) bool {
	return r.large || r.rank < rankLargest || st.isTiny(r) || st.fitsShared(r)
}

// fits reports whether there is memory for r.
func (st *poolState) fits(r *request) bool {
	switch {
	case st.used == r.held.n:
		return true
	case r.large:
		return st.used+r.n <= st.shared() || st.mayOverdraw(r)
	}

	capacity := st.capacity()
	used := st.used
	if st.hasReserve { // large leases do not take the reserve, also where transfers hold the rest
		used -= min(st.large, max(max(st.large, st.transferring)-st.shared(), 0))
	}

	if st.isTiny(r) {
		capacity += capacity / 8
	}

	return used+r.n <= capacity
}

// mayOverdraw reports whether r may be granted as a large lease, whatever is free. It may if no other
// large lease is in use, apart from those of the slow transfers that r need not wait for.
func (st *poolState) mayOverdraw(r *request) bool {
	inUse := st.large - st.passable(r)
	if r.held.large { // otherwise r waits for those leases, or each owner would get a large one before any has finished
		inUse -= st.extending
	}

	return st.hasReserve && inUse <= st.capacity()/8
}

// passable returns the bytes of slow transfers that a large request need not wait for. For a client's
// request they are limited, because it may become a slow transfer itself.
func (st *poolState) passable(r *request) int64 {
	if r.client == nil {
		return st.slow
	}

	var limit int64
	if r.large {
		limit = st.shared()
	}

	if t := st.largestSlow; t != nil && t.slow && st.isLarge(t.bytes) {
		limit = max(limit, t.bytes)
	}

	return min(st.slow, limit)
}

func (st *poolState) grantLocked(r *request) Lease {
	lease := Lease{st, r.held.n + r.n, r.large}
	st.replaceLocked(r.held, lease)
	if t := r.transfer; t != nil {
		t.setLocked(0) // the wait does not count against the client
		t.setLocked(lease.n)
	}

	return lease
}

// replaceLocked changes the usage as if old was released and next was acquired.
func (st *poolState) replaceLocked(old, next Lease) {
	st.used += next.n - old.n
	if old.large {
		st.large -= old.n
	}

	if next.large {
		st.large += next.n
	}
}

// grantWaitersLocked grants the waiting requests that fit, in order within each size class.
func (st *poolState) grantWaitersLocked() {
	st.endOvercommitLocked()
	var largeWaits, smallWaits bool
	st.waiters = slices.DeleteFunc(st.waiters, func(w *waiter) bool {
		r := &w.request
		classWaits := &smallWaits
		if r.large {
			classWaits = &largeWaits
		}

		eligible := st.isEligible(r)
		isNext := eligible && (!*classWaits || st.isTiny(r))
		switch {
		case isNext && st.fits(r) && st.tryOvercommitLocked(r):
		case r.held.n > 0 && st.mayOverdraw(r) && st.tryOvercommitLocked(r):
			// the others may wait for the memory that it holds
			r.large = true
		default:
			*classWaits = *classWaits || eligible
			return false
		}

		st.setWaitingLocked(w, false)
		w.lease = st.grantLocked(r)
		close(w.ready)

		return true
	})
}

// Contended reports whether a caller is waiting for the pool. Holders of idle leases should then
// release them.
func (l *Limiter) Contended(pool Pool) bool {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()

	return len(st.waiters) > 0
}

// Wait describes a request that waits for a pool.
type Wait struct {
	Bytes    int64
	Duration time.Duration
	// Holder names the role and host with the most memory in slow transfers, and HolderBytes is that
	// memory. Holder is "" if the request waits for the broker's own work instead.
	Holder      string
	HolderBytes int64
}

// LongestWait returns the oldest request that waits for the pool, or the zero value.
func (l *Limiter) LongestWait(pool Pool) (longest Wait) {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()

	for _, w := range st.waiters {
		if d := time.Since(w.since); d > longest.Duration {
			longest = Wait{Bytes: w.n, Duration: d}
		}
	}

	l.holders.mu.Lock()
	defer l.holders.mu.Unlock()

	c := l.holders.root.largestClient(resource(pool))
	if c != nil && longest.Duration > 0 && st.slow > st.capacity()/8 {
		longest.Holder = c.describeLocked()
		longest.HolderBytes = c.node.parent.held[pool].bytes
	}

	return longest
}
