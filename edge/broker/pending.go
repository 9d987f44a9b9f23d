package broker

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// What a subscription that shares remembers of entries one by one: who holds them, and
// which came back. How it chooses is in shared.go.

// requeue puts an entry among those that are served first. With keys it makes a
// running read stale, or later entries of its key would overtake it.
func (d *shared) requeue(p edge.Position, slot uint16) {
	if d.replay.Add(p) && d.keys != nil {
		d.keys.wait(p, slot)
		d.keys.idle = false
		d.host.InvalidateRead()
	}
}

// unqueue takes an entry out of them.
func (d *shared) unqueue(p edge.Position) {
	if d.replay.Remove(p) && d.keys != nil {
		d.keys.unwait(p)
	}
}

// release forgets that a consumer holds an entry.
func (d *shared) release(p edge.Position, h pend) {
	delete(d.pending, p)
	d.settle(h.c, int(h.messages))
	if d.keys != nil {
		d.keys.free(h.slot)
	}
}

// settle lowers the counts of what is unacknowledged.
func (d *shared) settle(c *FlowState, messages int) {
	d.unacked -= messages
	c.unacked -= messages
	if each, _ := d.host.UnackedLimits(); c.blocked && c.unacked <= each/2 {
		d.open(c)
	}
}

// open lets a blocked consumer go on with the permits that came meanwhile.
func (d *shared) open(c *FlowState) {
	c.blocked, d.opened = false, true
	c.permits = addPermits(c.permits, c.aside)
	c.aside = 0
}

func (d *shared) unblock() {
	if _, all := d.host.UnackedLimits(); d.blocked && d.unacked < max(all/2, 1) {
		d.blocked, d.opened = false, true
	}
}

func (d *shared) acked(p edge.Position, out cursor.AckResult) {
	h, held := d.pending[p]
	switch {
	case held && out.Complete:
		d.release(p, h)
	case held:
		freed := out.FreedOf(int(h.messages))
		h.messages -= int32(freed)
		d.pending[p] = h
		d.settle(h.c, freed)
	case out.Complete:
		d.unqueue(p)
		d.chunks.drop(edge.Range{p, p})
		d.delayed.Remove(p)
		delete(d.slots, p)
	}
	d.shrink()
	d.unblock()
}

func (d *shared) Drop(r edge.Range) {
	for p, h := range d.pending {
		if r.Contains(p) {
			d.release(p, h)
		}
	}
	d.replay.RemoveRange(r)
	d.chunks.drop(r)
	if d.keys != nil {
		d.keys.unwaitIn(r)
	}
	d.unblock()
}

// clear forgets all deliveries; only without consumers, or when they are told to
// come back.
func (d *shared) clear() {
	for p, h := range d.pending {
		d.release(p, h)
	}
	d.replay.Clear()
	d.delayed.Clear()
	clear(d.slots)
	d.chunks = chunkOwners{}
	if d.keys != nil {
		d.keys.clear()
	}
	d.unacked, d.blocked = 0, false
	d.read = d.cursor.MarkDelete()
	d.memory.Release()
	d.memory, d.reserve = memory.Lease{}, 0
	d.shrinkMaps()
}

func (d *shared) RemoveConsumer(c *FlowState) {
	d.deleteConsumer(c)
	d.left = 0
	for p, h := range d.pending {
		if h.c == c {
			d.release(p, h)
			d.requeue(p, h.slot)
		}
	}
	d.chunks.leave(c)
	d.chunks.unpark(c, func(p edge.Position) { d.requeue(p, 0) })
	if d.keys != nil {
		d.keys.leave(c)
	}
	d.unblock()
}

// kept is how many entries are remembered one by one.
func (d *shared) kept() int {
	return d.outstanding() + d.delayed.Len() + len(d.slots) + len(d.chunks.owners)
}

// outstanding counts the entries that were read, are due, and are not acknowledged.
func (d *shared) outstanding() int { return len(d.pending) + int(d.replay.Len()) + d.chunks.waiting() }

