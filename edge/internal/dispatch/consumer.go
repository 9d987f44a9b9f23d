package dispatch

import (
	"cmp"

	"wayside/edge"
	"wayside/edge/memory"
)

// maxPermits bounds the permits of a consumer, so that a client cannot overflow them.
const maxPermits = 1 << 30

func addPermits(have, more int) int { return min(have+min(more, maxPermits), maxPermits) }

// A Sink receives what a dispatcher assigns to one consumer. Its methods are called with the
// subscription's lock held and must not block.
type Sink interface {
	// WritableBytes and ActiveChanged are as in edge.Receiver.
	WritableBytes() int
	ActiveChanged(active bool)
	// Deliver sends an entry. ackSet selects the messages of a batch, nil meaning all. The memory
	// of the delivery is split off lease.
	Deliver(v *Bounds, e *edge.Entry, ackSet []uint64, redeliveryCount uint32, lease *memory.Lease)
	// Blocked is called when the consumer reaches its limit of unacknowledged messages.
	Blocked()
}

// Consumer is the flow control state of one consumer. The subscription's lock guards it.
type Consumer struct {
	opts      *edge.SubscribeOptions
	peer      edge.Peer
	sink      Sink
	joinOrder uint64
	ring      ringDistance

	permits             int  // counts messages; negative after a batch that exceeded them
	permitsWhileBlocked int  // added to permits when the consumer is unblocked
	unacked             int  // messages, counted for Shared and Key_Shared only
	blocked             bool // the consumer has reached the limit of unacknowledged messages
	missedEntry         bool // was not ready when an entry with one of its keys was offered
	roleNotified        bool // knows whether it is the active consumer
}

// NewConsumer returns a consumer without permits. joinOrder must be higher for a consumer that
// subscribed later. opts is retained.
func NewConsumer(opts *edge.SubscribeOptions, peer edge.Peer, joinOrder uint64, sink Sink) *Consumer {
	return &Consumer{opts: opts, peer: peer, joinOrder: joinOrder, sink: sink}
}

// Compare orders consumers by priority level, then by when they subscribed.
func (c *Consumer) Compare(o *Consumer) int {
	return cmp.Or(cmp.Compare(c.opts.Priority, o.opts.Priority), cmp.Compare(c.joinOrder, o.joinOrder))
}

// AddPermits lets the consumer receive n more messages. It reports whether that ends a lack of permits.
func (c *Consumer) AddPermits(n int) (resumed bool) {
	if c.blocked {
		c.permitsWhileBlocked = addPermits(c.permitsWhileBlocked, n)
		return false
	}

	had := c.permits
	c.permits = addPermits(c.permits, n)

	return had <= 0 && c.permits > 0
}

// UsePermits subtracts the messages of a delivery, or with a negative n restores them.
func (c *Consumer) UsePermits(n int) { c.permits -= n }

// Permits returns how many more messages the consumer accepts. It may be negative.
func (c *Consumer) Permits() int { return c.permits }

// Unacked returns the number of unacknowledged messages. It is 0 for Exclusive and Failover.
func (c *Consumer) Unacked() int { return c.unacked }

// Blocked reports whether the consumer is at its limit of unacknowledged messages.
func (c *Consumer) Blocked() bool { return c.blocked }

// Sink returns the sink that was passed to the constructor.
func (c *Consumer) Sink() Sink { return c.sink }

// ready reports whether the consumer can take an entry now.
func (c *Consumer) ready() bool { return c.permits > 0 && !c.blocked && c.sink.WritableBytes() > 0 }
