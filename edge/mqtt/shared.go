package mqtt

import "slices"

const (
	groupBytes = 300 + queueBytes // charged to each member
	// maxAssigned limits the messages of shared subscriptions that wait for one connection.
	maxAssigned = 16
)

// group is a shared subscription (section 4.8.2 of the standard). A QoS 1 message goes through the
// group's queue, so that another member gets it if the first one leaves without acknowledging it.
// A QoS 0 message goes directly to a connected member.
type group struct {
	srv     *Server
	id      uint64 // random; names its queue
	name    string // "$share/NAME/FILTER"
	members []*subscription
	turn    int    // index of the member to try first
	queue   *queue // nil until it is needed

	match  match
	maxQoS byte // of the members that match the current message
}

func (s *Server) joinGroupLocked(sub *subscription, id uint64) {
	g := s.groups[sub.key]
	if g == nil {
		g = &group{srv: s, id: id, name: sub.key}
		s.groups[sub.key] = g
	}
	sub.group, g.members = g, append(g.members, sub)
}

// leaveLocked removes a member, and deletes the group with its last one.
func (g *group) leaveLocked(sub *subscription) {
	g.members = slices.DeleteFunc(g.members, func(other *subscription) bool { return other == sub })
	if len(g.members) > 0 {
		g.unloadIfIdleLocked()
		return
	}
	if sess := sub.session; sess.persistent && sess.ended && g.queue != nil {
		g.queue.countDropLocked(dropSessionEnded, g.queue.backlog())
	}
	delete(g.srv.groups, g.name)
	g.srv.queues.deleteLocked(g.queue)
}

func (g *group) hasConnectedMember() bool {
	return slices.ContainsFunc(g.members, func(sub *subscription) bool { return sub.session.conn != nil })
}

// noteMatch records that a member may receive the message that is being routed.
func (g *group) noteMatch(sub *subscription, routing uint64) {
	if g.match.routing != routing {
		g.match, g.maxQoS = match{routing: routing, first: sub}, 0
	}
	g.maxQoS = max(g.maxQoS, sub.qos)
}

// pick returns the next connected member that accept allows, in turn, or nil.
func (g *group) pick(accept func(*session) bool) *subscription {
	for range g.members {
		g.turn %= len(g.members)
		sub := g.members[g.turn]
		g.turn++
		if sub.session.conn != nil && accept(sub.session) {
			return sub
		}
	}
	return nil
}

func (g *group) deliverLocked(m *message, src source) {
	if min(m.QoS, g.maxQoS) > 0 {
		if g.queue == nil {
			g.queue = g.srv.queues.createLocked(g.id, nil, g)
		}
		g.queue.appendLocked(delivery{msg: m, qos: 1}, src, 0)
		return
	}
	sub := g.pick(func(sess *session) bool { return !sess.queue.hasUnsent() && sess.mayReadLocked(m.Topic) })
	if sub == nil {
		sub = g.pick(func(sess *session) bool { return sess.mayReadLocked(m.Topic) })
	}
	if sub != nil {
		sub.session.deliverLocked(sub.deliveryOf(m), source{}, 0)
	}
}

// dispatchLocked assigns the queue's ready messages to members that have room for them.
func (g *group) dispatchLocked() {
	q := g.queue
	for q != nil && len(q.ready) > 0 {
		m := q.ready[0].msg
		sub := g.pick(func(sess *session) bool { return sess.conn.acceptsShared() && sess.mayReadLocked(m.Topic) })
		if sub == nil && slices.ContainsFunc(g.members, func(sub *subscription) bool { return sub.session.mayReadLocked(m.Topic) }) {
			break
		}
		sl := q.takeLocked()
		if sub == nil {
			q.countDropLocked(dropDenied, 1)
			q.abandonLocked(sl)
			continue
		}
		c := sub.session.conn
		sl.delivery, sl.conn = sub.deliveryOf(m), c
		c.assigned = append(c.assigned, sl)
		c.wakeWriterLocked()
	}
	q.scheduleLocked()
}

// acceptsShared reports whether the connection can take another message of a shared subscription.
func (c *conn) acceptsShared() bool {
	return c.mayDeliver() && len(c.assigned) < maxAssigned && len(c.assigned)+len(c.inflight) < c.currentWindow() &&
		(len(c.assigned) == 0 || c.assigned[len(c.assigned)-1].msg.size() < minShare)
}

// offerSharedLocked lets the session's shared subscriptions use the room that the connection has.
func (c *conn) offerSharedLocked() {
	if c.closed {
		return
	}
	for _, sub := range c.session.shared {
		sub.group.dispatchLocked()
	}
}

// returnSharedLocked gives the messages of a detached connection back to their groups.
func (c *conn) returnSharedLocked() {
	queues := map[*queue]struct{}{}
	for _, sl := range c.assigned {
		sl.unloadLocked(&c.srv.buffers)
		queues[sl.queue] = struct{}{}
	}
	for _, sl := range c.inflight {
		if sl.queue != nil && sl.queue.group != nil {
			queues[sl.queue] = struct{}{}
		}
	}
	for q := range queues {
		q.requeueLocked(c)
	}
	for _, sub := range c.session.shared {
		sub.group.unloadIfIdleLocked()
	}
}

// unloadIfIdleLocked frees the ready messages of a group that has no connected member.
func (g *group) unloadIfIdleLocked() {
	if q := g.queue; q != nil && len(q.ready) > 0 && !g.hasConnectedMember() {
		q.requeueLocked(nil)
	}
}
