package memory

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// Pool names a part of the memory limit.
type Pool int

// The shares of limits.memory. Fixed cost (runtime, code's own data) has no share.
const (
	PoolPublish      Pool = iota // frames between the socket and the disk
	PoolRead                     // entries read for dispatch, and all outboxes
	PoolSubscription             // pending entries and replay sets, 50 bytes each
	PoolCache                    // entries kept for readers of the tail
	PoolUplink                   // windows of the uplink
	numPools
)

// Limiter divides the memory limit. A grant is taken before a buffer is made and
// released once by whoever ends the buffer's life.
type Limiter struct {
	pools      [numPools]poolState
	limit      int64
	objects    Account
	pinned     Account
	metadata   Account
	forwarding Account
}

type poolState struct {
	objects *Account // borrows from this share; nil if it does not

	mu      sync.Mutex
	limit   int64
	used    int64
	large   int64     // of used, what large grants hold
	waiters []*waiter // first come, first served; but see admit
}

type waiter struct {
	n     int64
	ready chan struct{}
}

// NewLimiter makes a budget of limit bytes: a quarter is fixed cost, the rest is
// divided 4 : 4 : 2 : 1 : 3 between publishes, reads, subscriptions, tail and uplink.
// Objects may use five eighths of limit. What they use beyond the fixed cost is
// borrowed from the shares of publishes, reads and tail.
func NewLimiter(limit int64) *Limiter {
	l := &Limiter{limit: limit}
	rest := limit - limit/4
	for s, part := range [numPools]int64{4, 4, 2, 1, 3} {
		l.pools[s].limit = rest * part / 14
	}
	l.objects.limit, l.objects.purpose = limit/8*5, "connections, producers, consumers and loaded topics"
	l.metadata.limit, l.metadata.purpose = l.objects.limit/8*3, "topics, namespaces, policies and open transactions"
	l.forwarding.limit, l.forwarding.purpose = limit/4, "topics with an uplink route"
	l.pinned.limit, l.pinned.purpose = l.objects.limit/8*7, "metadata, routed topics and their subscriptions"
	l.pinned.parent.Store(&l.objects)
	l.metadata.parent.Store(&l.pinned)
	l.forwarding.parent.Store(&l.pinned)
	for _, s := range []Pool{PoolPublish, PoolRead, PoolCache} {
		l.pools[s].objects = &l.objects
	}
	return l
}

// Limit is the memory limit that the budget was made with, in bytes.
func (l *Limiter) Limit() int64 { return l.limit }

// Objects is the account of all objects that clients create.
func (l *Limiter) Objects() *Account { return &l.objects }

// Pinned is the part of Objects that stays in memory when all clients have left: Metadata,
// Forwarding, and the topics that the broker's own producers and consumers keep loaded.
func (l *Limiter) Pinned() *Account { return &l.pinned }

// Metadata is the part of Objects that holds topic records, the catalog and open transactions.
func (l *Limiter) Metadata() *Account { return &l.metadata }

// Forwarding is the part of Objects that the uplink holds for routed topics.
func (l *Limiter) Forwarding() *Account { return &l.forwarding }

// borrowed is how much of the share objects have borrowed: nothing while they use up to a third
// of their limit, rising to seven eighths of the share at their limit.
func (st *poolState) borrowed() int64 {
	if st.objects == nil {
		return 0
	}
	used, limit := st.objects.Usage()
	if used <= limit/3 {
		return 0
	}
	return int64(float64(st.limit/8*7) * float64(min(used, limit)-limit/3) / float64(limit-limit/3))
}

// UnderPressure reports whether objects have borrowed more than half of the share.
func (l *Limiter) UnderPressure(s Pool) bool { return l.pools[s].borrowed() > l.pools[s].limit/2 }

// IsLarge reports whether a request for n bytes counts as large: more than a quarter of the pool.
func (l *Limiter) IsLarge(s Pool, n int64) bool { return l.pools[s].isLarge(n) }

// Lease is memory that somebody holds. The zero value holds nothing.
type Lease struct {
	pool  *poolState
	n     int64
	large bool // taken as more than a quarter of the share
}

// Bytes is what the grant holds.
func (lease Lease) Bytes() int64 { return lease.n }

// Release gives the memory back. It is called once for each grant.
func (lease Lease) Release() {
	if lease.pool != nil && lease.n > 0 {
		lease.pool.release(lease.n, lease.large)
	}
}

// Split takes n bytes out of the grant, which shrinks by them, into one of their
// own. n may be larger than the grant: the share is then overdrawn by the
// difference until it comes back, at most by one entry per reader.
func (lease *Lease) Split(n int64) Lease {
	if lease.pool == nil {
		return Lease{}
	}
	lease.GrowTo(n)
	lease.n -= n
	return Lease{lease.pool, n, lease.large}
}

// GrowTo makes the grant as large as what is there already: the share is overdrawn by
// what it lacked.
func (lease *Lease) GrowTo(n int64) {
	if lease.pool == nil || n <= lease.n {
		return
	}
	lease.pool.mu.Lock()
	lease.pool.add(n-lease.n, lease.large)
	lease.pool.mu.Unlock()
	lease.n = n
}

