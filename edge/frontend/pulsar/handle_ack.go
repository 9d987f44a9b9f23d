package pulsar

import (
	"errors"
	"slices"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// handleAck handles ACK (protocol version 0; multiple IDs since 12, ACK_RESPONSE since 17).
//
// An ID without ack_set acknowledges the whole entry; with it, the messages whose bits are clear.
// If the command has a request ID, ACK_RESPONSE is sent once the acknowledgement is durable, and
// success is a response without error and message. An ACK for an unknown consumer is ignored. A
// validation_error means that the client discarded an unreadable message, which counts as
// acknowledged.
//
// Deviations: an ACK in a transaction that is not open, or that does not include the subscription,
// fails with NotAllowedError. Pulsar accepts it and never releases the message.
func (h *consumerHandler) handleAck(cmd []byte) error {
	a := h.s.srv.ackScratch.Get().(*ackScratch)
	defer h.s.srv.putAckScratch(a)

	m := &a.cmd
	if err := wire.ParseAck(cmd, m); err != nil {
		return err
	}

	c, ok := h.find(m.ConsumerID)
	if !ok {
		return nil
	}

	if m.HasRequestID {
		if err := h.s.reader.acquireReplySlot(); err != nil {
			return err
		}
	}

	if m.HasTxn && !h.s.srv.broker.Options().Transactions {
		h.s.logRefusal(c.operation("acknowledgement"), pulsarpb.ServerError_NotAllowedError,
			errors.New("transactions are disabled"))
		if m.HasRequestID {
			h.replyAck(c.id, m.RequestID, pulsarpb.ServerError_NotAllowedError, "Server don't support transaction ack!")
		}

		return nil
	}

	if m.HasValidationError && m.ValidationError == pulsarpb.CommandAck_BatchDeSerializeError {
		// the Go client reports empty messages this way
		h.s.debug("consumer discarded a message that it could not read", c.operation(""), "err",
			m.ValidationError.String())
	} else if m.HasValidationError {
		h.s.srv.logLimiter.WarnObject(h.s.conn.Host(),
			"consumer discarded a message that it could not read", c.topic.String(),
			append(h.s.logAttrs(c.operation("")), "err", m.ValidationError.String())...)
	}

	a.ids = slices.Grow(a.ids[:0], len(m.IDs))
	for i := range m.IDs {
		id := &m.IDs[i]
		a.ids = append(a.ids, edge.AckID{
			Position: edge.Position{Ledger: id.Ledger, Entry: id.Entry},
			AckSet:   copyAckSet(id.AckSet),
			Size:     int(id.BatchSize),
		})
	}

	if m.HasTxn {
		c.core.AckIn(edge.TxnID{Most: m.TxnMost, Least: m.TxnLeast}, a.ids, m.Cumulative, h.ackCallback(c, m))
		return nil
	}

	c.core.Ack(a.ids, m.Cumulative, h.ackCallback(c, m))

	return nil
}

// ackCallback returns the function that sends the ACK_RESPONSE, or nil if none was requested. The
// function runs on the store's goroutine or on the caller's.
func (h *consumerHandler) ackCallback(c *consumer, m *wire.Ack) func(error) {
	if !m.HasRequestID {
		return nil
	}

	id := c.id
	request := m.RequestID

	return func(err error) {
		if err == nil {
			h.replyAck(id, request, 0, "")
			return
		}

		code, text := h.s.reportError(c.operation("acknowledgement"), err)
		if !errors.Is(err, edge.ErrNotAllowed) && !errors.Is(err, edge.ErrTxnConflict) {
			code = pulsarpb.ServerError_UnknownError
		}

		h.replyAck(id, request, code, text)
	}
}

// replyAck queues an ACK_RESPONSE. A non-empty text makes it a failure.
func (h *consumerHandler) replyAck(id, request uint64, code pulsarpb.ServerError, text string) {
	var buf [64]byte
	h.s.out.replyFrame(wire.AppendAckResponse(buf[:0], id, request, code, text))
}

// copyAckSet copies an ack_set, because the core may retain it. It returns nil for an empty set.
func copyAckSet(set []int64) []uint64 {
	if len(set) == 0 {
		return nil
	}

	w := make([]uint64, len(set))
	for i, v := range set {
		w[i] = uint64(v)
	}

	return w
}

// ackScratch is the space needed to decode one ACK. It is pooled because most sessions are idle.
type ackScratch struct {
	cmd wire.Ack
	ids []edge.AckID
}

// putAckScratch returns a to the pool, dropping slices that a large command has grown.
func (s *Server) putAckScratch(a *ackScratch) {
	const maxRetained = 256
	a.cmd.Shrink()
	clear(a.ids)
	if cap(a.ids) > maxRetained {
		a.ids = nil
	}

	s.ackScratch.Put(a)
}

// handleRedeliver handles REDELIVER_UNACKNOWLEDGED_MESSAGES (protocol version 2; consumer_epoch
// since 20).
//
// On Shared and Key_Shared subscriptions, the listed messages that this consumer holds (all of them
// if the list is empty) are redelivered with an incremented redelivery_count. On Exclusive and
// Failover subscriptions, the list is ignored, all unacknowledged messages are redelivered, and
// MESSAGE carries the new epoch. There is no response, and an unknown consumer is ignored.
func (h *consumerHandler) handleRedeliver(cmd []byte) error {
	var m wire.Redeliver
	if err := wire.ParseRedeliver(cmd, &m); err != nil {
		return err
	}

	c, ok := h.find(m.ConsumerID)
	if !ok {
		return nil
	}

	epoch := int64(-1)
	if m.HasConsumerEpoch {
		epoch = m.ConsumerEpoch
	}

	positions := slices.Grow([]edge.Position(nil), len(m.IDs)) // nil means all
	for i := range m.IDs {
		positions = append(positions, edge.Position{Ledger: m.IDs[i].Ledger, Entry: m.IDs[i].Entry})
	}

	c.core.Redeliver(positions, epoch)

	return nil
}
