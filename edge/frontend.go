package edge

import (
	"context"
	"math/bits"

	"wayside/edge/memory"
)

// Peer is the connection of a producer or consumer.
type Peer interface {
	// Alive probes the peer and waits a bounded time for a response. Concurrent callers share one
	// probe. Before Alive returns false, the peer is closed and its producers and consumers are
	// removed. A peer that the broker is throttling counts as alive.
	Alive(ctx context.Context) bool
	// Address returns the remote "ip:port".
	Address() string
	// Principal returns the authenticated role, SystemPrincipal for the broker's own clients, or "" if
	// authentication is off.
	Principal() string
	// Version returns the version string that the client reported.
	Version() string
}

// BufferingPeer is a Peer whose deliveries stay in memory until its client has read them.
type BufferingPeer interface {
	Peer
	// MemoryClient returns the connection on whose share the deliveries count.
	MemoryClient() *memory.Client
}

// Receiver receives the deliveries and events of a consumer. Except for Flush, its methods are
// called with the subscription's lock held, and must not block or call the consumer.
type Receiver interface {
	// WritableBytes returns how many bytes the receiver accepts now. After returning <= 0, the
	// receiver must call the consumer's Wake method when it has room again.
	WritableBytes() int
	// Deliver passes an entry. The receiver must release its lease after writing it, or pass the
	// delivery to the consumer's Return method. It may buffer deliveries until Flush.
	Deliver(d Delivery)
	// Flush sends the buffered deliveries. It is called without the subscription's lock and may
	// call Wake.
	Flush()
	// ActiveChanged reports whether a Failover consumer is the active one.
	ActiveChanged(active bool)
	// EndReached reports that the topic is terminated and fully acknowledged.
	EndReached()
	// Closed reports that the consumer was removed. No deliveries follow.
	Closed(reason error)
}

// ProducerListener receives the events of a producer. Its methods must not block or call the
// producer.
type ProducerListener interface {
	// Ready reports that a waiting producer has become the exclusive one.
	Ready(topicEpoch int64)
	// Closed reports that the producer was removed. It is called after the callbacks of all earlier
	// publishes. It is not called if adding the producer failed, so the listener can be reused for
	// a retry.
	Closed(reason error)
}

// Delivery is an entry that is dispatched to a consumer.
type Delivery struct {
	Entry       Entry
	Redelivered uint32       // redelivery count, 0 for the first time
	AckSet      []uint64     // unacknowledged messages of a batch, nil for all
	Epoch       int64        // consumer epoch for Exclusive and Failover; -1 if unknown
	Lease       memory.Lease // memory of Entry.Data
}

// Unacked returns the number of unacknowledged messages, which is what d costs in permits.
func (d *Delivery) Unacked() int {
	if d.AckSet == nil {
		return int(d.Entry.Meta.Messages)
	}

	n := 0
	for _, word := range d.AckSet {
		n += bits.OnesCount64(word)
	}

	return n
}

// IsAcked reports whether message i of the entry was acknowledged before the delivery.
func (d *Delivery) IsAcked(i int) bool {
	return d.AckSet != nil && (i/64 >= len(d.AckSet) || d.AckSet[i/64]>>(i%64)&1 == 0)
}
