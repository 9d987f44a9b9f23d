package group

import (
	"bytes"
	"errors"
	"slices"
	"time"
)

// Limits of a group. The session timeouts are Kafka's defaults.
const (
	MaxMembers        = 100 // including clients that have received a member ID but not joined yet
	MaxProtocols      = 16  // the protocols of one member
	MinSessionTimeout = 6 * time.Second
	MaxSessionTimeout = 30 * time.Minute
)

// Errors of this package. Each corresponds to one Kafka error code, and none is wrapped.
var (
	ErrUnknownMember        = errors.New("unknown member ID")
	ErrIllegalGeneration    = errors.New("generation is not the current one")
	ErrRebalancing          = errors.New("rebalance in progress")
	ErrMemberIDRequired     = errors.New("member ID required")
	ErrInconsistentProtocol = errors.New("no protocol in common with the group")
	ErrSessionTimeout       = errors.New("session timeout is not between 6s and 30m")
	ErrFull                 = errors.New("group has reached its limit of 100 members")
)

// State is the phase of a group.
type State int

// The states.
const (
	Empty State = iota
	PreparingRebalance
	CompletingRebalance
	Stable
)

// String returns Kafka's name for the state.
func (s State) String() string {
	return [...]string{"Empty", "PreparingRebalance", "CompletingRebalance", "Stable"}[s]
}

// Protocol is an assignment strategy that a member supports, with its input for that strategy.
type Protocol struct {
	Name     string
	Metadata []byte
}

// Member describes a member. Its slices are shared with the group and must not be modified.
type Member struct {
	ID, ClientID, Host string
	Role, Method       string // how the client has authenticated
	ProtocolType       string
	Protocols          []Protocol // most preferred first
	Assignment         []byte     // valid while the group is Stable
}

// Metadata returns the member's metadata for a protocol, or nil.
func (m *Member) Metadata(protocol string) []byte {
	if i := m.indexOf(protocol); i >= 0 {
		return m.Protocols[i].Metadata
	}

	return nil
}

func (m *Member) indexOf(protocol string) int {
	return slices.IndexFunc(m.Protocols, func(p Protocol) bool { return p.Name == protocol })
}

// member is a Member with its timers and its waiting request.
type member struct {
	Member
	sessionTimeout, rebalanceTimeout time.Duration

	expires   time.Time        // does not apply while a request is waiting
	synced    bool             // has called Sync in this generation
	joinReply func(JoinResult) // non-nil while a Join is waiting
	syncReply func(SyncResult) // non-nil while a Sync is waiting
}

func (m *member) renewSession(now time.Time) { m.expires = now.Add(m.sessionTimeout) }

// answerJoin answers the waiting Join, if there is one.
func (m *member) answerJoin(now time.Time, r JoinResult) {
	if reply := m.joinReply; reply != nil {
		m.joinReply = nil
		m.renewSession(now)
		reply(r)
	}
}

// answerSync answers the waiting Sync, if there is one.
func (m *member) answerSync(now time.Time, r SyncResult) {
	if reply := m.syncReply; reply != nil {
		m.syncReply = nil
		m.renewSession(now)
		reply(r)
	}
}

// pendingMember is a client that has received its member ID and is expected to join with it.
type pendingMember struct {
	Member
	expires time.Time
}

// Group is the membership of one group. The zero value is an empty group. It is not safe for
// concurrent use.
type Group struct {
	state        State
	generation   int32
	protocolType string
	protocol     string    // the protocol of the current generation
	members      []*member // keeps the order of arrival; the first is the leader
	pending      []pendingMember
	// deadline ends the current phase of a rebalance. Members that have not sent the phase's request
	// by then are removed.
	deadline time.Time
}

// JoinRequest is a client's request to join or rejoin. The group copies Protocols.
type JoinRequest struct {
	MemberID string // empty for a new member
	// NewID is the ID to give a new member. It must be unique, also across restarts.
	NewID string
	// RequireID makes a new member repeat the request with its ID, so that a client which retries
	// after a timeout does not leave a member behind each time (KIP-394).
	RequireID        bool
	ClientID, Host   string
	Role, Method     string
	ProtocolType     string
	Protocols        []Protocol // most preferred first
	SessionTimeout   time.Duration
	RebalanceTimeout time.Duration // SessionTimeout if not positive
}

