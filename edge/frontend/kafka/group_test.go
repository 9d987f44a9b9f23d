package kafka

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/kafka/internal/group"
	"wayside/edge/topic"
)

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// fillPartition stores batches of ten records. Each value is its offset.
func (f *fixture) fillPartition(topic string, partition int32, from, batches int) {
	f.t.Helper()
	c := f.dial()
	defer c.Close()

	for i := range batches {
		batch := kmsg.RecordBatch{
			Magic:           2,
			LastOffsetDelta: 9,
			NumRecords:      10,
			ProducerID:      -1,
			ProducerEpoch:   -1,
			FirstSequence:   -1,
		}
		for j := range 10 {
			r := kmsg.Record{OffsetDelta: int32(j), Value: fmt.Append(nil, from+10*i+j)}
			r.Length = int32(len(r.AppendTo(nil)) - 1)
			batch.Records = r.AppendTo(batch.Records)
		}

		const lengthEnd, crcEnd = 12, 21
		data := batch.AppendTo(nil)
		batch.Length = int32(len(data) - lengthEnd)
		batch.CRC = int32(crc32.Checksum(data[crcEnd:], crc32.MakeTable(crc32.Castagnoli)))
		resp := call[*kmsg.ProduceResponse](c, &kmsg.ProduceRequest{
			Version:       7,
			Acks:          -1,
			TimeoutMillis: 30_000,
			Topics: []kmsg.ProduceRequestTopic{
				{
					Topic: topic,
					Partitions: []kmsg.ProduceRequestTopicPartition{
						{Partition: partition, Records: batch.AppendTo(nil)},
					},
				},
			},
		})
		if code := resp.Topics[0].Partitions[0].ErrorCode; code != errNone {
			f.t.Fatalf("produce: error code %d", code)
		}
	}
}

func (f *fixture) subscriptionsOf(name edge.TopicName) *topic.SubscriptionSet {
	f.t.Helper()
	t, err := f.broker.Open(f.t.Context(), name, false)
	if err != nil {
		f.t.Fatal(err)
	}

	return t.Subscriptions()
}

// groupStatus returns the zero value if the group is not listed.
func (f *fixture) groupStatus(name string) api.Group {
	for _, g := range f.server.Status().Groups {
		if g.Name == name {
			return g
		}
	}

	return api.Group{}
}

// commitRequest commits on partition 0 without membership.
func commitRequest(group, topic string, offset int64, metadata string) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{Version: 6, Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, Metadata: &metadata}}},
	}}
}

func (c *testClient) commitCode(req *kmsg.OffsetCommitRequest) errorCode {
	c.t.Helper()
	return call[*kmsg.OffsetCommitResponse](c, req).Topics[0].Partitions[0].ErrorCode
}

func (c *testClient) commitOffset(group, topic string, offset int64, metadata string) {
	c.t.Helper()
	if code := c.commitCode(commitRequest(group, topic, offset, metadata)); code != errNone {
		c.t.Fatalf("commit offset %d: error code %d", offset, code)
	}
}

// offsets returns the offsets of partition 0 of the topics, or all, as "topic/partition=offset:metadata".
func (c *testClient) offsets(group string, topics ...string) string {
	c.t.Helper()
	req := &kmsg.OffsetFetchRequest{Version: 7, Group: group}
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: []int32{0}})
	}

	return formatOffsets(call[*kmsg.OffsetFetchResponse](c, req))
}

func formatOffsets(resp *kmsg.OffsetFetchResponse) string {
	if resp.ErrorCode != errNone {
		return fmt.Sprint("error ", resp.ErrorCode)
	}

	var list []string
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != errNone {
				return fmt.Sprint("error ", p.ErrorCode)
			}

			list = append(list, fmt.Sprintf("%s/%d=%d:%s", t.Topic, p.Partition, p.Offset, *p.Metadata))
		}
	}

	return strings.Join(list, " ")
}

// joinRequest is a new consumer's request, in a version that needs no member ID.
func joinRequest(group string, topics ...string) *kmsg.JoinGroupRequest {
	metadata := kmsg.ConsumerMemberMetadata{Topics: topics}

	return &kmsg.JoinGroupRequest{
		Version:                3,
		Group:                  group,
		SessionTimeoutMillis:   600_000,
		RebalanceTimeoutMillis: 600_000,
		ProtocolType:           "consumer",
		Protocols:              []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: metadata.AppendTo(nil)}},
	}
}

