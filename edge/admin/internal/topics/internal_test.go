package topics

import (
	"encoding/json"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"wayside/edge"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// These types are exported for the external tests.
type (
	TopicStats = topicStats
	LookupData = lookupData
)

func TestResetPositionFirstEntry(t *testing.T) {
	for body, want := range map[string]edge.Position{
		`{"ledgerId":4,"entryId":5}`:                                   {Ledger: 4, Entry: 5},
		`{"ledgerId":4,"entryId":5,"isExcluded":true}`:                 {Ledger: 4, Entry: 6},
		`{"ledgerId":4,"entryId":5,"isExcluded":true,"batchIndex":-1}`: {Ledger: 4, Entry: 6},
		`{"ledgerId":4,"entryId":5,"isExcluded":true,"batchIndex":2}`:  {Ledger: 4, Entry: 5},
		`{"ledgerId":9223372036854775807,"entryId":-1}`:                edge.Latest,
		`"earliest"`: edge.Earliest,
	} {
		var p resetPosition
		if err := json.Unmarshal([]byte(body), &p); err != nil {
			t.Fatal(err)
		}

		if got := p.firstEntry(); got != want {
			t.Errorf("%s begins at %v, want %v", body, got, want)
		}
	}
}

func TestAckedRangesAreBounded(t *testing.T) {
	runs := make([]edge.EntryRange, maxAckedRanges+1)
	for i := range runs {
		runs[i] = edge.EntryRange{Ledger: 1, First: int64(2*i + 1), Last: int64(2*i + 1)}
	}

	if n := strings.Count(formatAckedRanges(runs), "("); n != maxAckedRanges {
		t.Errorf("got %d ranges, want %d", n, maxAckedRanges)
	}
}

func TestRate(t *testing.T) {
	for _, test := range []struct {
		rate rate
		want string
	}{
		{0, "0.0"},
		{1, "1.0"},
		{1.5, "1.5"},
		{1e21, "1000000000000000000000.0"},
		{rate(zero() / zero()), "0.0"},
		{rate(1 / zero()), "0.0"},
	} {
		if got, err := json.Marshal(test.rate); err != nil || string(got) != test.want {
			t.Errorf("%v: %s, %v, want %s", float64(test.rate), got, err, test.want)
		}
	}
}

func zero() float64 { return 0 }
