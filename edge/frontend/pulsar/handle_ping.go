package pulsar

import (
	"context"
	"errors"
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

// keepalive is the state of the periodic PING.
type keepalive struct {
	pinged bool
	reads  uint64 // connReader.reads when the last PING was sent
}

// checkKeepalive reports whether the client has sent anything since the last PING, or reading is
// paused. If so, it sends the next PING.
func (s *session) checkKeepalive(ka *keepalive) bool {
	if !s.serving.Load() {
		return true // HandshakeTimeout applies
	}

	reads := s.reader.src.reads.Load()
	if ka.pinged && ka.reads == reads && !s.reader.paused.Load() {
		return false
	}

	ka.pinged = true
	ka.reads = reads
	s.out.sendPing()

	return true
}

// Address returns the client's "ip:port".
func (s *session) Address() string { return s.address }

// Principal returns the client's role.
func (s *session) Principal() string { return s.auth.role }

// Version returns the client library's name and version.
func (s *session) Version() string { return s.client }

// Alive sends a PING and reports whether the client sends anything within LivenessTimeout.
// Concurrent callers share one PING. If the client is silent, Alive closes the session and returns
// false once its producers and consumers are removed from the core. A client counts as alive while
// reading from it is paused, or if ctx ends first.
func (s *session) Alive(ctx context.Context) bool {
	p := newLivenessProbe()
	started := true
	for !s.reader.src.probe.CompareAndSwap(nil, p) {
		if other := s.reader.src.probe.Load(); other != nil {
			p = other
			started = false
			break
		}
	}

	if started {
		s.srv.probes.Go(func() { s.runProbe(p) })
	}

	select {
	case <-p.done:
		return p.alive
	case <-ctx.Done():
		return true
	}
}

// runProbe sends the PING for p and records the result.
func (s *session) runProbe(p *livenessProbe) {
	s.out.sendPing()
	timeout := time.NewTimer(s.srv.opts.LivenessTimeout)
	defer timeout.Stop()

	select {
	case <-p.received:
		p.alive = true
	case <-timeout.C:
		p.alive = s.reader.paused.Load()
	case <-s.ctx.Done():
	}

	if !p.alive {
		s.fail(errKeepaliveTimeout)
		<-s.removed
	}

	s.reader.src.probe.Store(nil)
	close(p.done)
}
