package pulsar

import "wayside/wire/pulsarpb"

// handleCloseConsumer handles CLOSE_CONSUMER (protocol version 0).
//
// The response is SUCCESS, even for an unknown ID, and no MESSAGE follows it. If the consumer is
// still being created, the SUBSCRIBE is canceled.
func (h *consumerHandler) handleCloseConsumer(d *pulsarpb.BaseCommand) error {
	m := d.GetCloseConsumer()
	if c, ok := h.consumers.find(m.GetConsumerId()); ok {
		c.close()
	}
	h.s.replySuccess(m.GetRequestId())
	return nil
}
