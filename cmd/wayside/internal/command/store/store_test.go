package store

import (
	"strings"
	"testing"

	"wayside/edge"
)

func TestStoreStatMarksTruncatedPendingSets(t *testing.T) {
	report := Report{Largest: []topicReport{{Pending: []pendingReport{
		{Subscription: "complete", Entries: 3, Ranges: 2},
		{Subscription: "truncated", Entries: 300, Ranges: edge.MaxDeliveredRanges},
	}}}}
	var out strings.Builder
	report.print(&out)

	for _, want := range []string{"complete: 3 entries pending", "truncated: at least 300 entries pending"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("output lacks %q:\n%s", want, &out)
		}
	}
}
