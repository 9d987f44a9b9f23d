package pulsar

import (
	"errors"
	"sync/atomic"
	"time"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// errKeepaliveTimeout ends a session whose client does not respond to PING.
var errKeepaliveTimeout = errors.New("client did not respond to PING")

// handlePing responds to PING (protocol version 1) with PONG, even before CONNECT.
//
// The broker sends PING once per keepalive interval, but only after CONNECTED, because the Go and
// C++ clients would treat an earlier one as a failed handshake. Any received data counts as a
// response.
//
// Deviations: none.
func (s *session) handlePing(*pulsarpb.BaseCommand) error {
	s.out.replyFrame([]byte(wire.PongFrame))
	return nil
}

func (s *session) handlePong(*pulsarpb.BaseCommand) error { return nil }

// writeLoop is the writer goroutine. It writes the outbox and runs the periodic checks.
func (s *session) writeLoop() {
	defer s.recoverPanic()
	w := newWriter(s)
	var due atomic.Bool // the timer shares the wake channel because a select costs half as much as a write
	tick := time.AfterFunc(s.srv.opts.KeepAlive, func() { due.Store(true); s.out.wake() })
	defer tick.Stop()
	var ka keepalive
	for range s.out.wakeup {
		if s.ctx.Err() != nil {
			return
		}
		if due.Swap(false) {
			if !s.checkKeepalive(&ka) {
				s.fail(errKeepaliveTimeout)
				return
			}
			if err := s.checkCredentials(); err != nil {
				s.fail(err)
				return
			}
			s.producerCmds.producers.sweep()
			s.consumerCmds.consumers.sweep()
			tick.Reset(s.srv.opts.KeepAlive)
		}
		if err := w.flush(); err != nil {
			s.fail(err)
			return
		}
	}
}

// keepalive is the state of the periodic PING.
type keepalive struct {
	pinged bool
	reads  uint64 // connReader.reads when the last PING was sent
}

// checkKeepalive reports whether the client has sent anything since the last PING, or reading is
// paused. If so, it sends the next PING.
func (s *session) checkKeepalive(ka *keepalive) bool {
	if s.stage.Load() != stageServing {
		return true // HandshakeTimeout applies
	}
	reads := s.reader.src.reads.Load()
	if ka.pinged && ka.reads == reads && !s.reader.paused.Load() {
		return false
	}
	ka.pinged, ka.reads = true, reads
	s.out.sendPing()
	return true
}
