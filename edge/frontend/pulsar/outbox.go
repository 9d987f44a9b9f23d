package pulsar

import (
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire"
)

// outbox holds the frames waiting to be written to one client. Control frames (responses and
// notifications) are written first, in order, and entries after them. As a result SUCCESS precedes
// a consumer's first MESSAGE, CLOSE_CONSUMER precedes the SUCCESS of its SEEK, and nothing follows
// a CLOSE_*.
//
// mu is a leaf lock, so the outbox may be called with locks of the core held. Responses are bounded
// by reply slots, notifications by the number of producers and consumers, and entries by limit.
type outbox struct {
	conn    net.Conn
	slots   *replySlots
	limit   int64        // maximum bytes of queued entries
	writer  func()       // runs on a new goroutine when wakeups becomes positive
	wakeups atomic.Int64 // calls of wake that the writer has not handled
	free    atomic.Int64 // unused part of limit, minus pausedBias while stalled or closed
	// sending holds the read memory that is queued or being written. withheld is the part of limit
	// that exceeds its window.
	sending  *memory.Transfer
	withheld atomic.Int64

	mu             sync.Mutex
	leased         int64 // bytes of the leases of queued and unfinished control frames
	control        controlFrames
	queue          deliveryQueue
	notifiers      []notifier  // producers and consumers with pending notifications
	blocked        []*consumer // consumers to wake when space is available
	ping           bool
	stalled        bool // the client is not reading
	closeWhenEmpty bool // close the connection once everything is written
	closed         bool // further frames are dropped
}

// notifier is a producer or consumer that can have notifications for its client. Both methods are
// called with outbox.mu held.
type notifier interface {
	// hasNotifications reports whether takeNotifications would return any frames.
	hasNotifications() bool
	takeNotifications() []byte
}

// pausedBias is subtracted from outbox.free to stop deliveries without losing the count.
const pausedBias = int64(1) << 40

func newOutbox(srv *Server, conn net.Conn, s *replySlots, sending *memory.Transfer) *outbox {
	o := &outbox{conn: conn, slots: s, sending: sending, limit: srv.deliveryBytes}
	o.control.pool = srv.writeBuffers
	o.queue.chunks = &srv.queueChunks
	o.free.Store(o.limit)

	return o
}

// wake starts the writer goroutine unless it is running. An idle connection has none, which saves its stack.
func (o *outbox) wake() {
	if o.wakeups.Add(1) == 1 {
		go o.writer()
	}
}

// flush wakes the writer for the entries that deliver has queued.
func (o *outbox) flush() {
	o.mu.Lock()
	o.updateTransferLocked()
	o.mu.Unlock()
	o.wake()
}

// updateTransferLocked declares how much read memory waits for the client.
func (o *outbox) updateTransferLocked() {
	held := (o.limit-o.free.Load())%pausedBias + o.leased
	if o.closed {
		held = 0
	}

	o.withheld.Store(max(o.limit-o.sending.Hold(held), 0))
}

// joinLeaseLocked keeps lease until the queued control frames are written.
func (o *outbox) joinLeaseLocked(lease memory.Lease) {
	if lease.Bytes() > 0 {
		o.leased += lease.Bytes()
		o.control.lease.Join(lease)
		o.updateTransferLocked()
	}
}

// reply queues a response. The request's reply slot is released when it has been written.
func (o *outbox) reply(response proto.Message) {
	o.replyFunc(func() proto.Message { return response })
}

// replyFunc calls build with the outbox locked and queues the response that it returns. If that is
// nil, replyFunc releases the reply slot and returns false.
func (o *outbox) replyFunc(build func() proto.Message) bool {
	return o.replyLargeFunc(build, memory.Lease{})
}

// replyLarge is like reply, and also releases lease when the response has been written.
func (o *outbox) replyLarge(response proto.Message, lease memory.Lease) {
	o.replyLargeFunc(func() proto.Message { return response }, lease)
}

func (o *outbox) replyLargeFunc(build func() proto.Message, lease memory.Lease) bool {
	built, queued := o.tryReply(build, lease)
	if queued {
		o.wake()
	} else {
		lease.Release()
		o.slots.release(1)
	}

	return built
}

func (o *outbox) tryReply(build func() proto.Message, lease memory.Lease) (built, queued bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.flushLocked()
	response := build()
	if response == nil || o.closed {
		return response != nil, false
	}

	o.addLocked(encode(response))
	o.control.responses++
	o.joinLeaseLocked(lease)

	return true, true
}

