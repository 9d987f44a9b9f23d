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
	s.relinkLocked()
}

// accessCache holds a role's permissions on the logs, as bits by log number. It is valid for one
// maintenance interval.
type accessCache struct {
	epoch            uint64 // Server.accessEpoch, which is never 0
	produce, consume uint32
	relinked         bool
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

// scopeLocked returns the scope of the session's feed for a filter. It is "" if the session may read all that
// the filter matches. Otherwise it is the same for the sessions that may read the same names.
func (sess *session) scopeLocked(pattern string) string {
	s := sess.srv
	switch {
	case s.acl != nil && s.acl.CanReadAll(sess.client(), pattern):
		return ""
	case s.acl != nil && s.acl.UsesClientID():
		return "client " + formatID(sess.id)
	case s.acl == nil && (!s.broker.Authorizer().Enabled() || sess.permissionsLocked().consume == 1<<len(s.logs)-1):
		return ""
	}
	return "role " + sess.role
}

// hasAccessOf reports whether two sessions certainly may read the same names.
func (sess *session) hasAccessOf(other *session) bool {
	list := sess.srv.acl
	return sess.role == other.role && sess.anonymous == other.anonymous && (list == nil || !list.UsesClientID())
}

// noteDeniedLocked stops the queueing of messages for which the session has lost its permission.
func (sess *session) noteDeniedLocked() {
	if access := sess.permissionsLocked(); !access.relinked {
		access.relinked = true
		sess.relinkLocked()
	}
}

// relinkLocked applies the current permissions to the links of all sessions.
func (s *Server) relinkLocked() {
	s.queues.cache = nil
	for _, sess := range s.sessions.byClientID {
		sess.relinkLocked()
	}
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