// grow reserves memory for so many more entries, and returns for how many there is.
func (d *shared) grow(more int) int {
	kept := d.kept()
	for kept+more > d.reserve {
		g, ok := d.limiter.TryAcquire(memory.PoolSubscription, pendStep*pendBytes)
		if !ok {
			break
		}
		d.memory.Join(g)
		d.reserve += pendStep
	}
	return d.reserve - kept
}

// shrink gives memory back once half of it is not needed any more; with nothing kept all of it.
// Until then the maps keep their size, and stay charged.
func (d *shared) shrink() {
	need := 0
	if kept := d.kept(); kept > 0 {
		need = (kept/pendStep + 2) * pendStep
	}
	if d.reserve > 2*need {
		d.memory.Split(int64((d.reserve - need) * pendBytes)).Release()
		d.reserve = need
		d.shrinkMaps()
	}
}

// shrinkMaps frees the buckets of deleted entries, which Go maps keep.
func (d *shared) shrinkMaps() {
	d.pending, d.slots, d.chunks.owners = memory.CompactMap(d.pending), memory.CompactMap(d.slots), memory.CompactMap(d.chunks.owners)
	if k := d.keys; k != nil {
		k.waiting, k.perSlot, k.held, k.stuck = memory.CompactMap(k.waiting), memory.CompactMap(k.perSlot), memory.CompactMap(k.held), memory.CompactMap(k.stuck)
	}
}

// Redeliver takes entries from a consumer that wants them delivered again.
func (d *shared) Redeliver(c *FlowState, ids []edge.Position) bool {
	if ids == nil {
		for p, h := range d.pending {
			if h.c == c {
				ids = append(ids, p)
			}
		}
	}
	any := false
	for _, p := range ids {
		h, ok := d.pending[p]
		if !ok || h.c != c {
			continue
		}
		d.release(p, h)
		d.cursor.IncRedeliveryCount(p)
		d.requeue(p, h.slot)
		any = true
	}
	if any && c.blocked {
		d.open(c)
	}
	d.unblock()
	return any
}

// comeBack lets an entry be delivered again that a transaction had acknowledged. What was
// not read yet comes by itself.
func (d *shared) comeBack(p edge.Position, keyHash uint16) {
	if d.cursor.Acked(p) || !p.Less(d.read) || len(d.consumers) == 0 {
		return
	}
	if h, ok := d.pending[p]; ok {
		d.release(p, h)
	}
	d.cursor.IncRedeliveryCount(p)
	d.requeue(p, keyHash)
}

// Return implements dispatcher.
func (d *shared) Return(c *FlowState, p edge.Position) {
	if h, ok := d.pending[p]; ok && h.c == c {
		d.release(p, h)
		d.requeue(p, h.slot)
		d.unblock()
	}
}

// IsPending reports whether a consumer has received the entry and not acknowledged it.
func (d *shared) IsPending(p edge.Position) bool {
	_, ok := d.pending[p]
	return ok
}

// KeyHash returns the key hash of an entry that is pending or queued for redelivery. ok is false
// for other entries and for Shared subscriptions.
func (d *shared) KeyHash(p edge.Position) (hash uint16, ok bool) {
	if d.keys == nil {
		return 0, false
	}
	if h, ok := d.pending[p]; ok {
		return h.slot, true
	}
	hash, ok = d.keys.waiting[p]
	return hash, ok
}

// ApplyLimits blocks and unblocks consumers after Host.UnackedLimits has changed.
func (d *shared) ApplyLimits() {
	each, all := d.host.UnackedLimits()
	for _, c := range d.consumers {
		switch over := each > 0 && c.unacked >= each; {
		case over:
			c.blocked = true
		case c.blocked:
			d.open(c)
		}
	}
	was := d.blocked
	d.blocked = all > 0 && d.unacked >= all
	d.opened = d.opened || was && !d.blocked
}
