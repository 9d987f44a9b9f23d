package kafka

// DescribeGroups 0-4, ListGroups 0-3 and DeleteGroups 0-1, and the later versions up to Kafka 2.8
// unadvertised. Deleting a group deletes its subscriptions on the topics that the client may consume.
//
// Deviation: after a restart, a group has no protocol type until a member joins it.

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/frontend/kafka/internal/group"
	"wayside/edge/memory"
)

// groupOperations is what a client that may use a group may do with it, as a bit set (KIP-430).
const groupOperations = 1<<kmsg.ACLOperationRead | 1<<kmsg.ACLOperationDelete | 1<<kmsg.ACLOperationDescribe

// describeGroups handles DescribeGroups. An unknown group is "Dead", and a repeated one is described once.
func (co *coordinator) describeGroups(
	ctx context.Context, c *client, req *kmsg.DescribeGroupsRequest,
) (kmsg.Response, memory.Lease) {
	resp := kmsg.NewPtrDescribeGroupsResponse()
	seen := map[string]bool{}
	size := int64(0)
	for _, name := range req.Groups {
		if seen[name] {
			continue
		}

		seen[name] = true
		d := kmsg.NewDescribeGroupsResponseGroup()
		d.Group = name
		err := co.useGroup(ctx, name, false, func(g *consumerGroup) error {
			v, err := co.viewOf(c, g)
			if err != nil {
				return err
			}

			co.update(g, func(time.Time) {
				d.State = v.members.first().State().String()
				d.ProtocolType = v.members.first().ProtocolType()
				for _, sub := range v.members {
					describeMembers(&d, sub)
				}

				size += v.members.Bytes()
			})

			return nil
		})
		if errors.Is(err, errNoSuchGroup) {
			d.State = "Dead"
			err = nil
		}

		d.ErrorCode = c.groupCode("describe group", name, err)
		if err == nil && req.IncludeAuthorizedOperations {
			d.AuthorizedOperations = groupOperations
		}

		resp.Groups = append(resp.Groups, d)
	}

	lease, err := c.leaseResponse(ctx, int(size))
	if err != nil {
		resp.Groups = nil // the connection is closing
	}

	return resp, lease
}

// describeMembers adds members to d. As in Kafka, only a stable group shows its protocol and assignments.
func describeMembers(d *kmsg.DescribeGroupsResponseGroup, g *group.Group) {
	for _, m := range g.Members() {
		member := kmsg.DescribeGroupsResponseGroupMember{MemberID: m.ID, ClientID: m.ClientID, ClientHost: "/" + m.Host}
		if g.State() == group.Stable {
			d.Protocol = g.Protocol()
			member.ProtocolMetadata = m.Metadata(g.Protocol())
			member.MemberAssignment = m.Assignment
		}

		d.Members = append(d.Members, member)
	}
}

// listGroups handles ListGroups. It leaves out the groups that the client may not use.
func (co *coordinator) listGroups(
	ctx context.Context, c *client, req *kmsg.ListGroupsRequest,
) (kmsg.Response, memory.Lease) {
	resp := kmsg.NewPtrListGroupsResponse()
	if err := co.awaitLoad(ctx); err != nil {
		resp.ErrorCode = errCoordinatorNotAvailable
		return resp, memory.Lease{}
	}

	size := 0
	co.each(func(g *consumerGroup) {
		v, err := co.viewOf(c, g)
		listed := kmsg.ListGroupsResponseGroup{Group: g.name}
		co.update(g, func(time.Time) {
			listed.ProtocolType = v.members.first().ProtocolType()
			listed.GroupState = v.members.first().State().String()
		})
		wanted := len(req.StatesFilter) == 0 || slices.ContainsFunc(req.StatesFilter, func(s string) bool {
			return strings.EqualFold(s, listed.GroupState)
		})
		if wanted && err == nil {
			resp.Groups = append(resp.Groups, listed)
			size += len(listed.Group) + len(listed.ProtocolType) + len(listed.GroupState)
		}
	})
	lease, err := c.leaseResponse(ctx, size)
	if err != nil {
		resp.Groups = nil
		resp.ErrorCode = errCoordinatorNotAvailable
	}

	return resp, lease
}

// deleteGroups handles DeleteGroups. It returns when the deletions are durable.
func (co *coordinator) deleteGroups(ctx context.Context, c *client, req *kmsg.DeleteGroupsRequest) kmsg.Response {
	resp := kmsg.NewPtrDeleteGroupsResponse()
	for _, name := range req.Groups {
		err := co.useGroup(ctx, name, false, func(g *consumerGroup) error {
			g.storeMu.Lock()
			defer g.storeMu.Unlock()

			v, err := co.viewOf(c, g)
			if err != nil {
				return err
			}

			released, err := co.delete(ctx, g, v)
			if err == nil {
				c.log.Info("deleted a Kafka group", "group", name, "unread_messages", released, "role", c.role)
			}

			return err
		})
		code := errGroupIDNotFound
		if !errors.Is(err, errNoSuchGroup) {
			code = c.groupCode("delete group", name, err)
		}

		resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: code})
	}

	return resp
}
