package pulsar

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// login is who a client has proved to be.
type login struct {
	role      string                        // fixed from CONNECT on
	now       atomic.Pointer[edge.Identity] // nil where nobody is asked
	refreshes bool                          // it can be asked again
	asked     atomic.Bool                   // and has not answered yet
}

// errExpired ends a session whose client has not proved itself anew.
var errExpired = errors.New("what the client had shown of itself does not hold any more")

// identify finds the role of a client that connects.
func (s *session) identify(m *pulsarpb.CommandConnect) error {
	method := m.GetAuthMethodName()
	if method == "" && m.AuthMethod != nil {
		method = oldAuthMethod(m.GetAuthMethod())
	}
	l, err := s.authenticate(method, m.GetAuthData())
	if err != nil {
		return s.unproved(err)
	}
	if m.GetOriginalPrincipal() != "" {
		s.complain("client refused: it speaks for somebody else, as proxies do", nil)
		s.refuse(pulsarpb.ServerError_AuthorizationError, "Invalid roles.")
		return errRefused
	}
	s.login.role, s.login.refreshes = l.Role, m.GetFeatureFlags().GetSupportsAuthRefresh()
	s.login.now.Store(&l)
	return nil
}

func (s *session) authenticate(method string, data []byte) (edge.Identity, error) {
	ctx, cancel := context.WithTimeout(s.ctx, s.srv.opts.HandshakeTimeout)
	defer cancel()
	c := edge.Credentials{Method: method, Data: data}
	if s.tls != nil {
		state := s.tls.ConnectionState()
		c.TLS = &state
	}
	return s.srv.opts.Authenticator.Authenticate(ctx, c)
}

// unproved tells a client that it is not let in, and the log why.
func (s *session) unproved(err error) error {
	s.complain("client refused: authentication failed", err)
	s.refuse(pulsarpb.ServerError_AuthenticationError, "Failed to authenticate")
	return errRefused
}

// oldAuthMethod names the methods that once were an enumeration.
func oldAuthMethod(m pulsarpb.AuthMethod) string {
	switch m {
	case pulsarpb.AuthMethod_AuthMethodYcaV1:
		return "ycav1"
	case pulsarpb.AuthMethod_AuthMethodAthens:
		return "athens"
	}
	return "none"
}

// proved asks a client again whose proof does not hold any more, and says when it has had its
// time.
func (s *session) proved() error {
	l := s.login.now.Load()
	if l == nil || s.srv.opts.Authenticator.Valid(*l) {
		return nil
	}
	if l.Method == "tls" {
		again, err := s.authenticate(l.Method, nil)
		if err != nil {
			return fmt.Errorf("%w: %w", errExpired, err)
		}
		s.login.now.Store(&again)
		return nil
	}
	if !s.login.refreshes || s.login.asked.Swap(true) {
		return errExpired
	}
	s.out.pushLarge(&pulsarpb.CommandAuthChallenge{
		ServerVersion:   &s.srv.opts.ServerVersion,
		Challenge:       &pulsarpb.AuthData{AuthMethodName: &l.Method, AuthData: []byte("PulsarAuthRefresh")},
		ProtocolVersion: &s.protocol,
	}, memory.Lease{})
	return nil
}

func (s *session) handleAuthResponse(c *pulsarpb.BaseCommand) error {
	m := c.GetAuthResponse().GetResponse()
	switch {
	case s.stage.Load() != stageServing:
		return breach("AUTH_RESPONSE before login")
	case m == nil:
		return breach("AUTH_RESPONSE without a response")
	case !s.login.asked.Load():
		return s.unproved(errors.New("AUTH_RESPONSE that nobody asked for"))
	}
	method := s.login.now.Load().Method
	if m.GetAuthMethodName() != method {
		return s.unproved(fmt.Errorf("it came by %.64q, and answers by %.64q", method, m.GetAuthMethodName()))
	}
	l, err := s.authenticate(method, m.GetAuthData())
	switch {
	case err != nil:
		return s.unproved(err)
	case l.Role != s.login.role:
		return breach("AUTH_RESPONSE of another role")
	}
	s.login.now.Store(&l)
	s.login.asked.Store(false)
	s.slots.give(1) // there is no answer
	return nil
}