// JoinResult is the answer to a JoinRequest. If Err is set, only MemberID is valid.
type JoinResult struct {
	Err        error
	MemberID   string
	Generation int32
	Protocol   string
	Leader     string
	Members    []Member // only for the leader
}

// SyncResult is the answer to Group.Sync. Assignment must not be modified.
type SyncResult struct {
	Err        error
	Assignment []byte
}

// Join adds or updates a member, and starts a rebalance if necessary. reply is called exactly once,
// by this or a later method call, and must not call the group.
func (g *Group) Join(now time.Time, r JoinRequest, reply func(JoinResult)) {
	g.Advance(now)
	m := g.find(r.MemberID)
	if err := g.checkJoin(m, &r); err != nil {
		reply(JoinResult{Err: err, MemberID: r.MemberID})
		return
	}

	if r.MemberID == "" {
		r.MemberID = r.NewID
		if r.RequireID {
			next := member{Member: Member{ID: r.NewID}}
			next.update(&r)
			g.pending = append(g.pending, pendingMember{next.Member, now.Add(r.SessionTimeout)})
			reply(JoinResult{Err: ErrMemberIDRequired, MemberID: r.NewID})

			return
		}
	}

	if m == nil {
		g.removePending(r.MemberID)
		m = &member{Member: Member{ID: r.MemberID}}
		g.members = append(g.members, m)
	}

	changed := m.update(&r)
	m.answerJoin(now, JoinResult{Err: ErrRebalancing, MemberID: m.ID}) // the client has given up on it
	m.joinReply = reply
	g.protocolType = r.ProtocolType

	// An unchanged member has only missed its answer. The exception is the leader of a stable group,
	// which rejoins to assign partitions that were added.
	isStableFollower := g.state == Stable && m != g.members[0]
	if !changed && (g.state == CompletingRebalance || isStableFollower) {
		m.answerJoin(now, g.joinResult(m))
		return
	}

	g.rebalance(now)
}

// checkJoin returns the reason to refuse r. m is nil unless r is from a member.
func (g *Group) checkJoin(m *member, r *JoinRequest) error {
	others := slices.ContainsFunc(g.members, func(o *member) bool { return o != m })
	switch {
	case r.SessionTimeout < MinSessionTimeout || r.SessionTimeout > MaxSessionTimeout:
		return ErrSessionTimeout
	case r.MemberID == "" && len(g.members)+len(g.pending) >= MaxMembers:
		return ErrFull
	case r.MemberID != "" && m == nil &&
		!slices.ContainsFunc(g.pending, func(p pendingMember) bool { return p.ID == r.MemberID }):
		return ErrUnknownMember
	case r.ProtocolType == "", len(r.Protocols) > MaxProtocols, others && r.ProtocolType != g.protocolType,
		!slices.ContainsFunc(r.Protocols, func(p Protocol) bool { return g.supports(p.Name, m) }):
		return ErrInconsistentProtocol
	}

	return nil
}

// update copies the member's settings from r, and reports whether its protocols have changed.
func (m *member) update(r *JoinRequest) bool {
	m.ClientID = r.ClientID
	m.Host = r.Host
	m.Role = r.Role
	m.Method = r.Method
	m.ProtocolType = r.ProtocolType
	m.sessionTimeout = r.SessionTimeout
	m.rebalanceTimeout = r.RebalanceTimeout
	if m.rebalanceTimeout <= 0 {
		m.rebalanceTimeout = m.sessionTimeout
	}

	if slices.EqualFunc(m.Protocols, r.Protocols, func(a, b Protocol) bool {
		return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
	}) {
		return false
	}

	m.Protocols = make([]Protocol, len(r.Protocols))
	for i, p := range r.Protocols {
		m.Protocols[i] = Protocol{p.Name, bytes.Clone(p.Metadata)}
	}

	return true
}

// Sync asks for a member's assignment. From the leader it also takes the assignments of all members
// by member ID, which the group copies. reply is called as for Join.
func (g *Group) Sync(
	now time.Time, id string, generation int32, assignments map[string][]byte, reply func(SyncResult),
) {
	m, err := g.hearFrom(now, id, generation)
	if err == nil && g.state == PreparingRebalance {
		err = ErrRebalancing
	}

	if err != nil {
		reply(SyncResult{Err: err})
		return
	}

	m.answerSync(now, SyncResult{Err: ErrRebalancing}) // the client has given up on it
	m.synced = true
	m.syncReply = reply
	if g.state == CompletingRebalance && m == g.members[0] {
		g.state = Stable
		for _, m := range g.members {
			m.Assignment = bytes.Clone(assignments[m.ID])
		}
	}

	if g.state == Stable {
		for _, m := range g.members {
			m.answerSync(now, SyncResult{Assignment: m.Assignment})
		}
	}
}

