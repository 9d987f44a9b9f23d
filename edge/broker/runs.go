package broker

import (
	"iter"

	"wayside/edge"
)

// Set is a set of positions kept as runs of neighbours, in order. The zero value
// is empty. It is not safe for concurrent use: the owner's lock guards it.
//
// A run takes 24 bytes. The runs lie in an ordered list of small blocks, so that a
// change in the middle costs the same with ten runs and with 200,000.
type Set struct {
	list blockList[edge.EntryRange]
	n    int64 // positions
}

// ending finds the first run that ends at p or behind.
func (r *Set) ending(p edge.Position) blockPos {
	return r.list.search(func(run *edge.EntryRange) bool {
		return run.Ledger > p.Ledger || run.Ledger == p.Ledger && run.Last >= p.Entry
	})
}

// Add puts p in and reports whether it was not there before.
func (r *Set) Add(p edge.Position) bool {
	at := r.ending(p)
	next := r.list.at(at)
	if next != nil && !p.Less(next.Start()) {
		return false
	}
	r.n++
	joins := next != nil && next.Ledger == p.Ledger && next.First == p.Entry+1
	prev, _ := r.list.before(at)
	switch follows := prev != nil && prev.Ledger == p.Ledger && prev.Last+1 == p.Entry; {
	case follows && joins:
		prev.Last = next.Last
		r.list.remove(at)
	case follows:
		prev.Last = p.Entry
	case joins:
		next.First = p.Entry
	default:
		r.list.insert(at, edge.EntryRange{p.Ledger, p.Entry, p.Entry})
	}
	return true
}

// AddRun puts all positions of a run in; one that ends before it begins adds nothing.
func (r *Set) AddRun(run edge.EntryRange) {
	if run.Len() == 0 {
		return
	}
	at := r.ending(run.Start())
	if prev, p := r.list.before(at); prev != nil && prev.Ledger == run.Ledger && prev.Last+1 == run.First {
		at = p
	}
	for {
		old := r.list.at(at)
		if old == nil || old.Ledger != run.Ledger || old.First-1 > run.Last {
			break
		}
		run.First, run.Last = min(run.First, old.First), max(run.Last, old.Last)
		r.n -= old.Len()
		r.list.remove(at)
		at = r.ending(run.Start())
	}
	r.n += run.Len()
	r.list.insert(at, run)
}

// Remove takes p out and reports whether it was there.
func (r *Set) Remove(p edge.Position) bool {
	at := r.ending(p)
	run := r.list.at(at)
	if run == nil || p.Less(run.Start()) {
		return false
	}
	r.n--
	switch {
	case run.First == run.Last:
		r.list.remove(at)
	case run.First == p.Entry:
		run.First++
	case run.Last == p.Entry:
		run.Last--
	default:
		head := edge.EntryRange{run.Ledger, run.First, p.Entry - 1}
		run.First = p.Entry + 1
		r.list.insert(at, head)
	}
	return true
}

// RemoveUpTo takes out every position that is ≤ p.
func (r *Set) RemoveUpTo(p edge.Position) {
	at := r.ending(p)
	for _, b := range r.list.blocks[:at.block] {
		r.forget(b)
	}
	if at.i > 0 {
		r.forget(r.list.blocks[at.block][:at.i])
	}
	r.list.removeBefore(at)
	first := r.list.at(blockPos{})
	if first == nil || p.Less(first.Start()) {
		return
	}
	if first.Last == p.Entry {
		r.n -= first.Len()
		r.list.remove(blockPos{})
		return
	}
	r.n -= p.Entry - first.First + 1
	first.First = p.Entry + 1
}

func (r *Set) forget(runs []edge.EntryRange) {
	for _, run := range runs {
		r.n -= run.Len()
	}
}

// RemoveRange takes out every position that lies in the range.
func (r *Set) RemoveRange(gone edge.Range) {
	for {
		at := r.ending(gone.First)
		run := r.list.at(at)
		if run == nil || gone.Last.Less(run.Start()) {
			return
		}
		old := *run
		r.n -= old.Len()
		r.list.remove(at)
		if old.Start().Less(gone.First) {
			r.AddRun(edge.EntryRange{old.Ledger, old.First, gone.First.Entry - 1})
		}
		if gone.Last.Less(old.End()) {
			r.AddRun(edge.EntryRange{old.Ledger, gone.Last.Entry + 1, old.Last})
			return
		}
	}
}

// Contains reports whether p is in the set.
func (r *Set) Contains(p edge.Position) bool {
	run := r.list.at(r.ending(p))
	return run != nil && !p.Less(run.Start())
}

// First returns the lowest position, or false if the set is empty.
func (r *Set) First() (edge.Position, bool) {
	run := r.list.at(blockPos{})
	if run == nil {
		return edge.Position{}, false
	}
	return run.Start(), true
}

// AtOrAfter returns the first position of the set that is ≥ p, or false if there is none.
func (r *Set) AtOrAfter(p edge.Position) (edge.Position, bool) {
	run := r.list.at(r.ending(p))
	if run == nil {
		return edge.Position{}, false
	}
	return edge.Max(p, run.Start()), true
}

// Len is the number of positions.
func (r *Set) Len() int64 { return r.n }

// Count is the number of runs.
func (r *Set) Count() int { return r.list.n }

// All returns the runs in ascending order; the caller owns the slice.
func (r *Set) All() []edge.EntryRange { return r.list.all() }

// From visits, in order, the runs that end at p or behind; the first may begin
// before p. The set must not be changed meanwhile.
func (r *Set) From(p edge.Position) iter.Seq[edge.EntryRange] {
	return func(yield func(edge.EntryRange) bool) {
		for at := r.ending(p); ; at = r.list.next(at) {
			run := r.list.at(at)
			if run == nil || !yield(*run) {
				return
			}
		}
	}
}

// Clear takes everything out.
func (r *Set) Clear() { *r = Set{} }

// Pick returns the first count positions as ranges, one for each run, and leaves them in.
func (r *Set) Pick(count int) []edge.Range {
	var out []edge.Range
	left := int64(count)
	for at := (blockPos{}); left > 0; at = r.list.next(at) {
		run := r.list.at(at)
		if run == nil {
			break
		}
		cut := *run
		cut.Last = min(cut.Last, cut.First+left-1)
		left -= cut.Len()
		out = append(out, cut.Range())
	}
	return out
}
