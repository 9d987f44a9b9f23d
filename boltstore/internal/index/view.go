package index

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// View is what readers see of a ledger: durable entries only. It is immutable and
// replaced when a commit is durable.
type View struct {
	Ledgers     edge.LedgerList
	Locations   []format.Location // of the closed ledgers, as in spans.Closed
	open        format.Location
	LastTrimmed edge.Position // last position that was trimmed
	FlushedTo   edge.Position // entries before it lie in the files, the others in the journal
	journalRefs []JournalRef
}

// UsableCursor makes a state that was read usable: a damaged one starts again at the topic's
// first entry, since delivering twice is better than losing, and none stands before
// the floor.
func (v *View) UsableCursor(s edge.CursorState, err error) edge.CursorState {
	if errors.Is(err, edge.ErrCorrupt) {
		return edge.CursorState{MarkDelete: edge.Max(v.Ledgers.Start(), v.LastTrimmed)}
	}
	return s.AdvancedTo(v.LastTrimmed)
}

// ClosedLedger is closed ledger i.
func (v *View) ClosedLedger(i int) format.LedgerMeta {
	return format.LedgerMeta{v.Ledgers.Closed[i], v.Locations[i]}
}

// SplitAtFlushed are what of a piece of a ledger lies in the files, and what is loose.
func (v *View) SplitAtFlushed(piece edge.Range) iter.Seq[edge.Range] {
	filed, refs := piece, piece
	filed.Last = edge.Min(filed.Last, v.FlushedTo.Before())
	refs.First = edge.Max(refs.First, v.FlushedTo)
	return func(yield func(edge.Range) bool) {
		if filed.Empty() || yield(filed) {
			if !refs.Empty() {
				yield(refs)
			}
		}
	}
}

// Index returns the position of a ledger in v.spans.
func (v *View) Index(id int64) (int, bool) {
	if id == v.Ledgers.Open.Ledger {
		return len(v.Ledgers.Closed), true
	}
	return slices.BinarySearchFunc(v.Ledgers.Closed, id, func(s edge.LedgerInfo, id int64) int { return cmp.Compare(s.Ledger, id) })
}

// Relocated reports whether a ledger of v has been trimmed or moved to another file in a newer view.
func (v *View) Relocated(newer *View, id int64) bool {
	i, _ := v.Index(id)
	j, ok := newer.Index(id)
	return !ok || v.File(i) != newer.File(j)
}

// trimmedPart is the part of a range that does not exist any more: what was trimmed, or,
// inside one closed ledger, what is not in it.
func (v *View) trimmedPart(w edge.Range) edge.Range {
	none := edge.Range{Last: edge.Earliest}
	if w.Empty() || w.First.Ledger < 1 || !w.First.Less(v.Ledgers.Open.Start()) {
		return none
	}
	if w.First.Ledger != w.Last.Ledger {
		w.Last = edge.Min(w.Last, v.LastTrimmed)
		return w
	}
	for i := range v.Ledgers.Closed {
		if s := &v.Ledgers.Closed[i]; s.Ledger == w.First.Ledger {
			w.First.Entry = max(w.First.Entry, s.Last+1)
		}
	}
	return w
}

// clip is the part of a range that lies in ledger i.
func (v *View) clip(i int, w edge.Range) (edge.Range, bool) {
	s := v.Ledgers.At(i)
	piece := edge.Range{
		First: edge.Max(w.First, edge.Position{Ledger: s.Ledger, Entry: s.First}),
		Last:  edge.Min(w.Last, s.End()),
	}
	return piece, !piece.Empty()
}

// File is the number of the file that holds ledger i.
func (v *View) File(i int) uint64 {
	if i == len(v.Locations) {
		return v.open.File
	}
	return v.Locations[i].File
}

// MaxPublishTime is the latest publish time in ledger i.
func (v *View) maxPublishTime(i int) int64 {
	if i == len(v.Locations) {
		return v.open.MaxPublishTime
	}
	return v.Locations[i].MaxPublishTime
}