// addLocked queues a control frame, or drops it after close. The writer may then still be writing from the buffer.
func (o *outbox) addLocked(frame []byte) {
	if o.closed {
		return
	}

	o.control.add(frame)
	o.slots.queuedBytes.Add(int64(len(frame)))
}

// notifyLarge queues a command that is not a response, and releases lease when it has been written.
// The caller is responsible for bounding the number of such commands.
func (o *outbox) notifyLarge(m proto.Message, lease memory.Lease) {
	o.mu.Lock()
	closed := o.closed
	if !closed {
		o.addLocked(encode(m))
		o.joinLeaseLocked(lease)
	}

	o.mu.Unlock()
	if closed {
		lease.Release()
	}

	o.wake()
}

// encode returns the frame for a command. It panics if a required field is missing.
func encode(command proto.Message) []byte {
	frame, err := wire.AppendCommand(nil, wire.Wrap(command))
	if err != nil {
		panic(err) // recovered by session.recoverPanic
	}

	return frame
}

// replyReceipt is like reply for a SEND_RECEIPT. It does not allocate.
func (o *outbox) replyReceipt(producer uint64, sequence, highest int64, at edge.Position) {
	const maxReceiptBytes = 80
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		o.slots.release(1)
		return
	}

	o.control.grow(maxReceiptBytes)
	before := len(o.control.buf)
	o.control.buf = wire.AppendSendReceipt(o.control.buf, producer, sequence, highest, at.Ledger, at.Entry)
	o.control.responses++
	o.slots.queuedBytes.Add(int64(len(o.control.buf) - before))
	o.mu.Unlock()
	o.wake()
}

// replyFrame is like reply for an encoded frame.
func (o *outbox) replyFrame(frame []byte) {
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		o.slots.release(1)
		return
	}

	o.flushLocked()
	o.addLocked(frame)
	o.control.responses++
	o.mu.Unlock()
	o.wake()
}

// sendPing queues a PING unless one is already queued.
func (o *outbox) sendPing() {
	o.mu.Lock()
	o.ping = true
	o.mu.Unlock()
	o.wake()
}

// flushLocked encodes the pending PING and notifications as control frames.
func (o *outbox) flushLocked() {
	if o.ping {
		o.ping = false
		o.addLocked([]byte(wire.PingFrame))
	}

	for _, n := range o.notifiers {
		o.addLocked(n.takeNotifications())
	}

	clear(o.notifiers)
	o.notifiers = o.notifiers[:0]
	if cap(o.notifiers) > 64 { // grown by unloading many topics
		o.notifiers = nil
	}
}

// deliver queues an entry for c without waking the writer. The entry's lease is released when it
// has been written or dropped.
func (o *outbox) deliver(c *consumer, d edge.Delivery) {
	item := delivery{c, d}
	o.mu.Lock()
	if o.closed || c.stopped {
		o.mu.Unlock()
		d.Lease.Release()
		return
	}

	o.queue.push(item)
	o.free.Add(-item.cost())
	o.mu.Unlock()
}

// writableBytes returns how many bytes of entries may be queued. If that is zero, c is woken when
// space becomes available.
func (o *outbox) writableBytes(c *consumer) int {
	if free := o.free.Load() - o.withheld.Load(); free > 0 {
		return int(free)
	}

	o.mu.Lock()
	defer o.mu.Unlock()

	free := o.free.Load() - o.withheld.Load()
	if free <= 0 && !o.closed && !c.blocked {
		c.blocked = true
		o.blocked = append(o.blocked, c)
	}

	return int(max(free, 0))
}

// takeUnblockedLocked returns the consumers to wake. It waits until half of the window is free, so
// that their next read is reasonably large.
func (o *outbox) takeUnblockedLocked() []*consumer {
	if len(o.blocked) == 0 || o.free.Load() < (o.limit+o.withheld.Load())/2 {
		return nil
	}

	list := o.blocked
	o.blocked = nil
	for _, c := range list {
		c.blocked = false
	}

	return list
}

// closeWhenDrained makes the writer close the connection after writing everything queued.
func (o *outbox) closeWhenDrained() {
	o.mu.Lock()
	o.closeWhenEmpty = true
	o.mu.Unlock()
	o.wake()
}

