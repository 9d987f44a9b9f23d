package mqtt

import (
	"cmp"
	"slices"

	"wayside/edge/mqtt/filter"
)

// logFor returns the log of a topic name, and whether it stores QoS 0 messages.
func (s *Server) logFor(name string) (l *messageLog, storeQoS0 bool) {
	for i, m := range s.opts.Mappings {
		if filter.Match(m.Filter, name) {
			return s.mappedLogs[i], m.StoreQoS0
		}
	}
	return s.logs[0], true
}

// routeLocked updates the retained message of m's topic and delivers m to the matching connected
// sessions and to the queues.
// If a retained scan is in progress, it may release s.mu to read the disk.
func (s *Server) routeLocked(m *message, src source) {
	previous := s.retained.previousLocked(m.Topic)
	matches := s.subscriptions.AppendMatches(s.matches[:0], m.Topic)
	s.routings++
	// The first pass finds the matches of each session and group, and the second one delivers.
	var overlapping []*subscription
	for _, sub := range matches {
		if sub.scan != nil {
			sub.scan.precedeLocked(m, previous)
		}
		switch sess := sub.session; {
		case !sub.acceptsLocked(m, src):
		case sub.group != nil:
			sub.group.noteMatch(sub, s.routings)
		case sess.match.routing != s.routings:
			sess.match = match{routing: s.routings, first: sub}
		default:
			if !sess.match.several {
				sess.match.several, overlapping = true, append(overlapping, sess.match.first)
			}
			overlapping = append(overlapping, sub)
		}
	}
	for _, sub := range matches {
		switch sess := sub.session; {
		case sub.group != nil && sub.group.match.first == sub:
			sub.group.match.first = nil
			sub.group.deliverLocked(m)
		case sess.match.first == sub:
			sess.match.first = nil
			if !sess.match.several {
				sess.deliverLocked(sub.deliveryOf(m))
			}
		}
	}
	deliverOverlappingLocked(overlapping, m)
	s.queues.flushOverflowLocked(m)
	if m.QoS > 0 {
		s.queues.routeLocked(m, src)
	}
	clear(matches)
	s.matches = matches
	if m.Retain {
		s.retained.storeLocked(m)
	}
}

// acceptsLocked reports whether a message that matches the subscription's filter is delivered for it.
func (sub *subscription) acceptsLocked(m *message, src source) bool {
	switch {
	case sub.noLocal && m.sender == sub.session.clientID: // MQTT-3.8.3-3
		return false
	case src.isReplay() && sub.since.covers(src.router.log, src.position): // it precedes the subscription
		return false
	}
	return sub.session.mayReadLocked(m.Topic)
}

// match is the scratch state of a session or group while one message is routed.
type match struct {
	routing uint64 // the value of Server.routings that it belongs to
	first   *subscription
	several bool
}

// deliverOverlappingLocked delivers m to sessions with several matching subscriptions: one copy at the
// highest QoS (MQTT-3.3.4-2) for each Subscription Identifier. Some clients, such as Node-RED, ignore
// a PUBLISH with several identifiers.
func deliverOverlappingLocked(subs []*subscription, m *message) {
	slices.SortFunc(subs, func(a, b *subscription) int {
		return cmp.Or(cmp.Compare(a.session.id, b.session.id), cmp.Compare(a.id, b.id))
	})
	for i := 0; i < len(subs); {
		first := subs[i]
		d := first.deliveryOf(m)
		for i++; i < len(subs) && subs[i].session == first.session && subs[i].id == first.id; i++ {
			other := subs[i].deliveryOf(m)
			d.qos, d.retain = max(d.qos, other.qos), d.retain || other.retain
		}
		first.session.deliverLocked(d)
	}
}
