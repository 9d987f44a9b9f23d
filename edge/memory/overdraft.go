package memory

import (
	"context"
	"sync/atomic"
)

// Overdraft is a lock for the goroutines of one component that call Limiter.ForceAcquire for work such as
// decompression. They hold leases already, so they could deadlock if they waited for more. It bounds the
// excess over the pool's limit in two ways: one goroutine holds it at a time, and Begin waits while the
// results of earlier work keep more than a quarter of the pool. It is safe for concurrent use.
type Overdraft struct {
	pool    *poolState
	lock    fifoMutex
	next    fifoMutex     // held by the caller of Begin that is next
	waiting atomic.Int64  // callers that wait in Begin
	kept    atomic.Int64  // bytes
	repaid  chan struct{} // capacity one; signaled when kept falls
}

// NewOverdraft returns an overdraft of the pool.
func (l *Limiter) NewOverdraft(pool Pool) *Overdraft {
	return &Overdraft{
		pool:   &l.pools[pool],
		lock:   make(fifoMutex, 1),
		next:   make(fifoMutex, 1),
		repaid: make(chan struct{}, 1),
	}
}

// fifoMutex is a mutex whose waiters are served in order and can give up. Its capacity is one.
type fifoMutex chan struct{}

func (g fifoMutex) acquire(ctx context.Context) error {
	select {
	case g <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (g fifoMutex) release() { <-g }

// Begin blocks until the overdraft is not Full and the caller holds the lock, or returns the cause of ctx.
// The caller must call End.
func (o *Overdraft) Begin(ctx context.Context) error {
	o.waiting.Add(1)
	defer o.waiting.Add(-1)

	if err := o.next.acquire(ctx); err != nil {
		return err
	}

	defer o.next.release()

	for {
		if err := o.lock.acquire(ctx); err != nil || !o.Full() {
			return err
		}

		o.End()

		select {
		case <-o.repaid:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// BeginScratch is like Begin for work that keeps nothing after End. It does not wait while the
// overdraft is Full.
func (o *Overdraft) BeginScratch(ctx context.Context) error { return o.lock.acquire(ctx) }

// End releases the lock. Any goroutine may call it.
func (o *Overdraft) End() { o.lock.release() }

// Scratch calls BeginScratch and reserves n bytes. The caller must call end, which releases the bytes and the lock.
func (o *Overdraft) Scratch(ctx context.Context, n int64) (end func(), err error) {
	if err := o.BeginScratch(ctx); err != nil {
		return nil, err
	}

	lease := Lease{pool: o.pool}
	lease.GrowTo(n)

	return func() {
		lease.Release()
		o.End()
	}, nil
}

// Keep records that n leased bytes stay in use after End, until they are passed to Repay.
func (o *Overdraft) Keep(n int64) { o.kept.Add(n) }

// KeepIfOverdrawn calls Keep only if the pool is above its capacity, and returns the bytes to repay.
func (o *Overdraft) KeepIfOverdrawn(n int64) int64 {
	o.pool.mu.Lock()
	defer o.pool.mu.Unlock()

	if o.pool.used <= o.pool.capacity() {
		return 0
	}

	o.Keep(n)

	return n
}

// Repay undoes Keep. It does not block.
func (o *Overdraft) Repay(n int64) {
	if n == 0 {
		return
	}

	o.kept.Add(-n)

	select {
	case o.repaid <- struct{}{}:
	default:
	}
}

// Kept returns the bytes that have not been repaid.
func (o *Overdraft) Kept() int64 { return o.kept.Load() }

// Full reports whether Begin waits for Repay.
func (o *Overdraft) Full() bool { return o.pool.isLarge(o.Kept()) }

// Waiting returns the number of callers that wait in Begin.
func (o *Overdraft) Waiting() int64 { return o.waiting.Load() }
