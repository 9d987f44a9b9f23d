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
	File       uint64
	Entries    int64 // in the blocks that were found
	last       int64 // ID of the last of these entries
	begin, end int64 // index of the first message found, and the one after the last
	newest     int64 // latest publish time
}

// Add counts a block. Blocks must be added in order.
func (f *FoundLedger) Add(blk *format.Block, _ edge.Range) error {
	if f.Entries == 0 {
		f.begin = int64(blk.FirstIndex)
	}
	f.Entries += int64(blk.Count)
	f.last, f.end, f.newest = blk.LastEntry(), int64(blk.FirstIndex+blk.Messages), max(f.newest, blk.MaxPublishTime)
	return nil
}

// RebuildLedgerList returns a contiguous list of the listed ledgers, the found ones that fit
// between them, and placeholders. Message indexes are preserved. Entry and byte totals are
// recomputed, because those of a gap may be estimates.
func RebuildLedgerList(meta *format.TopicMeta, listed []format.LedgerMeta, found map[int64]*FoundLedger) (list []format.LedgerMeta) {
	at, previous := meta.TrimmedTotals, meta.LastTrimmed.Ledger
	add := func(lm format.LedgerMeta) {
		lm.Info.EntriesBefore, lm.Info.BytesBefore = at.Entries, at.Bytes
		lm.Info.Messages += lm.Info.MessagesBefore - at.Messages
		lm.Info.MessagesBefore = at.Messages
		list, at, previous = append(list, lm), lm.TotalsAfter(), lm.Info.Ledger
	}
	ids := slices.Sorted(maps.Keys(found))
	for _, next := range listed {
		end := next.TotalsBefore()
		// filler is a ledger that reaches from at to the message index upTo.
		filler := func(id, last, upTo int64, loc format.Location) format.LedgerMeta {
			share := float64(upTo-at.Messages) / float64(end.Messages-at.Messages)
			return format.LedgerMeta{Info: edge.LedgerInfo{
				Ledger: id, Last: last, MessagesBefore: at.Messages, Messages: upTo - at.Messages,
				Bytes: int64(share * float64(max(end.Bytes-at.Bytes, 0))), Created: next.Info.Created, LastTime: loc.MaxPublishTime,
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
				add(filler(id, entries-1, upTo, format.Location{File: format.NoFile, MaxPublishTime: next.Info.Created}))
			} else if n := len(list); n > 0 {
				list[n-1].Info.Last += entries
				list[n-1].Info.Messages += messages
				at = list[n-1].TotalsAfter()
			}
		}
		for _, id := range ids {
			if f := found[id]; previous < id && id < next.Info.Ledger && f.Entries > 0 && at.Messages <= f.begin && f.end <= end.Messages {
				if f.Entries == f.last+1 { // no read of this ledger would notice the loss before it
					addPlaceholder(f.begin, id)
				}
				add(filler(id, f.last, f.end, format.Location{File: f.File, MaxPublishTime: f.newest}))
			}
		}
		addPlaceholder(end.Messages, next.Info.Ledger)
		add(next)
	}
	return list
}
