package dispatch

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// What a subscription that shares remembers of entries one by one: who holds them, and
// which came back. How it chooses is in shared.go.

// requeue puts an entry among those that are served first. With keys it makes a
// running read stale, or later entries of its key would overtake it.
func (d *Shared) requeue(p edge.Position, keyHash uint16) {
	if d.redeliveries.Add(p) && d.keys != nil {
		d.keys.addQueued(p, keyHash)
		d.keys.allBlocked = false
		d.host.InvalidateRead()
	}
}

// dequeue takes an entry out of them.
func (d *Shared) dequeue(p edge.Position) {
	if d.redeliveries.Remove(p) && d.keys != nil {
		d.keys.removeQueued(p)
	}
}

// removePending forgets that a consumer holds an entry.
func (d *Shared) removePending(p edge.Position, h pendingAck) {
	delete(d.pending, p)
	d.delivered.Remove(p)
	d.reduceUnacked(h.consumer, int(h.messages))
	if d.keys != nil {
		d.keys.removePending(h.keyHash)
	}
}

// reduceUnacked lowers the counts of what is unacknowledged.
func (d *Shared) reduceUnacked(c *Consumer, messages int) {
	d.unacked -= messages
	c.unacked -= messages
	if perConsumer, _ := d.host.UnackedLimits(); c.blocked && c.unacked <= perConsumer/2 {
		d.unblockConsumer(c)
	}
}

// unblockConsumer lets a blocked consumer go on with the permits that came meanwhile.
func (d *Shared) unblockConsumer(c *Consumer) {
	c.blocked, d.unblocked = false, true
	c.permits = addPermits(c.permits, c.permitsWhileBlocked)
	c.permitsWhileBlocked = 0
}

func (d *Shared) UpdateBlocked() {
	if _, perSubscription := d.host.UnackedLimits(); d.blocked && d.unacked < max(perSubscription/2, 1) {
		d.blocked, d.unblocked = false, true
	}
}

func (d *Shared) Acked(p edge.Position, out cursor.AckResult) {
	h, held := d.pending[p]
	switch {
	case held && out.Complete:
		d.removePending(p, h)
	case held:
		freed := out.FreedOf(int(h.messages))
		h.messages -= int32(freed)
		d.pending[p] = h
		d.reduceUnacked(h.consumer, freed)
	case out.Complete:
		d.dequeue(p)
		d.chunks.drop(edge.Range{First: p, Last: p})
		d.delayed.Remove(p)
		delete(d.delayedHashes, p)
	}
	d.releaseMemory()
	d.UpdateBlocked()
}

func (d *Shared) Drop(r edge.Range) {
	for p, h := range d.pending {
		if r.Contains(p) {
			d.removePending(p, h)
		}
	}
	d.redeliveries.RemoveRange(r)
	d.chunks.drop(r)
	if d.keys != nil {
		d.keys.removeQueuedRange(r)
	}
	d.UpdateBlocked()
}

// Reset forgets all deliveries; only without consumers, or when they are told to
// come back.
func (d *Shared) Reset() {
	for p, h := range d.pending {
		d.removePending(p, h)
	}
	d.redeliveries.Clear()
	d.delayed.Clear()
	clear(d.delayedHashes)
	d.chunks = chunkOwners{}
	if d.keys != nil {
		d.keys.clear()
	}
	d.unacked, d.blocked = 0, false
	d.readPos = d.cursor.MarkDelete()
	d.lease.Release()
	d.lease, d.reserved = memory.Lease{}, 0
	d.shrinkMaps()
}

func (d *Shared) RemoveConsumer(c *Consumer) {
	d.deleteConsumer(c)
	d.turnRemaining = 0
	for p, h := range d.pending {
		if h.consumer == c {
			d.removePending(p, h)
			d.requeue(p, h.keyHash)
		}
	}
	d.chunks.removeConsumer(c)
	d.chunks.takeDeferred(c, func(p edge.Position) { d.requeue(p, 0) })
	if d.keys != nil {
		d.keys.removeConsumer(c)
	}
	d.UpdateBlocked()
}

// tracked is how many entries are remembered one by one.
func (d *Shared) tracked() int {
	return d.outstanding() + d.delayed.Len() + len(d.delayedHashes) + len(d.chunks.owners)
}

// outstanding counts the entries that were read, are due, and are not acknowledged.
func (d *Shared) outstanding() int {
	return len(d.pending) + int(d.redeliveries.Len()) + d.chunks.numDeferred()
}

