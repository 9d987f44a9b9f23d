package memory

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// Pool identifies a share of the memory limit that is reserved for buffers.
type Pool int

// The pools. The fixed cost of the runtime and the program has none.
const (
	PoolPublish      Pool = iota // frames between the socket and the disk
	PoolRead                     // entries read for dispatch, and connections' write queues
	PoolSubscription             // pending acks and redelivery queues, 50 bytes per entry
	PoolCache                    // the entry cache
	PoolUplink                   // the uplink's in-flight messages
	numPools
)

// Limiter divides the memory limit into pools and accounts. It is safe for concurrent use.
type Limiter struct {
	pools      [numPools]poolState
	limit      int64
	objects    Account
	pinned     Account
	metadata   Account
	forwarding Account
	retained   Account
	groups     Account
	holders    holderTree // of what ends with a connection
	owned      holdings   // of what can outlive it
}

type poolState struct {
	objects *Account // borrows from this pool; may be nil

	mu      sync.Mutex
	limit   int64
	used    int64
	large   int64     // the part of used that large leases hold
	waiters []*waiter // FIFO, except for canOvertake
}

type waiter struct {
	n     int64
	ready chan struct{}
}

// NewLimiter returns a limiter for limit bytes. A quarter is set aside as fixed cost, and the rest
// is divided 4:4:2:1:3 among PoolPublish, PoolRead, PoolSubscription, PoolCache and PoolUplink.
// Objects may use five eighths of limit, and borrow their excess from PoolPublish, PoolRead and
// PoolCache.
func NewLimiter(limit int64) *Limiter {
	l := &Limiter{limit: limit}
	rest := limit - limit/4
	for pool, part := range [numPools]int64{4, 4, 2, 1, 3} {
		l.pools[pool].limit = rest * part / 14
	}
	l.objects.limit, l.objects.purpose = limit/8*5, "connections, producers, consumers and loaded topics"
	// One owner can fill eight ninths of an account, so this leaves it three eighths of objects.
	l.metadata.limit, l.metadata.purpose = l.objects.limit/64*27, "topics, namespaces, policies and open transactions"
	l.forwarding.limit, l.forwarding.purpose = limit/4, "topics with an uplink route or a rule"
	l.pinned.limit, l.pinned.purpose = l.objects.limit/8*7, "metadata, MQTT sessions, retained messages and routed topics"
	l.retained.limit, l.retained.purpose = l.objects.limit/2, KindRetained.String()
	l.groups.limit, l.groups.purpose = l.objects.limit/4, KindGroups.String()
	l.pinned.mixed, l.metadata.mixed = true, true
	for _, a := range []*Account{&l.objects, &l.pinned, &l.metadata, &l.forwarding, &l.retained, &l.groups} {
		a.limiter = l
	}
	l.retained.parent.Store(&l.pinned)
	l.groups.parent.Store(&l.objects)
	l.pinned.parent.Store(&l.objects)
	l.metadata.parent.Store(&l.pinned)
	l.forwarding.parent.Store(&l.pinned)
	for _, pool := range []Pool{PoolPublish, PoolRead, PoolCache} {
		l.pools[pool].objects = &l.objects
	}
	return l
}

// Limit returns the total memory limit in bytes.
func (l *Limiter) Limit() int64 { return l.limit }

// Objects returns the account of all objects that clients create.
func (l *Limiter) Objects() *Account { return &l.objects }

// Pinned returns the part of Objects that stays in memory without clients: Metadata, Forwarding, Retained,
// MQTT sessions, and the topics that the broker's own producers and consumers keep loaded.
func (l *Limiter) Pinned() *Account { return &l.pinned }

// Metadata returns the part of Objects that holds topic records, the catalog and open transactions.
func (l *Limiter) Metadata() *Account { return &l.metadata }

// Forwarding returns the part of Objects that the uplink holds for routed topics.
func (l *Limiter) Forwarding() *Account { return &l.forwarding }

// Retained returns the part of Pinned that holds the index of retained MQTT messages.
func (l *Limiter) Retained() *Account { return &l.retained }

// Groups returns the part of Objects that holds Kafka consumer groups.
func (l *Limiter) Groups() *Account { return &l.groups }

// borrowed returns how much of the pool objects have borrowed: nothing while they use up to a third
// of their limit, rising linearly to seven eighths of the pool at their limit.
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

// UnderPressure reports whether objects have borrowed more than half of the pool.
func (l *Limiter) UnderPressure(pool Pool) bool {
	return l.pools[pool].borrowed() > l.pools[pool].limit/2
}

// IsLarge reports whether a request for n bytes counts as large: more than a quarter of the pool.
func (l *Limiter) IsLarge(pool Pool, n int64) bool { return l.pools[pool].isLarge(n) }

