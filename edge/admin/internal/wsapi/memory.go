package wsapi

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge/memory"
)

// pool is a memory pool for callers that learn how much they need only while they already hold a
// lease. If such callers waited for the pool, they could wait for each other forever. Instead, one of
// them at a time may exceed its limit.
type pool struct {
	limiter   *memory.Limiter
	id        memory.Pool
	overdraft chan struct{} // semaphore of the reservation that exceeds the limit
	waiting   atomic.Int32  // callers that wait for overdraft
}

func newPool(limiter *memory.Limiter, id memory.Pool) *pool {
	return &pool{limiter: limiter, id: id, overdraft: make(chan struct{}, 1)}
}

// contended reports whether a caller is waiting for memory.
func (p *pool) contended() bool { return p.waiting.Load() > 0 || p.limiter.Contended(p.id) }

// reservation is a lease that can grow.
type reservation struct {
	pool      *pool
	lease     memory.Lease
	overdrawn bool
}

// growTo blocks until r holds at least n bytes.
func (r *reservation) growTo(ctx context.Context, n int) (err error) {
	p, missing := r.pool, int64(n)-r.lease.Bytes()
	switch {
	case missing <= 0:
		return nil
	case r.lease.Bytes() == 0:
		r.lease, err = p.limiter.Acquire(ctx, p.id, missing)
		return err
	}
	if more, ok := p.limiter.TryAcquire(p.id, missing); ok {
		r.lease.Join(more)
		return nil
	}
	if !r.overdrawn {
		p.waiting.Add(1)
		defer p.waiting.Add(-1)
		select {
		case p.overdraft <- struct{}{}:
			r.overdrawn = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	r.lease.GrowTo(int64(n))
	return nil
}

// shrinkTo releases all but n bytes.
func (r *reservation) shrinkTo(n int) {
	kept := r.lease.Split(int64(n))
	r.lease.Release()
	r.lease = kept
}

// endOverdraft lets the next caller exceed the limit.
func (r *reservation) endOverdraft() {
	if r.overdrawn {
		r.overdrawn = false
		<-r.pool.overdraft
	}
}

func (r *reservation) release() {
	r.lease.Release()
	r.lease = memory.Lease{}
	r.endOverdraft()
}

// These limits are the same as for the Pulsar protocol.
const (
	// slowGrace is how long a client may hold memory that others are waiting for. After that, it
	// must transfer minRate bytes per second.
	slowGrace = 2 * time.Second
	minRate   = 64 << 10
	// stallTimeout is how long a transfer may make no progress.
	stallTimeout = 30 * time.Second
)

var (
	errSlow    = errors.New("client is too slow while others are waiting for memory")
	errStalled = errors.New("client has stopped reading, or stopped sending in the middle of a message")
)

// watchdog aborts a connection whose transfer of a message is too slow.
type watchdog struct {
	conn *conn
	pool *pool // in which the transfer holds memory

	mu      sync.Mutex
	timer   *time.Timer
	running bool
	bytes   int           // since the last check
	stalled time.Duration // without progress
}

// start begins a transfer, unless one is running.
func (w *watchdog) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.running:
	case w.timer == nil:
		w.timer = time.AfterFunc(slowGrace, w.check)
	default:
		w.timer.Reset(slowGrace)
	}
	w.running = true
}

func (w *watchdog) progress(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytes += n
}

func (w *watchdog) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running {
		w.timer.Stop()
	}
	w.running, w.bytes, w.stalled = false, 0, 0
}

func (w *watchdog) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stalled += slowGrace; w.bytes > 0 {
		w.stalled = 0
	}
	switch {
	case !w.running:
	case w.stalled >= stallTimeout:
		w.conn.abort(errStalled)
	case w.bytes < minRate*int(slowGrace/time.Second) && w.pool.contended():
		w.conn.abort(errSlow)
	default:
		w.bytes = 0
		w.timer.Reset(slowGrace)
	}
}
