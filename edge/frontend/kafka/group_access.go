package kafka

// Groups have no permissions of their own, and all roles share the group IDs. So that no role can occupy an ID
// or disturb the group of another, permissions on topics divide a group:
//
//   - A role sees and changes only the offsets on topics that it may consume.
//   - Members share a rebalance only if each may consume the topics of all others. Otherwise they form separate
//     subgroups, which never have a topic in common.
//
// Without authentication, or with one role, a group has one subgroup.

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/kafka/internal/group"
)

// subgroups is the membership of a group. Only the first subgroup can stay vacant.
type subgroups []*group.Group

// Advance applies the timeouts that have passed.
func (s *subgroups) Advance(now time.Time) {
	for _, sub := range *s {
		sub.Advance(now)
	}

	if len(*s) > 1 {
		*s = slices.DeleteFunc(*s, (*group.Group).Vacant)
	}
}

// Vacant reports whether there are no members, and none is expected.
func (s subgroups) Vacant() bool {
	return !slices.ContainsFunc(s, func(sub *group.Group) bool { return !sub.Vacant() })
}

// Bytes estimates the memory of the subgroups beyond groupBytes.
func (s subgroups) Bytes() int64 {
	n := int64(max(len(s)-1, 0)) * groupBytes
	for _, sub := range s {
		n += sub.Bytes()
	}

	return n
}

// first returns the subgroup whose state stands for all of them.
func (s subgroups) first() *group.Group {
	if len(s) == 0 {
		return new(group.Group)
	}

	return s[0]
}

// claim is what a member, or a client that wants to become one, consumes.
type claim struct {
	memberID, role, method string
	topics                 []edge.TopicName
}

// roster is a snapshot of the claims in a subgroup.
type roster struct {
	sub    *group.Group // guarded by coordinator.mu
	claims []claim
}

func (r roster) has(match func(claim) bool) bool { return slices.ContainsFunc(r.claims, match) }

func (r roster) hasMember(id string) bool {
	return r.has(func(c claim) bool { return c.memberID == id })
}

func (r roster) hasRole(role string) bool { return r.has(func(c claim) bool { return c.role == role }) }

// wantsAny reports whether a member consumes one of the topics, or their partitioned topics.
func (r roster) wantsAny(topics []edge.TopicName) bool {
	set := make(map[edge.TopicName]bool, len(topics))
	for _, name := range topics {
		base, _ := name.Partition()
		set[base] = name.Local != ""
	}

	return r.has(func(c claim) bool {
		return slices.ContainsFunc(c.topics, func(name edge.TopicName) bool { return set[name] })
	})
}

// rosters returns the claims of a group's subgroups. Without authorization they have no topics.
func (co *coordinator) rosters(g *consumerGroup) (all []roster) {
	var members [][]group.Member
	co.update(g, func(time.Time) {
		for _, sub := range g.members {
			all = append(all, roster{sub: sub})
			members = append(members, append(sub.Members(), sub.Pending()...))
		}
	})

	for i := range all { // the lock is not held, because the metadata can be large
		for _, m := range members[i] {
			all[i].claims = append(all[i].claims, claim{
				m.ID, m.Role, m.Method, co.srv.claimedTopics(m.ProtocolType, m.Protocols),
			})
		}
	}

	return all
}

// claimedTopics returns the topics that a member must be permitted to consume. A member that names none, such as
// one whose pattern has no match yet, claims Options.Namespace as a topic without a name.
func (s *Server) claimedTopics(protocolType string, protocols []group.Protocol) (names []edge.TopicName) {
	if !s.broker.Authorizer().Enabled() {
		return nil
	}

	if protocolType == consumerProtocol {
		names = slices.DeleteFunc(s.subscribedTopics(protocols), func(name edge.TopicName) bool {
			_, exists := s.broker.Catalog().Tenant(name.Tenant)
			return !exists
		})
	}

	if len(names) == 0 {
		names = []edge.TopicName{{Domain: edge.Persistent, Tenant: s.tenant, Namespace: s.namespace}}
	}

	return names
}

// authorizeTopics returns an error that wraps edge.ErrUnauthorized unless role may consume the topics with the
// subscription of a group.
func (s *Server) authorizeTopics(role, groupName string, names ...edge.TopicName) error {
	for _, name := range names {
		switch {
		case s.broker.Authorizer().AllowConsume(role, name, subscriptionOf(groupName)) == nil:
		case name.Local == "":
			return edge.WithHint(edge.ErrUnauthorized,
				"role %q names no topic, and may not consume namespace %s; see wayside permissions list",
				role, name.NamespaceName())
		default:
			return edge.WithHint(edge.ErrUnauthorized,
				"role %q may not consume the group's topic %s; see wayside permissions list, or use another group",
				role, name)
		}
	}

	return nil
}

// authorizeRoster is like authorizeTopics for the topics of all members of a subgroup.
func (s *Server) authorizeRoster(role, groupName string, r roster) error {
	for _, c := range r.claims {
		if err := s.authorizeTopics(role, groupName, c.topics...); err != nil {
			return err
		}
	}

	return nil
}

