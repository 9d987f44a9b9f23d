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
	conn  net.Conn
	slots *slots
	limit int64 // maximum bytes of queued entries
	wake  chan struct{}
	free  atomic.Int64 // unused part of limit, minus pausedBias while stalled or closed

	mu      sync.Mutex
	control control
	queue   queue
	pushed  []pusher    // producers and consumers with pending notifications
	starved []*consumer // consumers to wake when space is available
	ping    bool
	stalled bool // the client is not reading
	last    bool // close the connection once everything is written
	ended   bool // further frames are dropped
}

// notifier is a producer or consumer that can have notifications for its client. Both methods are
// called with outbox.mu held.
type pusher interface {
	// hasNotifications reports whether takeNotifications would return any frames.
	pending() bool
	frames() []byte
}

// pausedBias is subtracted from outbox.free to stop deliveries without losing the count.
const closed = int64(1) << 40

func newOutbox(srv *Server, conn net.Conn, s *slots) *outbox {
	o := &outbox{conn: conn, slots: s, limit: srv.deliveryBytes, wake: make(chan struct{}, 1)}
	o.control.pool = srv.writers
	o.queue.pieces = &srv.pieces
	o.free.Store(o.limit)
	return o
}

func (o *outbox) poke() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// reply queues a response. The request's reply slot is released when it has been written.
func (o *outbox) reply(answer proto.Message) {
	o.settle(func() proto.Message { return answer })
}

// replyFunc calls build with the outbox locked and queues the response that it returns. If that is
// nil, replyFunc releases the reply slot and returns false.
func (o *outbox) settle(build func() proto.Message) bool {
	return o.settleLarge(build, memory.Lease{})
}

// replyLarge is like reply, and also releases lease when the response has been written.
func (o *outbox) replyLarge(answer proto.Message, memory memory.Lease) {
	o.settleLarge(func() proto.Message { return answer }, memory)
}

func (o *outbox) settleLarge(build func() proto.Message, memory memory.Lease) bool {
	agreed, queued := o.tryReply(build, memory)
	if queued {
		o.poke()
	} else {
		memory.Release()
		o.slots.give(1)
	}
	return agreed
}

func (o *outbox) tryReply(build func() proto.Message, memory memory.Lease) (agreed, queued bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flushLocked()
	answer := build()
	if answer == nil || o.ended {
		return answer != nil, false
	}
	o.addLocked(encode(answer))
	o.control.frames++
	o.control.grant.Join(memory)
	return true, true
}

// addLocked queues a control frame.
func (o *outbox) addLocked(frame []byte) {
	o.control.add(frame)
	o.slots.weight.Add(int64(len(frame)))
}

// notifyLarge queues a command that is not a response, and releases lease when it has been written.
// The caller is responsible for bounding the number of such commands.
func (o *outbox) pushLarge(m proto.Message, memory memory.Lease) {
	o.mu.Lock()
	ended := o.ended
	if !ended {
		o.addLocked(encode(m))
		o.control.grant.Join(memory)
	}
	o.mu.Unlock()
	if ended {
		memory.Release()
	}
	o.poke()
}

// encode returns the frame for a command. It panics if a required field is missing.
func encode(answer proto.Message) []byte {
	frame, err := wire.AppendCommand(nil, wire.Wrap(answer))
	if err != nil {
		panic(err) // recovered by session.recoverPanic
	}
	return frame
}

// replyReceipt is like reply for a SEND_RECEIPT. It does not allocate.
func (o *outbox) receipt(producer uint64, sequence, highest int64, at edge.Position) {
	const longest = 80
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		o.slots.give(1)
		return
	}
	o.control.grow(longest)
	before := len(o.control.buf)
	o.control.buf = wire.AppendSendReceipt(o.control.buf, producer, sequence, highest, at.Ledger, at.Entry)
	o.control.frames++
	o.slots.weight.Add(int64(len(o.control.buf) - before))
	o.mu.Unlock()
	o.poke()
}

// replyFrame is like reply for an encoded frame.
func (o *outbox) frame(frame []byte) {
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		o.slots.give(1)
		return
	}
	o.flushLocked()
	o.addLocked(frame)
	o.control.frames++
	o.mu.Unlock()
	o.poke()
}

// sendPing queues a PING unless one is already queued.
func (o *outbox) askAlive() {
	o.mu.Lock()
	o.ping = true
	o.mu.Unlock()
	o.poke()
}

// notifyLocked schedules the notifications of p. The caller must not add p twice and must wake the
// writer.
func (o *outbox) pushLocked(p pusher) { o.pushed = append(o.pushed, p) }

// flushLocked encodes the pending PING and notifications as control frames.
func (o *outbox) flushLocked() {
	if o.ping {
		o.ping = false
		o.addLocked([]byte(wire.PingFrame))
	}
	for _, p := range o.pushed {
		o.addLocked(p.frames())
	}
	clear(o.pushed)
	o.pushed = o.pushed[:0]
	if cap(o.pushed) > 64 { // grown by unloading many topics
		o.pushed = nil
	}
}

// deliver queues an entry for c without waking the writer. The entry's lease is released when it
// has been written or dropped.
func (o *outbox) deliver(c *consumer, d edge.Delivery) {
	it := item{c, d}
	o.mu.Lock()
	if o.ended || c.dead {
		o.mu.Unlock()
		d.Lease.Release()
		return
	}
	o.queue.push(it)
	o.free.Add(-it.cost())
	o.mu.Unlock()
}

// writableBytes returns how many bytes of entries may be queued. If that is zero, c is woken when
// space becomes available.
func (o *outbox) room(c *consumer) int {
	if free := o.free.Load(); free > 0 {
		return int(free)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	free := o.free.Load()
	if free <= 0 && !o.ended && !c.starved {
		c.starved = true
		o.starved = append(o.starved, c)
	}
	return int(max(free, 0))
}

// takeUnblockedLocked returns the consumers to wake. It waits until half of the limit is free, so
// that their next read is reasonably large.
func (o *outbox) awakenLocked() []*consumer {
	if len(o.starved) == 0 || o.free.Load() < o.limit/2 {
		return nil
	}
	list := o.starved
	o.starved = nil
	for _, c := range list {
		c.starved = false
	}
	return list
}

// closeWhenDrained makes the writer close the connection after writing everything queued.
func (o *outbox) finish() {
	o.mu.Lock()
	o.last = true
	o.mu.Unlock()
	o.poke()
}

// close drops all queued and future frames. The session's consumers are already closed, so entries
// need not be returned to their subscriptions.
func (o *outbox) end() {
	o.mu.Lock()
	if !o.ended {
		o.ended = true
		o.free.Add(-closed)
	}
	g := o.control.take()
	o.control.release(g)
	var grants []memory.Lease
	for !o.queue.empty() {
		grants = append(grants, o.queue.pop().d.Lease)
	}
	o.pushed, o.starved = nil, nil
	o.mu.Unlock()
	o.slots.written(g.frames, len(g.buf))
	g.grant.Release()
	for _, g := range grants {
		g.Release()
	}
}
