package dispatch

import (
	"cmp"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// maxDelayed bounds the individually tracked delayed entries of a subscription to about 0.5 MB.
const maxDelayed = 10_000

// delayTracker holds the entries that are not due yet. It tracks the earliest maxDelayed entries
// individually. For the rest it keeps only the earliest due time per ledger, and ledgersToScan
// reports when to scan a ledger for them. Due times are Unix ms. The zero value is empty. The
// subscription's lock guards it.
type delayTracker struct {
	byDue      rangeset.BlockList[delayedEntry]
	byPosition rangeset.BlockList[delayedEntry]
	overflow   map[int64]int64 // earliest due time of an untracked entry, by ledger ID
}

type delayedEntry struct {
	due      int64
	position edge.Position
}

func (e *delayedEntry) compareDue(other delayedEntry) int {
	return cmp.Or(cmp.Compare(e.due, other.due), e.position.Compare(other.position))
}

// addWithin tracks an entry or updates its due time. If that exceeds limit, which must be positive,
// full is true and out is the entry that was evicted, which may be p.
func (d *delayTracker) addWithin(p edge.Position, due int64, limit int) (out edge.Position, full bool) {
	d.remove(p)
	e := delayedEntry{due, p}
	if d.len() >= limit {
		_, at := d.byDue.Before(d.byDue.End())
		latest := *d.byDue.At(at)
		if latest.compareDue(e) <= 0 {
			d.addOverflow(p.Ledger, due)
			return p, true
		}

		d.remove(latest.position)
		d.addOverflow(latest.position.Ledger, latest.due)
		out = latest.position
		full = true
	}

	d.byDue.Insert(d.dueIndex(e), e)
	d.byPosition.Insert(d.positionIndex(p), e)

	return out, full
}

// addOverflow records that a ledger has an untracked entry with the given due time.
func (d *delayTracker) addOverflow(ledger, due int64) {
	if old, ok := d.overflow[ledger]; ok && old <= due {
		return
	}

	if d.overflow == nil {
		d.overflow = make(map[int64]int64)
	}

	d.overflow[ledger] = due
}

// remove stops tracking an entry.
func (d *delayTracker) remove(p edge.Position) {
	at := d.positionIndex(p)
	e := d.byPosition.At(at)
	if e == nil || e.position != p {
		return
	}

	d.byDue.Remove(d.dueIndex(*e))
	d.byPosition.Remove(at)
}

// takeDue removes up to limit due entries, earliest first, and returns their positions in ascending
// order.
func (d *delayTracker) takeDue(now int64, limit int) []edge.Position {
	var out []edge.Position
	for len(out) < limit {
		e := d.byDue.At(rangeset.Index{})
		if e == nil || e.due > now {
			break
		}

		out = append(out, e.position)
		d.remove(e.position)
	}

	slices.SortFunc(out, edge.Position.Compare)

	return out
}

// nextDue returns the earliest due time, including untracked entries, or false if nothing is delayed.
func (d *delayTracker) nextDue() (due int64, ok bool) {
	if e := d.byDue.At(rangeset.Index{}); e != nil {
		due = e.due
		ok = true
	}

	for _, overflowDue := range d.overflow {
		if !ok || overflowDue < due {
			due = overflowDue
			ok = true
		}
	}

	return due, ok
}

// ledgersToScan returns, in ascending order, the ledgers whose untracked entries are due before all
// tracked ones, and removes their overflow records. The caller must add all delayed entries of
// those ledgers again, and repeat the call until it returns none.
func (d *delayTracker) ledgersToScan() []int64 {
	due, ok := d.nextDue()
	if e := d.byDue.At(rangeset.Index{}); !ok || (e != nil && e.due == due) {
		return nil
	}

	var out []int64
	for ledger, next := range d.overflow {
		if next == due {
			out = append(out, ledger)
			delete(d.overflow, ledger)
		}
	}

	slices.Sort(out)

	return out
}

// len returns the number of individually tracked entries.
func (d *delayTracker) len() int { return d.byDue.Len() }

func (d *delayTracker) dueIndex(e delayedEntry) rangeset.Index {
	return d.byDue.Search(func(f *delayedEntry) bool { return f.compareDue(e) >= 0 })
}

func (d *delayTracker) positionIndex(p edge.Position) rangeset.Index {
	return d.byPosition.Search(func(f *delayedEntry) bool { return !f.position.Less(p) })
}
