package kafka

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/memory"
)

// A client has the role of its certificate, or the anonymous role, unless it authenticates with SASL
// PLAIN before its first other request; see "SASL Authentication Sequence" in Kafka's protocol guide.
// It may authenticate again later, but not as another role (KIP-368).

const (
	plainMechanism = "PLAIN"
	// bareTokenKey stands in for the key of a SASL token that is sent without a header.
	bareTokenKey kmsg.Key = -1
)

// expectation is what a client must send next.
type expectation int

const (
	expectAnything     expectation = iota
	expectAuthenticate             // after version 1 of SaslHandshake
	expectBareToken                // after version 0
)

// loginState is the authentication state of a connection.
type loginState struct {
	memory   memory.Charge // empty until the client has an identity
	expect   expectation
	identity edge.Identity
	rejected error // why there is no identity without SASL; nil before the first request
	failure  error // closes the connection after the current response
}

func (l *loginState) isAuthenticated() bool { return l.memory.Bytes() > 0 }

// isHandshake reports whether a request needs no authentication.
func isHandshake(key kmsg.Key) bool {
	return key == kmsg.ApiVersions || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate
}

// inHandshake reports whether a request that checkLogin has passed gets only the memory of the handshake.
func (c *conn) inHandshake(key kmsg.Key) bool { return isHandshake(key) || !c.login.isAuthenticated() }

// checkLogin returns an error if the client may not send a request now. It may block.
func (c *conn) checkLogin(key kmsg.Key) error {
	l := &c.login
	if !l.isAuthenticated() && l.rejected == nil {
		l.rejected = c.authenticate(c.transportCredentials())
	}
	switch {
	case l.expect == expectAuthenticate && key != kmsg.SASLAuthenticate:
		return protocolErrorf("%s was sent between SaslHandshake and SaslAuthenticate", keyName(key))
	case isHandshake(key), l.isAuthenticated():
		return nil
	case key == kmsg.Metadata && isAuthenticationFailure(l.rejected): // see refuseMetadata
		return nil
	}
	return l.rejected
}

func isAuthenticationFailure(err error) bool {
	closed, ok := errors.AsType[*closeError](err)
	return ok && closed.reason == clients.ReasonAuthentication
}

// refuseMetadata answers a client without an identity, and closes the connection. Some clients retry a
// closed connection silently and forever, but all report an error for their topics.
func (c *conn) refuseMetadata(req *kmsg.MetadataRequest) kmsg.Response {
	c.login.failure = c.login.rejected
	if len(req.Topics) == 0 {
		return nil
	}
	resp := kmsg.NewPtrMetadataResponse()
	for _, t := range req.Topics {
		resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{Topic: t.Topic, ErrorCode: errTopicAuthorizationFailed})
	}
	return resp
}

// transportCredentials returns the credentials of a client that does not use SASL.
func (c *conn) transportCredentials() edge.Credentials {
	if state := c.nc.TLS(); state != nil && len(state.VerifiedChains) > 0 {
		return edge.Credentials{Method: "tls"}
	}
	return edge.Credentials{Method: "none"}
}

// authenticate gives the connection the identity that creds prove. It returns a *closeError, or an error of
// the listener.
func (c *conn) authenticate(creds edge.Credentials) error {
	l := &c.login
	identity, err := c.nc.Authenticate(creds)
	switch {
	case errors.Is(err, listener.ErrAuthenticationTimeout):
		return closeErrorf(clients.ReasonTimeout, "%v", err)
	case err != nil:
		return closeErrorf(clients.ReasonAuthentication, "authentication failed: %v", err)
	case identity.Role != c.role && c.started:
		return closeErrorf(clients.ReasonAuthentication, "a connection cannot change its role to %q; open a new one", identity.Role)
	case identity.Role != c.role:
		c.role = identity.Role
	}
	if err := c.nc.Admit(c.role, nil); err != nil {
		return err
	}
	l.identity = identity
	size := int64(connectionBytes + len(creds.Data)) // the listener keeps the credentials
	if c.nc.TLS() != nil {
		size += tlsBytes
	}
	if l.isAuthenticated() {
		l.memory.Set(size)
	} else if l.memory, err = c.srv.broker.Reserve(c.holder, size, "a connection"); err != nil {
		l.failure = closeErrorf(clients.ReasonLimit, "%v", err)
		return l.failure
	}
	return nil
}