// Lease is a reservation of bytes in a Pool. The zero value holds nothing.
type Lease struct {
	pool  *poolState
	n     int64
	large bool // acquired as more than a quarter of the pool
}

// Bytes returns the size of the lease.
func (lease Lease) Bytes() int64 { return lease.n }

// Release returns the memory to the pool. It must be called exactly once.
func (lease Lease) Release() {
	if lease.pool != nil && lease.n > 0 {
		lease.pool.release(lease.n, lease.large)
	}
}

// Split moves n bytes into a new lease. If n exceeds the lease, the pool is overdrawn by the
// difference; callers keep that to one entry per reader.
func (lease *Lease) Split(n int64) Lease {
	if lease.pool == nil {
		return Lease{}
	}
	lease.GrowTo(n)
	lease.n -= n
	return Lease{lease.pool, n, lease.large}
}

// GrowTo grows the lease to n bytes without blocking, even above the pool's limit. Use it for
// memory that is already allocated.
func (lease *Lease) GrowTo(n int64) {
	if lease.pool == nil || n <= lease.n {
		return
	}
	lease.pool.mu.Lock()
	lease.pool.add(n-lease.n, lease.large)
	lease.pool.mu.Unlock()
	lease.n = n
}

// Acquire blocks until n bytes of the pool are free and reserves them, or returns an error wrapping
// ctx.Err(). A request larger than the pool is granted when the pool is unused, so that a small
// broker can still handle the largest message. A large request (see IsLarge) must leave a quarter
// of the pool free, and small requests may overtake it while another large lease is held.
func (l *Limiter) Acquire(ctx context.Context, pool Pool, n int64) (Lease, error) {
	st := &l.pools[pool]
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

// TryAcquire is like Acquire, but returns false instead of blocking.
func (l *Limiter) TryAcquire(pool Pool, n int64) (Lease, bool) {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.canGrantNow(n) {
		return Lease{}, false
	}
	return st.acquire(n), true
}

// ForceAcquire reserves n bytes without blocking, even above the pool's limit. It is for a single
// caller that cannot release memory until it gets more.
func (l *Limiter) ForceAcquire(pool Pool, n int64) Lease {
	lease := Lease{pool: &l.pools[pool]}
	lease.GrowTo(n)
	return lease
}

// Contended reports whether a caller is waiting for the pool. Holders of idle leases should then
// release them.
func (l *Limiter) Contended(pool Pool) bool { return l.Waiters(pool) > 0 }

// Waiters returns the number of callers that are waiting for the pool.
func (l *Limiter) Waiters(pool Pool) int {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()
	return len(st.waiters)
}

// Usage returns the reserved bytes and the limit of a pool.
func (l *Limiter) Usage(pool Pool) (used, limit int64) {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.used, st.limit
}

// Capacity returns the bytes of a pool that leases may hold at present: its limit, minus what
// objects have borrowed.
func (l *Limiter) Capacity(pool Pool) int64 { return l.pools[pool].limit - l.pools[pool].borrowed() }

func (st *poolState) isLarge(n int64) bool { return n > st.limit/4 }

func (st *poolState) fits(n int64) bool {
	limit := st.limit - st.borrowed()
	if st.isLarge(n) {
		limit = limit / 4 * 3
	}
	return st.used+n <= limit || st.used == 0
}

// canGrantNow reports whether a request for n bytes fits and need not queue behind a waiter.
func (st *poolState) canGrantNow(n int64) bool {
	for _, w := range st.waiters {
		if st.isLarge(n) || !st.canOvertake(w) {
			return false
		}
	}
	return st.fits(n)
}

// canOvertake reports whether small requests may pass w: they may if w is large and another large
// lease is held, because that lease can take long to return. Once it has, w cannot be overtaken and
// so does not starve.
func (st *poolState) canOvertake(w *waiter) bool { return st.large > 0 && st.isLarge(w.n) }

func (st *poolState) acquire(n int64) Lease {
	lease := Lease{st, n, st.isLarge(n)}
	st.add(n, lease.large)
	return lease
}

// add adds n bytes, which may be negative, to the usage.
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

// wakeWaiters grants the waiting requests that fit, in order, subject to canOvertake. The caller
// must hold st.mu.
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

// cancelWait removes a waiter from the queue, or releases its bytes if they were already granted.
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

// Join merges o, which must be from the same pool, into the lease. The caller must not use o
// afterward.
func (lease *Lease) Join(o Lease) {
	if lease.pool == nil {
		*lease = o
		return
	}
	if o.pool != nil && lease.large != o.large { // the merged lease counts as large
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

// JoinOrRelease is like Join, but releases o if it is from another pool or size class.
func (lease *Lease) JoinOrRelease(o Lease) {
	if lease.pool != nil && (lease.pool != o.pool || lease.large != o.large) {
		o.Release()
		return
	}
	lease.Join(o)
}
