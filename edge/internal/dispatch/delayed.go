package dispatch

import (
	"math"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// How a subscription that shares deals with delayed entries (protocol 3.17). Which they
// are is Delayed's matter.

// queueDue moves delayed entries whose time has come to those that are served first.
func (d *Shared) queueDue(bounds *Bounds) {
	for _, p := range d.delayed.Due(bounds.DueMillis, MaxReadEntries) {
		if !d.cursor.Acked(p) {
			d.requeue(p, d.delayedHashes[p])
		}
		delete(d.delayedHashes, p)
	}
}

// delay keeps an entry until its time.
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

// delayedLimit is how many delayed entries may be held now; the others are found again by a
// scan. They grow only into the first half of the share, because they may stay for days and
// must not keep other messages from being delivered.
func (d *Shared) delayedLimit() int {
	used, limit := d.limiter.Usage(memory.PoolSubscription)
	if held := d.delayed.Len(); used > limit/2 || d.reserveMemory(1) < 1 {
		return min(max(held, minDelayed), maxDelayed)
	}
	return maxDelayed
}

// maxDelayWait is after how long dispatch looks for delayed entries at the latest.
const maxDelayWait = time.Minute

// nextDue is when the next delayed entry wants to go.
func (d *Shared) nextDue(bounds *Bounds) time.Time {
	due, ok := d.delayed.Next()
	if !ok {
		return time.Time{}
	}
	wait := min(max(due-bounds.DueMillis, 1), maxDelayWait.Milliseconds()) // the wall clock may be set, too
	return bounds.Now.Add(time.Duration(wait) * time.Millisecond)
}

// RestoreDelayed takes a delayed entry in again that a scan came upon.
func (d *Shared) RestoreDelayed(p edge.Position, meta *edge.EntryMetadata) {
	if _, held := d.pending[p]; held || d.redeliveries.Contains(p) || !p.Less(d.readPos) || d.cursor.Acked(p) {
		return
	}
	d.delay(p, meta.KeyHash, meta.DeliverAt)
}

// DueTime is when an entry may be delivered, 0 for at once. With arrival its delay counts from
// when that says it came.
func DueTime(meta *edge.EntryMetadata, arrival func(*edge.EntryMetadata) int64) int64 {
	if arrival == nil || meta.DeliverAt == 0 || meta.PublishTime == 0 {
		return meta.DeliverAt
	}
	own := *meta // else the facts of every entry would be memory of their own
	return arrival(&own) + min(meta.DeliverAt-meta.PublishTime, math.MaxInt64/2)
}

// Rescan requests another scan of ledgers from a plan that could not be scanned. now is in Unix milliseconds.
func (d *Shared) Rescan(ledgers []int64, now int64) {
	for _, l := range ledgers {
		d.delayed.AddOverflow(l, now)
	}
}
