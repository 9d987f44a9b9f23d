package pulsar

import (
	"wayside/edge"
	"wayside/wire"
)

// handleRedeliver handles REDELIVER_UNACKNOWLEDGED_MESSAGES (protocol version 2; consumer_epoch
// since 20).
//
// On Shared and Key_Shared subscriptions, the listed messages that this consumer holds (all of them
// if the list is empty) are redelivered with an incremented redelivery_count. On Exclusive and
// Failover subscriptions, the list is ignored, all unacknowledged messages are redelivered, and
// MESSAGE carries the new epoch. There is no response, and an unknown consumer is ignored.
func (h *consumerHandler) handleRedeliver(cmd []byte) error {
	m := &h.redeliver
	if err := wire.ParseRedeliver(cmd, m); err != nil {
		return err
	}
	defer h.shrinkRedeliver()
	c, ok := h.find(m.ConsumerID)
	if !ok {
		return nil
	}
	epoch := int64(-1)
	if m.HasConsumerEpoch {
		epoch = m.ConsumerEpoch
	}
	if len(m.IDs) == 0 {
		c.core.Redeliver(nil, epoch)
		return nil
	}
	h.positions = h.positions[:0]
	for i := range m.IDs {
		h.positions = append(h.positions, edge.Position{Ledger: m.IDs[i].Ledger, Entry: m.IDs[i].Entry})
	}
	c.core.Redeliver(h.positions, epoch)
	return nil
}

// shrinkRedeliver drops slices that a large command has grown.
func (h *consumerHandler) shrinkRedeliver() {
	const maxRetained = 8
	h.redeliver.Shrink()
	if cap(h.positions) > maxRetained {
		h.positions = nil
	}
}