// Heartbeat renews a member's session. ErrRebalancing tells the member to rejoin.
func (g *Group) Heartbeat(now time.Time, id string, generation int32) error {
	_, err := g.hearFrom(now, id, generation)
	if err == nil && g.state == PreparingRebalance {
		return ErrRebalancing
	}

	return err
}

// CheckCommit returns an error if a client may not commit offsets, and otherwise renews its session.
// A negative generation means a client without membership, which may commit only to an empty group.
// Members may commit while a rebalance is being prepared, as they give up their partitions.
func (g *Group) CheckCommit(now time.Time, id string, generation int32) error {
	_, err := g.hearFrom(now, id, generation)
	switch {
	case generation < 0 && g.state == Empty:
		return nil
	case err == nil && g.state == CompletingRebalance:
		return ErrRebalancing
	}

	return err
}

// hearFrom returns a member of the current generation, and renews its session.
func (g *Group) hearFrom(now time.Time, id string, generation int32) (*member, error) {
	g.Advance(now)
	m := g.find(id)
	switch {
	case m == nil:
		return nil, ErrUnknownMember
	case generation != g.generation:
		return nil, ErrIllegalGeneration
	}

	m.renewSession(now)

	return m, nil
}

// Leave removes a member and starts a rebalance, or returns ErrUnknownMember.
func (g *Group) Leave(now time.Time, id string) error {
	g.Advance(now)
	if !g.removePending(id) && !g.remove(now, func(m *member) bool { return m.ID == id }) {
		return ErrUnknownMember
	}

	g.completeJoin(now)

	return nil
}

// Advance applies the timeouts that have passed. The caller must call it regularly while a reply
// is outstanding.
func (g *Group) Advance(now time.Time) {
	g.pending = slices.DeleteFunc(g.pending, func(p pendingMember) bool { return !now.Before(p.expires) })
	overdue := !now.Before(g.deadline)
	g.remove(now, func(m *member) bool {
		switch {
		case m.joinReply != nil || m.syncReply != nil:
			return false
		case overdue && (g.state == PreparingRebalance || !m.synced):
			return true
		}

		return !now.Before(m.expires)
	})
	g.completeJoin(now)
}

// remove removes the members that match. If there are any, it starts a rebalance and returns true.
func (g *Group) remove(now time.Time, match func(*member) bool) bool {
	before := len(g.members)
	g.members = slices.DeleteFunc(g.members, func(m *member) bool {
		if !match(m) {
			return false
		}

		m.answerJoin(now, JoinResult{Err: ErrUnknownMember, MemberID: m.ID})
		m.answerSync(now, SyncResult{Err: ErrUnknownMember})

		return true
	})
	if len(g.members) == before {
		return false
	}

	g.rebalance(now)

	return true
}

func (g *Group) removePending(id string) bool {
	before := len(g.pending)
	g.pending = slices.DeleteFunc(g.pending, func(p pendingMember) bool { return p.ID == id })
	return len(g.pending) < before
}

// rebalance starts the first phase of a rebalance unless it is running, and ends it if it can.
func (g *Group) rebalance(now time.Time) {
	if g.state != PreparingRebalance {
		g.enterPhase(now, PreparingRebalance)

		for _, m := range g.members {
			m.Assignment = nil
			m.answerSync(now, SyncResult{Err: ErrRebalancing})
		}
	}

	g.completeJoin(now)
}

// enterPhase gives the members the longest of their rebalance timeouts for the next request.
func (g *Group) enterPhase(now time.Time, state State) {
	var timeout time.Duration
	for _, m := range g.members {
		timeout = max(timeout, m.rebalanceTimeout)
	}

	g.state = state
	g.deadline = now.Add(timeout)
}

