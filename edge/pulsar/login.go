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

// authState is the authentication state of a session.
type login struct {
	role      string                        // fixed after CONNECT
	now       atomic.Pointer[edge.Identity] // nil if authentication is disabled
	refreshes bool                          // the client supports AUTH_CHALLENGE
	asked     atomic.Bool                   // an AUTH_CHALLENGE is unanswered
}

// errCredentialsExpired ends a session whose client did not refresh its credentials.
var errExpired = errors.New("credentials expired or were revoked")

// authenticateConnect authenticates the credentials in CONNECT and sets the session's role.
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
		s.complain("client refused: proxy authentication (original_principal) is not supported", nil)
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

// rejectAuth logs err and sends AuthenticationError.
func (s *session) unproved(err error) error {
	s.complain("client refused: authentication failed", err)
	s.refuse(pulsarpb.ServerError_AuthenticationError, "Failed to authenticate")
	return errRefused
}

// legacyAuthMethod returns the name for a value of the deprecated auth_method field.
func oldAuthMethod(m pulsarpb.AuthMethod) string {
	switch m {
	case pulsarpb.AuthMethod_AuthMethodYcaV1:
		return "ycav1"
	case pulsarpb.AuthMethod_AuthMethodAthens:
		return "athens"
	}
	return "none"
}

// checkCredentials runs once per keepalive interval. If the credentials have expired, or the keys
// or passwords that verified them have changed, it sends AUTH_CHALLENGE (protocol version 14); the
// session continues meanwhile. It returns errCredentialsExpired if the client does not support
// challenges or has not answered the previous one.
//
// Deviations: Pulsar checks every 60 seconds, and only for expiry. Client certificates are verified
// again without a challenge. An expired or no longer trusted certificate closes the connection,
// because replacing it needs a new TLS handshake.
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

// handleAuthResponse handles AUTH_RESPONSE (protocol version 14). Valid credentials get no
// response. Invalid or unsolicited ones get ERROR, and the connection is closed.
func (s *session) handleAuthResponse(c *pulsarpb.BaseCommand) error {
	m := c.GetAuthResponse().GetResponse()
	switch {
	case s.stage.Load() != stageServing:
		return breach("AUTH_RESPONSE before CONNECT")
	case m == nil:
		return breach("AUTH_RESPONSE without a response")
	case !s.login.asked.Load():
		return s.unproved(errors.New("unsolicited AUTH_RESPONSE"))
	}
	method := s.login.now.Load().Method
	if m.GetAuthMethodName() != method {
		return s.unproved(fmt.Errorf("connected with method %.64q but responded with %.64q", method, m.GetAuthMethodName()))
	}
	l, err := s.authenticate(method, m.GetAuthData())
	switch {
	case err != nil:
		return s.unproved(err)
	case l.Role != s.login.role:
		return breach("AUTH_RESPONSE changes the role")
	}
	s.login.now.Store(&l)
	s.login.asked.Store(false)
	s.slots.give(1) // there is no response
	return nil
}
