package dispatch

import (
	"slices"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/rangeset"
	"wayside/edge/memory"
)

// Shared is the Dispatcher for Shared and Key_Shared subscriptions. It tracks which consumer holds
// each entry, and serves redeliveries before new entries.
type Shared struct {
	base
	limiter *memory.Limiter

	readPos       edge.Position // the next new entry to read
	pending       map[edge.Position]pendingAck
	delivered     rangeset.Set // the keys of pending, in order
	redeliveries  rangeset.Set // entries that were returned or that wait for their key's owner
	delayed       delayTracker
	delayedHashes map[edge.Position]uint16 // key hashes of delayed entries; Key_Shared only
	keys          *keySharedState          // nil unless Key_Shared
	chunks        chunkOwners
	unacked       int  // messages held by all consumers
	blocked       bool // the subscription has reached its limit of unacknowledged messages
	unblocked     bool // a consumer or the subscription was unblocked since the last Unblocked call
	turn          int  // round robin: index of the current or last consumer, initially -1
	turnRemaining int  // messages left in the current turn
	lease         memory.Lease
	reserved      int // number of entries that lease covers
}

// pendingAck is a delivered entry that is not acknowledged yet.
type pendingAck struct {
	consumer *Consumer
	messages int32 // unacknowledged messages
	keyHash  uint16
}

// Limits of a Shared dispatcher.
const (
	turnMessages         = 20     // messages per consumer in one round-robin turn
	maxQueued            = 20_000 // queued entries at which reading of new entries pauses
	maxQueuedPerConsumer = 2_000  // the same limit per consumer
	pendingAckBytes      = 50     // estimated memory of a tracked entry
	minOutstanding       = 8      // entries that may be outstanding even if other subscriptions hold all memory
	reserveStep          = 64     // entries per memory reservation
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

// AddConsumer implements Dispatcher. It ends the current round-robin turn, so a new consumer is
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

// Skip implements Dispatcher.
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

// Unblocked implements Dispatcher.
func (d *Shared) Unblocked() bool {
	was := d.unblocked
	d.unblocked = false
	if d.keys != nil && d.keys.unblocked {
		d.keys.unblocked = false
		was = true
	}

	return was
}

// Plan implements Dispatcher.
func (d *Shared) Plan(bounds *Bounds) Plan {
	d.releaseMemory()
	d.turnRemaining = 0 // every read starts with the next consumer, as in Pulsar
	permits := 0
	blocked := false
	for _, c := range d.consumers {
		if c.ready() {
			permits = addPermits(permits, c.permits)
			d.resume(c)
		} else if c.blocked && c.permits+c.permitsWhileBlocked > 0 {
			blocked = true
		}
	}

	d.queueDue(bounds)
	p := Plan{ScanLedgers: d.delayed.ledgersToScan(), WakeAt: d.nextDue(bounds), IgnoreAppends: permits == 0}
	if permits == 0 && blocked {
		p.Paused = edge.PausedConsumerUnacked
	}

	if permits == 0 || len(p.ScanLedgers) > 0 {
		return p
	}

	p.MaxEntries = bounds.EntriesFor(permits)
	p.Ranges = d.nextRedeliveries(p.MaxEntries)
	if len(p.Ranges) > 0 {
		p.redelivery = true
		return p
	}

	p.Paused = d.pauseReason(bounds)
	if p.Paused == edge.NotPaused {
		p.Ranges = d.unread(bounds, d.readPos)
	}

	if len(p.Ranges) > 0 {
		d.limitToMemory(&p)
	}

	return p
}

// limitToMemory lowers p.MaxEntries to the number of entries that there is memory to track.
func (d *Shared) limitToMemory(p *Plan) {
	p.MaxEntries = min(p.MaxEntries, max(d.reserveMemory(p.MaxEntries), minOutstanding-d.outstanding()))
	if p.MaxEntries <= 0 {
		p.Paused = edge.PausedPendingMemory
	}
}

// resume makes the entries that waited for c, which is now ready, eligible again.
func (d *Shared) resume(c *Consumer) {
	if c.missedEntry {
		c.missedEntry = false
		d.keys.allBlocked = false
	}

	d.chunks.takeDeferred(c, func(p edge.Position) { d.requeue(p, 0) })
}

// nextRedeliveries returns the queued entries that are deliverable now.
func (d *Shared) nextRedeliveries(n int) []edge.Range {
	if d.keys != nil {
		return d.keys.nextRedeliveries(&d.redeliveries, n)
	}

	return d.redeliveries.Head(n)
}

// pauseReason returns why new entries must not be read, or edge.NotPaused.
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

// Offer implements Dispatcher.
func (d *Shared) Offer(bounds *Bounds, p *Plan, e *edge.Entry, lease *memory.Lease) bool {
	at := e.Position
	if p.redelivery && !d.redeliveries.Contains(at) {
		return true // acknowledged or delivered during the read
	}

	if due := e.Meta.DueTime(bounds.ReceivedAt); due > bounds.DueMillis && !p.redelivery {
		d.Skip(p, at)
		d.delay(at, e.Meta.KeyHash, due)
		return true
	}

	if d.blocked && !p.redelivery {
		return false // blocked by an earlier entry of this read
	}

	c, owner := d.choose(e, p.redelivery)
	if c == nil {
		return d.setAside(p, e, owner)
	}

	d.Skip(p, at)
	d.deliver(bounds, c, e, lease)

	return true
}

// setAside handles an entry that no consumer can take now, and reports whether the read may
// continue. A chunk is deferred for its owner, and a Key_Shared entry is queued. Any other entry
// stops the read.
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

	// This is progress even for a redelivery: the next plan omits the entry and reaches later ones.
	p.Progressed = true
	if !p.redelivery {
		d.readPos = e.Position.Next()
	}

	return true
}