// joinAlone makes the client the only member of a stable group, and returns its member ID.
func (c *testClient) joinAlone(group string, topics ...string) string {
	c.t.Helper()
	joined := call[*kmsg.JoinGroupResponse](c, joinRequest(group, topics...))
	synced := call[*kmsg.SyncGroupResponse](c, &kmsg.SyncGroupRequest{
		Group: group, Generation: joined.Generation, MemberID: joined.MemberID,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{
			{MemberID: joined.MemberID, MemberAssignment: []byte("all")},
		},
	})
	if joined.ErrorCode != errNone || string(synced.MemberAssignment) != "all" {
		c.t.Fatalf("got %+v and %+v", joined, synced)
	}

	return joined.MemberID
}

func (c *testClient) deleteGroup(group string) errorCode {
	c.t.Helper()
	return call[*kmsg.DeleteGroupsResponse](c, &kmsg.DeleteGroupsRequest{Groups: []string{group}}).Groups[0].ErrorCode
}

func (c *testClient) groupNames() (names []string) {
	c.t.Helper()

	for _, g := range call[*kmsg.ListGroupsResponse](c, &kmsg.ListGroupsRequest{}).Groups {
		names = append(names, g.Group)
	}

	return names
}

func groupExpiry(d time.Duration) option {
	return func(o *Options, _ *broker.Options) { o.GroupExpiry = d }
}

func TestOffsetsAreExactAndSurviveRestarts(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	f.fillPartition("t", 0, 0, 3)
	wantEqual(t, "before any commit", f.dial().offsets("g", "t", "missing", "t"), "t/0=-1: missing/0=-1:")

	for _, tc := range []struct{ offset, backlog int64 }{{15, 20}, {20, 10}, {30, 0}, {3, 30}, {1000, 0}, {0, 30}} {
		metadata := fmt.Sprint("at ", tc.offset, " \xff")
		f.dial().commitOffset("g", "t", tc.offset, metadata)
		f.restart()
		wantEqual(t, "all offsets", f.dial().offsets("g"), fmt.Sprintf("t/0=%d:%s", tc.offset, metadata))
		wantEqual(t, "backlog", f.subscriptionsOf(name).BacklogMessages(t.Context(), "kafka.g"), tc.backlog)
		wantEqual(t, "status", f.groupStatus("g").Offsets[0], api.Offset{
			Topic:  "t",
			Offset: tc.offset,
			Lag:    max(0, 30-tc.offset),
		})
	}
}

func TestAdministratorMovesAndDeletesOffsets(t *testing.T) {
	t.Parallel()
	f := serve(t, groupExpiry(0))
	name := f.createTopic("t", 0)
	f.fillPartition("t", 0, 0, 3)
	c := f.dial()
	subs := f.subscriptionsOf(name)
	ctx := t.Context()
	second, _ := f.broker.OpenTopics()[0].Index().Position(ctx, 10)
	for _, tc := range []struct {
		act  func() error
		want string
	}{
		// the same batch
		{func() error { return subs.Reset(ctx, "kafka.g", edge.SeekTarget{Position: edge.Earliest}) }, "t/0=0:"},
		{func() error {
			return subs.Reset(ctx, "kafka.g", edge.SeekTarget{Position: second, AckSet: []uint64{0x3f8}})
		}, "t/0=13:"},
		{func() error { return subs.Skip(ctx, "kafka.g", 2) }, "t/0=20:"},
		{func() error { return subs.SkipAll(ctx, "kafka.g") }, "t/0=30:"},
		{func() error { return f.broker.Unload(ctx, name) }, "t/0=5:note"},
		{func() error { return f.subscriptionsOf(name).Delete(ctx, "kafka.g", false) }, ""},
	} {
		c.commitOffset("g", "t", 5, "note")
		wantEqual(t, "error", tc.act(), nil)
		wantEqual(t, "offsets", c.offsets("g"), tc.want)
	}

	wantEqual(t, "error", f.subscriptionsOf(name).Create(ctx, "kafka.prepared", edge.Latest), nil)
	wantEqual(t, "offsets", c.offsets("prepared", "t"), "t/0=30:")
	f.server.groups.maintain(ctx)
	wantEqual(t, "offsets in the status", len(f.groupStatus("prepared").Offsets), 1)
	wantEqual(t, "error", f.broker.Delete(ctx, name, false), nil)
	f.server.groups.maintain(ctx)
	wantEqual(t, "offsets on a deleted topic", c.offsets("prepared"), "")
	f.server.groups.each(func(g *consumerGroup) { wantEqual(t, "indexed topics", len(f.server.groups.topics(g)), 0) })
}

