package salvage

import (
	"maps"
	"slices"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// Contiguous reports whether the first ledger starts at the totals at, and each other ledger starts
// where its predecessor ends.
func Contiguous(at format.Totals, ledgers []format.LedgerMeta) bool {
	for _, lm := range ledgers {
		if lm.TotalsBefore() != at {
			return false
		}

		at = lm.TotalsAfter()
	}

	return true
}

// FoundLedger summarizes the blocks of a ledger that is missing from its topic's ledger list.
type FoundLedger struct {
	File        uint64
	Entries     int64 // the number of entries in the blocks that were found
	first, last int64 // IDs of the first and the last of these entries
	begin, end  int64 // index of the first message found, and the one after the last
	bytes       int64 // size of the blocks
	newest      int64 // latest publish time
}

// Add counts a block. Blocks must be added in order, but may overlap: the journal can still hold what a
// flush has written.
func (f *FoundLedger) Add(blk *format.Block, _ edge.Range) error {
	if f.Entries == 0 {
		f.first = blk.FirstEntry
		f.begin = int64(blk.FirstIndex)
	} else if blk.LastEntry() <= f.last {
		return nil
	}

	f.Entries += int64(blk.Count)
	f.bytes += int64(blk.Value.Size())
	f.last = blk.LastEntry()
	f.end = int64(blk.FirstIndex + blk.Messages)
	f.newest = max(f.newest, blk.MaxPublishTime)

	return nil
}

// Start moves the totals at which a topic starts back to the oldest found ledger with an ID above after.
func Start(at format.Totals, found map[int64]*FoundLedger, after int64) format.Totals {
	for id, f := range found {
		if id > after && f.begin < at.Messages {
			share := float64(f.begin) / float64(at.Messages)
			at = format.Totals{
				Entries:  int64(share * float64(at.Entries)),
				Messages: f.begin,
				Bytes:    int64(share * float64(at.Bytes)),
			}
		}
	}

	return at
}

// CatchUp updates the list of a topic whose metadata is older than the blocks that were found. It extends
// listed ledgers, assigns them to the files that hold them unless hasFile accepts their own, and appends
// newer ones. RebuildLedgerList must follow.
func CatchUp(listed []format.LedgerMeta, found map[int64]*FoundLedger, hasFile func(uint64) bool) []format.LedgerMeta {
	list := slices.Clone(listed)
	for _, id := range slices.Sorted(maps.Keys(found)) {
		f := found[id]
		last := list[len(list)-1]
		if id > last.Info.Ledger && f.begin >= last.TotalsAfter().Messages {
			list = append(list, last.Next(id, f.newest))
			list[len(list)-1].Info.MessagesBefore = f.begin
		}

		i := slices.IndexFunc(list, func(lm format.LedgerMeta) bool { return lm.Info.Ledger == id })
		if i < 0 {
			continue
		}

		lm := &list[i]
		if !hasFile(lm.File) {
			lm.File = f.File
		}

		if f.last > lm.Info.Last {
			lm.Info.Last = f.last
			lm.Info.Messages = f.end - lm.Info.MessagesBefore
			lm.Info.Bytes = max(lm.Info.Bytes, f.bytes)
			lm.Info.LastTime = f.newest
			lm.MaxPublishTime = f.newest
		}
	}

	open := list[len(list)-1]

	return append(slices.DeleteFunc(list[:len(list)-1], func(lm format.LedgerMeta) bool {
		return lm.Info.Entries() == 0
	}), open)
}

// RebuildLedgerList returns a contiguous list of the listed ledgers, the found ones that fit
// between them, and placeholders. Message indexes are preserved. Entry and byte totals are
// recomputed, because those of a gap may be estimates.
func RebuildLedgerList(
	meta *format.TopicMeta, listed []format.LedgerMeta, found map[int64]*FoundLedger,
) (list []format.LedgerMeta) {
	at := meta.TrimmedTotals
	previous := meta.LastTrimmed.Ledger
	add := func(lm format.LedgerMeta) {
		lm.Info.EntriesBefore = at.Entries
		lm.Info.BytesBefore = at.Bytes
		lm.Info.Messages += lm.Info.MessagesBefore - at.Messages
		lm.Info.MessagesBefore = at.Messages
		list = append(list, lm)
		at = lm.TotalsAfter()
		previous = lm.Info.Ledger
	}
	for _, next := range listed {
		end := next.TotalsBefore()
		// filler is a ledger that reaches from at to the message index upTo.
		filler := func(id, last, upTo int64, loc format.Location) format.LedgerMeta {
			share := float64(upTo-at.Messages) / float64(end.Messages-at.Messages)

			return format.LedgerMeta{Info: edge.LedgerInfo{
				Ledger:         id,
				Last:           last,
				MessagesBefore: at.Messages,
				Messages:       upTo - at.Messages,
				Bytes:          int64(share * float64(max(end.Bytes-at.Bytes, 0))),
				Created:        next.Info.Created,
				LastTime:       loc.MaxPublishTime,
			}, Location: loc}
		}
		// addPlaceholder accounts for the lost messages from at to the index upTo, where the ledger
		// following starts.
		addPlaceholder := func(upTo, following int64) {
			messages := upTo - at.Messages
			if messages <= 0 {
				return
			}

			entries := min(max(end.Entries-at.Entries, 1), messages)
			// The placeholder takes the highest free ID, so that no cursor is past it by accident.
			if id := following - 1; id > previous {
				add(filler(id, entries-1, upTo,
					format.Location{File: format.NoFile, MaxPublishTime: next.Info.Created}))
			} else if n := len(list); n > 0 {
				list[n-1].Info.Last += entries
				list[n-1].Info.Messages += messages
				at = list[n-1].TotalsAfter()
			}
		}
		for _, id := range fitting(found, previous, next.Info.Ledger, at.Messages, end.Messages) {
			f := found[id]
			if f.first == 0 { // otherwise the audit of this ledger counts the loss before it
				addPlaceholder(f.begin, id)
			}

			add(filler(id, f.last, f.end, format.Location{File: f.File, MaxPublishTime: f.newest}))
		}

		addPlaceholder(end.Messages, next.Info.Ledger)
		add(next)
	}

	return list
}

// fitting returns, in order, the found ledgers between two ledger IDs that fit between two message indexes.
// Of two that overlap the newer wins, because the older belongs to a deleted topic with the same number.
func fitting(found map[int64]*FoundLedger, after, before, from, to int64) (ids []int64) {
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(found))) {
		f := found[id]
		idFits := after < id && id < before
		indexesFit := from <= f.begin && f.end <= to
		if idFits && indexesFit && f.Entries > 0 {
			ids = append(ids, id)
			to = f.begin
		}
	}

	slices.Reverse(ids)

	return ids
}
