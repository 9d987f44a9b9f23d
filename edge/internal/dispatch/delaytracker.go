package dispatch

import (
	"cmp"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/rangeset"
)

// maxDelayed bounds the delayed entries of a subscription that are held one by one:
// in two lists they take half a megabyte.
const maxDelayed = 10_000

// delayTracker keeps entries that are not to be delivered before their time (protocol
// 3.17): the soonest maxDelayed ones themselves, of the others the earliest due time
// per ledger. Those come back by a scan of the ledger's facts, when Refill asks for
// it. Due times are ms since 1970. The zero value is empty; the subscription's lock
// guards it.
type delayTracker struct {
	byDue      rangeset.BlockList[delayedEntry]
	byPosition rangeset.BlockList[delayedEntry]
	overflow   map[int64]int64 // ledger → earliest due time of an entry that is not held
}

type delayedEntry struct {
	due      int64
	position edge.Position
}

func (e *delayedEntry) compareDue(f delayedEntry) int {
	return cmp.Or(cmp.Compare(e.due, f.due), e.position.Compare(f.position))
}

// Add puts an entry in that is due at the given time; one that is held already gets
// the new time. If there are too many, full is true and out is not held any more, or
// was not taken.
func (d *delayTracker) Add(p edge.Position, due int64) (out edge.Position, full bool) {
	return d.addWithin(p, due, maxDelayed)
}

// addWithin is Add with another bound, which must be positive.
func (d *delayTracker) addWithin(p edge.Position, due int64, limit int) (out edge.Position, full bool) {
	d.Remove(p)
	e := delayedEntry{due, p}
	if d.Len() >= limit {
		_, at := d.byDue.Before(d.byDue.End())
		latest := *d.byDue.At(at)
		if latest.compareDue(e) <= 0 {
			d.AddOverflow(p.Ledger, due)
			return p, true
		}
		d.Remove(latest.position)
		d.AddOverflow(latest.position.Ledger, latest.due)
		out, full = latest.position, true
	}
	d.byDue.Insert(d.dueIndex(e), e)
	d.byPosition.Insert(d.positionIndex(p), e)
	return out, full
}

// AddOverflow says that some entry of the ledger is due then and is not held: for a ledger
// that Refill has given and that could not be scanned.
func (d *delayTracker) AddOverflow(ledger, due int64) {
	if old, ok := d.overflow[ledger]; ok && old <= due {
		return
	}
	if d.overflow == nil {
		d.overflow = make(map[int64]int64)
	}
	d.overflow[ledger] = due
}

// Remove takes an entry out, due or not, if it is held.
func (d *delayTracker) Remove(p edge.Position) {
	at := d.positionIndex(p)
	e := d.byPosition.At(at)
	if e == nil || e.position != p {
		return
	}
	d.byDue.Remove(d.dueIndex(*e))
	d.byPosition.Remove(at)
}

// Due takes out up to limit entries whose time has come, the soonest ones, and returns
// their positions in ascending order.
func (d *delayTracker) Due(now int64, limit int) []edge.Position {
	var out []edge.Position
	for len(out) < limit {
		e := d.byDue.At(rangeset.Index{})
		if e == nil || e.due > now {
			break
		}
		out = append(out, e.position)
		d.Remove(e.position)
	}
	slices.SortFunc(out, edge.Position.Compare)
	return out
}

// Next is the time when Due or Refill has something to give, or false if nothing is
// delayed.
func (d *delayTracker) Next() (due int64, ok bool) {
	if e := d.byDue.At(rangeset.Index{}); e != nil {
		due, ok = e.due, true
	}
	for _, noted := range d.overflow {
		if !ok || noted < due {
			due, ok = noted, true
		}
	}
	return due, ok
}

// LedgersToScan returns, ascending, the ledgers with noted entries that are due before all
// that are held, and forgets what it knew of them. Of such a ledger every entry that
// still waits for its time has to be added again; those that are held do not mind.
// Called again after the scan it may return more, at last none.
func (d *delayTracker) LedgersToScan() []int64 {
	due, ok := d.Next()
	if e := d.byDue.At(rangeset.Index{}); !ok || e != nil && e.due == due {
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

// Clear forgets everything.
func (d *delayTracker) Clear() { *d = delayTracker{} }

// Len is the number of entries that are held.
func (d *delayTracker) Len() int { return d.byDue.Len() }

func (d *delayTracker) dueIndex(e delayedEntry) rangeset.Index {
	return d.byDue.Search(func(f *delayedEntry) bool { return f.compareDue(e) >= 0 })
}

func (d *delayTracker) positionIndex(p edge.Position) rangeset.Index {
	return d.byPosition.Search(func(f *delayedEntry) bool { return !f.position.Less(p) })
}