// checkSharing returns an error unless the client and the members of a subgroup may consume each other's topics.
func (s *Server) checkSharing(groupName string, joiner claim, r roster) error {
	checked := map[string]bool{joiner.role: true}
	for _, c := range r.claims {
		if checked[c.role] {
			continue
		}

		checked[c.role] = true
		if err := s.authorizeTopics(c.role, groupName, joiner.topics...); err != nil {
			return err
		}
	}

	return s.authorizeRoster(joiner.role, groupName, r)
}

// place returns the subgroup for a client that joins, which may be a new one. A member that no longer fits into
// its subgroup leaves it, and gets group.ErrUnknownMember so that it joins anew. g.joinMu is held.
func (co *coordinator) place(g *consumerGroup, joiner claim) (*group.Group, error) {
	var own, wanting, fitting *group.Group
	for _, r := range co.dropRevoked(g) {
		isOwn := r.hasMember(joiner.memberID)
		r.claims = slices.DeleteFunc(r.claims, func(c claim) bool { return c.memberID == joiner.memberID })
		err := co.srv.checkSharing(g.name, joiner, r)
		if r.wantsAny(joiner.topics) {
			if err == nil && wanting != nil {
				err = edge.WithHint(edge.ErrUnauthorized,
					"the topics are read by roles that may not consume each other's topics; use another group")
			}

			if err != nil {
				return nil, err
			}

			wanting = r.sub
		}

		if isOwn {
			own = r.sub
		}

		if err == nil && (isOwn || fitting == nil) {
			fitting = r.sub
		}
	}

	sub := cmp.Or(wanting, fitting, new(group.Group))
	if own != nil && own != sub {
		co.update(g, func(now time.Time) { _ = own.Leave(now, joiner.memberID) }) // it may have timed out
		return nil, group.ErrUnknownMember
	}

	return sub, nil
}

// dropRevoked removes the members whose user was deleted or may no longer consume its topics, so that others get
// their partitions. It returns the rosters of the remaining members.
func (co *coordinator) dropRevoked(g *consumerGroup) []roster {
	s := co.srv
	var isDeleted edge.DeletedUsers
	all := co.rosters(g)
	if s.opts.DeletedUsers != nil && len(all) > 0 {
		isDeleted = s.opts.DeletedUsers()
	}

	for i := range all {
		r := &all[i]
		r.claims = slices.DeleteFunc(r.claims, func(c claim) bool {
			err := s.authorizeTopics(c.role, g.name, c.topics...)
			if isDeleted != nil && isDeleted(c.role, c.method, "") {
				err = fmt.Errorf("user %q was deleted", c.role)
			}

			if err != nil {
				co.update(g, func(now time.Time) { _ = r.sub.Leave(now, c.memberID) }) // it may have timed out
				s.logLimiter.WarnObject("", "removed a member from a Kafka group", g.name, "group", g.name, "member",
					c.memberID, "err", err)
			}

			return err != nil
		})
	}

	return all
}

// subgroupOf returns the subgroup of a member, if the client may consume its topics.
func (co *coordinator) subgroupOf(
	c *client, g *consumerGroup, rosters []roster, memberID string,
) (*group.Group, error) {
	for _, r := range rosters {
		if r.hasMember(memberID) {
			return r.sub, co.srv.authorizeRoster(c.role, g.name, r)
		}
	}

	return nil, group.ErrUnknownMember
}

// checkCommit returns an error if the client may not commit offsets on the topics. A client without membership
// must wait for the members of its role, and for those that consume one of the topics.
func (co *coordinator) checkCommit(
	c *client, g *consumerGroup, memberID string, generation int32, topics []edge.TopicName,
) (err error) {
	if generation >= 0 {
		err = group.ErrUnknownMember
	}

	for _, r := range co.rosters(g) {
		concerned := r.hasMember(memberID) || (generation < 0 && (r.hasRole(c.role) || r.wantsAny(topics)))
		if !concerned {
			continue
		}

		co.update(g, func(now time.Time) { err = r.sub.CheckCommit(now, memberID, generation) })
		if err != nil {
			break
		}
	}

	return err
}

// groupView is the part of a group that a client may use.
type groupView struct {
	members subgroups        // guarded by coordinator.mu
	topics  []edge.TopicName // those with offsets, sorted by name
	hidden  []roster         // the other subgroups
}

// viewOf returns the client's part of a group. The error wraps edge.ErrUnauthorized if the group is in use, but
// only on topics that the client may not consume.
func (co *coordinator) viewOf(c *client, g *consumerGroup) (v groupView, err error) {
	inUse := false
	for _, r := range co.rosters(g) {
		denial := co.srv.authorizeRoster(c.role, g.name, r)
		if denial != nil {
			v.hidden = append(v.hidden, r)
			err = denial
			continue
		}

		v.members = append(v.members, r.sub)
		inUse = inUse || len(r.claims) > 0
	}

	for _, name := range co.topics(g) {
		if denial := co.srv.authorizeTopics(c.role, g.name, name); denial != nil {
			err = denial
			continue
		}

		v.topics = append(v.topics, name)
		inUse = true
	}

	if inUse {
		err = nil
	}

	return v, err
}