// completeJoin begins the next generation if all members have rejoined. Until the deadline it also
// waits for pending members, which would cause another rebalance at once.
func (g *Group) completeJoin(now time.Time) {
	if g.state != PreparingRebalance ||
		slices.ContainsFunc(g.members, func(m *member) bool { return m.joinReply == nil }) {
		return
	}

	if len(g.members) == 0 {
		g.generation++
		g.state = Empty
		g.protocol = ""
		g.members = nil

		return
	}

	if len(g.pending) > 0 && now.Before(g.deadline) {
		return
	}

	g.generation++
	g.protocol = g.selectProtocol()
	g.enterPhase(now, CompletingRebalance)

	for _, m := range g.members {
		m.synced = false
		m.answerJoin(now, g.joinResult(m))
	}
}

// selectProtocol lets each member vote for its most preferred protocol among those that all support.
// checkJoin guarantees that there is one. The leader's preference breaks a tie.
func (g *Group) selectProtocol() string {
	votes := map[string]int{}
	var candidates []string

	for _, p := range g.members[0].Protocols {
		if g.supports(p.Name, nil) {
			candidates = append(candidates, p.Name)
		}
	}

	for _, m := range g.members {
		i := slices.IndexFunc(m.Protocols, func(p Protocol) bool { return slices.Contains(candidates, p.Name) })
		votes[m.Protocols[i].Name]++
	}

	return slices.MaxFunc(candidates, func(a, b string) int { return votes[a] - votes[b] })
}

// supports reports whether all members other than except support a protocol.
func (g *Group) supports(protocol string, except *member) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return m != except && m.indexOf(protocol) < 0 })
}

func (g *Group) joinResult(m *member) JoinResult {
	r := JoinResult{MemberID: m.ID, Generation: g.generation, Protocol: g.protocol, Leader: g.members[0].ID}
	if m == g.members[0] {
		r.Members = g.Members()
	}

	return r
}

func (g *Group) find(id string) *member {
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.ID == id }); i >= 0 {
		return g.members[i]
	}

	return nil
}

// State returns the group's state.
func (g *Group) State() State { return g.state }

// Generation returns the number of rebalances that have finished their first phase.
func (g *Group) Generation() int32 { return g.generation }

// ProtocolType returns the kind of the current or last members, such as "consumer". It is empty if
// the group has never had any.
func (g *Group) ProtocolType() string { return g.protocolType }

// Protocol returns the protocol of the current generation, or "" if it has no members.
func (g *Group) Protocol() string { return g.protocol }

// Vacant reports whether the group has no members and expects none.
func (g *Group) Vacant() bool { return len(g.members)+len(g.pending) == 0 }

// Members returns the members, the leader first. Later changes of the group do not affect the result.
func (g *Group) Members() []Member {
	list := make([]Member, len(g.members))
	for i, m := range g.members {
		list[i] = m.Member
	}

	return list
}

// Pending returns the clients that have received a member ID but not joined yet.
func (g *Group) Pending() (list []Member) {
	for _, p := range g.pending {
		list = append(list, p.Member)
	}

	return list
}

// Estimated sizes in bytes on a 64-bit platform, without strings and byte slices.
const (
	memberBytes   = 304
	protocolBytes = 48
)

// Bytes estimates the memory that the group refers to.
func (g *Group) Bytes() int64 {
	n := int64(len(g.protocolType))
	for _, m := range g.members {
		n += m.bytes()
	}

	for _, p := range g.pending {
		n += p.bytes()
	}

	return n
}

// Growth returns an upper bound of the bytes that Join(r) adds to Bytes. It is not positive for a
// member that rejoins unchanged.
func (g *Group) Growth(r *JoinRequest) int64 {
	next := Member{
		ID:           r.MemberID,
		ClientID:     r.ClientID,
		Host:         r.Host,
		Role:         r.Role,
		ProtocolType: r.ProtocolType,
		Protocols:    r.Protocols,
	}
	if r.MemberID == "" {
		next.ID = r.NewID
	}

	n := next.bytes() + int64(max(0, len(r.ProtocolType)-len(g.protocolType)))
	if m := g.find(r.MemberID); m != nil {
		n -= m.bytes() - int64(len(m.Assignment))
	}

	return n
}

func (m *Member) bytes() int64 {
	n := memberBytes + len(m.ID) + len(m.ClientID) + len(m.Host) + len(m.Role) + len(m.ProtocolType) + len(m.Assignment)
	for _, p := range m.Protocols {
		n += protocolBytes + len(p.Name) + len(p.Metadata)
	}

	return int64(n)
}