// deliver sends an entry to c and records its pending ack.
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

// choose returns the consumer for an entry, or nil if the entry must wait. In that case owner, if
// not nil, is the consumer that it waits for.
func (d *Shared) choose(e *edge.Entry, redelivery bool) (c, owner *Consumer) {
	switch {
	case d.keys != nil:
		return d.keys.choose(e.Meta.KeyHash, redelivery), nil
	case e.Meta.Chunk.IsChunk():
		return d.chooseForChunk(&e.Meta.Chunk)
	}

	return d.chooseRoundRobin(int(e.Meta.Messages)), nil
}

// chooseForChunk is like choose, and keeps the chunks of a message with one consumer.
func (d *Shared) chooseForChunk(chunk *edge.Chunk) (c, owner *Consumer) {
	id := chunkKey(chunk.UUID)
	c, ok := d.chunks.owners[id]
	switch {
	case !ok:
		c = d.chooseRoundRobin(1)
		if c == nil {
			return nil, nil
		}

		d.chunks.assign(id, c)
	case !c.ready(), d.chunks.deferred[c] != nil: // c may have become ready during the read
		return nil, c
	}

	if chunk.Last() {
		delete(d.chunks.owners, id)
	}

	return c, nil
}

// chooseRoundRobin returns the next ready consumer of the best priority level that has one, or nil.
// It deducts messages from that consumer's turn.
func (d *Shared) chooseRoundRobin(messages int) *Consumer {
	list := d.consumers
	first := slices.IndexFunc(list, (*Consumer).ready)
	if first < 0 {
		return nil
	}

	level := list[first].opts.Priority
	hasTurn := d.turnRemaining > 0 && d.turn >= 0 && d.turn < len(list)
	if hasTurn && list[d.turn].opts.Priority == level && list[d.turn].ready() {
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
			d.turn = at
			d.turnRemaining = turnMessages - messages
			return c
		}
	}

	return nil
}

// SelectConsumer implements Dispatcher. As in Pulsar 4.0.7, Shared rotates after every entry.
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

// ReadPosition implements Dispatcher.
func (d *Shared) ReadPosition() edge.Position { return d.readPos }

// FillStats implements Dispatcher.
func (d *Shared) FillStats(st *edge.SubscriptionStats) {
	st.Read = d.readPos
	st.Unacked = int64(d.unacked)
	st.Blocked = d.blocked
	st.Replay = d.redeliveries.Len()
	st.Delayed = int64(d.delayed.len())
}
