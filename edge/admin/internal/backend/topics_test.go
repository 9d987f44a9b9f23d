package backend

import (
	"testing"

	"wayside/edge"
)

// One of the ledgers is empty, and one is trimmed.
func TestNthPosition(t *testing.T) {
	ledgers := edge.LedgerList{
		Closed: []edge.LedgerInfo{
			{Ledger: 1, First: 2, Last: 3, EntriesBefore: 2},
			{Ledger: 5, First: 0, Last: -1, EntriesBefore: 4},
		},
		Open: edge.LedgerInfo{Ledger: 6, First: 0, Last: 1, EntriesBefore: 4},
	}
	for _, test := range []struct {
		n         int64
		fromStart bool
		want      string
	}{
		{1, true, "1:2"}, {2, true, "1:3"}, {3, true, "6:0"}, {4, true, "6:1"}, {5, true, "6:1"},
		{1, false, "6:1"}, {2, false, "6:0"}, {3, false, "1:3"}, {4, false, "1:2"}, {9, false, "1:2"},
	} {
		if p, ok := NthPosition(ledgers, test.n, test.fromStart); !ok || p.String() != test.want {
			t.Errorf("NthPosition(%d, %v) = %v, %v; want %s", test.n, test.fromStart, p, ok, test.want)
		}
	}

	if _, ok := NthPosition(edge.LedgerList{Open: edge.LedgerInfo{Ledger: 1, Last: -1}}, 1, true); ok {
		t.Error("NthPosition found an entry in an empty topic")
	}
}
