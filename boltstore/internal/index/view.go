package index

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// View is an immutable snapshot of the durable entries of a topic. It is replaced after each
// commit.
type View struct {
	Ledgers     edge.LedgerList
	Locations   []format.Location // parallel to Ledgers.Closed
	open        format.Location
	LastTrimmed edge.Position // last position that was trimmed
	FlushedTo   edge.Position // entries before it are in data files, the others in the journal
	journalRefs []JournalRef
}

// UsableCursor returns the state to use for a cursor that was read with the error err. A corrupt
// cursor restarts at the topic's first entry, because redelivery is better than loss. The result is
// never before LastTrimmed.
func (v *View) UsableCursor(s edge.CursorState, err error) edge.CursorState {
	if errors.Is(err, edge.ErrCorrupt) {
		return edge.CursorState{MarkDelete: edge.Max(v.Ledgers.Start(), v.LastTrimmed)}
	}

	return s.AdvancedTo(v.LastTrimmed)
}

// ClosedLedger returns the metadata of closed ledger i.
func (v *View) ClosedLedger(i int) format.LedgerMeta {
	return format.LedgerMeta{Info: v.Ledgers.Closed[i], Location: v.Locations[i]}
}

// SplitAtFlushed yields the part of a ledger's range that is in a data file, and then the part that
// is in the journal. Empty parts are omitted.
func (v *View) SplitAtFlushed(r edge.Range) iter.Seq[edge.Range] {
	flushed := r
	unflushed := r
	flushed.Last = edge.Min(flushed.Last, v.FlushedTo.Before())
	unflushed.First = edge.Max(unflushed.First, v.FlushedTo)

	return func(yield func(edge.Range) bool) {
		if flushed.Empty() || yield(flushed) {
			if !unflushed.Empty() {
				yield(unflushed)
			}
		}
	}
}

// Index returns the index of a ledger in v.Ledgers, and whether it exists.
func (v *View) Index(id int64) (int, bool) {
	if id == v.Ledgers.Open.Ledger {
		return len(v.Ledgers.Closed), true
	}

	return slices.BinarySearchFunc(v.Ledgers.Closed, id, func(info edge.LedgerInfo, id int64) int {
		return cmp.Compare(info.Ledger, id)
	})
}

// Relocated reports whether a ledger of v has been trimmed or moved to another file in a newer view.
func (v *View) Relocated(newer *View, id int64) bool {
	i, _ := v.Index(id)
	j, ok := newer.Index(id)
	return !ok || v.File(i) != newer.File(j)
}

// trimmedPart returns the part of a range that no longer exists: the trimmed entries or, for a
// range within one closed ledger, the entries past its end.
func (v *View) trimmedPart(r edge.Range) edge.Range {
	none := edge.Range{Last: edge.Earliest}
	if r.Empty() || r.First.Ledger < 1 || !r.First.Less(v.Ledgers.Open.Start()) {
		return none
	}

	if r.First.Ledger != r.Last.Ledger {
		r.Last = edge.Min(r.Last, v.LastTrimmed)
		return r
	}

	for i := range v.Ledgers.Closed {
		if info := &v.Ledgers.Closed[i]; info.Ledger == r.First.Ledger {
			r.First.Entry = max(r.First.Entry, info.Last+1)
		}
	}

	return r
}

// clip returns the part of a range that is in ledger i, and whether it is non-empty.
func (v *View) clip(i int, r edge.Range) (edge.Range, bool) {
	info := v.Ledgers.At(i)
	clipped := edge.Range{
		First: edge.Max(r.First, edge.Position{Ledger: info.Ledger, Entry: info.First}),
		Last:  edge.Min(r.Last, info.End()),
	}

	return clipped, !clipped.Empty()
}

// File returns the number of the file that holds ledger i.
func (v *View) File(i int) uint64 {
	if i == len(v.Locations) {
		return v.open.File
	}

	return v.Locations[i].File
}

// maxPublishTime returns the latest publish time in ledger i.
func (v *View) maxPublishTime(i int) int64 {
	if i == len(v.Locations) {
		return v.open.MaxPublishTime
	}

	return v.Locations[i].MaxPublishTime
}
