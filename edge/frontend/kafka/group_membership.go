package kafka

// FindCoordinator 0-3, JoinGroup 0-4, SyncGroup 0-2, Heartbeat 0-2 and LeaveGroup 0-2, and the later
// versions up to Kafka 2.8 unadvertised. Package group has the protocol.
//
// Deviations: a join with a group instance ID (static membership) gets UNSUPPORTED_VERSION. Groups
// have no permissions of their own; see group_access.go.

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/frontend/kafka/internal/group"
	"wayside/edge/memory"
)

const (
	// consumerProtocol is the protocol type of consumers, whose metadata names their topics.
	consumerProtocol = "consumer"
	// maxMemberIDPrefix limits the part of a member ID that repeats the client ID, in bytes.
	maxMemberIDPrefix = 128
	// rebalancePoll is how often a waiting request applies its group's timeouts.
	rebalancePoll = 250 * time.Millisecond
)

var errStaticMember = errors.New(
	"static membership is not supported; remove group.instance.id from the client's configuration")

// groupCode returns the code for an error that concerns a whole group, and records a refusal unless
// the error is a normal part of the protocol.
func (c *client) groupCode(operation, name string, err error) errorCode {
	var code errorCode
	switch is := func(target error) bool { return errors.Is(err, target) }; {
	case err == nil:
		return errNone
	case is(group.ErrRebalancing):
		return errRebalanceInProgress
	case is(group.ErrMemberIDRequired):
		return errMemberIDRequired
	case is(group.ErrIllegalGeneration):
		return errIllegalGeneration
	case is(group.ErrUnknownMember), is(errNoSuchGroup):
		return errUnknownMemberID
	case is(errGroupInUse), is(edge.ErrTopicInUse):
		return errNonEmptyGroup
	case is(errGroupDeleting), is(context.Canceled):
		return errCoordinatorNotAvailable
	case is(errGroupName):
		code = errInvalidGroupID
		name = ""
	case is(errStaticMember):
		code = errUnsupportedVersion
	case is(group.ErrSessionTimeout):
		code = errInvalidSessionTimeout
	case is(group.ErrInconsistentProtocol):
		code = errInconsistentGroupProtocol
	case is(group.ErrFull):
		code = errGroupMaxSizeReached
	case is(errTooManyGroups):
		code = errPolicyViolation
	case is(edge.ErrUnauthorized):
		code = errGroupAuthorizationFailed
	default: // storage and memory; clients retry after this code
		code = errCoordinatorNotAvailable
	}

	if codeOf(err) == errUnknownServerError {
		err = fmt.Errorf("%w: %w", edge.ErrBadRequest, err)
	}

	c.refuse(operation, "", fmt.Errorf("group %q: %w", name, err))

	return code
}

// useGroup acquires a group and calls f, which must check the client's permissions.
func (co *coordinator) useGroup(ctx context.Context, name string, create bool, f func(*consumerGroup) error) error {
	g, err := co.acquire(ctx, name, create)
	if err != nil {
		return err
	}
	defer co.release(g)

	return f(g)
}

// useSubgroup is like useGroup for the subgroup of a member, if the client may use that.
func (co *coordinator) useSubgroup(
	ctx context.Context, c *client, name, memberID string, f func(*consumerGroup, *group.Group) error,
) error {
	return co.useGroup(ctx, name, false, func(g *consumerGroup) error {
		sub, err := co.subgroupOf(c, g, co.rosters(g), memberID)
		if err != nil {
			return err
		}

		return f(g, sub)
	})
}

// subscribedTopics returns the distinct valid topics in the metadata of consumers. Every version of
// Kafka's ConsumerProtocolSubscription begins with a 16-bit version and the array of topics.
func (s *Server) subscribedTopics(protocols []group.Protocol) (names []edge.TopicName) {
	seen := map[string]bool{}
	for _, p := range protocols {
		if len(p.Metadata) < 6 {
			continue
		}

		count := int32(binary.BigEndian.Uint32(p.Metadata[2:]))
		rest := p.Metadata[6:]
		for ; count > 0 && len(rest) >= 2; count-- {
			end := min(2+int(binary.BigEndian.Uint16(rest)), len(rest))
			topic := rest[2:end]
			rest = rest[end:]
			if seen[string(topic)] {
				continue
			}

			seen[string(topic)] = true
			if name, err := s.parseTopic(string(topic)); err == nil {
				names = append(names, name)
			}
		}
	}

	return names
}

