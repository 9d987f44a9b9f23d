package dispatch

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/rangeset"
	"wayside/edge/memory"
)

// Shared dispatches entries one by one to several consumers: Shared and Key_Shared.
// It knows who holds what, and serves what comes back before anything new.
type Shared struct {
	base
	limiter *memory.Limiter

	readPos       edge.Position // the next new entry to read
	pending       map[edge.Position]pendingAck
	delivered     rangeset.Set // the keys of pending, in order
	redeliveries  rangeset.Set // entries that came back or wait for their key's owner
	delayed       delayTracker
	delayedHashes map[edge.Position]uint16 // of delayed entries, with keys only
	keys          *keySharedState          // of Key_Shared, nil for Shared
	chunks        chunkOwners
	unacked       int  // messages held by all consumers
	blocked       bool // at the subscription's unacked limit
	unblocked     bool // a consumer, a key or the subscription was freed since freed was asked
	turn          int  // index of the consumer whose turn it is or was last, −1 at first
	turnRemaining int  // messages left of its turn
	lease         memory.Lease
	reserved      int // entries that memory is good for
}

// pendingAck is an entry that a consumer holds.
type pendingAck struct {
	consumer *Consumer
	messages int32 // unacknowledged ones
	keyHash  uint16
}

// Bounds of what a subscription that shares may remember.
const (
	turnMessages         = 20     // messages to one consumer before the next gets some (protocol 3.7)
	maxQueued            = 20_000 // entries in replay, beyond which nothing new is read (protocol 3.8)
	maxQueuedPerConsumer = 2_000  // the same for each consumer
	pendingAckBytes      = 50     // memory of a pending entry, as the budget counts it
	minOutstanding       = 8      // entries that may be outstanding even if other subscriptions hold all memory
	reserveStep          = 64     // entries that the budget is asked for at once
)

// NewShared returns a dispatcher for the Shared or Key_Shared subscription that o describes.
// It takes the memory for its per-entry state from limiter.
func NewShared(host Host, c *cursor.Cursor, limiter *memory.Limiter, o *edge.SubscribeOptions) *Shared {
	d := &Shared{
		base:    base{host: host, cursor: c},
		limiter: limiter, pending: map[edge.Position]pendingAck{}, readPos: c.MarkDelete(), turn: -1,
	}
	if o.Type == edge.KeyShared {
		d.keys = newKeySharedState(o.Sticky, o.OutOfOrder)
		d.delayedHashes = map[edge.Position]uint16{}
	}
	return d
}

// AddConsumer implements dispatcher. It ends the current round-robin turn, so a new consumer is
// next if only those before it have been served, as in Pulsar 4.0.7.
func (d *Shared) AddConsumer(c *Consumer) error {
	if d.keys != nil {
		if err := d.keys.addConsumer(c); err != nil {
			return err
		}
	}
	d.insertConsumer(c)
	d.turnRemaining = 0
	return nil
}

// Skip implements dispatcher.
func (d *Shared) Skip(p *Plan, pos edge.Position) {
	p.Progressed = true
	if p.redelivery {
		d.dequeue(pos)
	} else {
		d.readPos = pos.Next()
	}
}

// HashRanges returns the hash ranges that c owns, or nil unless the subscription is Key_Shared.
func (d *Shared) HashRanges(c *Consumer) []edge.HashRange {
	if d.keys == nil {
		return nil
	}
	return d.keys.selector.ranges(c)
}

func (d *Shared) Unblocked() bool {
	was := d.unblocked
	d.unblocked = false
	if d.keys != nil && d.keys.unblocked {
		d.keys.unblocked, was = false, true
	}
	return was
}

