package dispatch

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// requeue adds an entry to the redelivery queue. On Key_Shared it invalidates the read in progress,
// whose entries could otherwise overtake it.
func (d *Shared) requeue(p edge.Position, keyHash uint16) {
	if d.redeliveries.Add(p) && d.keys != nil {
		d.keys.addQueued(p, keyHash)
		d.keys.allBlocked = false
		d.host.InvalidateRead()
	}
}

// dequeue removes an entry from the redelivery queue.
func (d *Shared) dequeue(p edge.Position) {
	if d.redeliveries.Remove(p) && d.keys != nil {
		d.keys.removeQueued(p)
	}
}

// removePending removes the pending ack of an entry.
func (d *Shared) removePending(p edge.Position, ack pendingAck) {
	delete(d.pending, p)
	d.delivered.Remove(p)
	d.reduceUnacked(ack.consumer, int(ack.messages))
	if d.keys != nil {
		d.keys.removePending(ack.keyHash)
	}
}

// reduceUnacked lowers the unacknowledged counts and unblocks c at half its limit.
func (d *Shared) reduceUnacked(c *Consumer, messages int) {
	d.unacked -= messages
	c.unacked -= messages
	if perConsumer, _ := d.host.UnackedLimits(); c.blocked && c.unacked <= perConsumer/2 {
		d.unblockConsumer(c)
	}
}

// unblockConsumer unblocks c and adds the permits that it sent while blocked.
func (d *Shared) unblockConsumer(c *Consumer) {
	c.blocked = false
	d.unblocked = true
	c.permits = addPermits(c.permits, c.permitsWhileBlocked)
	c.permitsWhileBlocked = 0
}

// UpdateBlocked unblocks the subscription once it is below half its limit of unacknowledged
// messages.
func (d *Shared) UpdateBlocked() {
	if _, perSubscription := d.host.UnackedLimits(); d.blocked && d.unacked < max(perSubscription/2, 1) {
		d.blocked = false
		d.unblocked = true
	}
}

// Acked implements Dispatcher.
func (d *Shared) Acked(p edge.Position, result cursor.AckResult) {
	ack, held := d.pending[p]
	switch {
	case held && result.Complete:
		d.removePending(p, ack)
	case held:
		freed := result.FreedOf(int(ack.messages))
		ack.messages -= int32(freed)
		d.pending[p] = ack
		d.reduceUnacked(ack.consumer, freed)
	case result.Complete:
		d.dequeue(p)
		d.chunks.drop(edge.Range{First: p, Last: p})
		d.delayed.remove(p)
		delete(d.delayedHashes, p)
	}

	d.releaseMemory()
	d.UpdateBlocked()
}

// Drop implements Dispatcher.
func (d *Shared) Drop(r edge.Range) {
	for p, ack := range d.pending {
		if r.Contains(p) {
			d.removePending(p, ack)
		}
	}

	d.redeliveries.RemoveRange(r)
	d.chunks.drop(r)
	if d.keys != nil {
		d.keys.removeQueuedRange(r)
	}

	d.UpdateBlocked()
}

// Reset implements Dispatcher. The subscription must have no consumers, or be about to disconnect
// them.
func (d *Shared) Reset() {
	for p, ack := range d.pending {
		d.removePending(p, ack)
	}

	d.redeliveries.Clear()
	d.delayed = delayTracker{}
	clear(d.delayedHashes)
	d.chunks = chunkOwners{}
	if d.keys != nil {
		d.keys.clear()
	}

	d.unacked = 0
	d.blocked = false
	d.readPos = d.cursor.MarkDelete()
	d.lease.Release()
	d.lease = memory.Lease{}
	d.reserved = 0
	d.shrinkMaps()
}

// RemoveConsumer implements Dispatcher.
func (d *Shared) RemoveConsumer(c *Consumer) {
	d.deleteConsumer(c)
	d.turnRemaining = 0
	for p, ack := range d.pending {
		if ack.consumer == c {
			d.removePending(p, ack)
			d.requeue(p, ack.keyHash)
		}
	}

	d.chunks.removeConsumer(c)
	d.chunks.takeDeferred(c, func(p edge.Position) { d.requeue(p, 0) })
	if d.keys != nil {
		d.keys.removeConsumer(c)
	}

	d.UpdateBlocked()
}

// tracked returns the number of per-entry records that use memory.
func (d *Shared) tracked() int {
	return d.outstanding() + d.delayed.len() + len(d.delayedHashes) + len(d.chunks.owners)
}

// outstanding counts the entries that were read, are due, and are not acknowledged.
func (d *Shared) outstanding() int {
	return len(d.pending) + int(d.redeliveries.Len()) + d.chunks.numDeferred()
}

// reserveMemory tries to reserve memory for that many more entries, and returns how many fit.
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

// releaseMemory shrinks the reservation once half of it is unused, and frees it if no entry is
// tracked. Until then the maps keep their size and stay charged.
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
	d.pending = memory.CompactMap(d.pending)
	d.delayedHashes = memory.CompactMap(d.delayedHashes)
	d.chunks.owners = memory.CompactMap(d.chunks.owners)
	if k := d.keys; k != nil {
		k.queued = memory.CompactMap(k.queued)
		k.queuedPerHash = memory.CompactMap(k.queuedPerHash)
		k.owners = memory.CompactMap(k.owners)
		k.blockedHashes = memory.CompactMap(k.blockedHashes)
	}
}

// Redeliver implements Dispatcher.
func (d *Shared) Redeliver(c *Consumer, ids []edge.Position) bool {
	if ids == nil {
		for p, ack := range d.pending {
			if ack.consumer == c {
				ids = append(ids, p)
			}
		}
	}

	changed := false
	for _, p := range ids {
		ack, ok := d.pending[p]
		if !ok || ack.consumer != c {
			continue
		}

		d.removePending(p, ack)
		d.cursor.IncRedeliveryCount(p)
		d.requeue(p, ack.keyHash)
		changed = true
	}

	if changed && c.blocked {
		d.unblockConsumer(c)
	}

	d.UpdateBlocked()

	return changed
}

// RedeliverAborted queues an entry that an aborted transaction had acknowledged. It ignores entries
// that have not been read yet.
func (d *Shared) RedeliverAborted(p edge.Position, keyHash uint16) {
	if d.cursor.Acked(p) || !p.Less(d.readPos) || len(d.consumers) == 0 {
		return
	}

	if ack, ok := d.pending[p]; ok {
		d.removePending(p, ack)
	}

	d.cursor.IncRedeliveryCount(p)
	d.requeue(p, keyHash)
}

// Return implements Dispatcher.
func (d *Shared) Return(c *Consumer, p edge.Position) {
	if ack, ok := d.pending[p]; ok && ack.consumer == c {
		d.removePending(p, ack)
		d.requeue(p, ack.keyHash)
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

	if ack, ok := d.pending[p]; ok {
		return ack.keyHash, true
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
	d.unblocked = d.unblocked || (was && !d.blocked)
}

// Delivered implements Dispatcher.
func (d *Shared) Delivered(edge.LedgerList) (ranges []edge.EntryRange) {
	for r := range d.delivered.From(edge.Position{}) {
		ranges = append(ranges, r)
		if len(ranges) == edge.MaxDeliveredRanges {
			break
		}
	}

	return ranges
}
