// Package async has the concurrency helpers that all parts of the broker share.
package async

import (
	"context"
	"sync"
	"time"

	"wayside/edge"
)

// Wait calls start and blocks until start's done callback runs or ctx ends. It adapts the store's
// asynchronous methods to callers that may block.
func Wait(ctx context.Context, start func(done func(error))) error {
	ch := make(chan error, 1)
	start(func(err error) { ch <- err })
	return Result(ctx, ch)
}

// Result returns the next value of result, or ctx.Err() if ctx ends first.
func Result(ctx context.Context, result <-chan error) error {
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Signal wakes the receiver of a channel of capacity one. It never blocks; signals coalesce.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// IsClosed reports whether a channel on which nothing is sent has been closed.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Group tracks the background goroutines of a broker, so that closing the broker can wait for them.
type Group struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu     sync.Mutex // leaf
	closed bool
}

// NewGroup returns an empty group. The caller must close it.
func NewGroup() *Group {
	g := &Group{}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Context returns a context that Close cancels.
func (g *Group) Context() context.Context { return g.ctx }

// Go runs fn in a new goroutine. If the group is closed, it returns false and does not run fn.
func (g *Group) Go(fn func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !g.closed {
		g.wg.Go(fn)
	}

	return !g.closed
}

// RunDetached runs fn to completion even if ctx is canceled, in which case it returns ctx.Err()
// early. It returns edge.ErrClosing if the group is closed.
func (g *Group) RunDetached(ctx context.Context, fn func(context.Context) error) error {
	done := make(chan error, 1)
	if !g.Go(func() { done <- fn(context.WithoutCancel(ctx)) }) {
		return edge.ErrClosing
	}

	return Result(ctx, done)
}

// Close cancels the group's context and waits until its goroutines have returned or ctx ends.
func (g *Group) Close(ctx context.Context) error {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.cancel()

	return Wait(ctx, func(done func(error)) {
		go func() { g.wg.Wait(); done(nil) }()
	})
}

// Semaphore limits concurrency to its capacity. Waiting callers acquire it in order.
type Semaphore chan struct{}

// Acquire waits for a free slot. It returns the cause if ctx ends first.
func (s Semaphore) Acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// TryAcquire takes a slot if one is free.
func (s Semaphore) TryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// Release frees an acquired slot.
func (s Semaphore) Release() { <-s }
