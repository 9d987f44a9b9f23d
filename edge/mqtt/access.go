package mqtt

import (
	"context"
	"crypto/tls"
	"net"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/mqtt/acl"
	"wayside/edge/mqtt/filter"
	"wayside/edge/mqtt/internal/packet"
)

// authenticate verifies the first credentials that a client has: a token as the password, a user name
// with a password, or a certificate. It may block.
func (s *Server) authenticate(ctx context.Context, nc net.Conn, p *packet.Connect) (edge.Identity, error) {
	if s.opts.Authenticator == nil {
		return edge.Identity{}, nil
	}
	c := edge.Credentials{Method: anonymousMethod, TLS: tlsState(nc)}
	switch certified := c.TLS != nil && len(c.TLS.VerifiedChains) > 0; {
	case len(p.Password) > 0, p.UserName != "" && !certified:
		c.SetPassword(p.UserName, p.Password)
	case certified:
		c.Method = "tls"
	}
	return s.opts.Authenticator.Authenticate(ctx, c)
}

const anonymousMethod = "none"

// tlsState returns the state of a TLS connection, or nil for a plain one.
func tlsState(nc net.Conn) *tls.ConnectionState {
	switch nc := nc.(type) {
	case *tls.Conn:
		return new(nc.ConnectionState())
	case interface{ TLSState() *tls.ConnectionState }:
		return nc.TLSState()
	}
	return nil
}

// SetACL replaces Options.ACL. It applies at once, also to messages that are already queued.
func (s *Server) SetACL(list *acl.List) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acl = list
}

// accessCache holds a role's permissions on the logs, as bits by log number. It is valid for one
// maintenance interval.
type accessCache struct {
	epoch            uint64 // Server.accessEpoch, which is never 0
	produce, consume uint32
}

func (sess *session) permissionsLocked() *accessCache {
	s := sess.srv
	if sess.access.epoch == s.accessEpoch {
		return &sess.access
	}
	sess.access = accessCache{epoch: s.accessEpoch}
	for _, l := range s.logs {
		if s.broker.Authorizer().AllowProduce(sess.role, "publish", l.name) == nil {
			sess.access.produce |= 1 << l.number
		}
		if s.broker.Authorizer().Allow(sess.role, "subscribe", l.name, catalog.Consume) == nil {
			sess.access.consume |= 1 << l.number
		}
	}
	return &sess.access
}

// mayReadLocked reports whether the session may receive messages with a topic name.
func (sess *session) mayReadLocked(name string) bool {
	s := sess.srv
	switch {
	case s.replayOnly: // a queued message is checked again when it is sent
		return true
	case s.acl != nil:
		return s.acl.CanRead(sess.client(), name)
	case !s.broker.Authorizer().Enabled():
		return true
	}
	l, _ := s.logFor(name)
	return sess.permissionsLocked().consume&(1<<l.number) != 0
}

// mayWriteLocked reports whether the session may publish with a topic name, which belongs to l.
func (sess *session) mayWriteLocked(l *messageLog, name string) bool {
	switch s := sess.srv; {
	case isReserved(name):
		return false
	case s.acl != nil:
		return s.acl.CanWrite(sess.client(), name)
	}
	return sess.permissionsLocked().produce&(1<<l.number) != 0
}

// maySubscribeLocked reports whether a filter can match anything that the session may read.
func (sess *session) maySubscribeLocked(pattern string) bool {
	s := sess.srv
	if s.acl != nil {
		return s.acl.CanSubscribe(sess.client(), pattern)
	}
	readable := sess.permissionsLocked().consume
	for i, m := range s.opts.Mappings {
		if readable&(1<<s.mappedLogs[i].number) != 0 && filter.Overlaps(m.Filter, pattern) {
			return true
		}
		if filter.Covers(m.Filter, pattern) {
			return false
		}
	}
	return readable&1 != 0
}

// isReserved reports whether only the broker may publish with a topic name. Mosquitto's bridges
// report their state below $SYS.
func isReserved(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return first == "$share" || first == "$SYS" && !filter.Match("$SYS/broker/connection/+/state", name)
}
