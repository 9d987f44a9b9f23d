package pulsar

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// consumerHandler handles the commands that concern a session's consumers. Its state belongs to
// the reader goroutine, except that the registry has a lock.
type consumerHandler struct {
	s            *session
	consumers    registry[*consumer]
	pendingSeeks []pendingSeek

	// Reused by handleRedeliver.
	redeliver wire.Redeliver
	positions []edge.Position
}

// consumer is a client's consumer on one connection. It receives deliveries and events from the
// core and forwards them to the client.
//
// Events become ACTIVE_CONSUMER_CHANGE (protocol version 12), REACHED_END_OF_TOPIC (9) and
// CLOSE_CONSUMER (5). They never precede the SUCCESS of the SUBSCRIBE, and only the latest active
// state is sent.
//
// Deviations: REACHED_END_OF_TOPIC is sent only to Java clients, because the Go and C++ clients
// close the connection when they receive it.
type consumer struct {
	handle
	s           *session
	core        *broker.Consumer // set before the state becomes stateReady
	partition   int32            // -1 if the topic is not a partition
	topic       edge.TopicName
	name        string        // subscription name
	lastRequest chan struct{} // closed when the latest queued request ends, or nil; reader goroutine only

	// Guarded by outbox.mu.
	stopped      bool // deliveries are dropped
	blocked      bool // is in outbox.blocked
	active       activeChange
	notifyEnd    bool // REACHED_END_OF_TOPIC is pending
	notifyClosed bool // CLOSE_CONSUMER is pending
}

// activeChange is a change of the Failover active state that has not been sent yet.
type activeChange int8

const (
	unchanged activeChange = iota
	becameActive
	becameInactive
)

// WritableBytes returns how many bytes of entries the connection can accept.
func (c *consumer) WritableBytes() int { return c.s.out.writableBytes(c) }

// Deliver queues an entry. Call Flush to have it written.
func (c *consumer) Deliver(d edge.Delivery) { c.s.out.deliver(c, d) }

// Flush wakes the writer goroutine.
func (c *consumer) Flush() { c.s.out.wake() }

// ActiveChanged notifies the client of a Failover consumer's new state.
func (c *consumer) ActiveChanged(active bool) {
	c.notify(func() {
		c.active = becameInactive
		if active {
			c.active = becameActive
		}
	})
}

// EndReached notifies the client that it has reached the end of a terminated topic.
func (c *consumer) EndReached() {
	c.notify(func() { c.notifyEnd = true })
}

// Closed notifies the client that the broker has closed the consumer.
func (c *consumer) Closed(error) {
	c.notify(func() {
		c.notifyClosed, c.stopped = true, true
		if c.responded {
			c.closeByBrokerLocked()
		}
	})
}

func (c *consumer) notify(set func()) {
	o := c.s.out
	o.mu.Lock()
	set()
	c.notifyLocked(o, c)
	o.mu.Unlock()
	o.wake()
}

func (c *consumer) hasNotifications() bool {
	return c.notifyClosed || c.notifyEnd || c.active != unchanged
}

// closeByBrokerLocked marks the consumer as closed by the broker. If the client has closed it
// already, no CLOSE_CONSUMER is sent.
func (c *consumer) closeByBrokerLocked() {
	c.closedAt = time.Now()
	if !c.transition(stateReady, stateClosed) {
		c.notifyClosed = false
	}
}

// completeLocked marks the consumer ready and returns the response to its SUBSCRIBE, or nil if that
// was canceled.
func (c *consumer) completeLocked(request uint64) proto.Message {
	if !c.transition(stateCreating, stateReady) {
		return nil
	}
	c.responded = true
	c.created()
	if c.notifyClosed {
		c.closeByBrokerLocked()
	}
	c.notifyLocked(c.s.out, c)
	return &pulsarpb.CommandSuccess{RequestId: &request}
}

func (c *consumer) takeNotifications() (dst []byte) {
	c.notifying = false
	if c.active != unchanged && !c.notifyClosed {
		dst = append(dst, encode(&pulsarpb.CommandActiveConsumerChange{
			ConsumerId: &c.id, IsActive: proto.Bool(c.active == becameActive),
		})...)
	}
	if c.notifyEnd && c.s.java {
		dst = append(dst, encode(&pulsarpb.CommandReachedEndOfTopic{ConsumerId: &c.id})...)
	}
	if c.notifyClosed {
		dst = append(dst, encode(&pulsarpb.CommandCloseConsumer{ConsumerId: &c.id, RequestId: proto.Uint64(noRequest)})...)
	}
	c.active, c.notifyEnd, c.notifyClosed = unchanged, false, false
	return dst
}

// stop discards the consumer's queued deliveries and notifications.
func (c *consumer) stop() {
	o := c.s.out
	o.mu.Lock()
	c.stopped, c.notifyClosed, c.notifyEnd, c.active = true, false, false, unchanged
	c.stopTimerLocked()
	o.mu.Unlock()
}

// close removes the consumer from the core, at the client's request or when the connection ends. It
// returns false if the consumer was already closed.
func (c *consumer) close() bool {
	if c.forget(stateCreating) {
		c.cancel()
		return true
	}
	if !c.forget(stateReady) {
		return false
	}
	c.core.Close()
	c.stop()
	return true
}

// enqueue runs work on a new goroutine after the consumer's earlier requests have ended.
func (c *consumer) enqueue(work func(ctx context.Context)) error {
	before, done := c.lastRequest, make(chan struct{})
	c.lastRequest = done
	return c.s.goRequest(func(ctx context.Context) {
		defer close(done)
		if before != nil {
			<-before // shares ctx, so this cannot block after cancellation
		}
		work(ctx)
	})
}

// find returns the consumer with the given ID and whether it is ready.
func (h *consumerHandler) find(id uint64) (*consumer, bool) {
	c, ok := h.consumers.find(id)
	if !ok || c.state.Load() == stateCreating {
		return nil, false
	}
	c.confirm(h.s.out, c)
	return c, c.state.Load() == stateReady
}
