package dispatch

import (
	"math"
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
	wait := min(max(due-bounds.DueMillis, 1), maxDelayWait.Milliseconds()) // capped because the wall clock may be stepped
	return bounds.Now.Add(time.Duration(wait) * time.Millisecond)
}

// RestoreDelayed tracks a delayed entry that a scan has found, unless it is already pending,
// queued, acknowledged or still unread.
func (d *Shared) RestoreDelayed(p edge.Position, meta *edge.EntryMetadata) {
	if _, held := d.pending[p]; held || d.redeliveries.Contains(p) || !p.Less(d.readPos) || d.cursor.Acked(p) {
		return
	}
	d.delay(p, meta.KeyHash, meta.DeliverAt)
}

// DueTime returns the Unix ms at which an entry may be delivered, or 0 for immediately. If arrival
// is not nil, the delay counts from the time it returns instead of from the publish time. That does
// not apply to the entry of a downlink, whose delay began in the cloud.
func DueTime(meta *edge.EntryMetadata, arrival func(*edge.EntryMetadata) int64) int64 {
	if arrival == nil || meta.DeliverAt == 0 || meta.PublishTime == 0 || meta.Downlink {
		return meta.DeliverAt
	}
	clone := *meta // a copy, so that meta does not escape to the heap for every entry
	return arrival(&clone) + min(meta.DeliverAt-meta.PublishTime, math.MaxInt64/2)
}

// Rescan requests another scan of ledgers from a plan that could not be scanned. now is in Unix milliseconds.
func (d *Shared) Rescan(ledgers []int64, now int64) {
	for _, l := range ledgers {
		d.delayed.addOverflow(l, now)
	}
}
