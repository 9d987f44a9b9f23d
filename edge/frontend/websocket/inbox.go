package websocket

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const (
	// inboxBytes limits the entries that are queued for one connection. One more entry may exceed it.
	inboxBytes = 64 << 10
	// maxWindow is the largest receiverQueueSize, as in Pulsar.
	maxWindow = 1000
)

// inbox queues the entries that the core delivers from all partitions. It admits only as many
// messages as the client can take now, so that the others stay available to other consumers.
type inbox struct {
	ready chan struct{} // signals the event loop; capacity 1

	mu       sync.Mutex // leaf lock; also guards the fields of sources that say so
	queue    []delivery
	credit   int   // messages that the client can take
	messages int   // in queue
	bytes    int64 // of the leases in queue
	blocked  bool  // a source has refused entries and must be woken
}

// delivery is an entry together with its origin.
type delivery struct {
	edge.Delivery
	source *source
}

// messages returns the number of unacknowledged messages, which is what d costs in permits.
func (d *delivery) messages() int {
	if d.AckSet == nil {
		return int(d.Entry.Meta.Messages)
	}
	n := 0
	for _, word := range d.AckSet {
		n += bits.OnesCount64(word)
	}
	return n
}

// isAcked reports whether message i of the entry was acknowledged before the delivery.
func (d *delivery) isAcked(i int) bool {
	return d.AckSet != nil && (i/64 >= len(d.AckSet) || d.AckSet[i/64]>>(i%64)&1 == 0)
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
	return int(inboxBytes - in.bytes)
}

// Deliver implements edge.Receiver.
func (s *source) Deliver(entry edge.Delivery) {
	in, d := s.inbox, delivery{entry, s}
	d.AckSet = slices.Clone(d.AckSet)
	in.mu.Lock()
	defer in.mu.Unlock()
	in.queue = append(in.queue, d)
	in.messages += d.messages()
	in.bytes += d.Lease.Bytes()
	s.permits -= d.messages()
}

// Flush implements edge.Receiver.
func (s *source) Flush() {
	select {
	case s.inbox.ready <- struct{}{}:
	default:
	}
}

// ActiveChanged implements edge.Receiver. The API has no message for it.
func (s *source) ActiveChanged(bool) {}

// EndReached implements edge.Receiver.
func (s *source) EndReached() { s.ended.Store(true) }

// Closed implements edge.Receiver.
func (s *source) Closed(reason error) {
	s.closed.Store(&reason)
	s.Flush()
}

func (in *inbox) hasRoomLocked() bool { return in.messages < in.credit && in.bytes < inboxBytes }

// setCredit records how many messages the client can take, and asks the sources for that many.
func (in *inbox) setCredit(credit int, sources []*source) {
	in.mu.Lock()
	in.credit = credit
	wake := in.blocked && in.hasRoomLocked()
	in.blocked = in.blocked && !wake
	in.mu.Unlock()
	first := rand.N(len(sources)) // the first to be woken may take all the room
	for i := range sources {
		s := sources[(first+i)%len(sources)]
		in.mu.Lock()
		more := max(0, min(credit, maxWindow)-in.messages-s.permits)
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

// peek returns the oldest delivery. It stays queued until pop.
func (in *inbox) peek() (delivery, bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.queue) == 0 {
		return delivery{}, false
	}
	return in.queue[0], true
}

// leased returns the bytes of the queued leases.
func (in *inbox) leased() int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.bytes
}

// setOldestLease replaces the lease of the oldest delivery, which the caller has extended.
func (in *inbox) setOldestLease(lease memory.Lease) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.bytes += lease.Bytes() - in.queue[0].Lease.Bytes()
	in.queue[0].Lease = lease
}

// pop removes the oldest delivery. The caller must release its lease.
func (in *inbox) pop() {
	in.mu.Lock()
	defer in.mu.Unlock()
	d := &in.queue[0]
	in.messages -= d.messages()
	in.bytes -= d.Lease.Bytes()
	*d = delivery{}
	if in.queue = in.queue[1:]; len(in.queue) == 0 {
		in.queue = nil
	}
}

// returnAll gives the queued entries back to their subscriptions, and admits no more until the next
// setCredit. An entry that is being delivered meanwhile is returned too, or it would overtake them.
func (in *inbox) returnAll() {
	in.mu.Lock()
	in.credit = 0
	in.mu.Unlock()
	for d, ok := in.peek(); ok; d, ok = in.peek() {
		in.pop()
		d.source.core.Return([]edge.Delivery{d.Delivery})
		in.mu.Lock()
		d.source.permits += d.messages()
		in.mu.Unlock()
	}
}
