package group

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	session   = 10 * time.Second
	rebalance = time.Minute
)

// scenario drives a group in synthetic time. A member's ID is its name.
type scenario struct {
	*Group
	t   *testing.T
	now time.Time
}

func newScenario(t *testing.T) *scenario {
	return &scenario{Group: &Group{}, t: t, now: time.Unix(1, 0)}
}

// answer records a reply.
type answer[T any] struct {
	t      *testing.T
	result *T
}

func (a *answer[T]) set(r T) {
	if a.result != nil {
		a.t.Fatalf("second reply %+v after %+v", r, *a.result)
	}

	a.result = &r
}

func (a *answer[T]) get() T {
	a.t.Helper()
	if a.result == nil {
		a.t.Fatal("the request is still waiting")
	}

	return *a.result
}

func (a *answer[T]) waiting() {
	a.t.Helper()
	if a.result != nil {
		a.t.Fatalf("got %+v, want the request to wait", *a.result)
	}
}

// request returns the JoinRequest of a new or known member. A protocol is "name" or "name=metadata".
func (s *scenario) request(name string, protocols ...string) JoinRequest {
	r := JoinRequest{NewID: name, ProtocolType: "consumer", SessionTimeout: session, RebalanceTimeout: rebalance}
	if s.find(name) != nil {
		r.MemberID = name
	}

	if protocols == nil {
		protocols = []string{"range"}
	}

	for _, p := range protocols {
		name, metadata, _ := strings.Cut(p, "=")
		r.Protocols = append(r.Protocols, Protocol{name, []byte(metadata)})
	}

	return r
}

func (s *scenario) send(r JoinRequest) *answer[JoinResult] {
	a := &answer[JoinResult]{t: s.t}
	s.Join(s.now, r, a.set)
	return a
}

func (s *scenario) join(name string, protocols ...string) *answer[JoinResult] {
	return s.send(s.request(name, protocols...))
}

// sync sends a Sync in the current generation. An assignment is "member=value".
func (s *scenario) sync(name string, assignments ...string) *answer[SyncResult] {
	byID := map[string][]byte{}
	for _, a := range assignments {
		id, value, _ := strings.Cut(a, "=")
		byID[id] = []byte(value)
	}

	a := &answer[SyncResult]{t: s.t}
	s.Sync(s.now, name, s.generation, byID, a.set)

	return a
}

// completing returns a group whose members have joined but not synced. The first is the leader.
func completing(t *testing.T, names ...string) *scenario {
	s := newScenario(t)
	for _, name := range names {
		s.join(name)
	}

	s.join(names[0])
	s.expect(CompletingRebalance, names...)

	return s
}

func stable(t *testing.T, names ...string) *scenario {
	s := completing(t, names...)
	for _, name := range names {
		s.sync(name)
	}

	s.expect(Stable, names...)

	return s
}

// pass lets time pass, with a heartbeat from the named members every second.
func (s *scenario) pass(d time.Duration, alive ...string) {
	for range d / time.Second {
		s.now = s.now.Add(time.Second)
		s.Advance(s.now)

		for _, name := range alive {
			s.heartbeat(name)
		}
	}
}

func (s *scenario) heartbeat(name string) error { return s.Heartbeat(s.now, name, s.generation) }

