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
func (s *Set) firstEndingAtOrAfter(p edge.Position) Index {
	return s.list.Search(func(rng *edge.EntryRange) bool {
		return rng.Ledger > p.Ledger || (rng.Ledger == p.Ledger && rng.Last >= p.Entry)
	})
}

// Add adds p and reports whether it was absent.
func (s *Set) Add(p edge.Position) bool {
	at := s.firstEndingAtOrAfter(p)
	next := s.list.At(at)
	if next != nil && !p.Less(next.Start()) {
		return false
	}

	s.n++
	joins := next != nil && next.Ledger == p.Ledger && next.First == p.Entry+1
	prev, _ := s.list.Before(at)
	switch follows := prev != nil && prev.Ledger == p.Ledger && prev.Last+1 == p.Entry; {
	case follows && joins:
		prev.Last = next.Last
		s.list.Remove(at)
	case follows:
		prev.Last = p.Entry
	case joins:
		next.First = p.Entry
	default:
		s.list.Insert(at, edge.EntryRange{Ledger: p.Ledger, First: p.Entry, Last: p.Entry})
	}

	return true
}

// AddRange adds all positions in rng, which may be empty.
func (s *Set) AddRange(rng edge.EntryRange) {
	if rng.Len() == 0 {
		return
	}

	at := s.firstEndingAtOrAfter(rng.Start())
	if prev, p := s.list.Before(at); prev != nil && prev.Ledger == rng.Ledger && prev.Last+1 == rng.First {
		at = p
	}

	for {
		old := s.list.At(at)
		if old == nil || old.Ledger != rng.Ledger || old.First-1 > rng.Last {
			break
		}

		rng.First = min(rng.First, old.First)
		rng.Last = max(rng.Last, old.Last)
		s.n -= old.Len()
		s.list.Remove(at)
		at = s.firstEndingAtOrAfter(rng.Start())
	}

	s.n += rng.Len()
	s.list.Insert(at, rng)
}

// Remove removes p and reports whether it was present.
func (s *Set) Remove(p edge.Position) bool {
	at := s.firstEndingAtOrAfter(p)
	rng := s.list.At(at)
	if rng == nil || p.Less(rng.Start()) {
		return false
	}

	s.n--
	switch {
	case rng.First == rng.Last:
		s.list.Remove(at)
	case rng.First == p.Entry:
		rng.First++
	case rng.Last == p.Entry:
		rng.Last--
	default:
		head := edge.EntryRange{Ledger: rng.Ledger, First: rng.First, Last: p.Entry - 1}
		rng.First = p.Entry + 1
		s.list.Insert(at, head)
	}

	return true
}

// RemoveUpTo removes all positions <= p.
func (s *Set) RemoveUpTo(p edge.Position) {
	at := s.firstEndingAtOrAfter(p)
	for _, b := range s.list.blocks[:at.block] {
		s.uncount(b)
	}

	if at.i > 0 {
		s.uncount(s.list.blocks[at.block][:at.i])
	}

	s.list.RemoveBefore(at)
	first := s.list.At(Index{})
	if first == nil || p.Less(first.Start()) {
		return
	}

	if first.Last == p.Entry {
		s.n -= first.Len()
		s.list.Remove(Index{})
		return
	}

	s.n -= p.Entry - first.First + 1
	first.First = p.Entry + 1
}

func (s *Set) uncount(ranges []edge.EntryRange) {
	for _, rng := range ranges {
		s.n -= rng.Len()
	}
}

// RemoveRange removes all positions in a range.
func (s *Set) RemoveRange(drop edge.Range) {
	for {
		at := s.firstEndingAtOrAfter(drop.First)
		rng := s.list.At(at)
		if rng == nil || drop.Last.Less(rng.Start()) {
			return
		}

		old := *rng
		s.n -= old.Len()
		s.list.Remove(at)
		if old.Start().Less(drop.First) {
			s.AddRange(edge.EntryRange{Ledger: old.Ledger, First: old.First, Last: drop.First.Entry - 1})
		}

		if drop.Last.Less(old.End()) {
			s.AddRange(edge.EntryRange{Ledger: old.Ledger, First: drop.Last.Entry + 1, Last: old.Last})
			return
		}
	}
}

// Contains reports whether p is in the set.
func (s *Set) Contains(p edge.Position) bool {
	rng := s.list.At(s.firstEndingAtOrAfter(p))
	return rng != nil && !p.Less(rng.Start())
}

// Len returns the number of positions.
func (s *Set) Len() int64 { return s.n }

// NumRanges returns the number of ranges.
func (s *Set) NumRanges() int { return s.list.n }

// All returns the ranges in ascending order. The caller owns the slice.
func (s *Set) All() []edge.EntryRange { return s.list.All() }

// From yields the ranges that end at or after p, in order. The first may start before p. The set
// must not change during the iteration.
func (s *Set) From(p edge.Position) iter.Seq[edge.EntryRange] {
	return func(yield func(edge.EntryRange) bool) {
		for at := s.firstEndingAtOrAfter(p); ; at = s.list.Next(at) {
			rng := s.list.At(at)
			if rng == nil || !yield(*rng) {
				return
			}
		}
	}
}

// Clear empties the set.
func (s *Set) Clear() { *s = Set{} }

// Head returns the lowest count positions as ranges, without removing them.
func (s *Set) Head(count int) []edge.Range {
	var out []edge.Range
	left := int64(count)
	for cut := range s.From(edge.Position{}) {
		if left <= 0 {
			break
		}

		cut.Last = min(cut.Last, cut.First+left-1)
		left -= cut.Len()
		out = append(out, cut.Range())
	}

	return out
}

// Positions yields the positions of s in order.
func Positions(s *Set) iter.Seq[edge.Position] {
	return func(yield func(edge.Position) bool) {
		for rng := range s.From(edge.Position{}) {
			for e := rng.First; e <= rng.Last; e++ {
				if !yield(edge.Position{Ledger: rng.Ledger, Entry: e}) {
					return
				}
			}
		}
	}
}