func (d *Shared) Plan(bounds *Bounds) Plan {
	d.releaseMemory()
	d.turnRemaining = 0 // every read begins with the next consumer, as in the reference
	permits, blocked := 0, false
	for _, c := range d.consumers {
		if c.ready() {
			permits = addPermits(permits, c.permits)
			d.resume(c)
		} else if c.blocked && c.permits+c.permitsWhileBlocked > 0 {
			blocked = true
		}
	}
	d.queueDue(bounds)
	p := Plan{ScanLedgers: d.delayed.LedgersToScan(), WakeAt: d.nextDue(bounds), IgnoreAppends: permits == 0}
	if permits == 0 && blocked {
		p.Paused = edge.PausedConsumerUnacked
	}
	if permits == 0 || len(p.ScanLedgers) > 0 {
		return p
	}
	p.MaxEntries = bounds.EntriesFor(permits)
	if p.Ranges = d.nextRedeliveries(p.MaxEntries); len(p.Ranges) > 0 {
		p.redelivery = true
		return p
	}
	if p.Paused = d.pauseReason(bounds); p.Paused == edge.NotPaused {
		p.Ranges = d.unread(bounds, d.readPos)
	}
	if len(p.Ranges) > 0 {
		d.limitToMemory(&p)
	}
	return p
}

// limitToMemory lowers the number of entries to what there is memory for.
func (d *Shared) limitToMemory(p *Plan) {
	if p.MaxEntries = min(p.MaxEntries, max(d.reserveMemory(p.MaxEntries), minOutstanding-d.outstanding())); p.MaxEntries <= 0 {
		p.Paused = edge.PausedPendingMemory
	}
}

// resume lets what waited for a consumer be tried again, which is ready now.
func (d *Shared) resume(c *Consumer) {
	if c.missedEntry {
		c.missedEntry = false
		d.keys.allBlocked = false
	}
	d.chunks.takeDeferred(c, func(p edge.Position) { d.requeue(p, 0) })
}

// nextRedeliveries are entries of the replay set that somebody could take now.
func (d *Shared) nextRedeliveries(n int) []edge.Range {
	if d.keys != nil {
		return d.keys.nextRedeliveries(&d.redeliveries, n)
	}
	return d.redeliveries.Head(n)
}

// pauseReason says why new entries have to wait, if they do.
func (d *Shared) pauseReason(bounds *Bounds) edge.PauseReason {
	waiting := int(d.redeliveries.Len()) + d.chunks.numDeferred()
	switch {
	case d.blocked:
		return edge.PausedSubscriptionUnacked
	case d.pausedByAckMemory(bounds, d.readPos):
		return edge.PausedAckMemory
	case waiting >= maxQueued || waiting >= maxQueuedPerConsumer*len(d.consumers):
		return edge.PausedReplayLimit
	}
	return edge.NotPaused
}

func (d *Shared) Offer(bounds *Bounds, p *Plan, e *edge.Entry, lease *memory.Lease) bool {
	at := e.Position
	if p.redelivery && !d.redeliveries.Contains(at) {
		return true // acknowledged or taken meanwhile
	}
	if due := DueTime(&e.Meta, bounds.ReceivedAt); due > bounds.DueMillis && !p.redelivery {
		p.Progressed, d.readPos = true, at.Next()
		d.delay(at, e.Meta.KeyHash, due)
		return true
	}
	if d.blocked && !p.redelivery {
		return false // since it was planned: the limit holds for each entry
	}
	c, owner := d.choose(e, p.redelivery)
	if c == nil {
		return d.setAside(p, e, owner)
	}
	p.Progressed = true
	if p.redelivery {
		d.dequeue(at)
	} else {
		d.readPos = at.Next()
	}
	d.deliver(bounds, c, e, lease)
	return true
}

// setAside keeps an entry that nobody can take now. Shared waits with it in its place,
// unless it is a chunk that waits for its owner; with keys it goes on behind it.
func (d *Shared) setAside(p *Plan, e *edge.Entry, owner *Consumer) bool {
	switch {
	case owner != nil:
		d.dequeue(e.Position)
		d.chunks.deferEntry(owner, e.Position)
	case d.keys == nil:
		return false
	case !p.redelivery:
		d.redeliveries.Add(e.Position)
		d.keys.addQueued(e.Position, e.Meta.KeyHash)
	}
	// Of the replay set only those were planned that could go: now that one cannot, the
	// next plan leaves it out, and comes to the others.
	p.Progressed = true
	if !p.redelivery {
		d.readPos = e.Position.Next()
	}
	return true
}