func TestCommitIsAnsweredAfterSyncUnlessUnchanged(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 0)
	c := f.dial()
	other := f.dial()
	c.commitOffset("g", "t", 1, "")
	f.store.Hold()
	c.commitOffset("g", "t", 1, "") // would block if it wrote

	changed := commitRequest("g", "t", 2, "")
	id := c.send(changed)
	f.eventually("the commit is queued", func() bool { return other.offsets("g") == "t/0=2:" })
	f.store.Fail(errors.New("disk failed"))
	f.store.Release()
	wantEqual(t, "failed commit", c.receive(changed, id).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode,
		errCoordinatorNotAvailable)
	wantEqual(t, "its retry", c.commitCode(changed), errCoordinatorNotAvailable)
	f.store.Fail(nil)
	wantEqual(t, "retry on a working disk", c.commitCode(changed), errNone)
}

func TestInvalidCommitsChangeNothing(t *testing.T) {
	t.Parallel()
	f := serve(t)
	f.createTopic("t", 0)
	c := f.dial()
	wantEqual(t, "unknown topic", c.commitCode(commitRequest("g", "missing", 1, "")), errUnknownTopicOrPartition)
	wantEqual(t, "no group ID", c.commitCode(commitRequest("", "t", 1, "")), errInvalidGroupID)
	wantEqual(t, "long metadata", c.commitCode(commitRequest("g", "t", 1, strings.Repeat("x", maxOffsetMetadata+1))),
		errOffsetMetadataTooLarge)
	wantEqual(t, "groups", len(c.groupNames()), 0)

	req := commitRequest("g", "t", 1, "")
	member := c.joinAlone("g", "t")
	wantEqual(t, "no member of a live group", c.commitCode(req), errUnknownMemberID)
	req.MemberID = member
	req.Generation = 0
	wantEqual(t, "old generation", c.commitCode(req), errIllegalGeneration)
	f.restart()
	c = f.dial()
	req.Generation = 1
	wantEqual(t, "member from before the restart", c.commitCode(req), errUnknownMemberID)
	wantEqual(t, "offsets", c.offsets("g", "t"), "t/0=-1:")
}

func TestGroupIsDescribedListedAndDeleted(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 2)
	c := f.dial()
	c.commitOffset("g", "t", 0, "")
	member := c.joinAlone("g", "t")
	described := call[*kmsg.DescribeGroupsResponse](c,
		&kmsg.DescribeGroupsRequest{Version: 4, Groups: []string{"g", "unknown", "g"}}).Groups
	g := described[0]
	m := described[0].Members[0]
	wantEqual(t, "groups", fmt.Sprintln(len(described), g.State, g.ProtocolType, g.Protocol, described[1].State),
		"2 Stable consumer range Dead\n")
	wantEqual(t, "member", fmt.Sprintln(m.MemberID, m.ClientID, m.ClientHost, string(m.MemberAssignment)),
		member+" test /127.0.0.1 all\n")
	wantEqual(t, "list", fmt.Sprint(c.groupNames()), "[g]")
	wantEqual(t, "delete with a member", c.deleteGroup("g"), errNonEmptyGroup)

	left := call[*kmsg.LeaveGroupResponse](c, &kmsg.LeaveGroupRequest{
		Version: 4,
		Group:   "g",
		Members: []kmsg.LeaveGroupRequestMember{{MemberID: member}, {MemberID: "x"}},
	})
	wantEqual(t, "leave", [2]errorCode{left.Members[0].ErrorCode, left.Members[1].ErrorCode},
		[2]errorCode{errNone, errUnknownMemberID})
	wantEqual(t, "delete", c.deleteGroup("g"), errNone)
	wantEqual(t, "delete again", c.deleteGroup("g"), errGroupIDNotFound)
	wantEqual(t, "subscriptions", len(f.subscriptionsOf(name.WithPartition(0)).Names()), 0)
}