// reserveMemory reserves memory for so many more entries, and returns for how many there is.
func (d *Shared) reserveMemory(more int) int {
	kept := d.tracked()
	for kept+more > d.reserved {
		lease, ok := d.limiter.TryAcquire(memory.PoolSubscription, reserveStep*pendingAckBytes)
		if !ok {
			break
		}
		d.lease.Join(lease)
		d.reserved += reserveStep
	}
	return d.reserved - kept
}

// releaseMemory gives memory back once half of it is not needed any more; with nothing kept all of it.
// Until then the maps keep their size, and stay charged.
func (d *Shared) releaseMemory() {
	need := 0
	if kept := d.tracked(); kept > 0 {
		need = (kept/reserveStep + 2) * reserveStep
	}
	if d.reserved > 2*need {
		d.lease.Split(int64((d.reserved - need) * pendingAckBytes)).Release()
		d.reserved = need
		d.shrinkMaps()
	}
}

// shrinkMaps frees the buckets of deleted entries, which Go maps keep.
func (d *Shared) shrinkMaps() {
	d.pending, d.delayedHashes, d.chunks.owners = memory.CompactMap(d.pending), memory.CompactMap(d.delayedHashes), memory.CompactMap(d.chunks.owners)
	if k := d.keys; k != nil {
		k.queued, k.queuedPerHash, k.owners, k.blockedHashes = memory.CompactMap(k.queued), memory.CompactMap(k.queuedPerHash), memory.CompactMap(k.owners), memory.CompactMap(k.blockedHashes)
	}
}

// Redeliver takes entries from a consumer that wants them delivered again.
func (d *Shared) Redeliver(c *Consumer, ids []edge.Position) bool {
	if ids == nil {
		for p, h := range d.pending {
			if h.consumer == c {
				ids = append(ids, p)
			}
		}
	}
	changed := false
	for _, p := range ids {
		h, ok := d.pending[p]
		if !ok || h.consumer != c {
			continue
		}
		d.removePending(p, h)
		d.cursor.IncRedeliveryCount(p)
		d.requeue(p, h.keyHash)
		changed = true
	}
	if changed && c.blocked {
		d.unblockConsumer(c)
	}
	d.UpdateBlocked()
	return changed
}

// RedeliverAborted lets an entry be delivered again that a transaction had acknowledged. What was
// not read yet comes by itself.
func (d *Shared) RedeliverAborted(p edge.Position, keyHash uint16) {
	if d.cursor.Acked(p) || !p.Less(d.readPos) || len(d.consumers) == 0 {
		return
	}
	if h, ok := d.pending[p]; ok {
		d.removePending(p, h)
	}
	d.cursor.IncRedeliveryCount(p)
	d.requeue(p, keyHash)
}

// Return implements dispatcher.
func (d *Shared) Return(c *Consumer, p edge.Position) {
	if h, ok := d.pending[p]; ok && h.consumer == c {
		d.removePending(p, h)
		d.requeue(p, h.keyHash)
		d.UpdateBlocked()
	}
}

// IsPending reports whether a consumer has received the entry and not acknowledged it.
func (d *Shared) IsPending(p edge.Position) bool {
	_, ok := d.pending[p]
	return ok
}

// KeyHash returns the key hash of an entry that is pending or queued for redelivery. ok is false
// for other entries and for Shared subscriptions.
func (d *Shared) KeyHash(p edge.Position) (hash uint16, ok bool) {
	if d.keys == nil {
		return 0, false
	}
	if h, ok := d.pending[p]; ok {
		return h.keyHash, true
	}
	hash, ok = d.keys.queued[p]
	return hash, ok
}

// ApplyLimits blocks and unblocks consumers after Host.UnackedLimits has changed.
func (d *Shared) ApplyLimits() {
	perConsumer, perSubscription := d.host.UnackedLimits()
	for _, c := range d.consumers {
		switch over := perConsumer > 0 && c.unacked >= perConsumer; {
		case over:
			c.blocked = true
		case c.blocked:
			d.unblockConsumer(c)
		}
	}
	was := d.blocked
	d.blocked = perSubscription > 0 && d.unacked >= perSubscription
	d.unblocked = d.unblocked || was && !d.blocked
}

// Delivered implements Dispatcher.
func (d *Shared) Delivered(edge.LedgerList) (ranges []edge.EntryRange) {
	for r := range d.delivered.From(edge.Position{}) {
		if ranges = append(ranges, r); len(ranges) == edge.MaxDeliveredRanges {
			break
		}
	}
	return ranges
}
