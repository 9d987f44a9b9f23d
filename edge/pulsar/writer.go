package pulsar

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"wayside/edge/memory"
)

// writer writes a session's outbox to its connection. It is used only by the writer goroutine.
type writer struct {
	out      *outbox
	patience patience
	crowded  func() bool // reports whether others are waiting for read memory
	batches  *sync.Pool
	deadline time.Time // write deadline set on the connection
}

// writeTimeouts limits how long a write may make no progress.
type patience struct {
	stall  time.Duration // until queued entries are returned
	hurry  time.Duration // until minRate applies while memory is contended
	giveUp time.Duration // until the connection is closed
	resume bool          // a timed-out write can be continued; false for TLS
}

// Errors that end the session of a slow client.
var (
	errStuck    = errors.New("client is not reading")
	errHoarding = errors.New("client reads too slowly while others are waiting for memory")
)

// smallBatchBytes is the batch size up to which minRate does not apply. One page per connection
// fits in the read memory pool.
const little = 4 << 10

func newWriter(s *session) *writer {
	o := s.srv.opts
	return &writer{
		out: s.out, batches: &s.srv.batches,
		patience: patience{stall: o.StallTimeout, hurry: o.Hurry, giveUp: o.WriteTimeout, resume: s.tls == nil},
		crowded:  func() bool { return s.srv.broker.Memory().Contended(memory.PoolRead) },
	}
}

// flush writes until the outbox is empty.
func (w *writer) rounds() error {
	for {
		b, done := w.gather()
		if b == nil {
			if done {
				return errFinished
			}
			return nil
		}
		err := w.write(b)
		wake := w.settle(b, err == nil)
		if err != nil {
			return err
		}
		for _, c := range wake {
			c.core.Wake()
		}
	}
}

// errDrained ends the writer after outbox.closeWhenDrained.
var errFinished = errors.New("outbox drained")

// nextBatch takes the content of the next write from the outbox, or returns nil if it is empty.
// done reports that the connection should then be closed.
func (w *writer) gather() (b *batch, done bool) {
	b, dropped, done := w.collect()
	for _, g := range dropped {
		g.Release()
	}
	return b, done
}

func (w *writer) collect() (b *batch, dropped []memory.Lease, done bool) {
	o := w.out
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flushLocked()
	if len(o.control.buf) == 0 && o.queue.empty() {
		return nil, nil, o.last
	}
	b = w.batches.Get().(*batch)
	b.vec = b.whole[:0]
	b.answers = o.control.take()
	if len(b.answers.buf) > 0 {
		b.vec = append(b.vec, b.answers.buf)
		b.size = len(b.answers.buf)
	}
	dropped = w.loadLocked(b)
	b.cut()
	b.parts = len(b.vec)
	return b, dropped, false
}

// loadLocked moves queued entries to b. It drops entries for closed consumers and returns their
// leases.
func (w *writer) loadLocked(b *batch) (dropped []memory.Lease) {
	o := w.out
	freed := int64(0)
	for !o.queue.empty() && !b.full() {
		it := o.queue.pop()
		if it.to.dead {
			freed += it.cost()
			dropped = append(dropped, it.d.Lease)
			continue
		}
		if b.buf == nil {
			b.makeRoom(o.control.pool)
		}
		b.add(it)
	}
	o.free.Add(freed)
	return dropped
}

// write writes b. If the client stops reading, unstarted frames are removed from b after
// StallTimeout, and write fails after WriteTimeout.
func (w *writer) write(b *batch) error {
	var begun, since time.Time
	for {
		armed := w.arm()
		if since.IsZero() {
			begun, since = armed, armed
		}
		n, err := w.once(b)
		b.written += n
		if err == nil {
			return nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("write: %w", err)
		}
		now := time.Now()
		switch {
		case !w.patience.resume:
			return errStuck
		case b.size > little && now.Sub(begun) >= w.patience.hurry && tooSlow(n, now.Sub(armed)) && w.crowded():
			return errHoarding
		case n > 0:
			since = now
		case now.Sub(since) >= w.patience.giveUp:
			return errStuck
		default:
			w.standStill(b)
		}
	}
}

// writeOnce writes until b is complete or an error occurs, and advances b.vec.
func (w *writer) once(b *batch) (int, error) {
	if len(b.vec) == 1 {
		n, err := w.out.conn.Write(b.vec[0])
		b.vec[0] = b.vec[0][n:]
		return n, err
	}
	v := net.Buffers(b.vec)
	n, err := v.WriteTo(w.out.conn)
	b.vec = v
	return int(n), err
}

// updateDeadline ensures that the write deadline is at least one timeout away, and returns the
// current time. It sets twice the timeout, so that one deadline serves many writes.
func (w *writer) arm() time.Time {
	limit := w.patience.stall
	if !w.patience.resume {
		limit = w.patience.giveUp
	}
	now := time.Now()
	if w.deadline.Sub(now) < limit {
		w.deadline = now.Add(2 * limit)
		_ = w.out.conn.SetWriteDeadline(w.deadline)
	}
	return now
}

// finish releases everything that b holds and returns the consumers to wake.
func (w *writer) settle(b *batch, ok bool) []*consumer {
	o := w.out
	freed := int64(0)
	for i := range b.items {
		freed += b.items[i].cost()
		b.items[i].d.Lease.Release()
	}
	o.mu.Lock()
	if freed > 0 {
		o.free.Add(freed)
	}
	if o.stalled && ok {
		o.stalled = false
		o.free.Add(closed)
	}
	wake := o.awakenLocked()
	o.control.release(b.answers)
	o.mu.Unlock()
	o.slots.written(b.answers.frames, len(b.answers.buf))
	b.answers.grant.Release()
	if b.lent != nil {
		o.control.pool.put(b.lent)
	}
	w.recycle(b)
	return wake
}

// recycle resets b and returns it to the pool.
func (w *writer) recycle(b *batch) {
	clear(b.items)
	clear(b.whole[:b.parts])
	b.answers, b.lent, b.buf, b.vec = gathered{}, nil, nil, nil
	b.items, b.starts = b.items[:0], b.starts[:0]
	b.cutAt, b.size, b.written = 0, 0, 0
	if cap(b.words) > 64 {
		b.words = nil
	}
	w.batches.Put(b)
}
