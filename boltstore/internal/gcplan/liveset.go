package gcplan

import (
	"cmp"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// LiveSet determines which entries of a topic are unacknowledged by at least one cursor.
type LiveSet struct {
	States []edge.CursorState
}

// maxCursors limits the cursors in a LiveSet. If a topic has more, all its entries count as live.
const maxCursors = 256

// NewLiveSet returns the live set for the cursors of a topic. It retains states.
func NewLiveSet(states []edge.CursorState) *LiveSet {
	if len(states) == 0 || len(states) > maxCursors {
		return &LiveSet{}
	}
	return &LiveSet{states}
}

// IsDead reports whether every cursor has acknowledged all entries of a block. Without cursors it
// returns false, because the entries are retained for another reason.
func (w *LiveSet) IsDead(c *format.Block) bool {
	for i := range w.States {
		if !isAcked(&w.States[i], c.Ledger, c.FirstEntry, c.LastEntry()) {
			return false
		}
	}
	return len(w.States) > 0
}

// isAcked reports whether s acknowledges all entries from first to last.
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

// LiveEntries returns an upper bound on the number of live entries in a ledger.
func (w *LiveSet) LiveEntries(s edge.LedgerInfo) (n int64) {
	if len(w.States) == 0 {
		return s.Entries()
	}
	for i := range w.States {
		n += s.Entries() - ackedEntries(&w.States[i], s)
	}
	return min(n, s.Entries())
}

// ackedEntries returns the number of entries in a ledger that c acknowledges.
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