// awaitReply waits for a reply of the state machine, and applies the group's timeouts meanwhile. If
// ctx ends, the member remains in the group until its session expires, as in Kafka.
func awaitReply[T any](ctx context.Context, co *coordinator, g *consumerGroup, replies <-chan T) (reply T, err error) {
	tick := time.NewTicker(rebalancePoll)
	defer tick.Stop()

	for {
		select {
		case reply = <-replies:
			return reply, nil
		case <-tick.C:
			co.update(g, func(time.Time) {})
		case <-ctx.Done():
			return reply, ctx.Err()
		}
	}
}

// findCoordinator handles FindCoordinator.
func (co *coordinator) findCoordinator(_ context.Context, c *client, req *kmsg.FindCoordinatorRequest) kmsg.Response {
	const groupKey, transactionKey = 0, 1
	resp := kmsg.NewPtrFindCoordinatorResponse()
	resp.NodeID = -1
	resp.Port = -1
	switch req.CoordinatorType {
	case groupKey:
		resp.NodeID = nodeID
		resp.Host, resp.Port = c.advertised()
	case transactionKey:
		resp.ErrorCode = errTransactionalIDAuthorizationFailed
		resp.ErrorMessage = new("transactions are not supported")
		c.refuse("transaction", "",
			fmt.Errorf("%w: transactions are not supported; remove transactional.id from the client's configuration",
				edge.ErrNotAllowed))
	default:
		resp.ErrorCode = errInvalidRequest
	}

	return resp
}

// joinGroup handles JoinGroup. It returns when the first phase of the rebalance has ended.
func (co *coordinator) joinGroup(
	ctx context.Context, c *client, req *kmsg.JoinGroupRequest,
) (kmsg.Response, memory.Lease) {
	result := group.JoinResult{MemberID: req.MemberID}
	r := c.newJoinRequest(req)
	joiner := claim{memberID: r.MemberID, role: c.role, topics: co.srv.claimedTopics(r.ProtocolType, r.Protocols)}
	err := co.srv.authorizeTopics(c.role, req.Group, joiner.topics...)
	if req.InstanceID != nil && *req.InstanceID != "" {
		err = errStaticMember
	}

	if err == nil {
		err = co.useGroup(ctx, req.Group, req.MemberID == "", func(g *consumerGroup) error {
			replies, err := co.startJoin(c, g, joiner, r)
			if err != nil {
				return err
			}

			co.markSubscribed(g) // the member may leave before the next maintenance
			if result, err = awaitReply(ctx, co, g, replies); err != nil {
				return err
			}

			return result.Err
		})
	}

	resp := kmsg.NewPtrJoinGroupResponse()
	resp.MemberID = result.MemberID
	resp.Generation = -1
	resp.Protocol = new("")
	var lease memory.Lease
	if err == nil {
		size := 0
		for _, m := range result.Members {
			metadata := m.Metadata(result.Protocol)
			resp.Members = append(resp.Members,
				kmsg.JoinGroupResponseMember{MemberID: m.ID, ProtocolMetadata: metadata})
			size += len(m.ID) + len(metadata)
		}

		lease, err = c.leaseResponse(ctx, size)
	}

	resp.ErrorCode = c.groupCode("join group", req.Group, err)
	if err != nil {
		resp.Members = nil
		return resp, lease
	}

	resp.Generation = result.Generation
	resp.LeaderID = result.Leader
	resp.ProtocolType = &req.ProtocolType
	resp.Protocol = &result.Protocol

	return resp, lease
}

func (c *client) newJoinRequest(req *kmsg.JoinGroupRequest) group.JoinRequest {
	r := group.JoinRequest{
		MemberID: req.MemberID,
		NewID: strings.ToValidUTF8(c.clientID[:min(len(c.clientID), maxMemberIDPrefix)], "") + "-" +
			strings.ToLower(rand.Text()), // the log would mask capitals as a password
		RequireID:      req.Version >= 4,
		ClientID:       c.clientID,
		Host:           c.host,
		Role:           c.role,
		Method:         c.method,
		ProtocolType:   req.ProtocolType,
		SessionTimeout: time.Duration(req.SessionTimeoutMillis) * time.Millisecond,
	}
	if req.Version >= 1 {
		r.RebalanceTimeout = time.Duration(req.RebalanceTimeoutMillis) * time.Millisecond
	}

	for _, p := range req.Protocols {
		r.Protocols = append(r.Protocols, group.Protocol{Name: p.Name, Metadata: p.Metadata})
	}

	return r
}

