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
	waiting []*waiter // first come, first served; but see admit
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
	b := &Limiter{limit: limit}
	rest := limit - limit/4
	for s, part := range [numPools]int64{4, 4, 2, 1, 3} {
		b.pools[s].limit = rest * part / 14
	}
	b.objects.limit, b.objects.purpose = limit/8*5, "connections, producers, consumers and loaded topics"
	b.metadata.limit, b.metadata.purpose = b.objects.limit/8*3, "topics, namespaces, policies and open transactions"
	b.forwarding.limit, b.forwarding.purpose = limit/4, "topics with an uplink route"
	b.pinned.limit, b.pinned.purpose = b.objects.limit/8*7, "metadata, routed topics and their subscriptions"
	b.pinned.parent.Store(&b.objects)
	b.metadata.parent.Store(&b.pinned)
	b.forwarding.parent.Store(&b.pinned)
	for _, s := range []Pool{PoolPublish, PoolRead, PoolCache} {
		b.pools[s].objects = &b.objects
	}
	return b
}

// Limit is the memory limit that the budget was made with, in bytes.
func (b *Limiter) Limit() int64 { return b.limit }

// Objects is the account of all objects that clients create.
func (b *Limiter) Objects() *Account { return &b.objects }

// Pinned is the part of Objects that stays in memory when all clients have left: Metadata,
// Forwarding, and the topics that the broker's own producers and consumers keep loaded.
func (b *Limiter) Pinned() *Account { return &b.pinned }

// Metadata is the part of Objects that holds topic records, the catalog and open transactions.
func (b *Limiter) Metadata() *Account { return &b.metadata }

// Forwarding is the part of Objects that the uplink holds for routed topics.
func (b *Limiter) Forwarding() *Account { return &b.forwarding }

