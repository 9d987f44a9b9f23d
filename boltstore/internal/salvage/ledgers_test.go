package salvage

import (
	"testing"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

func TestLossBeforeARelinkedLedgerGetsAPlaceholder(t *testing.T) {
	open := format.LedgerMeta{Info: edge.LedgerInfo{Ledger: 9, Last: -1, MessagesBefore: 30, EntriesBefore: 30}}
	block := func(first int64, count int) format.Block {
		return format.Block{
			Ledger:     5,
			FirstEntry: first,
			Count:      count,
			FirstIndex: uint64(20 + first),
			Messages:   uint64(count),
			Value:      format.BytesValue(nil),
		}
	}
	for name, blocks := range map[string][]format.Block{
		"one block":                       {block(0, 10)},
		"a flush and its journal":         {block(0, 10), block(4, 3), block(7, 3)},
		"a partial flush and its journal": {block(0, 7), block(2, 2), block(4, 3), block(7, 3)},
	} {
		found := &FoundLedger{File: 1}
		for i := range blocks {
			_ = found.Add(&blocks[i], edge.Range{})
		}

		list := RebuildLedgerList(&format.TopicMeta{}, []format.LedgerMeta{open}, map[int64]*FoundLedger{5: found})
		if len(list) != 3 || list[0].File != format.NoFile || list[0].Info.Messages != 20 ||
			list[1].Info.Messages != 10 {
			t.Errorf("%s: ledgers %+v, want a placeholder of 20 messages before the found ledger of 10", name, list)
		}
	}
}
