package pulsar

import (
	"context"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// consumerHandler handles the commands that concern a session's consumers. Its state belongs to
// the reader goroutine, except that the registry has a lock.
type consumerHandler struct {
	s            *session
	consumers    registry[*consumer]
	pendingSeeks []pendingSeek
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
	core        *topic.Consumer // set before the state becomes stateReady
	partition   int32           // -1 if the topic is not a partition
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
func (c *consumer) Deliver(d edge.Delivery) {
	c.s.listed.CountOut(int(d.Entry.Meta.Messages))
	c.s.out.deliver(c, d)
}

// Flush wakes the writer goroutine.
func (c *consumer) Flush() { c.s.out.flush() }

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
		c.notifyClosed = true
		c.stopped = true
		if c.responded() {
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

	c.respondedAt = time.Now()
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
		dst = append(dst,
			encode(&pulsarpb.CommandCloseConsumer{ConsumerId: &c.id, RequestId: proto.Uint64(noRequest)})...)
	}

	c.active = unchanged
	c.notifyEnd = false
	c.notifyClosed = false

	return dst
}

// stop discards the consumer's queued deliveries and notifications.
func (c *consumer) stop() {
	o := c.s.out
	o.mu.Lock()
	c.stopped = true
	c.notifyClosed = false
	c.notifyEnd = false
	c.active = unchanged
	c.stopTimerLocked()
	o.mu.Unlock()
}

// close removes the consumer from the core, at the client's request or when the connection ends.
func (c *consumer) close() {
	if c.forget(stateCreating) {
		c.cancel()
	} else if c.forget(stateReady) {
		c.core.Close()
		c.stop()
	}
}

// enqueue runs work on a new goroutine after the consumer's earlier requests have ended.
func (c *consumer) enqueue(work func(ctx context.Context)) error {
	before := c.lastRequest
	done := make(chan struct{})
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

// handleFlow handles FLOW (protocol version 0), which adds permits, counted in messages.
//
// There is no response. An unknown consumer is ignored, because the Go client sends FLOW between a
// seek and the following SUBSCRIBE. Zero permits close the connection.
func (h *consumerHandler) handleFlow(cmd []byte) error {
	var m wire.Flow
	if err := wire.ParseFlow(cmd, &m); err != nil {
		return err
	}

	if m.Permits == 0 {
		return protocolError("FLOW without permits")
	}

	if c, ok := h.find(m.ConsumerID); ok {
		c.core.Flow(int(min(m.Permits, math.MaxInt32)))
	}

	return nil
}

// handleConsumerStats handles CONSUMER_STATS (protocol version 8). All fields of the response are
// set.
//
// Deviations: an unknown consumer yields ConsumerNotFound in the response, whereas Pulsar closes
// the connection. msgRateExpired is always 0.
func (h *consumerHandler) handleConsumerStats(cmd *pulsarpb.BaseCommand) error {
	m := cmd.GetConsumerStats()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.out.reply(&pulsarpb.CommandConsumerStatsResponse{
			RequestId: m.RequestId,
			ErrorCode: pulsarpb.ServerError_ConsumerNotFound.Enum(), ErrorMessage: proto.String("Consumer not found"),
		})

		return nil
	}

	response := statsResponse(c.core.Stats())
	response.RequestId = m.RequestId
	h.s.out.reply(response)

	return nil
}

func statsResponse(st edge.ConsumerStats) *pulsarpb.CommandConsumerStatsResponse {
	return &pulsarpb.CommandConsumerStatsResponse{
		MsgRateOut:                   &st.RateOut,
		MsgThroughputOut:             &st.ThroughputOut,
		MsgRateRedeliver:             &st.RateRedeliver,
		ConsumerName:                 &st.Name,
		AvailablePermits:             proto.Uint64(uint64(st.Permits)), // two's complement if negative
		UnackedMessages:              proto.Uint64(uint64(st.Unacked)),
		BlockedConsumerOnUnackedMsgs: &st.Blocked,
		Address:                      proto.String("/" + st.Address),
		ConnectedSince:               proto.String(st.Connected.UTC().Format(time.RFC3339Nano)),
		Type:                         proto.String(st.Type.String()),
		MsgRateExpired:               proto.Float64(0),
		MsgBacklog:                   proto.Uint64(uint64(st.Backlog)),
		MessageAckRate:               proto.Float64(0),
	}
}

// handleLastMessageID handles GET_LAST_MESSAGE_ID (protocol version 12).
//
// The response has the position of the last entry (-1:-1 for an empty topic), its partition, the
// index of its last message if it is a batch (otherwise -1), and the subscription's mark-delete
// position.
func (h *consumerHandler) handleLastMessageID(cmd *pulsarpb.BaseCommand) error {
	m := cmd.GetGetLastMessageId()
	c, ok := h.find(m.GetConsumerId())
	if !ok {
		h.s.failRequest(operation{name: "last message ID request"}, m.GetRequestId(), edge.ErrConsumerNotFound)
		return nil
	}

	id := c.core.LastID()
	last := messageID(id.Last)
	last.Partition = &c.partition
	last.BatchIndex = proto.Int32(-1)
	if id.Batch {
		last.BatchIndex = proto.Int32(id.Messages - 1)
	}

	response := &pulsarpb.CommandGetLastMessageIdResponse{LastMessageId: last, RequestId: m.RequestId}
	if id.MarkDelete.Ledger >= 0 {
		response.ConsumerMarkDeletePosition = messageID(id.MarkDelete)
	}

	h.s.out.reply(response)

	return nil
}
