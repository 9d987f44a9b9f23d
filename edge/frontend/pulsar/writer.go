package pulsar

import (
	"errors"
	"fmt"
	"math/bits"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire"
)

// writer writes a session's outbox to its connection. It is used only by the writer goroutine.
type writer struct {
	s        *session
	out      *outbox
	timeouts writeTimeouts
	batches  *sync.Pool
	deadline time.Time // write deadline set on the connection

	tick      *time.Timer // sets checkDue
	checkDue  atomic.Bool
	keepalive keepalive
	ended     chan struct{} // closed by the last writer goroutine
}

// writeTimeouts limits how long a write may make no progress.
type writeTimeouts struct {
	stall     time.Duration // after stall, queued entries return to their subscriptions
	close     time.Duration // after close, the connection is closed
	resumable bool          // a timed-out write can be continued; false for TLS
}

// errWriteTimeout ends the session of a client that does not read.
var errWriteTimeout = errors.New("client is not reading")

// maxWrite is the unit in which the progress of a batch is observed, in bytes.
const maxWrite = 64 << 10

// init prepares the writer. The session starts w.tick.
func (w *writer) init(s *session) {
	o := s.srv.opts
	w.s = s
	w.out = s.out
	w.batches = &s.srv.batches
	w.ended = make(chan struct{})
	w.timeouts = writeTimeouts{stall: o.StallTimeout, close: o.WriteTimeout, resumable: !s.secure}
	w.tick = time.AfterFunc(time.Hour, func() {
		w.checkDue.Store(true)
		w.out.wake()
	})
	w.tick.Stop()
	w.out.writer = w.run
}

// run is the writer goroutine. It returns when it has handled all wakeups. At the end of the session it
// leaves them unhandled, so that no further goroutine starts.
func (w *writer) run() {
	for n := w.out.wakeups.Load(); n > 0; n = w.out.wakeups.Add(-n) {
		if !w.work() {
			close(w.ended)
			return
		}
	}
}

// work runs the periodic checks if they are due, and writes the outbox. It reports whether the session goes on.
func (w *writer) work() bool {
	s := w.s
	defer s.recoverPanic()

	if s.ctx.Err() != nil {
		return false
	}

	if w.checkDue.Swap(false) {
		if !s.checkKeepalive(&w.keepalive) {
			s.fail(errKeepaliveTimeout)
			return false
		}

		s.producerCmds.producers.sweep()
		s.consumerCmds.consumers.sweep()
		w.tick.Reset(s.srv.opts.KeepAlive)
	}

	err := w.flush()
	if err != nil {
		s.fail(err)
	}

	return err == nil
}