// Acquire waits until n bytes of the share are free and takes them. A wish larger than
// the whole share is granted when the share is unused, so that the largest message
// still passes a small broker. Large ones, of more than a quarter, leave a quarter to
// others, and do not keep those from it that come behind.
func (l *Limiter) Acquire(ctx context.Context, s Pool, n int64) (Lease, error) {
	st := &l.pools[s]
	st.mu.Lock()
	if st.canGrantNow(n) {
		defer st.mu.Unlock()
		return st.acquire(n), nil
	}
	w := &waiter{n: n, ready: make(chan struct{})}
	st.waiters = append(st.waiters, w)
	st.mu.Unlock()
	select {
	case <-w.ready:
		return Lease{st, n, st.isLarge(n)}, nil
	case <-ctx.Done():
		return Lease{}, st.cancelWait(w, ctx.Err())
	}
}

// TryAcquire takes n bytes if they are free now and nobody waits for them, as Take sees it.
func (l *Limiter) TryAcquire(s Pool, n int64) (Lease, bool) {
	st := &l.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.canGrantNow(n) {
		return Lease{}, false
	}
	return st.acquire(n), true
}

// ForceAcquire takes n bytes whatever is free, for somebody who is alone in that and cannot give anything back without them.
func (l *Limiter) ForceAcquire(s Pool, n int64) Lease {
	lease := Lease{pool: &l.pools[s]}
	lease.GrowTo(n)
	return lease
}

// Contended reports whether somebody waits for the share. Whoever holds some of it
// and makes no use of it should give it up.
func (l *Limiter) Contended(s Pool) bool {
	st := &l.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	return len(st.waiters) > 0
}

// Usage returns what is taken of a share and what it has in all, in bytes.
func (l *Limiter) Usage(s Pool) (used, limit int64) {
	st := &l.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.used, st.limit
}

func (st *poolState) isLarge(n int64) bool { return n > st.limit/4 }

func (st *poolState) fits(n int64) bool {
	limit := st.limit - st.borrowed()
	if st.isLarge(n) {
		limit = limit / 4 * 3
	}
	return st.used+n <= limit || st.used == 0
}

// canGrantNow reports whether a wish is the next to be granted, and fits.
func (st *poolState) canGrantNow(n int64) bool {
	for _, w := range st.waiters {
		if st.isLarge(n) || !st.canOvertake(w) {
			return false
		}
	}
	return st.fits(n)
}

// canOvertake reports whether small wishes may pass one that waits: a large one while
// another large one is held. Where it is slow to come back, others would wait for
// nothing; when it has, what is large and first in line is waited for.
func (st *poolState) canOvertake(w *waiter) bool { return st.large > 0 && st.isLarge(w.n) }

func (st *poolState) acquire(n int64) Lease {
	lease := Lease{st, n, st.isLarge(n)}
	st.add(n, lease.large)
	return lease
}

// add counts n bytes more, or less, as taken.
func (st *poolState) add(n int64, large bool) {
	st.used += n
	if large {
		st.large += n
	}
}

func (st *poolState) release(n int64, large bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.add(-n, large)
	st.wakeWaiters()
}

// wakeWaiters wakes those first in line that fit, and small ones behind large ones that may be
// passed. The lock is held.
func (st *poolState) wakeWaiters() {
	passed := 0
	for passed < len(st.waiters) {
		w := st.waiters[passed]
		switch {
		case st.fits(w.n) && (passed == 0 || !st.isLarge(w.n)):
			st.waiters = slices.Delete(st.waiters, passed, passed+1)
			st.acquire(w.n)
			close(w.ready)
		case st.canOvertake(w):
			passed++
		default:
			return
		}
	}
}

// cancelWait takes a waiter out of the line; if it was served meanwhile its bytes go back.
func (st *poolState) cancelWait(w *waiter, cause error) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	for i, v := range st.waiters {
		if v == w {
			st.waiters = append(st.waiters[:i], st.waiters[i+1:]...)
			st.wakeWaiters()
			return fmt.Errorf("wait for memory: %w", cause)
		}
	}
	st.add(-w.n, st.isLarge(w.n))
	st.wakeWaiters()
	return fmt.Errorf("wait for memory: %w", cause)
}

// Join adds another grant of the same share to g; o is used up by that.
func (lease *Lease) Join(o Lease) {
	if lease.pool == nil {
		*lease = o
		return
	}
	if o.pool != nil && lease.large != o.large { // together they count as large
		small := lease
		if lease.large {
			small = &o
		}
		lease.pool.mu.Lock()
		lease.pool.large += small.n
		lease.pool.mu.Unlock()
		lease.large = true
	}
	lease.n += o.n
}

// JoinOrRelease adds another grant to g, so that both are released at once. One of another share or kind is released now.
func (lease *Lease) JoinOrRelease(o Lease) {
	if lease.pool != nil && (lease.pool != o.pool || lease.large != o.large) {
		o.Release()
		return
	}
	lease.Join(o)
}
