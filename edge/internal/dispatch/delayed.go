package dispatch

import (
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// queueDue moves the delayed entries that are due to the redelivery queue.
func (d *Shared) queueDue(bounds *Bounds) {
	for _, p := range d.delayed.takeDue(bounds.DueMillis, MaxReadEntries) {
		if !d.cursor.Acked(p) {
			d.requeue(p, d.delayedHashes[p])
		}

		delete(d.delayedHashes, p)
	}
}

// delay holds an entry until it is due.
func (d *Shared) delay(p edge.Position, keyHash uint16, due int64) {
	if d.keys != nil {
		d.delayedHashes[p] = keyHash
	}

	if out, full := d.delayed.addWithin(p, due, d.delayedLimit()); full {
		delete(d.delayedHashes, out)
	}
}

// minDelayed is the number of delayed entries that a subscription holds even without memory.
const minDelayed = 16

// delayedLimit returns how many delayed entries may be tracked now; a scan finds the others later.
// They may use only the first half of the memory pool, because they can stay for days and must not
// block the delivery of other messages.
func (d *Shared) delayedLimit() int {
	used, limit := d.limiter.Usage(memory.PoolSubscription)
	if tracked := d.delayed.len(); used > limit/2 || d.reserveMemory(1) < 1 {
		return min(max(tracked, minDelayed), maxDelayed)
	}

	return maxDelayed
}

// maxDelayWait is the longest interval between checks for due entries.
const maxDelayWait = time.Minute

// nextDue returns when to check for due entries next, or the zero time if none are delayed.
func (d *Shared) nextDue(bounds *Bounds) time.Time {
	due, ok := d.delayed.nextDue()
	if !ok {
		return time.Time{}
	}

	// capped because the wall clock may be stepped
	wait := min(max(due-bounds.DueMillis, 1), maxDelayWait.Milliseconds())

	return bounds.Now.Add(time.Duration(wait) * time.Millisecond)
}

// RestoreDelayed tracks a delayed entry that a scan has found, unless it is already pending,
// queued, acknowledged or still unread.
func (d *Shared) RestoreDelayed(p edge.Position, meta *edge.EntryMetadata) {
	_, pending := d.pending[p]
	tracked := pending || d.redeliveries.Contains(p)
	if tracked || !p.Less(d.readPos) || d.cursor.Acked(p) {
		return
	}

	d.delay(p, meta.KeyHash, meta.DeliverAt)
}

// Rescan requests another scan of ledgers from a plan that could not be scanned. now is in Unix milliseconds.
func (d *Shared) Rescan(ledgers []int64, now int64) {
	for _, l := range ledgers {
		d.delayed.addOverflow(l, now)
	}
}
