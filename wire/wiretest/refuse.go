package wiretest

import (
	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Refusal specifies how a Proxy refuses one SEND. The connection stays open, so the server stores
// the sends that follow.
type Refusal struct {
	// Code and Message make up the SEND_ERROR that the proxy sends in the server's place.
	Code    pulsarpb.ServerError
	Message string
	// Corrupt forwards the frame with its last byte flipped instead, and the server itself answers
	// with ChecksumError.
	Corrupt bool
	// LoseReply drops the error and every later frame from the server, as a link cut would. The
	// caller ends the connection, or leaves that to the client's timeouts.
	LoseReply bool
}

// RefuseSends calls decide for each SEND, one at a time, and refuses those for which it returns a
// Refusal. nil removes the filter. It has no effect in raw mode.
func (p *Proxy) RefuseSends(decide func(wire.Send) *Refusal) {
	p.filterMu.Lock()
	defer p.filterMu.Unlock()

	p.refuse = decide
}

// refusal returns how to refuse frame, or nil if it is not a SEND or is not refused.
func (p *Proxy) refusal(frame []byte) (send wire.Send, r *Refusal) {
	p.filterMu.Lock()
	defer p.filterMu.Unlock()

	if p.refuse == nil || p.options.Raw {
		return send, nil
	}

	f, err := wire.SplitFrame(frame)
	if err != nil || f.Type != pulsarpb.BaseCommand_SEND || wire.ParseSend(f.CommandBytes, &send) != nil {
		return send, nil
	}

	return send, p.refuse(send)
}

// refuses applies the proxy's refusal, if any, to a frame from the client. It reports whether the
// frame must not be forwarded.
func (l *link) refuses(frame []byte) bool {
	send, r := l.proxy.refusal(frame)
	if r == nil {
		return false
	}

	if r.LoseReply {
		l.dropRest(Down)
	}

	if r.Corrupt {
		frame[len(frame)-1] ^= 0xff
		return false
	}

	reply, err := wire.AppendCommand(nil, wire.Wrap(&pulsarpb.CommandSendError{
		ProducerId: &send.ProducerID,
		SequenceId: proto.Uint64(uint64(send.SequenceID)),
		Error:      &r.Code,
		Message:    &r.Message,
	}))
	if err != nil || !l.forward(Down, reply, l.client) {
		l.close()
	}

	return true
}
