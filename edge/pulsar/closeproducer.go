package pulsar

import "wayside/wire/pulsarpb"

// handleCloseProducer handles CLOSE_PRODUCER (protocol version 0).
//
// The response is SUCCESS, even for an unknown ID, and follows the responses to all of the
// producer's SENDs. If the producer is still being created, the PRODUCER request is canceled.
func (s *session) handleCloseProducer(c *pulsarpb.BaseCommand) error {
	m := c.GetCloseProducer()
	p, ok := s.producers.find(m.GetProducerId())
	switch {
	case ok && p.forget(creating):
		p.cancel()
	case ok && p.move(ready, closing):
		p.core.Close(func() {
			p.forget(closing)
			s.succeed(m.GetRequestId())
		})
		return nil
	}
	s.succeed(m.GetRequestId())
	return nil
}