func (s *scenario) expect(state State, members ...string) {
	s.t.Helper()
	var got []string
	for _, m := range s.Members() {
		got = append(got, m.ID)
	}

	if s.State() != state || !slices.Equal(got, members) {
		s.t.Fatalf("group is %v with %v, want %v with %v", s.State(), got, state, members)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestLeaderReceivesMetadataAndFollowersReceiveAssignments(t *testing.T) {
	s := stable(t, "a")
	b := s.join("b", "range=B")
	b.waiting()
	equal(t, s.heartbeat("a"), ErrRebalancing)
	leader := s.join("a", "range=A").get()
	equal(t, fmt.Sprintf("%d %s %s %s", leader.Generation, leader.Leader, leader.Members[0].Metadata("range"),
		leader.Members[1].Metadata("range")), "2 a A B")
	equal(t, fmt.Sprint(b.get()), "{<nil> b 2 range a []}")

	follower := s.sync("b", "b=ignored")
	follower.waiting()
	equal(t, string(s.sync("a", "a=0", "b=1", "stranger=2").get().Assignment), "0")
	equal(t, string(follower.get().Assignment), "1")
	equal(t, string(s.sync("b").get().Assignment), "1")
	s.pass(2*rebalance, "a", "b")
	s.expect(Stable, "a", "b")
}

func TestMemberDiesInStableGroup(t *testing.T) {
	s := stable(t, "a", "b")
	s.pass(session-time.Second, "b")
	s.expect(Stable, "a", "b")
	s.pass(time.Second, "b")
	s.expect(PreparingRebalance, "b")
	equal(t, s.heartbeat("a"), ErrUnknownMember)
	equal(t, s.join("b").get().Leader, "b")
}

func TestMemberDiesBeforeRejoining(t *testing.T) {
	s := stable(t, "a", "b")
	s.pass(time.Second, "a", "b")
	a := s.join("a")
	s.pass(session - time.Second)
	a.waiting()
	s.pass(time.Second)
	equal(t, len(a.get().Members), 1)
}

func TestMemberDiesWhileItsJoinIsWaiting(t *testing.T) {
	s := stable(t, "a")
	s.join("b")
	s.pass(2*session, "a")
	s.join("a")
	s.sync("a")
	s.expect(Stable, "a", "b")
	s.pass(session, "a")
	s.expect(PreparingRebalance, "a")
}

func TestLeaderDiesBeforeSyncing(t *testing.T) {
	s := completing(t, "a", "b")
	b := s.sync("b")
	s.pass(session)
	equal(t, b.get().Err, ErrRebalancing)
	equal(t, s.join("b").get().Leader, "b")
}

func TestLiveMemberThatStallsARebalanceIsRemoved(t *testing.T) {
	t.Run("never rejoins", func(t *testing.T) {
		s := stable(t, "a")
		b := s.join("b")
		s.pass(rebalance-time.Second, "a")
		b.waiting()
		s.pass(time.Second, "a")
		equal(t, b.get().Leader, "b")
		s.expect(CompletingRebalance, "b")
	})
	t.Run("leader never syncs", func(t *testing.T) {
		s := completing(t, "a", "b")
		b := s.sync("b")
		s.pass(rebalance-time.Second, "a")
		b.waiting()
		s.pass(time.Second, "a")
		equal(t, b.get().Err, ErrRebalancing)
		s.expect(PreparingRebalance, "b")
	})
	t.Run("follower never syncs", func(t *testing.T) {
		s := completing(t, "a", "b")
		s.sync("a")
		s.pass(rebalance, "a", "b")
		s.expect(PreparingRebalance, "a")
	})
}

func TestMembersStartOverAfterRestartInMidRebalance(t *testing.T) {
	s := completing(t, "a", "b")
	rejoin := s.request("a")
	generation := s.generation
	s.Group = &Group{}
	equal(t, s.send(rejoin).get().Err, ErrUnknownMember)
	equal(t, s.sync("b").get().Err, ErrUnknownMember)
	equal(t, s.Heartbeat(s.now, "b", generation), ErrUnknownMember)
	equal(t, s.CheckCommit(s.now, "b", generation), ErrUnknownMember)
	equal(t, s.Leave(s.now, "b"), ErrUnknownMember)
	equal(t, s.Vacant(), true)
	equal(t, s.join("a2").get().Generation, 1)
}

func TestNewMemberMustRepeatJoinWithItsID(t *testing.T) {
	s := stable(t, "a")
	b := s.request("b")
	c := s.request("c")
	b.RequireID = true
	c.RequireID = true
	first := s.send(b).get()
	equal(t, first.Err, ErrMemberIDRequired)
	s.send(c) // and never returns
	s.expect(Stable, "a")

	b.MemberID = first.MemberID
	second := s.send(b)
	s.join("a")
	second.waiting()
	s.pass(session)
	equal(t, second.get().MemberID, "b")
	s.expect(CompletingRebalance, "a", "b")
	c.MemberID = "c"
	equal(t, s.send(c).get().Err, ErrUnknownMember)
}

func TestProtocolIsChosenByVote(t *testing.T) {
	for want, members := range map[string][]string{
		"majority": {"other majority", "majority other", "majority other"},
		"leaders":  {"leaders other", "other leaders"},
		"common":   {"new common", "new common", "common"},
	} {
		s := newScenario(t)
		for i, protocols := range members {
			s.join(fmt.Sprint(i), strings.Fields(protocols)...)
		}

		equal(t, s.join("0", strings.Fields(members[0])...).get().Protocol, want)
	}
}

func TestOnlyMemberMayChangeItsProtocol(t *testing.T) {
	s := stable(t, "a")
	equal(t, s.join("a", "sticky").get().Protocol, "sticky")
}

func TestInvalidJoinLeavesGroupAlone(t *testing.T) {
	for _, tc := range []struct {
		change func(*JoinRequest)
		want   error
	}{
		{func(r *JoinRequest) { r.SessionTimeout = MinSessionTimeout - 1 }, ErrSessionTimeout},
		{func(r *JoinRequest) { r.SessionTimeout = MaxSessionTimeout + 1 }, ErrSessionTimeout},
		{func(r *JoinRequest) { r.ProtocolType = "connect" }, ErrInconsistentProtocol},
		{func(r *JoinRequest) { r.Protocols = nil }, ErrInconsistentProtocol},
		{func(r *JoinRequest) { r.Protocols[0].Name = "sticky" }, ErrInconsistentProtocol},
		{func(r *JoinRequest) { r.Protocols = slices.Repeat(r.Protocols, MaxProtocols+1) }, ErrInconsistentProtocol},
		{func(r *JoinRequest) { r.MemberID = "invented" }, ErrUnknownMember},
	} {
		s := stable(t, "a")
		r := s.request("b")
		tc.change(&r)
		equal(t, s.send(r).get().Err, tc.want)
		s.expect(Stable, "a")
	}

	for _, timeout := range []time.Duration{MinSessionTimeout, MaxSessionTimeout} {
		s := newScenario(t)
		r := s.request("a")
		r.SessionTimeout = timeout
		equal(t, s.send(r).get().Err, nil)
	}
}

func TestFullGroupRefusesOnlyNewMembers(t *testing.T) {
	s := stable(t, "a")
	for i := 1; i < MaxMembers; i++ {
		r := s.request(fmt.Sprint(i))
		r.RequireID = i%2 == 0
		s.send(r)
	}

	equal(t, s.join("b").get().Err, ErrFull)
	s.join("a").waiting()
}

func TestCooperativeRebalanceTakesTwoGenerations(t *testing.T) {
	s := newScenario(t)
	s.join("a", "cooperative=")
	s.sync("a", "a=0,1")

	// The first generation only takes partition 1 from a, which keeps committing.
	s.join("b", "cooperative=")
	equal(t, s.CheckCommit(s.now, "a", 1), nil)
	s.join("a", "cooperative=0,1")
	equal(t, string(s.sync("a", "a=0").get().Assignment), "0")

	// a rejoins without it before b has synced, and the second generation gives it to b.
	a := s.join("a", "cooperative=0")
	equal(t, s.sync("b").get().Err, ErrRebalancing)
	s.join("b", "cooperative=")
	equal(t, string(a.get().Members[0].Metadata("cooperative")), "0")
	s.sync("a", "a=0", "b=1")
	equal(t, string(s.sync("b").get().Assignment), "1")
	equal(t, s.Generation(), 3)
}

func TestUnchangedRejoinRebalancesOnlyForLeader(t *testing.T) {
	s := stable(t, "a", "b")
	equal(t, s.join("b").get().Generation, s.Generation())
	s.expect(Stable, "a", "b")
	first := s.join("a")
	s.expect(PreparingRebalance, "a", "b")
	s.join("a").waiting()
	equal(t, first.get().Err, ErrRebalancing)
}

func TestLeaveAnswersWaitingRequests(t *testing.T) {
	s := stable(t, "a")
	b := s.join("b")
	c := s.join("c")
	equal(t, s.Leave(s.now, "b"), nil)
	equal(t, b.get().Err, ErrUnknownMember)
	equal(t, s.Leave(s.now, "a"), nil)
	equal(t, c.get().Leader, "c")
	equal(t, s.Leave(s.now, "c"), nil)
	s.expect(Empty)
}

func TestCommitsAreFencedByGeneration(t *testing.T) {
	s := newScenario(t)
	equal(t, s.CheckCommit(s.now, "", -1), nil)
	s.join("a")
	equal(t, s.CheckCommit(s.now, "a", 1), ErrRebalancing)
	s.sync("a")
	equal(t, s.CheckCommit(s.now, "a", 1), nil)
	equal(t, s.CheckCommit(s.now, "a", 0), ErrIllegalGeneration)
	equal(t, s.CheckCommit(s.now, "", -1), ErrUnknownMember)
	s.now = s.now.Add(session)
	equal(t, s.CheckCommit(s.now, "", -1), nil)
	equal(t, s.CheckCommit(s.now, "a", 1), ErrUnknownMember)
}

func TestEveryRandomRequestIsAnsweredOnce(t *testing.T) {
	for seed := range uint64(200) {
		s := newScenario(t)
		random := rand.New(rand.NewPCG(seed, 0))
		var joins []*answer[JoinResult]
		var syncs []*answer[SyncResult]
		for range 100 {
			switch name := fmt.Sprint(random.IntN(4)); random.IntN(6) {
			case 0, 1:
				r := s.request(name, [][]string{{"x"}, {"y"}, {"x=long", "y"}, {"y", "x"}}[random.IntN(4)]...)
				bound := s.Bytes() + max(0, s.Growth(&r))
				joins = append(joins, s.send(r))
				equal(t, s.Bytes() <= bound, true)
			case 2, 3:
				syncs = append(syncs, s.sync(name, name+"=p"))
			case 4:
				s.Leave(s.now, name)
			case 5:
				s.pass(time.Duration(random.IntN(12))*time.Second, name)
			}
		}

		s.pass(2 * rebalance)
		s.expect(Empty)

		for _, a := range joins {
			a.get()
		}

		for _, a := range syncs {
			a.get()
		}
	}
}