func TestUnsupportedCoordinationIsRefused(t *testing.T) {
	t.Parallel()
	c := serve(t).dial()
	found := call[*kmsg.FindCoordinatorResponse](c,
		&kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: "txn", CoordinatorType: 1})
	wantEqual(t, "transaction", found.ErrorCode, errTransactionalIDAuthorizationFailed)
	static := joinRequest("g")
	static.Version = 5
	static.InstanceID = new("instance")
	wantEqual(t, "static member", call[*kmsg.JoinGroupResponse](c, static).ErrorCode, errUnsupportedVersion)
	hasty := joinRequest("g")
	hasty.SessionTimeoutMillis = 10
	wantEqual(t, "short session", call[*kmsg.JoinGroupResponse](c, hasty).ErrorCode, errInvalidSessionTimeout)
	wantEqual(t, "groups", len(c.groupNames()), 0)
}

func TestWaitingJoinEndsAtRebalanceTimeoutOrShutdown(t *testing.T) {
	t.Parallel()
	f := serve(t)
	stalling := joinRequest("g")
	c := f.dial()
	stalling.RebalanceTimeoutMillis = 100
	call[*kmsg.JoinGroupResponse](c, stalling)
	joined := call[*kmsg.JoinGroupResponse](c, stalling)
	wantEqual(t, "leader", joined.LeaderID, joined.MemberID)

	c.joinAlone("slow")
	c.send(joinRequest("slow"))
	f.eventually("the join waits", func() bool { return len(f.groupStatus("slow").Members) == 2 })
	f.stop()
}

func TestGroupsAreLimitedAndCharged(t *testing.T) {
	t.Parallel()
	f := serve(t)
	objects := f.broker.Memory().Objects()
	c := f.dial()
	var members []string

	for i := range maxGroups*16/17 + 1 { // the rest is reserved for other connections and hosts
		members = append(members, call[*kmsg.JoinGroupResponse](c, joinRequest(fmt.Sprint(i))).MemberID)
	}

	wantEqual(t, "one group too many", call[*kmsg.JoinGroupResponse](c, joinRequest("g")).ErrorCode, errPolicyViolation)
	call[*kmsg.LeaveGroupResponse](c, &kmsg.LeaveGroupRequest{Group: "0", MemberID: members[0]})
	c.joinAlone("g")

	pending := joinRequest("g")
	pending.Version = 4
	for range group.MaxMembers - 1 {
		wantEqual(t, "new member", call[*kmsg.JoinGroupResponse](c, pending).ErrorCode, errMemberIDRequired)
	}

	wantEqual(t, "one member too many", call[*kmsg.JoinGroupResponse](c, pending).ErrorCode, errGroupMaxSizeReached)

	const size = 100 << 10
	before := objects.Used()
	accepted := int64(0)
	code := errNone

	for i := 1; code == errNone; i++ {
		large := joinRequest(fmt.Sprint(i))
		large.MemberID = members[i]
		large.Protocols[0].Metadata = make([]byte, size)
		if code = call[*kmsg.JoinGroupResponse](c, large).ErrorCode; code == errNone {
			accepted += size
		}
	}

	wantEqual(t, "without memory", code, errCoordinatorNotAvailable)
	grown := objects.Used() - before
	if accepted == 0 || grown < accepted*9/10 || accepted > f.broker.Memory().Groups().Limit() {
		t.Errorf("accepted %d bytes of metadata and charged %d", accepted, grown)
	}

	f.stop()
	if objects.Used() > before/2 {
		t.Errorf("%d bytes are still charged", objects.Used())
	}
}

func TestIdleGroupExpiresAndReleasesItsBacklog(t *testing.T) {
	t.Parallel()
	f := serve(t, groupExpiry(200*time.Millisecond))
	name := f.createTopic("t", 0)
	f.fillPartition("t", 0, 0, 3)
	c := f.dial()
	live := commitRequest("live", "t", 0, "")
	live.MemberID = c.joinAlone("live", "t")
	live.Generation = 1
	wantEqual(t, "commit", c.commitCode(live), errNone)
	c.commitOffset("idle", "t", 10, "")
	f.eventually("a group expires", func() bool { return f.server.Status().ExpiredMessages > 0 })
	wantEqual(t, "subscriptions", fmt.Sprint(f.subscriptionsOf(name).Names()), "[kafka.live]")
	wantEqual(t, "released messages", f.server.Status().ExpiredMessages, 20)
	f.eventually("the expiry is logged", func() bool {
		return len(f.log.matching("group=idle unread_messages=20")) == 1
	})
}

