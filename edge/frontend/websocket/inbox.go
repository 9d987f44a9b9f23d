package websocket

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

const (
	// inboxBytes limits the entries that are queued for one connection. One more entry may exceed it.
	inboxBytes = 64 << 10
	// inboxMessages limits their messages in the same way. A slot of the queue takes more memory than a small entry.
	inboxMessages = 64
	// maxWindow is the largest receiverQueueSize, as in Pulsar.
	maxWindow = 1000
)

// inbox queues the entries that the core delivers from all partitions. It admits only as many
// messages as the client can take now, so that the others stay available to other consumers.
type inbox struct {
	queue *inproc.Inbox
	ready chan struct{} // signals the event loop; capacity 1

	mu       sync.Mutex // mu also guards the fields of sources that say so
	credit   int        // messages that the client can take, up to inboxMessages
	messages int        // the number of queued messages
	blocked  bool       // a source has refused entries and must be woken
}

// delivery is an entry together with its origin.
type delivery struct {
	edge.Delivery
	source *source
}

// source is a consumer on one partition. It implements edge.Receiver. When the broker closes it,
// the event loop replaces it.
type source struct {
	inbox     *inbox
	topic     edge.TopicName
	partition int32
	core      *topic.Consumer
	epoch     int64 // counts the rewinds of an Exclusive or Failover subscription; event loop only

	permits int // granted to core and not used; guarded by inbox.mu
	ended   atomic.Bool
	closed  atomic.Pointer[error]
}

// WritableBytes implements edge.Receiver.
func (s *source) WritableBytes() int {
	in := s.inbox
	in.mu.Lock()
	defer in.mu.Unlock()

	if !in.hasRoomLocked() {
		in.blocked = true
		return 0
	}

	return in.queue.WritableBytes()
}

// Deliver implements edge.Receiver.
func (s *source) Deliver(entry edge.Delivery) {
	in := s.inbox
	d := delivery{entry, s}
	in.mu.Lock()
	defer in.mu.Unlock()

	in.queue.DeliverFrom(s, entry)
	in.messages += d.Unacked()
	s.permits -= d.Unacked()
}

// Flush implements edge.Receiver.
func (s *source) Flush() { s.inbox.queue.Flush() }

// ActiveChanged implements edge.Receiver. The API has no message for it.
func (s *source) ActiveChanged(bool) {}

// EndReached implements edge.Receiver.
func (s *source) EndReached() { s.ended.Store(true) }

// Closed implements edge.Receiver.
func (s *source) Closed(reason error) {
	s.closed.Store(&reason)
	s.Flush()
}

func (in *inbox) hasRoomLocked() bool { return in.messages < in.credit && in.queue.WritableBytes() > 0 }

// setCredit records how many messages the client can take, and asks the sources for as many of those as fit.
func (in *inbox) setCredit(credit int, sources []*source) {
	credit = min(credit, inboxMessages)

	in.mu.Lock()
	in.credit = credit
	wake := in.blocked && in.hasRoomLocked()
	in.blocked = in.blocked && !wake
	in.mu.Unlock()
	first := rand.N(len(sources)) // the first to be woken may take all the room
	for i := range sources {
		s := sources[(first+i)%len(sources)]
		in.mu.Lock()
		more := max(0, credit-in.messages-s.permits)
		s.permits += more
		in.mu.Unlock()
		if more > 0 {
			s.core.Flow(more)
		}

		if wake {
			s.core.Wake()
		}
	}
}

func (in *inbox) queuedMessages() int {
	in.mu.Lock()
	defer in.mu.Unlock()

	return in.messages
}

// peek returns the oldest delivery. It stays queued until pop.
func (in *inbox) peek() (delivery, bool) {
	q, ok := in.queue.Peek()
	from, _ := q.Receiver.(*source)
	return delivery{q.Delivery, from}, ok
}

// pop removes d, which is the oldest delivery. The caller must release its lease.
func (in *inbox) pop(d *delivery) {
	in.mu.Lock()
	defer in.mu.Unlock()

	in.queue.Pop()
	in.messages -= d.Unacked()
}

// returnAll gives the queued entries back to their subscriptions, and admits no more until the next
// setCredit. An entry that is being delivered meanwhile is returned too, or it would overtake them.
// current is the oldest entry if it is open, or nil.
func (in *inbox) returnAll(current *openEntry) {
	in.mu.Lock()
	in.credit = 0
	in.mu.Unlock()

	for d, ok := in.peek(); ok; d, ok = in.peek() {
		if current != nil {
			// it may have been extended
			d.Lease = current.lease
			current = nil
		}

		in.pop(&d)
		d.source.core.Return([]edge.Delivery{d.Delivery})
		in.mu.Lock()
		d.source.permits += d.Unacked()
		in.mu.Unlock()
	}
}