// startJoin selects the member's subgroup, reserves its memory, and passes r to the state machine.
func (co *coordinator) startJoin(
	c *client, g *consumerGroup, joiner claim, r group.JoinRequest,
) (<-chan group.JoinResult, error) {
	g.joinMu.Lock()
	defer g.joinMu.Unlock()

	sub, err := co.place(g, joiner)
	if err != nil {
		return nil, err
	}

	var growth int64
	co.update(g, func(time.Time) { growth = sub.Growth(&r) })
	room, err := co.reserve(g, c.holder.Owner(), growth)
	if err != nil {
		return nil, err
	}
	defer room.Release()

	replies := make(chan group.JoinResult, 1)
	co.update(g, func(now time.Time) {
		if g.deleting {
			err = errGroupDeleting
			return
		}

		if !slices.Contains(g.members, sub) {
			g.members = append(g.members, sub)
		}

		sub.Join(now, r, func(result group.JoinResult) { replies <- result })
	})

	return replies, err
}

// syncGroup handles SyncGroup. It returns when the leader has sent the assignments.
func (co *coordinator) syncGroup(
	ctx context.Context, c *client, req *kmsg.SyncGroupRequest,
) (kmsg.Response, memory.Lease) {
	resp := kmsg.NewPtrSyncGroupResponse()
	var lease memory.Lease
	err := co.useSubgroup(ctx, c, req.Group, req.MemberID, func(g *consumerGroup, sub *group.Group) error {
		assignments := map[string][]byte{}
		size := 0
		for _, a := range req.GroupAssignment {
			assignments[a.MemberID] = a.MemberAssignment
			size += len(a.MemberAssignment)
		}

		room, err := co.reserve(g, c.holder.Owner(), int64(size))
		if err != nil {
			return err
		}

		replies := make(chan group.SyncResult, 1)
		co.update(g, func(now time.Time) {
			resp.ProtocolType = new(sub.ProtocolType())
			resp.Protocol = new(sub.Protocol())
			sub.Sync(now, req.MemberID, req.Generation, assignments, func(result group.SyncResult) {
				replies <- result
			})
		})
		room.Release()
		result, err := awaitReply(ctx, co, g, replies)
		if err = cmp.Or(err, result.Err); err != nil {
			return err
		}

		if lease, err = c.leaseResponse(ctx, len(result.Assignment)); err == nil {
			resp.MemberAssignment = result.Assignment
		}

		return err
	})
	resp.ErrorCode = c.groupCode("sync group", req.Group, err)

	return resp, lease
}

// heartbeat handles Heartbeat.
func (co *coordinator) heartbeat(ctx context.Context, c *client, req *kmsg.HeartbeatRequest) kmsg.Response {
	resp := kmsg.NewPtrHeartbeatResponse()
	resp.ErrorCode = c.groupCode("heartbeat", req.Group,
		co.useSubgroup(ctx, c, req.Group, req.MemberID, func(g *consumerGroup, sub *group.Group) (err error) {
			co.update(g, func(now time.Time) { err = sub.Heartbeat(now, req.MemberID, req.Generation) })
			return err
		}))

	return resp
}

// leaveGroup handles LeaveGroup. From version 3 it removes several members, each with its own code.
func (co *coordinator) leaveGroup(ctx context.Context, c *client, req *kmsg.LeaveGroupRequest) kmsg.Response {
	resp := kmsg.NewPtrLeaveGroupResponse()
	resp.ErrorCode = c.groupCode("leave group", req.Group,
		co.useGroup(ctx, req.Group, false, func(g *consumerGroup) error {
			rosters := co.rosters(g)
			leave := func(id string) error {
				sub, err := co.subgroupOf(c, g, rosters, id)
				if err == nil {
					co.update(g, func(now time.Time) { err = sub.Leave(now, id) })
				}

				return err
			}
			if req.Version < 3 {
				return leave(req.MemberID)
			}

			for _, m := range req.Members {
				code := c.groupCode("leave group", req.Group, leave(m.MemberID))
				resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{
					MemberID:   m.MemberID,
					InstanceID: m.InstanceID,
					ErrorCode:  code,
				})
			}

			return nil
		}))

	return resp
}
