package memory

import "context"

// Lease is a reservation of bytes in a Pool. The zero value holds nothing.
type Lease struct {
	pool  *poolState
	n     int64
	large bool // counted in poolState.large
}

// Acquire blocks until n bytes of the pool are free and reserves them, or returns an error wrapping
// ctx.Err(). It is for buffers whose release does not depend on a client; see Client.Acquire for the
// others. The package documentation describes the order in which requests are granted.
func (l *Limiter) Acquire(ctx context.Context, pool Pool, n int64) (Lease, error) {
	return l.pools[pool].acquire(ctx, request{n: n}, nil)
}

// Acquire is like Limiter.Acquire for a buffer that will be part of a Transfer of the client.
func (c *Client) Acquire(ctx context.Context, pool Pool, n int64) (Lease, error) {
	return c.limiter.pools[pool].acquire(ctx, request{n: n, client: c}, nil)
}

// TryAcquire is like Acquire, but returns false instead of blocking.
func (l *Limiter) TryAcquire(pool Pool, n int64) (Lease, bool) {
	st := &l.pools[pool]
	st.mu.Lock()
	defer st.mu.Unlock()

	return st.tryGrantLocked(&request{n: n, cannotWait: true})
}

// ForceAcquire reserves n bytes without blocking, even above the pool's limit. Unless the memory
// is already allocated, the caller must hold an Overdraft.
func (l *Limiter) ForceAcquire(pool Pool, n int64) Lease {
	lease := Lease{pool: &l.pools[pool]}
	lease.GrowTo(n)
	return lease
}

// Extend blocks until the lease, which must be empty or from the pool, has at least n bytes. Callers
// cannot deadlock although they wait while they hold memory: if the bytes are not free, the request
// is queued as a large one. After an error, which wraps ctx.Err(), the lease is unchanged.
func (l *Limiter) Extend(ctx context.Context, pool Pool, lease *Lease, n int64) (err error) {
	if n > lease.n {
		*lease, err = l.pools[pool].acquire(ctx, request{n: n - lease.n, held: *lease}, nil)
	}

	return err
}

// Bytes returns the size of the lease.
func (lease Lease) Bytes() int64 { return lease.n }

// Release returns the memory to the pool. It must be called exactly once.
func (lease Lease) Release() {
	if st := lease.pool; st != nil && lease.n > 0 {
		st.mu.Lock()
		defer st.mu.Unlock()

		st.replaceLocked(lease, Lease{})
		st.grantWaitersLocked()
	}
}

// Split moves n bytes into a new lease. If n exceeds the lease, the pool is overdrawn by the
// difference; callers keep that to one entry per reader.
func (lease *Lease) Split(n int64) Lease {
	st := lease.pool
	if st == nil {
		return Lease{}
	}

	lease.GrowTo(n)
	whole := *lease
	part := Lease{pool: st, n: n}
	lease.n -= n
	if whole.large { // a small part must not keep large requests waiting
		st.mu.Lock()
		defer st.mu.Unlock()

		lease.large = st.isLarge(lease.n)
		part.large = st.isLarge(n)
		st.replaceLocked(whole, *lease)
		st.replaceLocked(Lease{}, part)
		st.grantWaitersLocked()
	}

	return part
}

// ShrinkTo releases all but n bytes, or grows the lease to n bytes as GrowTo does.
func (lease *Lease) ShrinkTo(n int64) {
	kept := lease.Split(n)
	lease.Release()
	*lease = kept
}

// GrowTo grows the lease to n bytes without blocking, even above the pool's limit. Use it for
// memory that is already allocated.
func (lease *Lease) GrowTo(n int64) {
	st := lease.pool
	if st == nil || n <= lease.n {
		return
	}

	st.mu.Lock()
	defer st.mu.Unlock()

	grown := Lease{st, n, lease.large || st.isLarge(n)}
	st.replaceLocked(*lease, grown)
	*lease = grown
}

// Join merges o, which must be from the same pool, into the lease. The caller must not use o
// afterward.
func (lease *Lease) Join(o Lease) {
	st := lease.pool
	if st == nil {
		*lease = o
		return
	}

	joined := Lease{st, lease.n + o.n, lease.large || o.large}
	if o.pool != nil && lease.large != o.large {
		st.mu.Lock()
		defer st.mu.Unlock()

		st.replaceLocked(o, Lease{})
		st.replaceLocked(*lease, joined)
	}

	*lease = joined
}