// lent is how much of the share objects have borrowed: nothing while they use up to a third
// of their limit, rising to seven eighths of the share at their limit.
func (st *poolState) lent() int64 {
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
func (b *Limiter) UnderPressure(s Pool) bool { return b.pools[s].lent() > b.pools[s].limit/2 }

// IsLarge reports whether a request for n bytes counts as large: more than a quarter of the pool.
func (b *Limiter) IsLarge(s Pool, n int64) bool { return b.pools[s].isLarge(n) }

// Lease is memory that somebody holds. The zero value holds nothing.
type Lease struct {
	pool  *poolState
	n     int64
	large bool // taken as more than a quarter of the share
}

// Bytes is what the grant holds.
func (g Lease) Bytes() int64 { return g.n }

// Release gives the memory back. It is called once for each grant.
func (g Lease) Release() {
	if g.pool != nil && g.n > 0 {
		g.pool.give(g.n, g.large)
	}
}

// Split takes n bytes out of the grant, which shrinks by them, into one of their
// own. n may be larger than the grant: the share is then overdrawn by the
// difference until it comes back, at most by one entry per reader.
func (g *Lease) Split(n int64) Lease {
	if g.pool == nil {
		return Lease{}
	}
	g.GrowTo(n)
	g.n -= n
	return Lease{g.pool, n, g.large}
}

// GrowTo makes the grant as large as what is there already: the share is overdrawn by
// what it lacked.
func (g *Lease) GrowTo(n int64) {
	if g.pool == nil || n <= g.n {
		return
	}
	g.pool.mu.Lock()
	g.pool.add(n-g.n, g.large)
	g.pool.mu.Unlock()
	g.n = n
}

// Acquire waits until n bytes of the share are free and takes them. A wish larger than
// the whole share is granted when the share is unused, so that the largest message
// still passes a small broker. Large ones, of more than a quarter, leave a quarter to
// others, and do not keep those from it that come behind.
func (b *Limiter) Acquire(ctx context.Context, s Pool, n int64) (Lease, error) {
	st := &b.pools[s]
	st.mu.Lock()
	if st.next(n) {
		defer st.mu.Unlock()
		return st.take(n), nil
	}
	w := &waiter{n: n, ready: make(chan struct{})}
	st.waiting = append(st.waiting, w)
	st.mu.Unlock()
	select {
	case <-w.ready:
		return Lease{st, n, st.isLarge(n)}, nil
	case <-ctx.Done():
		return Lease{}, st.abandon(w, ctx.Err())
	}
}

// TryAcquire takes n bytes if they are free now and nobody waits for them, as Take sees it.
func (b *Limiter) TryAcquire(s Pool, n int64) (Lease, bool) {
	st := &b.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.next(n) {
		return Lease{}, false
	}
	return st.take(n), true
}

// ForceAcquire takes n bytes whatever is free, for somebody who is alone in that and cannot give anything back without them.
func (b *Limiter) ForceAcquire(s Pool, n int64) Lease {
	g := Lease{pool: &b.pools[s]}
	g.GrowTo(n)
	return g
}

// Contended reports whether somebody waits for the share. Whoever holds some of it
// and makes no use of it should give it up.
func (b *Limiter) Contended(s Pool) bool {
	st := &b.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	return len(st.waiting) > 0
}

// Usage returns what is taken of a share and what it has in all, in bytes.
func (b *Limiter) Usage(s Pool) (used, limit int64) {
	st := &b.pools[s]
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.used, st.limit
}

func (st *poolState) isLarge(n int64) bool { return n > st.limit/4 }

func (st *poolState) fits(n int64) bool {
	limit := st.limit - st.lent()
	if st.isLarge(n) {
		limit = limit / 4 * 3
	}
	return st.used+n <= limit || st.used == 0
}

// next reports whether a wish is the next to be granted, and fits.
func (st *poolState) next(n int64) bool {
	for _, w := range st.waiting {
		if st.isLarge(n) || !st.passable(w) {
			return false
		}
	}
	return st.fits(n)
}

// passable reports whether small wishes may pass one that waits: a large one while
// another large one is held. Where it is slow to come back, others would wait for
// nothing; when it has, what is large and first in line is waited for.
func (st *poolState) passable(w *waiter) bool { return st.large > 0 && st.isLarge(w.n) }

func (st *poolState) take(n int64) Lease {
	g := Lease{st, n, st.isLarge(n)}
	st.add(n, g.large)
	return g
}

// add counts n bytes more, or less, as taken.
func (st *poolState) add(n int64, large bool) {
	st.used += n
	if large {
		st.large += n
	}
}

func (st *poolState) give(n int64, large bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.add(-n, large)
	st.admit()
}

// admit wakes those first in line that fit, and small ones behind large ones that may be
// passed. The lock is held.
func (st *poolState) admit() {
	passed := 0
	for passed < len(st.waiting) {
		w := st.waiting[passed]
		switch {
		case st.fits(w.n) && (passed == 0 || !st.isLarge(w.n)):
			st.waiting = slices.Delete(st.waiting, passed, passed+1)
			st.take(w.n)
			close(w.ready)
		case st.passable(w):
			passed++
		default:
			return
		}
	}
}

// abandon takes a waiter out of the line; if it was served meanwhile its bytes go back.
func (st *poolState) abandon(w *waiter, cause error) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	for i, v := range st.waiting {
		if v == w {
			st.waiting = append(st.waiting[:i], st.waiting[i+1:]...)
			st.admit()
			return fmt.Errorf("wait for memory: %w", cause)
		}
	}
	st.add(-w.n, st.isLarge(w.n))
	st.admit()
	return fmt.Errorf("wait for memory: %w", cause)
}

// Join adds another grant of the same share to g; o is used up by that.
func (g *Lease) Join(o Lease) {
	if g.pool == nil {
		*g = o
		return
	}
	if o.pool != nil && g.large != o.large { // together they count as large
		small := g
		if g.large {
			small = &o
		}
		g.pool.mu.Lock()
		g.pool.large += small.n
		g.pool.mu.Unlock()
		g.large = true
	}
	g.n += o.n
}

// JoinOrRelease adds another grant to g, so that both are released at once. One of another share or kind is released now.
func (g *Lease) JoinOrRelease(o Lease) {
	if g.pool != nil && (g.pool != o.pool || g.large != o.large) {
		o.Release()
		return
	}
	g.Join(o)
}
