package pulsar

import (
	"context"
	"time"
)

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
	p, started := newLivenessProbe(), true
	for !s.reader.src.probe.CompareAndSwap(nil, p) {
		if other := s.reader.src.probe.Load(); other != nil {
			p, started = other, false
			break
		}
	}
	if started {
		s.srv.wg.Go(func() { s.runProbe(p) })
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
	limit := time.NewTimer(s.srv.opts.LivenessTimeout)
	defer limit.Stop()
	select {
	case <-p.received:
		p.alive = true
	case <-limit.C:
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
