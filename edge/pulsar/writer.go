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
	out       *outbox
	timeouts  writeTimeouts
	contended func() bool // reports whether others are waiting for read memory
	batches   *sync.Pool
	deadline  time.Time // write deadline set on the connection
}

// writeTimeouts limits how long a write may make no progress.
type writeTimeouts struct {
	stall     time.Duration // until queued entries are returned
	grace     time.Duration // until minRate applies while memory is contended
	close     time.Duration // until the connection is closed
	resumable bool          // a timed-out write can be continued; false for TLS
}

// Errors that end the session of a slow client.
var (
	errWriteTimeout = errors.New("client is not reading")
	errSlowReader   = errors.New("client reads too slowly while others are waiting for memory")
)

// smallBatchBytes is the batch size up to which minRate does not apply. One page per connection
// fits in the read memory pool.
const smallBatchBytes = 4 << 10

func newWriter(s *session) *writer {
	o := s.srv.opts
	return &writer{
		out: s.out, batches: &s.srv.batches,
		timeouts:  writeTimeouts{stall: o.StallTimeout, grace: o.SlowClientGrace, close: o.WriteTimeout, resumable: s.tls == nil},
		contended: func() bool { return s.srv.broker.Memory().Contended(memory.PoolRead) },
	}
}

// flush writes until the outbox is empty.
func (w *writer) flush() error {
	for {
		b, done := w.nextBatch()
		if b == nil {
			if done {
				return errDrained
			}
			return nil
		}
		err := w.write(b)
		wake := w.finish(b, err == nil)
		if err != nil {
			return err
		}
		for _, c := range wake {
			c.core.Wake()
		}
	}
}

// errDrained ends the writer after outbox.closeWhenDrained.
var errDrained = errors.New("outbox drained")

// nextBatch takes the content of the next write from the outbox, or returns nil if it is empty.
// done reports that the connection should then be closed.
func (w *writer) nextBatch() (b *writeBatch, done bool) {
	b, dropped, done := w.collect()
	for _, g := range dropped {
		g.Release()
	}
	return b, done
}

func (w *writer) collect() (b *writeBatch, dropped []memory.Lease, done bool) {
	o := w.out
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flushLocked()
	if len(o.control.buf) == 0 && o.queue.empty() {
		return nil, nil, o.draining
	}
	b = w.batches.Get().(*writeBatch)
	b.vec = b.vecArray[:0]
	b.control = o.control.take()
	if len(b.control.buf) > 0 {
		b.vec = append(b.vec, b.control.buf)
		b.size = len(b.control.buf)
	}
	dropped = w.loadLocked(b)
	b.flushBuf()
	b.vecUsed = len(b.vec)
	return b, dropped, false
}

// loadLocked moves queued entries to b. It drops entries for closed consumers and returns their
// leases.
func (w *writer) loadLocked(b *writeBatch) (dropped []memory.Lease) {
	o := w.out
	freed := int64(0)
	for !o.queue.empty() && !b.full() {
		it := o.queue.pop()
		if it.consumer.stopped {
			freed += it.cost()
			dropped = append(dropped, it.d.Lease)
			continue
		}
		if b.buf == nil {
			b.allocBuffer(o.control.pool)
		}
		b.add(it)
	}
	o.free.Add(freed)
	return dropped
}

// write writes b. If the client stops reading, unstarted frames are removed from b after
// StallTimeout, and write fails after WriteTimeout.
func (w *writer) write(b *writeBatch) error {
	var start, lastProgress time.Time
	for {
		attempt := w.updateDeadline()
		if lastProgress.IsZero() {
			start, lastProgress = attempt, attempt
		}
		n, err := w.writeOnce(b)
		b.written += n
		if err == nil {
			return nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("write: %w", err)
		}
		now := time.Now()
		switch {
		case !w.timeouts.resumable:
			return errWriteTimeout
		case b.size > smallBatchBytes && now.Sub(start) >= w.timeouts.grace && belowMinRate(n, now.Sub(attempt)) && w.contended():
			return errSlowReader
		case n > 0:
			lastProgress = now
		case now.Sub(lastProgress) >= w.timeouts.close:
			return errWriteTimeout
		default:
			w.stall(b)
		}
	}
}

// writeOnce writes until b is complete or an error occurs, and advances b.vec.
func (w *writer) writeOnce(b *writeBatch) (int, error) {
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
func (w *writer) updateDeadline() time.Time {
	limit := w.timeouts.stall
	if !w.timeouts.resumable {
		limit = w.timeouts.close
	}
	now := time.Now()
	if w.deadline.Sub(now) < limit {
		w.deadline = now.Add(2 * limit)
		_ = w.out.conn.SetWriteDeadline(w.deadline)
	}
	return now
}

// finish releases everything that b holds and returns the consumers to wake.
func (w *writer) finish(b *writeBatch, ok bool) []*consumer {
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
		o.free.Add(pausedBias)
	}
	wake := o.takeUnblockedLocked()
	o.control.release(b.control)
	o.mu.Unlock()
	o.slots.written(b.control.responses, len(b.control.buf))
	b.control.lease.Release()
	if b.pooled != nil {
		o.control.pool.put(b.pooled)
	}
	w.recycle(b)
	return wake
}

// recycle resets b and returns it to the pool.
func (w *writer) recycle(b *writeBatch) {
	clear(b.items)
	clear(b.vecArray[:b.vecUsed])
	b.control, b.pooled, b.buf, b.vec = controlBatch{}, nil, nil, nil
	b.items, b.starts = b.items[:0], b.starts[:0]
	b.flushed, b.size, b.written = 0, 0, 0
	if cap(b.ackSet) > 64 {
		b.ackSet = nil
	}
	w.batches.Put(b)
}
