package mqtt

import (
	"bytes"

	"wayside/edge/clients"
	"wayside/edge/mqtt/internal/packet"
	"wayside/edge/tap"
	"wayside/wire"
)

// tracePacket records a packet if a trace is running. tail is the payload of a PUBLISH if body ends
// before it.
func (c *conn) tracePacket(kind tap.Kind, h packet.Header, body, tail []byte) {
	if !c.tap.On() {
		return
	}
	c.tap.Frame(kind, func(payload bool) wire.Summary {
		text, topic, ok := packet.Describe(c.version, h, body, tail, payload)
		if !ok {
			return wire.SummarizeMalformed(h.Size())
		}
		if h.Type == packet.TypeConnect { // the client ID may be a token
			text = clients.Clean(text, tap.MaxRecordBytes)
		}
		return wire.Summary{Command: h.Type.String(), Text: text, Topic: wire.CutName(topic)}
	})
}

// traceBatch records the packets in buf, the last of which continues with tail.
func (c *conn) traceBatch(buf, tail []byte) {
	if !c.tap.On() {
		return
	}
	for r := bytes.NewBuffer(buf); r.Len() > 0; {
		h, err := packet.ReadHeader(r)
		if err != nil {
			return
		}
		if body := r.Next(h.Length); len(body) < h.Length {
			c.tracePacket(tap.KindBroker, h, body, tail)
		} else {
			c.tracePacket(tap.KindBroker, h, body, nil)
		}
	}
}