// passIdleTime lets d pass for all offsets, and runs the maintenance.
func passIdleTime(t *testing.T, co *coordinator, d time.Duration) {
	co.each(func(g *consumerGroup) {
		co.update(g, func(time.Time) {
			for _, o := range g.offsets {
				o.idleSince = o.idleSince.Add(-d)
			}
		})
	})
	co.maintain(t.Context())
}

func TestLiveGroupLosesItsOffsetOnATopicThatItNoLongerReads(t *testing.T) {
	t.Parallel()
	f := serve(t, groupExpiry(time.Hour))
	c := f.dial()
	names := map[string]edge.TopicName{}
	for _, topic := range []string{"subscribed", "committed", "abandoned"} {
		names[topic] = f.createTopic(topic, 0)
		f.fillPartition(topic, 0, 0, 3)
		c.commitOffset("g", topic, 10, "")
	}

	commit := commitRequest("g", "committed", 10, "")
	commit.MemberID = c.joinAlone("g", "subscribed")
	commit.Generation = 1
	for range 2 {
		wantEqual(t, "commit", c.commitCode(commit), errNone)
		passIdleTime(t, f.server.groups, 40*time.Minute)
	}

	for topic, name := range names {
		wantEqual(t, "offset on "+topic, f.subscriptionsOf(name).Has("kafka.g"), topic != "abandoned")
	}

	wantEqual(t, "released messages", f.server.Status().ExpiredMessages, 20)
	wantEqual(t, "commit after the expiry", c.commitCode(commit), errNone)
}

func TestIdleTimeSurvivesRestartsUntilGroupIsUsed(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	f := serve(t, groupExpiry(7*day))
	f.createTopic("t", 0)
	f.dial().commitOffset("g", "t", 0, "")
	// run lets d pass and restarts the server. It returns the days left.
	run := func(d time.Duration) float64 {
		co := f.server.groups
		passIdleTime(t, co, d)
		f.restart()
		f.dial().groupNames() // waits for the groups to be loaded

		return math.Round(float64(f.groupStatus("g").ExpiresInSeconds) / day.Seconds())
	}
	wantEqual(t, "days left", run(3*day), 4)
	wantEqual(t, "days left", run(3*day), 1)
	f.dial().commitOffset("g", "t", 0, "")
	wantEqual(t, "days left after an unchanged commit", run(0), 7)
	wantEqual(t, "days left", run(6*day), 1)
	run(day)
	wantEqual(t, "groups", len(f.dial().groupNames()), 0)
}

// passwordlessUsers accepts every user name as a role.
type passwordlessUsers struct{}

func (passwordlessUsers) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	user, _, _ := strings.Cut(string(c.Data), ":")
	return edge.Identity{Role: user, Method: c.Method}, nil
}

func (passwordlessUsers) Validator() edge.Validator {
	return func(edge.Identity) bool { return true }
}

