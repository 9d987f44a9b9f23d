package pulsar

import (
	"math"

	"wayside/wire"
)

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
