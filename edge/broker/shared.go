package broker

import (
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/rangeset"
	"wayside/edge/memory"
)

// shared dispatches entries one by one to several consumers: Shared and Key_Shared.
// It knows who holds what, and serves what comes back before anything new.
type shared struct {
	dispatcherBase
	limiter *memory.Limiter

	read    edge.Position // the next new entry to read
	pending map[edge.Position]pend
	replay  rangeset.Set // entries that came back or wait for their key's owner
	delayed DelayTracker
	slots   map[edge.Position]uint16 // of delayed entries, with keys only
	keys    *keyOrder                // of Key_Shared, nil for Shared
	chunks  chunkOwners
	unacked int  // messages held by all consumers
	blocked bool // at the subscription's unacked limit
	opened  bool // a consumer, a key or the subscription was freed since freed was asked
	turn    int  // index of the consumer whose turn it is or was last, −1 at first
	left    int  // messages left of its turn
	memory  memory.Lease
	reserve int // entries that memory is good for
}

// pend is an entry that a consumer holds.
type pend struct {
	c        *FlowState
	messages int32 // unacknowledged ones
	slot     uint16
}

// Bounds of what a subscription that shares may remember.
const (
	turnMessages  = 20     // messages to one consumer before the next gets some (protocol 3.7)
	lookAhead     = 20_000 // entries in replay, beyond which nothing new is read (protocol 3.8)
	lookAheadEach = 2_000  // the same for each consumer
	pendBytes     = 50     // memory of a pending entry, as the budget counts it
	minWindow     = 8      // entries that may be outstanding even if other subscriptions hold all memory
	pendStep      = 64     // entries that the budget is asked for at once
)

// newShared returns a dispatcher for the Shared or Key_Shared subscription that o describes.
// It takes the memory for its per-entry state from limiter.
func newShared(host Host, c *cursor.Cursor, limiter *memory.Limiter, o *edge.SubscribeOptions) *shared {
	d := &shared{
		dispatcherBase: dispatcherBase{host: host, cursor: c},
		limiter:        limiter, pending: map[edge.Position]pend{}, read: c.MarkDelete(), turn: -1,
	}
	if o.Type == edge.KeyShared {
		d.keys = newKeyOrder(o.Sticky, o.OutOfOrder)
		d.slots = map[edge.Position]uint16{}
	}
	return d
}

// AddConsumer implements dispatcher. It ends the current round-robin turn, so a new consumer is
// next if only those before it have been served, as in Pulsar 4.0.7.
func (d *shared) AddConsumer(c *FlowState) error {
	if d.keys != nil {
		if err := d.keys.join(c); err != nil {
			return err
		}
	}
	d.insertConsumer(c)
	d.left = 0
	return nil
}

// Skip implements dispatcher.
func (d *shared) Skip(p *readPlan, pos edge.Position) {
	p.moved = true
	if p.replay {
		d.unqueue(pos)
	} else {
		d.read = pos.Next()
	}
}

// HashRanges returns the hash ranges that c owns, or nil unless the subscription is Key_Shared.
func (d *shared) HashRanges(c *FlowState) []edge.HashRange {
	if d.keys == nil {
		return nil
	}
	return d.keys.owners.ranges(c)
}

func (d *shared) freed() bool {
	was := d.opened
	d.opened = false
	if d.keys != nil && d.keys.opened {
		d.keys.opened, was = false, true
	}
	return was
}

func (d *shared) plan(v *view) readPlan {
	d.shrink()
	d.left = 0 // every read begins with the next consumer, as in the reference
	permits, blocked := 0, false
	for _, c := range d.consumers {
		if c.ready() {
			permits = addPermits(permits, c.permits)
			d.welcome(c)
		} else if c.blocked && c.permits+c.aside > 0 {
			blocked = true
		}
	}
	d.takeDue(v)
	p := readPlan{scan: d.delayed.Refill(), wakeAt: d.nextDue(v), deaf: permits == 0}
	if permits == 0 && blocked {
		p.Paused = edge.PausedConsumerUnacked
	}
	if permits == 0 || len(p.scan) > 0 {
		return p
	}
	p.entries = v.EntriesFor(permits)
	if p.ranges = d.replayable(p.entries); len(p.ranges) > 0 {
		p.replay = true
		return p
	}
	if p.Paused = d.whyNoneNew(v); p.Paused == edge.NotPaused {
		p.ranges = d.unread(v, d.read)
	}
	if len(p.ranges) > 0 {
		d.fit(&p)
	}
	return p
}

// memoryRetry is when to look again for memory that other subscriptions hold.
const memoryRetry = time.Second

// fit lowers the number of entries to what there is memory for.
func (d *shared) fit(p *readPlan) {
	if p.entries = min(p.entries, max(d.grow(p.entries), minWindow-d.outstanding())); p.entries <= 0 {
		p.Paused = edge.PausedPendingMemory
	}
}

// welcome lets what waited for a consumer be tried again, which is ready now.
func (d *shared) welcome(c *FlowState) {
	if c.short {
		c.short = false
		d.keys.idle = false
	}
	d.chunks.unpark(c, func(p edge.Position) { d.requeue(p, 0) })
}

// replayable are entries of the replay set that somebody could take now.
func (d *shared) replayable(n int) []edge.Range {
	if d.keys != nil {
		return d.keys.pick(&d.replay, n)
	}
	return d.replay.Head(n)
}