// deliver gives an entry to a consumer and remembers that it holds it.
func (d *Shared) deliver(bounds *Bounds, c *Consumer, e *edge.Entry, lease *memory.Lease) {
	ackSet := d.host.AckSet(e.Position)
	messages := UnackedMessages(e, ackSet)
	d.pending[e.Position] = pendingAck{c, int32(messages), e.Meta.KeyHash}
	d.delivered.Add(e.Position)
	if d.keys != nil {
		d.keys.addPending(e.Meta.KeyHash, c)
	}
	d.unacked += messages
	c.unacked += messages
	c.sink.Deliver(bounds, e, ackSet, d.cursor.RedeliveryCount(e.Position), lease)
	perConsumer, perSubscription := d.host.UnackedLimits()
	if perConsumer > 0 && c.unacked >= perConsumer {
		c.blocked = true
		c.sink.Blocked()
	}
	if perSubscription > 0 && d.unacked >= perSubscription {
		d.blocked = true
	}
}

// choose picks the consumer for an entry, nil if it has to wait: for owner, if that is
// not nil.
func (d *Shared) choose(e *edge.Entry, redelivery bool) (c, owner *Consumer) {
	switch {
	case d.keys != nil:
		return d.keys.choose(e.Position, e.Meta.KeyHash, redelivery), nil
	case e.Meta.Chunk.IsChunk():
		return d.chooseForChunk(&e.Meta.Chunk)
	}
	return d.chooseRoundRobin(int(e.Meta.Messages)), nil
}

// chooseForChunk keeps the chunks of a message together with one consumer.
func (d *Shared) chooseForChunk(chunk *edge.Chunk) (c, owner *Consumer) {
	id := chunkKey(chunk.UUID)
	c, ok := d.chunks.owners[id]
	switch {
	case !ok:
		if c = d.chooseRoundRobin(1); c == nil {
			return nil, nil
		}
		d.chunks.assign(id, c)
	case !c.ready():
		return nil, c
	}
	if chunk.Last() {
		delete(d.chunks.owners, id)
	}
	return c, nil
}

// chooseRoundRobin goes round the consumers of the best priority that has one ready. The
// turn is charged with so many messages.
func (d *Shared) chooseRoundRobin(messages int) *Consumer {
	list := d.consumers
	first := slices.IndexFunc(list, (*Consumer).ready)
	if first < 0 {
		return nil
	}
	level := list[first].opts.Priority
	if d.turnRemaining > 0 && d.turn >= 0 && d.turn < len(list) && list[d.turn].opts.Priority == level && list[d.turn].ready() {
		d.turnRemaining -= messages
		return list[d.turn]
	}
	next := d.turn + 1
	if next >= len(list) {
		next = 0
	}
	for i := range list {
		at := (next + i) % len(list)
		if c := list[at]; c.opts.Priority == level && c.ready() {
			d.turn, d.turnRemaining = at, turnMessages-messages
			return c
		}
	}
	return nil
}

// SelectConsumer goes round message by message (watched on 4.0.7), or by the key's slot.
func (d *Shared) SelectConsumer(e *edge.Entry) *Consumer {
	if d.keys == nil {
		d.turnRemaining = 0
		return d.chooseRoundRobin(int(e.Meta.Messages))
	}
	c, ok := d.keys.selector.owner(e.Meta.KeyHash)
	if !ok || !c.ready() {
		return nil
	}
	return c
}

func (d *Shared) FillStats(st *edge.SubscriptionStats) {
	st.Read, st.Unacked, st.Blocked = d.readPos, int64(d.unacked), d.blocked
	st.Replay, st.Delayed = d.redeliveries.Len(), int64(d.delayed.Len())
}
