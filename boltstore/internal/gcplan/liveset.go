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
	if len(states) > maxCursors {
		return &LiveSet{}
	}

	return &LiveSet{states}
}

// IsDead reports whether every cursor has acknowledged all entries of a block. Without cursors it
// returns false, because the entries are retained for another reason.
func (ls *LiveSet) IsDead(blk *format.Block) bool {
	for i := range ls.States {
		if !isAcked(&ls.States[i], blk.Ledger, blk.FirstEntry, blk.LastEntry()) {
			return false
		}
	}

	return len(ls.States) > 0
}

// isAcked reports whether s acknowledges all entries from first to last.
func isAcked(s *edge.CursorState, ledger, first, last int64) bool {
	if !s.MarkDelete.Less(edge.Position{Ledger: ledger, Entry: last}) {
		return true
	}

	if s.MarkDelete.Ledger == ledger {
		first = max(first, s.MarkDelete.Entry+1)
	}

	i, _ := slices.BinarySearchFunc(s.IndividuallyAcked,
		edge.Position{Ledger: ledger, Entry: first}, func(r edge.EntryRange, p edge.Position) int {
			return edge.Position{Ledger: r.Ledger, Entry: r.Last}.Compare(p)
		})
	if i == len(s.IndividuallyAcked) {
		return false
	}

	r := s.IndividuallyAcked[i]

	return r.Ledger == ledger && r.First <= first && last <= r.Last
}

// LiveEntries returns an upper bound on the number of live entries in a ledger.
func (ls *LiveSet) LiveEntries(info edge.LedgerInfo) (n int64) {
	if len(ls.States) == 0 {
		return info.Entries()
	}

	for i := range ls.States {
		n += info.Entries() - ackedEntries(&ls.States[i], info)
	}

	return min(n, info.Entries())
}

// ackedEntries returns the number of entries in a ledger that c acknowledges.
func ackedEntries(c *edge.CursorState, info edge.LedgerInfo) (n int64) {
	first := info.First
	switch {
	case c.MarkDelete.Ledger > info.Ledger:
		return info.Entries()
	case c.MarkDelete.Ledger == info.Ledger:
		first = max(first, min(c.MarkDelete.Entry, info.Last)+1)
	}

	n = first - info.First
	i, _ := slices.BinarySearchFunc(c.IndividuallyAcked, info.Ledger, func(r edge.EntryRange, id int64) int {
		return cmp.Compare(r.Ledger, id)
	})
	for ; i < len(c.IndividuallyAcked) && c.IndividuallyAcked[i].Ledger == info.Ledger; i++ {
		n += max(0, min(c.IndividuallyAcked[i].Last, info.Last)-max(c.IndividuallyAcked[i].First, first)+1)
	}

	return n
}
