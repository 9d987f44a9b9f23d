package salvage

import (
	"testing"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

func TestLossBeforeARelinkedLedgerGetsAPlaceholder(t *testing.T) {
	open := format.LedgerMeta{Info: edge.LedgerInfo{Ledger: 9, Last: -1, MessagesBefore: 30, EntriesBefore: 30}}
	list := RebuildLedgerList(&format.TopicMeta{}, []format.LedgerMeta{open}, map[int64]*FoundLedger{5: {File: 1, Entries: 10, last: 9, begin: 20, end: 30}})
	if len(list) != 3 || list[0].File != format.NoFile || list[0].Info.Messages != 20 || list[1].Info.Messages != 10 {
		t.Errorf("ledgers %+v, want a placeholder of 20 messages before the found ledger of 10", list)
	}
}