// close drops all queued and future frames. The session's consumers are already closed, so entries
// need not be returned to their subscriptions.
func (o *outbox) close() {
	o.mu.Lock()
	if !o.closed {
		o.closed = true
		o.free.Add(-pausedBias)
	}

	batch := o.control.take()
	o.control.release(batch)
	var leases []memory.Lease
	for !o.queue.empty() {
		leases = append(leases, o.queue.pop().d.Lease)
	}

	o.notifiers = nil
	o.blocked = nil
	o.updateTransferLocked()
	o.mu.Unlock()
	o.slots.written(batch.responses, len(batch.buf))
	batch.lease.Release()

	for _, l := range leases {
		l.Release()
	}
}

// inlineBytes is the size of a connection's private control buffers, enough for a few receipts.
// Beyond that, a pooled buffer is used.
const inlineBytes = 128

// controlFrames buffers frames without payload (responses and notifications) until they are
// written. It is double-buffered, so one half can be written while the other fills.
type controlFrames struct {
	pool      *wire.BufferPool
	buf       []byte
	pooled    bool // buf belongs to pool
	half      int  // index of the inline buffer being filled
	inline    [2][inlineBytes]byte
	responses int          // number of responses; each holds a reply slot
	lease     memory.Lease // memory reserved for large frames
}

// grow ensures that buf has capacity for n more bytes.
func (c *controlFrames) grow(n int) {
	if c.buf == nil {
		c.buf = c.inline[c.half][:0]
	}

	if cap(c.buf)-len(c.buf) >= n {
		return
	}

	var larger []byte
	pooled := false
	if len(c.buf)+n <= bufferSize && !c.pooled {
		larger = c.pool.Get()[:0]
		pooled = larger != nil
	}

	if larger == nil {
		larger = make([]byte, 0, max(2*len(c.buf), len(c.buf)+n))
	}

	larger = append(larger, c.buf...)
	if c.pooled {
		c.pool.Put(c.buf)
	}

	c.buf = larger
	c.pooled = pooled
}

func (c *controlFrames) add(frame []byte) {
	c.grow(len(frame))
	c.buf = append(c.buf, frame...)
}

// controlBatch is the content taken from a controlFrames for one write.
type controlBatch struct {
	buf       []byte
	pooled    bool
	responses int
	lease     memory.Lease // released by the owner of the batch
}

// take removes and returns the buffered frames. The result must be passed to release before the
// next take.
func (c *controlFrames) take() controlBatch {
	b := controlBatch{c.buf, c.pooled, c.responses, c.lease}
	c.buf = nil
	c.pooled = false
	c.responses = 0
	c.lease = memory.Lease{}
	c.half = 1 - c.half

	return b
}

// release returns the buffer of b to the pool.
func (c *controlFrames) release(b controlBatch) {
	if b.pooled {
		c.pool.Put(b.buf)
	}
}

// delivery is an entry queued for a consumer.
type delivery struct {
	consumer *consumer
	d        edge.Delivery
}

// cost returns the bytes that the delivery counts against outbox.limit.
func (d *delivery) cost() int64 { return int64(len(d.d.Entry.Data)) + entryOverhead }

// deliveryQueue is a FIFO queue built from pooled chunks, so that it shrinks as a slow client
// catches up. chunks must be set before use.
type deliveryQueue struct {
	chunks     *sync.Pool
	head, tail *queueChunk
	first      int // read index in head
	next       int // write index in tail
}

// queueChunk is a segment of a deliveryQueue. It is short because a delivery is a few hundred
// bytes.
type queueChunk struct {
	items [8]delivery
	next  *queueChunk
}

func (q *deliveryQueue) empty() bool { return q.head == nil }

func (q *deliveryQueue) push(d delivery) {
	if q.tail == nil || q.next == len(q.tail.items) {
		chunk := q.chunks.Get().(*queueChunk)
		if q.tail == nil {
			q.head = chunk
			q.first = 0
		} else {
			q.tail.next = chunk
		}

		q.tail = chunk
		q.next = 0
	}

	q.tail.items[q.next] = d
	q.next++
}

// pop removes the oldest delivery. The queue must not be empty.
func (q *deliveryQueue) pop() delivery {
	chunk := q.head
	d := chunk.items[q.first]
	chunk.items[q.first] = delivery{}
	q.first++
	if last := chunk == q.tail; (last && q.first == q.next) || q.first == len(chunk.items) {
		q.head = chunk.next
		q.first = 0
		if last {
			q.tail = nil
		}

		chunk.next = nil
		q.chunks.Put(chunk)
	}

	return d
}
