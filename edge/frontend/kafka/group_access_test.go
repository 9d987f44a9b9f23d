package kafka

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

func (c *testClient) heartbeatCode(group, member string, generation int32) errorCode {
	c.t.Helper()
	return call[*kmsg.HeartbeatResponse](c,
		&kmsg.HeartbeatRequest{Group: group, MemberID: member, Generation: generation}).ErrorCode
}

// serveRoles starts a server on which the roles owner and partner may consume the topic "bills", and the roles
// other and partner the topic "own".
func serveRoles(t *testing.T, opts ...option) *fixture {
	f := serve(t, append(opts, func(o *Options, bo *broker.Options) {
		o.Authenticator = passwordlessUsers{}
		bo.Authorize = true
		bo.Superusers = []string{"admin"}
	})...)
	consume := []catalog.Action{catalog.Consume}
	f.permit(f.createTopic("bills", 0).String(), catalog.Permissions{"owner": consume, "partner": consume})
	f.permit(f.createTopic("own", 0).String(), catalog.Permissions{"other": consume, "partner": consume})

	return f
}

func TestJoinWithoutATopicNeedsAPermissionOnTheNamespace(t *testing.T) {
	t.Parallel()
	f := serveRoles(t)
	otherType := joinRequest("g", "own")
	otherType.ProtocolType = "connect"
	requests := map[string]*kmsg.JoinGroupRequest{
		"no topics":       joinRequest("g"),
		"another type":    otherType,
		"an invalid name": joinRequest("g", "?"),
		"no tenant":       joinRequest("g", "a/b/c"),
	}

	for what, req := range requests {
		for _, role := range []string{"nobody", "other"} {
			wantEqual(t, role+" with "+what, call[*kmsg.JoinGroupResponse](f.loginAs(role), req).ErrorCode,
				errGroupAuthorizationFailed)
		}
	}

	wantEqual(t, "groups", len(f.server.groups.status()), 0)
	f.permit("public/default", catalog.Permissions{"reader": {catalog.Consume}})
	f.loginAs("reader").joinAlone("g")
}

func TestSubscriptionOnAnotherTopicDoesNotAffectAGroup(t *testing.T) {
	t.Parallel()
	f := serveRoles(t)
	own, _ := f.server.parseTopic("own")
	f.succeed(f.subscriptionsOf(own).Ensure(t.Context(), "kafka.billing"))
	f.restart()
	owner := f.loginAs("owner")
	wantEqual(t, "offset before a commit", owner.offsets("billing", "bills"), "bills/0=-1:")
	owner.commitOffset("billing", "bills", 0, "")
	wantEqual(t, "offsets", owner.offsets("billing"), "bills/0=0:")
	wantEqual(t, "delete", owner.deleteGroup("billing"), errNone)
	wantEqual(t, "the other subscription remains", f.subscriptionsOf(own).Has("kafka.billing"), true)
	owner.joinAlone("billing", "bills")
}

func TestRolesWithSeparateTopicsShareAGroupID(t *testing.T) {
	t.Parallel()

	for _, role := range []string{"owner", "admin"} {
		f := serveRoles(t, groupExpiry(1<<50))
		owner := f.loginAs(role)
		other := f.loginAs("other")
		owner.commitOffset("g", "bills", 0, "")
		other.commitOffset("g", "own", 0, "")
		wantEqual(t, "delete", other.deleteGroup("g"), errNone)
		f.server.groups.maintain(t.Context())
		wantEqual(t, "offsets", owner.offsets("g"), "bills/0=0:")

		squatter := other.joinAlone("g", "own")
		pending := joinRequest("g", "own")
		pending.Version = 4
		wantEqual(t, "pending member", call[*kmsg.JoinGroupResponse](other, pending).ErrorCode, errMemberIDRequired)
		owner.commitOffset("g", "bills", 0, "without membership")
		member := owner.joinAlone("g", "bills")
		described := call[*kmsg.DescribeGroupsResponse](other,
			&kmsg.DescribeGroupsRequest{Groups: []string{"g"}}).Groups[0]
		wantEqual(t, "members that other sees", fmt.Sprint(len(described.Members), described.Members[0].MemberID),
			fmt.Sprint(1, squatter))
		call[*kmsg.LeaveGroupResponse](other, &kmsg.LeaveGroupRequest{Group: "g", MemberID: squatter})
		wantEqual(t, "delete beside a member", other.deleteGroup("g"), errNone)
		wantEqual(t, "heartbeat", owner.heartbeatCode("g", member, 1), errNone)
		wantEqual(t, "offsets", owner.offsets("g"), "bills/0=0:without membership")
	}
}

func TestTopicHasOneRebalancePerGroup(t *testing.T) {
	t.Parallel()
	f := serveRoles(t)
	owner := f.loginAs("owner")
	partner := f.loginAs("partner")
	member := owner.joinAlone("g", "bills")
	wantEqual(t, "with a topic that the member may not consume",
		call[*kmsg.JoinGroupResponse](partner, joinRequest("g", "bills", "own")).ErrorCode, errGroupAuthorizationFailed)
	wantEqual(t, "commit without membership",
		partner.commitCode(commitRequest("g", "bills", 0, "")), errUnknownMemberID)

	moving := joinRequest("g", "bills")
	moving.MemberID = partner.joinAlone("g", "own")
	wantEqual(t, "change of topics", call[*kmsg.JoinGroupResponse](partner, moving).ErrorCode, errUnknownMemberID)
	wantEqual(t, "heartbeat", owner.heartbeatCode("g", member, 1), errNone)
	partner.send(joinRequest("g", "bills"))
	f.eventually("a common rebalance", func() bool {
		return owner.heartbeatCode("g", member, 1) == errRebalanceInProgress
	})
}

func TestMemberOfADeletedUserIsRemoved(t *testing.T) {
	t.Parallel()
	var deleted atomic.Bool
	f := serveRoles(t, func(o *Options, _ *broker.Options) {
		o.DeletedUsers = func() edge.DeletedUsers {
			return func(role, _, _ string) bool { return role == "partner" && deleted.Load() }
		}
	})
	f.loginAs("partner").joinAlone("g", "bills")
	deleted.Store(true)
	f.loginAs("owner").joinAlone("g", "bills")
}

func TestMemberIDReservesItsSubgroup(t *testing.T) {
	t.Parallel()
	f := serveRoles(t)
	admin := f.loginAs("admin")
	first := joinRequest("g", "bills")
	second := joinRequest("g", "own")
	first.Version = 4
	second.Version = 4
	first.MemberID = call[*kmsg.JoinGroupResponse](admin, first).MemberID
	wantEqual(t, "other", call[*kmsg.JoinGroupResponse](f.loginAs("other"), second).ErrorCode, errMemberIDRequired)
	wantEqual(t, "join with the ID", call[*kmsg.JoinGroupResponse](admin, first).ErrorCode, errNone)
}