// whyNoneNew says why new entries have to wait, if they do.
func (d *shared) whyNoneNew(v *view) edge.PauseReason {
	waiting := int(d.replay.Len()) + d.chunks.waiting()
	switch {
	case d.blocked:
		return edge.PausedSubscriptionUnacked
	case d.pausedByAckMemory(v, d.read):
		return edge.PausedAckMemory
	case waiting >= lookAhead || waiting >= lookAheadEach*len(d.consumers):
		return edge.PausedReplayLimit
	}
	return edge.NotPaused
}

func (d *shared) offer(v *view, p *readPlan, e *edge.Entry, g *memory.Lease) bool {
	at := e.Position
	if p.replay && !d.replay.Contains(at) {
		return true // acknowledged or taken meanwhile
	}
	if due := dueAt(&e.Meta, v.arrival); due > v.ripe && !p.replay {
		p.moved, d.read = true, at.Next()
		d.delay(at, e.Meta.KeyHash, due)
		return true
	}
	if d.blocked && !p.replay {
		return false // since it was planned: the limit holds for each entry
	}
	c, owner := d.choose(e, p.replay)
	if c == nil {
		return d.postpone(p, e, owner)
	}
	p.moved = true
	if p.replay {
		d.unqueue(at)
	} else {
		d.read = at.Next()
	}
	d.hand(v, c, e, g)
	return true
}

// postpone keeps an entry that nobody can take now. Shared waits with it in its place,
// unless it is a chunk that waits for its owner; with keys it goes on behind it.
func (d *shared) postpone(p *readPlan, e *edge.Entry, owner *FlowState) bool {
	switch {
	case owner != nil:
		d.unqueue(e.Position)
		d.chunks.park(owner, e.Position)
	case d.keys == nil:
		return false
	case !p.replay:
		d.replay.Add(e.Position)
		d.keys.wait(e.Position, e.Meta.KeyHash)
	}
	// Of the replay set only those were planned that could go: now that one cannot, the
	// next plan leaves it out, and comes to the others.
	p.moved = true
	if !p.replay {
		d.read = e.Position.Next()
	}
	return true
}

// hand gives an entry to a consumer and remembers that it holds it.
func (d *shared) hand(v *view, c *FlowState, e *edge.Entry, g *memory.Lease) {
	rest := d.host.AckSet(e.Position)
	messages := unackedOf(e, rest)
	d.pending[e.Position] = pend{c, int32(messages), e.Meta.KeyHash}
	if d.keys != nil {
		d.keys.hold(e.Meta.KeyHash, c)
	}
	d.unacked += messages
	c.unacked += messages
	c.sink.Deliver(v, e, rest, d.cursor.RedeliveryCount(e.Position), g)
	each, all := d.host.UnackedLimits()
	if each > 0 && c.unacked >= each {
		c.blocked = true
		c.sink.Blocked()
	}
	if all > 0 && d.unacked >= all {
		d.blocked = true
	}
}

// choose picks the consumer for an entry, nil if it has to wait: for owner, if that is
// not nil.
func (d *shared) choose(e *edge.Entry, replay bool) (c, owner *FlowState) {
	switch {
	case d.keys != nil:
		return d.keys.choose(e.Position, e.Meta.KeyHash, replay), nil
	case e.Meta.Chunk.IsChunk():
		return d.chooseForChunk(&e.Meta.Chunk)
	}
	return d.chooseInTurn(int(e.Meta.Messages)), nil
}

// chooseForChunk keeps the chunks of a message together with one consumer.
func (d *shared) chooseForChunk(chunk *edge.Chunk) (c, owner *FlowState) {
	id := chunkKey(chunk.UUID)
	c, ok := d.chunks.owners[id]
	switch {
	case !ok:
		if c = d.chooseInTurn(1); c == nil {
			return nil, nil
		}
		d.chunks.own(id, c)
	case !c.ready():
		return nil, c
	}
	if chunk.Last() {
		delete(d.chunks.owners, id)
	}
	return c, nil
}

// chooseInTurn goes round the consumers of the best priority that has one ready. The
// turn is charged with so many messages.
func (d *shared) chooseInTurn(messages int) *FlowState {
	list := d.consumers
	first := slices.IndexFunc(list, (*FlowState).ready)
	if first < 0 {
		return nil
	}
	level := list[first].opts.Priority
	if d.left > 0 && d.turn >= 0 && d.turn < len(list) && list[d.turn].opts.Priority == level && list[d.turn].ready() {
		d.left -= messages
		return list[d.turn]
	}
	next := d.turn + 1
	if next >= len(list) {
		next = 0
	}
	for i := range list {
		at := (next + i) % len(list)
		if c := list[at]; c.opts.Priority == level && c.ready() {
			d.turn, d.left = at, turnMessages-messages
			return c
		}
	}
	return nil
}

// taker goes round message by message (watched on 4.0.7), or by the key's slot.
func (d *shared) taker(e *edge.Entry) *FlowState {
	if d.keys == nil {
		d.left = 0
		return d.chooseInTurn(int(e.Meta.Messages))
	}
	c, ok := d.keys.owners.owner(e.Meta.KeyHash)
	if !ok || !c.ready() {
		return nil
	}
	return c
}

func (d *shared) fill(st *edge.SubscriptionStats) {
	st.Read, st.Unacked, st.Blocked = d.read, int64(d.unacked), d.blocked
	st.Replay, st.Delayed = d.replay.Len(), int64(d.delayed.Len())
}