func TestGroupNeedsConsumePermissionOnAllItsTopics(t *testing.T) {
	t.Parallel()
	f := serve(t, func(o *Options, bo *broker.Options) {
		o.Authenticator = passwordlessUsers{}
		bo.Authorize = true
	})
	grant := func(name edge.TopicName, permissions catalog.Permissions) {
		wantEqual(t, "grant", f.broker.UpdatePolicies(t.Context(), name.String(), func(p *catalog.Policies) error {
			p.Permissions = &permissions
			return nil
		}), nil)
	}
	login := func(user string) *testClient {
		c := f.dial()
		call[*kmsg.SASLHandshakeResponse](c, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
		call[*kmsg.SASLAuthenticateResponse](c,
			&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00" + user + "\x00secret")})

		return c
	}
	private := f.createTopic("private", 0)
	grant(private, catalog.Permissions{"owner": {catalog.Consume}, "other": {catalog.Produce}})
	grant(f.createTopic("open", 0), catalog.Permissions{"other": {catalog.Consume}})
	login("owner").commitOffset("stored", "private", 0, "")
	f.restart()
	owner := login("owner")
	other := login("other")
	member := owner.joinAlone("live", "private")

	for _, g := range []string{"stored", "live"} {
		for request, code := range map[string]errorCode{
			"join": call[*kmsg.JoinGroupResponse](other, joinRequest(g, "private")).ErrorCode,
			"describe": call[*kmsg.DescribeGroupsResponse](other,
				&kmsg.DescribeGroupsRequest{Groups: []string{g}}).Groups[0].ErrorCode,
			"fetch": call[*kmsg.OffsetFetchResponse](other,
				&kmsg.OffsetFetchRequest{Version: 7, Group: g}).ErrorCode,
			"delete": other.deleteGroup(g),
		} {
			wantEqual(t, request+" "+g, code, errGroupAuthorizationFailed)
		}

		wantEqual(t, "commit "+g, other.commitCode(commitRequest(g, "private", 0, "")), errTopicAuthorizationFailed)
	}

	wantEqual(t, "sync", call[*kmsg.SyncGroupResponse](other,
		&kmsg.SyncGroupRequest{Group: "live", MemberID: member, Generation: 1}).ErrorCode, errGroupAuthorizationFailed)
	wantEqual(t, "leave", call[*kmsg.LeaveGroupResponse](other,
		&kmsg.LeaveGroupRequest{Group: "live", MemberID: member}).ErrorCode, errGroupAuthorizationFailed)
	wantEqual(t, "join a new group", call[*kmsg.JoinGroupResponse](other,
		joinRequest("new", "open", "private")).ErrorCode, errGroupAuthorizationFailed)
	wantEqual(t, "commit to a new group", other.commitCode(commitRequest("new", "private", 0, "")),
		errTopicAuthorizationFailed)
	wantEqual(t, "fetch from a new group", other.offsets("new", "private"),
		fmt.Sprint("error ", errTopicAuthorizationFailed))
	other.joinAlone("own", "open")
	wantEqual(t, "groups of other", fmt.Sprint(other.groupNames()), "[own]")
	wantEqual(t, "groups of owner", fmt.Sprint(owner.groupNames()), "[live stored]")

	grant(private, nil)
	if owner.heartbeatCode("live", member, 1) == errNone {
		t.Error("a heartbeat was accepted after a revocation")
	}

	f.server.groups.maintain(t.Context())
	wantEqual(t, "members after a revocation", len(f.groupStatus("live").Members), 0)
}

func TestGroupIsNotDeletedWithATopicThatWasAddedMeanwhile(t *testing.T) {
	t.Parallel()
	f := serve(t, secured(nil))
	subs := f.subscriptionsOf(f.createTopic("private", 0))
	owner := f.loginAs("admin")
	other := f.loginAs("alice")
	commit := commitRequest("g", "private", 0, "")
	deletion := &kmsg.DeleteGroupsRequest{Groups: []string{"g"}}
	f.store.Hold()
	commitID := owner.send(commit)
	f.eventually("the commit waits for the disk", func() bool { return subs.Has("kafka.g") })
	deletionID := other.send(deletion)
	co := f.server.groups
	f.eventually("the deletion has begun", func() bool {
		co.mu.Lock()
		defer co.mu.Unlock()

		return co.groups["g"].users > 1
	})
	f.store.Release()
	owner.receive(commit, commitID)
	wantEqual(t, "delete", other.receive(deletion, deletionID).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode,
		errGroupAuthorizationFailed)
	wantEqual(t, "offsets", owner.offsets("g"), "private/0=0:")
}

func TestMembersKeepSubscriptionFromExpiringByPolicy(t *testing.T) {
	t.Parallel()
	f := serve(t)
	name := f.createTopic("t", 0)
	c := f.dial()
	c.commitOffset("g", "t", 0, "")
	c.joinAlone("g", "t")
	joined := time.Now()
	f.server.groups.maintain(t.Context())
	if use := f.subscriptionsOf(name).Expirable()[0]; use.LastLeft.Before(joined) {
		t.Errorf("the subscription counts as inactive since %v", use.LastLeft)
	}
}

func TestGroupsOfOneConnectionLeaveRoomForOthers(t *testing.T) {
	t.Parallel()

	for name, metadata := range map[string]int{"number": 0, "memory": 20 << 10} {
		t.Run(name, func(t *testing.T) {
			f := serve(t)
			join := func(c *testClient, group string) errorCode {
				req := joinRequest(group)
				req.Protocols[0].Metadata = append(req.Protocols[0].Metadata, make([]byte, metadata)...)
				return call[*kmsg.JoinGroupResponse](c, req).ErrorCode
			}
			greedy := f.dial()
			for i := 0; join(greedy, fmt.Sprint(i)) == errNone; i++ {
				if i == maxGroups {
					t.Fatal("no group was refused")
				}
			}

			wantEqual(t, "the group of another connection", join(f.dial(), "bystander"), errNone)
			if health := fmt.Sprint(f.broker.Health()); !strings.Contains(health, "consumer groups") {
				t.Errorf("health is %s", health)
			}
		})
	}
}
