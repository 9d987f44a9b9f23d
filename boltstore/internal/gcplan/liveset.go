package gcplan

import (
	"cmp"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// LiveSet knows which entries of a topic some cursor has not acknowledged.
type LiveSet struct {
	States []edge.CursorState
}

// maxCursors bounds the cursors that thinning looks at; a topic with more is left alone.
const maxCursors = 256

func NewLiveSet(states []edge.CursorState) *LiveSet {
	if len(states) == 0 || len(states) > maxCursors {
		return &LiveSet{}
	}
	return &LiveSet{states}
}

// IsDead reports whether every cursor has acknowledged all entries of a chunk. Without
// a cursor nothing is dead: somebody keeps it for a reason not known here.
func (w *LiveSet) IsDead(c *format.Block) bool {
	for i := range w.States {
		if !isAcked(&w.States[i], c.Ledger, c.FirstEntry, c.LastEntry()) {
			return false
		}
	}
	return len(w.States) > 0
}

// isAcked reports whether a state covers a run of entries.
func isAcked(s *edge.CursorState, ledger, first, last int64) bool {
	if !s.MarkDelete.Less(edge.Position{Ledger: ledger, Entry: last}) {
		return true
	}
	if s.MarkDelete.Ledger == ledger {
		first = max(first, s.MarkDelete.Entry+1)
	}
	i, _ := slices.BinarySearchFunc(s.IndividuallyAcked, edge.Position{Ledger: ledger, Entry: first}, func(r edge.EntryRange, p edge.Position) int {
		return edge.Position{Ledger: r.Ledger, Entry: r.Last}.Compare(p)
	})
	return i < len(s.IndividuallyAcked) && s.IndividuallyAcked[i].Ledger == ledger && s.IndividuallyAcked[i].First <= first && last <= s.IndividuallyAcked[i].Last
}

// LiveEntries counts, at most, those of a ledger that some cursor wants.
func (w *LiveSet) LiveEntries(s edge.LedgerInfo) (n int64) {
	if len(w.States) == 0 {
		return s.Entries()
	}
	for i := range w.States {
		n += s.Entries() - ackedEntries(&w.States[i], s)
	}
	return min(n, s.Entries())
}

// ackedEntries counts the entries of a ledger that a state has acknowledged.
func ackedEntries(c *edge.CursorState, s edge.LedgerInfo) (n int64) {
	first := s.First
	switch {
	case c.MarkDelete.Ledger > s.Ledger:
		return s.Entries()
	case c.MarkDelete.Ledger == s.Ledger:
		first = max(first, min(c.MarkDelete.Entry, s.Last)+1)
	}
	n = first - s.First
	i, _ := slices.BinarySearchFunc(c.IndividuallyAcked, s.Ledger, func(r edge.EntryRange, id int64) int { return cmp.Compare(r.Ledger, id) })
	for ; i < len(c.IndividuallyAcked) && c.IndividuallyAcked[i].Ledger == s.Ledger; i++ {
		n += max(0, min(c.IndividuallyAcked[i].Last, s.Last)-max(c.IndividuallyAcked[i].First, first)+1)
	}
	return n
}
