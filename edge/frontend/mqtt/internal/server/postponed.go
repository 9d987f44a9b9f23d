package server

import (
	"hash/crc32"
	"math"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/frontend/mqtt/internal/message"
)

// At a full store, a QoS 1 or 2 message gives up its place in the routing order: it is held, or left to the log. QoS 0
// messages and unstored wills go on meanwhile, except those with its topic name. These are postponed: they wait in
// memory, outside the routing order, until their predecessors are routed or have failed. A held message is not
// acknowledged, so it postpones only the messages of its own client.

const (
	// maxPostponed limits the postponed messages of a log. They may also take only half of its allowance.
	maxPostponed = 1024
	// minRecentNames is the number of the latest topic names that a recentNames is certain to have.
	minRecentNames = 2048
	// heldSequence is the sequence ID of a predecessor that is held.
	heldSequence = math.MaxInt64
)

// predecessor is the state of a message that is routed from its entry. The zero value is one that nothing waits for.
type predecessor struct {
	clientID string
	sequence int64         // the sequence ID of its entry, or heldSequence; 0 in a replay
	position edge.Position // set once it is stored
}

// predecessors are the latest messages with the topic name of a publish at its admission, in each place where one can
// wait. Any of them may be nil.
type predecessors struct {
	inOrder, held, leftUnsynced, leftStored *predecessor
	foreign                                 *foreignEntry
	inFormerBacklog                         bool
}

func (ps *predecessors) own() [4]*predecessor {
	return [...]*predecessor{ps.inOrder, ps.held, ps.leftUnsynced, ps.leftStored}
}

type postponedMessage struct {
	msg      *message.Message
	clientID string
	origin   origin
	size     int64
	after    predecessors
}

// postponedState is a router's part in postponing.
type postponedState struct {
	messages []postponedMessage // oldest first
	bytes    int64              // messageLog.heldBytes includes them

	// A message that is left to the log before its sync can still fail, so it must not hide a stored one.
	leftUnsynced, leftStored recentNames[predecessor]
}

// recentNames maps the latest topic names to a value, in bounded memory. Its zero value is empty.
type recentNames[T any] struct {
	newer, older map[uint32]*T // keyed by checksum
}

func (rn *recentNames[T]) put(name []byte, value *T) {
	if rn.newer == nil || len(rn.newer) == minRecentNames {
		rn.older = rn.newer
		rn.newer = map[uint32]*T{}
	}

	rn.newer[crc32.ChecksumIEEE(name)] = value
}

func (rn *recentNames[T]) find(name string) *T {
	if rn.newer == nil {
		return nil
	}

	key := crc32.ChecksumIEEE([]byte(name))
	if value := rn.newer[key]; value != nil {
		return value
	}

	return rn.older[key]
}

// asPredecessor returns the state of a submitted publish that later ones can wait for. It returns nil if subscribers
// have the publish already.
func (p *publish) asPredecessor() *predecessor {
	if p.awaited == nil && !p.routedBeforeEntrySync {
		p.awaited = &predecessor{clientID: p.clientID, sequence: p.sequence, position: p.position}
	}

	return p.awaited
}

// noteSequenceLocked records that p has been submitted with a sequence ID, or is held.
func (r *router) noteSequenceLocked(p *publish, sequence int64) {
	if p.awaited != nil {
		p.awaited.sequence = sequence
		async.Signal(r.wake)
	}
}

// noteStoredLocked records that p has its position.
func (r *router) noteStoredLocked(p *publish) {
	if p.awaited != nil {
		p.awaited.position = p.position
		r.postponed.leftStored.put([]byte(p.msg.Topic), p.awaited)
	}
}

// endWaitLocked records that p is not routed from an entry.
func (r *router) endWaitLocked(p *publish) {
	if p.awaited != nil {
		*p.awaited = predecessor{}
		p.awaited = nil
		async.Signal(r.wake)
	}
}

// noteLeftLocked records that p is left to the log.
func (r *router) noteLeftLocked(p *publish) {
	names := &r.postponed.leftStored
	if p.storing {
		names = &r.postponed.leftUnsynced
	}

	names.put([]byte(p.msg.Topic), p.asPredecessor())
}

// noteUnreplayedLocked records an entry that the replay has not reached.
func (r *router) noteUnreplayedLocked(e *edge.Entry) {
	if e.Meta.InTxn || e.Meta.Marker != 0 { // a message in a transaction may not be published yet
		return
	}

	if r.formerIndex(e.Position) >= 0 {
		names := &r.log.srv.former.names
		eachPlainName(e.Data, r.defaultTopicAt(e.Position), func(name []byte) { names.put(name, &struct{}{}) })

		return
	}

	unreplayed := &predecessor{position: e.Position}
	eachPlainName(e.Data, r.log.defaultTopic, func(name []byte) { r.postponed.leftStored.put(name, unreplayed) })
}

