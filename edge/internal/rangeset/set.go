package rangeset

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
	list BlockList[edge.EntryRange]
	n    int64 // positions
}

// firstEndingAtOrAfter finds the first run that ends at p or behind.
func (r *Set) firstEndingAtOrAfter(p edge.Position) Index {
	return r.list.Search(func(rng *edge.EntryRange) bool {
		return rng.Ledger > p.Ledger || rng.Ledger == p.Ledger && rng.Last >= p.Entry
	})
}

// Add puts p in and reports whether it was not there before.
func (r *Set) Add(p edge.Position) bool {
	at := r.firstEndingAtOrAfter(p)
	next := r.list.At(at)
	if next != nil && !p.Less(next.Start()) {
		return false
	}
	r.n++
	joins := next != nil && next.Ledger == p.Ledger && next.First == p.Entry+1
	prev, _ := r.list.Before(at)
	switch follows := prev != nil && prev.Ledger == p.Ledger && prev.Last+1 == p.Entry; {
	case follows && joins:
		prev.Last = next.Last
		r.list.Remove(at)
	case follows:
		prev.Last = p.Entry
	case joins:
		next.First = p.Entry
	default:
		r.list.Insert(at, edge.EntryRange{Ledger: p.Ledger, First: p.Entry, Last: p.Entry})
	}
	return true
}

// AddRange puts all positions of a run in; one that ends before it begins adds nothing.
func (r *Set) AddRange(rng edge.EntryRange) {
	if rng.Len() == 0 {
		return
	}
	at := r.firstEndingAtOrAfter(rng.Start())
	if prev, p := r.list.Before(at); prev != nil && prev.Ledger == rng.Ledger && prev.Last+1 == rng.First {
		at = p
	}
	for {
		old := r.list.At(at)
		if old == nil || old.Ledger != rng.Ledger || old.First-1 > rng.Last {
			break
		}
		rng.First, rng.Last = min(rng.First, old.First), max(rng.Last, old.Last)
		r.n -= old.Len()
		r.list.Remove(at)
		at = r.firstEndingAtOrAfter(rng.Start())
	}
	r.n += rng.Len()
	r.list.Insert(at, rng)
}

// Remove takes p out and reports whether it was there.
func (r *Set) Remove(p edge.Position) bool {
	at := r.firstEndingAtOrAfter(p)
	rng := r.list.At(at)
	if rng == nil || p.Less(rng.Start()) {
		return false
	}
	r.n--
	switch {
	case rng.First == rng.Last:
		r.list.Remove(at)
	case rng.First == p.Entry:
		rng.First++
	case rng.Last == p.Entry:
		rng.Last--
	default:
		head := edge.EntryRange{Ledger: rng.Ledger, First: rng.First, Last: p.Entry - 1}
		rng.First = p.Entry + 1
		r.list.Insert(at, head)
	}
	return true
}

// RemoveUpTo takes out every position that is ≤ p.
func (r *Set) RemoveUpTo(p edge.Position) {
	at := r.firstEndingAtOrAfter(p)
	for _, b := range r.list.blocks[:at.block] {
		r.uncount(b)
	}
	if at.i > 0 {
		r.uncount(r.list.blocks[at.block][:at.i])
	}
	r.list.RemoveBefore(at)
	first := r.list.At(Index{})
	if first == nil || p.Less(first.Start()) {
		return
	}
	if first.Last == p.Entry {
		r.n -= first.Len()
		r.list.Remove(Index{})
		return
	}
	r.n -= p.Entry - first.First + 1
	first.First = p.Entry + 1
}

func (r *Set) uncount(runs []edge.EntryRange) {
	for _, rng := range runs {
		r.n -= rng.Len()
	}
}

// RemoveRange takes out every position that lies in the range.
func (r *Set) RemoveRange(gone edge.Range) {
	for {
		at := r.firstEndingAtOrAfter(gone.First)
		rng := r.list.At(at)
		if rng == nil || gone.Last.Less(rng.Start()) {
			return
		}
		old := *rng
		r.n -= old.Len()
		r.list.Remove(at)
		if old.Start().Less(gone.First) {
			r.AddRange(edge.EntryRange{Ledger: old.Ledger, First: old.First, Last: gone.First.Entry - 1})
		}
		if gone.Last.Less(old.End()) {
			r.AddRange(edge.EntryRange{Ledger: old.Ledger, First: gone.Last.Entry + 1, Last: old.Last})
			return
		}
	}
}

// Contains reports whether p is in the set.
func (r *Set) Contains(p edge.Position) bool {
	rng := r.list.At(r.firstEndingAtOrAfter(p))
	return rng != nil && !p.Less(rng.Start())
}

// First returns the lowest position, or false if the set is empty.
func (r *Set) First() (edge.Position, bool) {
	rng := r.list.At(Index{})
	if rng == nil {
		return edge.Position{}, false
	}
	return rng.Start(), true
}

// AtOrAfter returns the first position of the set that is ≥ p, or false if there is none.
func (r *Set) AtOrAfter(p edge.Position) (edge.Position, bool) {
	rng := r.list.At(r.firstEndingAtOrAfter(p))
	if rng == nil {
		return edge.Position{}, false
	}
	return edge.Max(p, rng.Start()), true
}

// Len is the number of positions.
func (r *Set) Len() int64 { return r.n }

// NumRanges is the number of runs.
func (r *Set) NumRanges() int { return r.list.n }

// All returns the runs in ascending order; the caller owns the slice.
func (r *Set) All() []edge.EntryRange { return r.list.All() }

// From visits, in order, the runs that end at p or behind; the first may begin
// before p. The set must not be changed meanwhile.
func (r *Set) From(p edge.Position) iter.Seq[edge.EntryRange] {
	return func(yield func(edge.EntryRange) bool) {
		for at := r.firstEndingAtOrAfter(p); ; at = r.list.Next(at) {
			rng := r.list.At(at)
			if rng == nil || !yield(*rng) {
				return
			}
		}
	}
}

// Clear takes everything out.
func (r *Set) Clear() { *r = Set{} }

// Head returns the first count positions as ranges, one for each run, and leaves them in.
func (r *Set) Head(count int) []edge.Range {
	var out []edge.Range
	left := int64(count)
	for at := (Index{}); left > 0; at = r.list.Next(at) {
		rng := r.list.At(at)
		if rng == nil {
			break
		}
		cut := *rng
		cut.Last = min(cut.Last, cut.First+left-1)
		left -= cut.Len()
		out = append(out, cut.Range())
	}
	return out
}

// Positions goes through a set in order.
func Positions(r *Set) iter.Seq[edge.Position] {
	return func(yield func(edge.Position) bool) {
		for rng := range r.From(edge.Position{}) {
			for e := rng.First; e <= rng.Last; e++ {
				if !yield(edge.Position{Ledger: rng.Ledger, Entry: e}) {
					return
				}
			}
		}
	}
}
