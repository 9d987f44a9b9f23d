package rangeset

import (
	"iter"

	"wayside/edge"
)

// Set is a set of positions, stored as sorted ranges of 24 bytes each. The zero value is empty.
type Set struct {
	list BlockList[edge.EntryRange]
	n    int64 // positions
}

// firstEndingAtOrAfter returns the index of the first range that ends at or after p.
func (r *Set) firstEndingAtOrAfter(p edge.Position) Index {
	return r.list.Search(func(rng *edge.EntryRange) bool {
		return rng.Ledger > p.Ledger || rng.Ledger == p.Ledger && rng.Last >= p.Entry
	})
}

// Add adds p and reports whether it was absent.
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

// AddRange adds all positions in rng, which may be empty.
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

// Remove removes p and reports whether it was present.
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

// RemoveUpTo removes all positions <= p.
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

func (r *Set) uncount(ranges []edge.EntryRange) {
	for _, rng := range ranges {
		r.n -= rng.Len()
	}
}

// RemoveRange removes all positions in a range.
func (r *Set) RemoveRange(drop edge.Range) {
	for {
		at := r.firstEndingAtOrAfter(drop.First)
		rng := r.list.At(at)
		if rng == nil || drop.Last.Less(rng.Start()) {
			return
		}
		old := *rng
		r.n -= old.Len()
		r.list.Remove(at)
		if old.Start().Less(drop.First) {
			r.AddRange(edge.EntryRange{Ledger: old.Ledger, First: old.First, Last: drop.First.Entry - 1})
		}
		if drop.Last.Less(old.End()) {
			r.AddRange(edge.EntryRange{Ledger: old.Ledger, First: drop.Last.Entry + 1, Last: old.Last})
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

// AtOrAfter returns the lowest position >= p, or false if there is none.
func (r *Set) AtOrAfter(p edge.Position) (edge.Position, bool) {
	rng := r.list.At(r.firstEndingAtOrAfter(p))
	if rng == nil {
		return edge.Position{}, false
	}
	return edge.Max(p, rng.Start()), true
}

// Len returns the number of positions.
func (r *Set) Len() int64 { return r.n }

// NumRanges returns the number of ranges.
func (r *Set) NumRanges() int { return r.list.n }

// All returns the ranges in ascending order. The caller owns the slice.
func (r *Set) All() []edge.EntryRange { return r.list.All() }

// From yields the ranges that end at or after p, in order. The first may start before p. The set
// must not change during the iteration.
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

// Clear empties the set.
func (r *Set) Clear() { *r = Set{} }

// Head returns the lowest count positions as ranges, without removing them.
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

// Positions yields the positions of r in order.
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