// identify notes the client ID of a request, and lists the client once its handshake is over.
func (c *conn) identify(key kmsg.Key, clientID string) {
	if c.started {
		return
	}
	c.clientID = clients.Clean(clientID, maxClientText)
	c.started = !c.inHandshake(key)
	if c.started {
		c.nc.SetName(c.clientID)
		c.listed = c.srv.opts.Clients.Add(c.peer(), c)
		c.log.Debug("Kafka client connected", "client", c.clientID, "library", c.library, "role", c.role)
	}
}

// saslHandshake handles SaslHandshake (versions 0 and 1). After version 0, the token follows in a frame
// without a header. An unknown mechanism closes the connection.
//
// Deviations: every listener accepts clients with and without SASL. If authentication is off, any
// credentials are accepted.
func (c *conn) saslHandshake(_ context.Context, req *kmsg.SASLHandshakeRequest) kmsg.Response {
	resp := &kmsg.SASLHandshakeResponse{SupportedMechanisms: []string{plainMechanism}}
	switch {
	case req.Mechanism != plainMechanism:
		resp.ErrorCode = errUnsupportedSASLMechanism
		c.login.failure = closeErrorf(clients.ReasonAuthentication, "SASL mechanism %.40q is not supported; use PLAIN", req.Mechanism)
	case req.Version == 0:
		c.login.expect = expectBareToken
	default:
		c.login.expect = expectAuthenticate
	}
	return resp
}

// saslAuthenticate handles SaslAuthenticate (versions 0 to 2). The response has the remaining lifetime of
// a token, so that the client authenticates again in time. A failure closes the connection.
func (c *conn) saslAuthenticate(_ context.Context, req *kmsg.SASLAuthenticateRequest) kmsg.Response {
	resp, l := kmsg.NewPtrSASLAuthenticateResponse(), &c.login
	if l.expect != expectAuthenticate {
		l.failure = protocolErrorf("SaslAuthenticate was sent without SaslHandshake")
		resp.ErrorCode, resp.ErrorMessage = errIllegalSASLState, new(l.failure.Error())
		return resp
	}
	l.failure = c.authenticatePlain(req.SASLAuthBytes)
	if l.failure != nil {
		if !isAuthenticationFailure(l.failure) {
			return nil // clients do not retry after a failed authentication, but do after a closed connection
		}
		resp.ErrorCode, resp.ErrorMessage = errSASLAuthenticationFailed, new("Authentication failed: invalid user name, password or token")
	} else if !l.identity.Expires.IsZero() {
		resp.SessionLifetimeMillis = max(time.Until(l.identity.Expires).Milliseconds(), 1)
	}
	return resp
}

// readBareToken reads the token that follows version 0 of SaslHandshake. That version has no way to
// report a failure other than closing the connection.
func (c *conn) readBareToken() (*exchange, error) {
	var prefix [4]byte
	if _, err := io.ReadFull(c.in, prefix[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(prefix[:])
	if size > maxHandshakeRequest {
		return nil, closeErrorf(clients.ReasonLimit, "a SASL token has %d bytes, but the limit is %d", size, maxHandshakeRequest)
	}
	token := make([]byte, size)
	if err := c.fill(token); err != nil {
		return nil, err
	}
	if err := c.authenticatePlain(token); err != nil {
		return nil, err
	}
	accept := func(context.Context) reply { return reply{response: new(kmsg.SASLAuthenticateResponse)} }
	return &exchange{header: header{key: bareTokenKey}, run: accept, done: make(chan struct{})}, nil
}

// authenticatePlain verifies a message of the PLAIN mechanism (RFC 4616). As for MQTT, a password that
// has the form of a JSON Web Token is a token, and its user name is ignored.
func (c *conn) authenticatePlain(message []byte) error {
	c.login.expect = expectAnything
	parts := bytes.SplitN(message, []byte{0}, 4)
	if len(parts) != 3 {
		return closeErrorf(clients.ReasonAuthentication, "authentication failed: the SASL PLAIN message is malformed")
	}
	actAs, user, password := parts[0], parts[1], parts[2]
	if len(actAs) > 0 && !bytes.Equal(actAs, user) {
		return closeErrorf(clients.ReasonAuthentication, "authentication failed: the authorization ID must be empty or the user name")
	}
	var creds edge.Credentials
	creds.SetPassword(string(user), password)
	return c.authenticate(creds)
}