// flush writes until the outbox is empty.
func (w *writer) flush() error {
	for {
		b, dropped, done := w.nextBatch()
		for _, lease := range dropped {
			lease.Release()
		}

		if b == nil {
			if done {
				return errDrained
			}

			return nil
		}

		w.s.traceBatch(b)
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

// nextBatch takes the content of the next write from the outbox, or returns nil if it is empty. done
// reports that the connection should then be closed. The caller must release the dropped leases.
func (w *writer) nextBatch() (b *writeBatch, dropped []memory.Lease, done bool) {
	o := w.out
	o.mu.Lock()
	defer o.mu.Unlock()

	o.flushLocked()
	if len(o.control.buf) == 0 && o.queue.empty() {
		return nil, nil, o.closeWhenEmpty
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
		item := o.queue.pop()
		if item.consumer.stopped {
			freed += item.cost()
			dropped = append(dropped, item.d.Lease)
			continue
		}

		if b.buf == nil {
			b.allocBuffer(o.control.pool)
		}

		b.add(item)
	}

	o.free.Add(freed)
	if freed > 0 {
		o.updateTransferLocked()
	}

	return dropped
}

// write writes b. If the client stops reading, unstarted frames are removed from b after
// StallTimeout, and write fails after WriteTimeout.
func (w *writer) write(b *writeBatch) error {
	var lastProgress time.Time
	for {
		attempt := w.updateDeadline()
		if lastProgress.IsZero() {
			lastProgress = attempt
		}

		n, err := w.writeOnce(b)
		b.written += n
		w.out.sending.Advance(n)
		if err == nil && b.written == b.size {
			return nil
		}

		if err == nil {
			lastProgress = time.Time{}
			continue
		}

		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("write: %w", err)
		}

		now := time.Now()
		switch {
		case !w.timeouts.resumable:
			return errWriteTimeout
		case n > 0:
			lastProgress = now
		case now.Sub(lastProgress) >= w.timeouts.close:
			return errWriteTimeout
		default:
			w.stall(b)
			w.s.tap.Restate()
		}
	}
}

// writeOnce writes up to maxWrite bytes of b, and advances b.vec.
func (w *writer) writeOnce(b *writeBatch) (n int, err error) {
	parts := 0
	size := 0
	for parts < len(b.vec) && size+len(b.vec[parts]) <= maxWrite {
		parts, size = parts+1, size+len(b.vec[parts])
	}

	if parts <= 1 {
		n, err = w.out.conn.Write(b.vec[0][:min(len(b.vec[0]), maxWrite)])
		b.vec[0] = b.vec[0][n:]
		if len(b.vec[0]) == 0 {
			b.vec = b.vec[1:]
		}

		return n, err
	}

	v := net.Buffers(b.vec[:parts])
	written, err := v.WriteTo(w.out.conn) // it shortens a partly written element in place
	b.vec = b.vec[parts-len(v):]

	return int(written), err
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

	o.leased -= b.control.lease.Bytes()
	if freed > 0 || b.control.lease.Bytes() > 0 {
		o.updateTransferLocked()
	}

	wake := o.takeUnblockedLocked()
	o.control.release(b.control)
	o.mu.Unlock()
	o.slots.written(b.control.responses, len(b.control.buf))
	b.control.lease.Release()
	if b.pooled != nil {
		o.control.pool.Put(b.pooled)
	}

	w.recycle(b)

	return wake
}

// recycle resets b and returns it to the pool.
func (w *writer) recycle(b *writeBatch) {
	clear(b.items)
	clear(b.vecArray[:b.vecUsed])
	b.control = controlBatch{}
	b.pooled = nil
	b.buf = nil
	b.vec = nil
	b.items = b.items[:0]
	b.starts = b.starts[:0]
	b.flushed = 0
	b.size = 0
	b.written = 0
	const maxPooledWords = 64
	if cap(b.ackSet) > maxPooledWords {
		b.ackSet = nil
	}

	w.batches.Put(b)
}

const (
	// batchFrames and batchBytes limit the size of one write.
	batchFrames = 128
	batchBytes  = 256 << 10
	// maxCopiedEntry is the largest entry that is copied into the write buffer. Larger entries are
	// written in place.
	maxCopiedEntry = 1 << 10
	// messageHeaderBytes is the maximum size of a MESSAGE frame without its entry and ack_set.
	messageHeaderBytes = 128
)

// maxEntrySize returns the size in bytes of the largest entry that can be delivered to a client that
// was told a maximum message size.
func maxEntrySize(messageSize int) int { return wire.MaxFrame(messageSize) - messageHeaderBytes }

// raisedSize lets consumers receive an entry that was stored under a higher message size limit. Official clients
// close the connection at such a frame, and reconnect. For each connection that was sent such an entry, one later
// connection is told a larger maximum size.
type raisedSize struct {
	mu          sync.Mutex
	bytes       int
	connections int
}

// grant raises the size of one more connection to cover an entry.
func (r *raisedSize) grant(entryBytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.bytes = max(r.bytes, 1<<bits.Len(uint(entryBytes)))
	r.connections = r.connections + 1
}

// take returns the maximum message size for a new connection.
func (r *raisedSize) take(configured int) int {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.connections == 0 {
		return configured
	}

	r.connections--

	return r.bytes
}

// maxAckSetWordBytes is the maximum encoded size of one ack_set word.
const maxAckSetWordBytes = 11

// writeBatch is the content of one vectored write: control frames, then MESSAGE frames.
type writeBatch struct {
	control  controlBatch
	pooled   []byte   // the pool's buffer behind buf, or nil
	buf      []byte   // frame headers and small entries
	flushed  int      // length of the prefix of buf that is already in vec
	vec      [][]byte // data not yet written
	items    []delivery
	starts   []int // offset of each item's frame
	size     int   // total bytes
	written  int
	ackSet   []int64
	msg      wire.MessageCommand
	vecUsed  int                       // number of used elements of vecArray
	vecArray [2*batchFrames + 2][]byte // backing array of vec
}

func (b *writeBatch) allocBuffer(pool *wire.BufferPool) {
	b.pooled = pool.Get()[:0]
	if b.pooled != nil {
		b.buf = b.pooled
		return
	}

	b.buf = make([]byte, 0, 8*messageHeaderBytes)
}

func (b *writeBatch) full() bool {
	bufferFull := b.buf != nil && cap(b.buf)-len(b.buf) < messageHeaderBytes
	return len(b.items) == batchFrames || b.size >= batchBytes || bufferFull
}

// add appends the MESSAGE frame for one delivery.
func (b *writeBatch) add(item delivery) {
	data := item.d.Entry.Data
	if s := item.consumer.s; len(data) > maxEntrySize(s.messageSize) {
		s.oversized.Do(func() { s.srv.raised.grant(len(data)) })
	}

	b.starts = append(b.starts, b.size)
	b.items = append(b.items, item)
	before := len(b.buf)
	b.buf = wire.AppendMessage(b.buf, b.command(&item), len(data))
	b.size += len(b.buf) - before + len(data)
	if len(data) <= maxCopiedEntry && cap(b.buf)-len(b.buf) >= len(data) {
		b.buf = append(b.buf, data...)
		return
	}

	b.flushBuf()
	b.vec = append(b.vec, data)
}

// flushBuf appends the new part of buf to vec.
func (b *writeBatch) flushBuf() {
	if len(b.buf) > b.flushed {
		b.vec = append(b.vec, b.buf[b.flushed:])
		b.flushed = len(b.buf)
	}
}

func (b *writeBatch) command(item *delivery) *wire.MessageCommand {
	d := &item.d
	b.ackSet = b.ackSet[:0]
	ackSetFits := len(d.Entry.Data)+maxAckSetWordBytes*len(d.AckSet) <= maxEntrySize(item.consumer.s.messageSize)
	if ackSetFits { // Otherwise the whole batch is delivered.
		for _, w := range d.AckSet {
			b.ackSet = append(b.ackSet, int64(w))
		}
	}

	b.msg = wire.MessageCommand{
		ConsumerID: item.consumer.id,
		Ledger:     d.Entry.Position.Ledger, Entry: d.Entry.Position.Entry,
		Partition:       item.consumer.partition,
		RedeliveryCount: d.Redelivered,
		AckSet:          b.ackSet,
		ConsumerEpoch:   d.Epoch, HasEpoch: d.Epoch >= 0,
	}

	return &b.msg
}

// releaseWritten releases the deliveries whose frames are completely written.
func (b *writeBatch) releaseWritten(o *outbox) {
	done := 0
	for done < len(b.items) && b.end(done) <= b.written {
		done++
	}

	freed := int64(0)
	for i := range b.items[:done] {
		freed += b.items[i].cost()
		b.items[i].d.Lease.Release()
	}

	o.free.Add(freed)
	b.items = slices.Delete(b.items, 0, done)
	b.starts = slices.Delete(b.starts, 0, done)
}

// end returns the end offset of item i's frame.
func (b *writeBatch) end(i int) int {
	if i+1 < len(b.starts) {
		return b.starts[i+1]
	}

	return b.size
}

// truncate removes and returns the deliveries whose frames have not been started. Afterwards the
// unwritten data no longer refers to the batch's buffer.
func (b *writeBatch) truncate() []delivery {
	keep := len(b.items)
	for keep > 0 && b.starts[keep-1] >= b.written {
		keep--
	}

	if keep == 0 && len(b.items) > 0 && b.starts[0] == b.written {
		keep = 1 // keep one frame to detect when the client reads again
	}

	end := b.size
	if keep < len(b.items) {
		end = b.starts[keep]
	}

	removed := slices.Clone(b.items[keep:])
	clear(b.items[keep:])
	b.items = b.items[:keep]
	b.starts = b.starts[:keep]
	b.size = end
	left := end - b.written
	rest := make([][]byte, 0, 2)
	for _, v := range b.vec {
		v = v[:min(len(v), left)]
		left -= len(v)
		if len(v) == 0 {
			continue
		}

		if len(v) <= bufferSize { // may be part of the pooled buffer
			v = slices.Clone(v)
		}

		rest = append(rest, v)
	}

	b.vec = rest

	return removed
}

// stall handles a client that has stopped reading. It returns all entries whose frames have not
// been started to their subscriptions, keeping only the current frame, and pauses deliveries until
// a write succeeds.
func (w *writer) stall(b *writeBatch) {
	o := w.out
	b.releaseWritten(o)
	unwritten := b.truncate()
	o.mu.Lock()
	if !o.stalled {
		o.stalled = true
		o.free.Add(-pausedBias)
	}

	o.mu.Unlock()
	if b.pooled != nil {
		o.control.pool.Put(b.pooled)
		b.pooled = nil
	}

	// Deliveries dispatched before the pause can still arrive while the others are being returned.
	// They must be returned too, or they would overtake them.
	for unwritten = o.withdraw(unwritten); len(unwritten) > 0; unwritten = o.withdraw(nil) {
		returned, dropped := groupByConsumer(o, unwritten)
		for _, g := range dropped {
			g.Release()
		}

		for c, ds := range returned {
			c.core.Return(ds)
		}
	}
}

// withdraw empties the queue, appends its content to the unwritten deliveries in items, and frees
// the space of all of them.
func (o *outbox) withdraw(items []delivery) []delivery {
	o.mu.Lock()
	defer o.mu.Unlock()

	for !o.queue.empty() {
		items = append(items, o.queue.pop())
	}

	freed := int64(0)
	for i := range items {
		freed += items[i].cost()
	}

	o.free.Add(freed)
	o.updateTransferLocked()

	return items
}

// groupByConsumer groups deliveries by consumer. For closed consumers it returns only the leases.
func groupByConsumer(o *outbox, items []delivery) (returned map[*consumer][]edge.Delivery, dropped []memory.Lease) {
	o.mu.Lock()
	defer o.mu.Unlock()

	returned = map[*consumer][]edge.Delivery{}
	for _, item := range items {
		if item.consumer.stopped {
			dropped = append(dropped, item.d.Lease)
			continue
		}

		returned[item.consumer] = append(returned[item.consumer], item.d)
	}

	return returned, dropped
}
