package pulsar

import "wayside/wire/pulsarpb"

// handleCloseProducer handles CLOSE_PRODUCER (protocol version 0).
//
// The response is SUCCESS, even for an unknown ID, and follows the responses to all of the
// producer's SENDs. If the producer is still being created, the PRODUCER request is canceled.
func (h *producerHandler) handleCloseProducer(c *pulsarpb.BaseCommand) error {
	m := c.GetCloseProducer()
	p, ok := h.producers.find(m.GetProducerId())
	switch {
	case ok && p.forget(stateCreating):
		p.cancel()
	case ok && p.transition(stateReady, stateClosing):
		p.core.Close(func() {
			p.forget(stateClosing)
			h.s.replySuccess(m.GetRequestId())
		})
		return nil
	}
	h.s.replySuccess(m.GetRequestId())
	return nil
}