// findPredecessorsLocked returns the predecessors of p, which is being admitted.
func (r *router) findPredecessorsLocked(p *publish, follows *foreignEntry) (after predecessors) {
	if p.origin.kind == originBeforeEntrySync { // leavesToLogLocked keeps its order
		return after
	}

	name := p.msg.Topic
	after.inOrder = r.lastInOrderLocked(name)
	after.held = r.log.lastHeldLocked(p)
	after.leftUnsynced = r.postponed.leftUnsynced.find(name)
	after.leftStored = r.postponed.leftStored.find(name)
	after.inFormerBacklog = r.log.srv.former.names.find(name) != nil
	if follows != nil {
		after.foreign = r.foreign.findExact(name)
	}

	return after
}

func (r *router) lastInOrderLocked(name string) *predecessor {
	if !r.waitingNames.has(name) {
		return nil
	}

	for _, item := range slices.Backward(r.order) {
		switch p := item.publish; {
		case p == nil || p.msg.Topic != name:
		case item.fromMemory && p.origin.kind != originBeforeEntrySync:
			return item.after.inOrder
		default:
			return p.asPredecessor()
		}
	}

	return nil
}

// lastHeldLocked returns the last held publish with the connection and the topic name of p, or nil.
func (l *messageLog) lastHeldLocked(p *publish) *predecessor {
	if p.conn == nil || p.conn.held.count == 0 {
		return nil
	}

	for _, list := range [][]*publish{l.held, l.returned} {
		for _, other := range slices.Backward(list) {
			if other.conn == p.conn && other.msg.Topic == p.msg.Topic && other.asPredecessor() != nil {
				other.awaited.sequence = heldSequence
				return other.awaited
			}
		}
	}

	return nil
}

// mustWaitLocked reports whether a message of a client has a predecessor that is still to be routed.
func (r *router) mustWaitLocked(after *predecessors, clientID string) bool {
	for _, e := range after.own() {
		if e != nil && r.isAheadLocked(e, clientID) {
			return true
		}
	}

	return r.isForeignAheadLocked(after.foreign) || (after.inFormerBacklog && r.log.srv.former.isPendingLocked())
}

func (r *router) isAheadLocked(e *predecessor, clientID string) bool {
	switch e.sequence {
	case heldSequence:
		return e.clientID == clientID
	case 0:
		return e.position != edge.Position{} && r.isUnpassedLocked(e.position)
	default:
		return e.sequence > r.resolved
	}
}

// maxPostponedBytes leaves the other half of the allowance to held publishes.
func (r *router) maxPostponedBytes() int64 { return r.log.allowance() / 2 }

// postponeItemLocked takes over the message of an item that is about to leave the routing order.
func (r *router) postponeItemLocked(item *routingItem) {
	p := item.publish
	place := len(r.postponed.messages)
	if p.size > r.maxPostponedBytes() { // it is dropped in any case, and must not take others with it
		place = 0
	}

	m := postponedMessage{msg: p.msg, clientID: p.clientID, origin: p.origin, size: p.size, after: item.after}
	r.postponed.messages = slices.Insert(r.postponed.messages, place, m)
	r.postponed.bytes += m.size
	r.log.heldBytes += m.size
}

// routePostponedUnlocking routes the postponed messages whose wait is over, and drops the oldest of the others while
// there are too many. A will is routed instead of being dropped.
func (r *router) routePostponedUnlocking() {
	ps := &r.postponed
	for i := 0; i < len(ps.messages); {
		mustWait := r.mustWaitLocked(&ps.messages[i].after, ps.messages[i].clientID)
		if mustWait && len(ps.messages) <= maxPostponed && ps.bytes <= r.maxPostponedBytes() {
			i++
			continue
		}

		m := ps.messages[i]
		ps.messages = slices.Delete(ps.messages, i, i+1)
		ps.bytes -= m.size
		r.log.heldBytes -= m.size

		if isWill := m.origin.kind == originWill; mustWait && !isWill {
			r.log.srv.countDropLocked(dropQueueFull, 1, "name", m.msg.Topic)
		} else {
			r.routeFromMemoryUnlocking(m.msg, m.origin, source{will: isWill})
			i = 0 // the wait of an older one may have ended while the lock was released
		}
	}
}

// lastAwaitedLocked returns the highest sequence ID and position of the stored entries that postponed messages follow.
func (r *router) lastAwaitedLocked() (sequence int64, at edge.Position) {
	for i := range r.postponed.messages {
		after := &r.postponed.messages[i].after
		for _, e := range after.own() {
			if e != nil && e.position != (edge.Position{}) {
				sequence = max(sequence, e.sequence)
				at = edge.Max(at, e.position)
			}
		}

		foreign, _ := r.foreign.outcome(after.foreign)
		at = edge.Max(at, foreign)
	}

	return sequence, at
}
