package kafka

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/frontend/kafka/api"
)

func TestIdleKafkaGroupIsAWarningOnlyWhenSpaceIsShort(t *testing.T) {
	st := &api.Status{Groups: []api.Group{
		{Name: "active", Members: make([]api.Member, 1), Offsets: []api.Offset{{Lag: 900}}},
		{Name: "done", Offsets: []api.Offset{{Offset: 5}}},
		{Name: "small", Offsets: []api.Offset{{Lag: 4}}},
		{Name: "large", Offsets: []api.Offset{{Lag: 3}, {Lag: 2}}},
	}}
	const want = `"large" has no members and holds a backlog of 5 records, the largest of 2 such groups`
	for other, severity := range map[string]edge.Severity{
		"clock_wrong":       edge.SeverityInfo,
		"quota_nearly_full": edge.SeverityWarning,
	} {
		got := statusProblems(st, edge.Problems{{Code: other}})
		if len(got) != 1 || got[0].Severity != severity || !strings.Contains(got[0].Message, want) {
			t.Errorf("with %s: got %+v, want one %s that contains %q", other, got, severity, want)
		}
	}
}

func TestSkippedEntriesAndExpiredGroupsAreIncidents(t *testing.T) {
	got := statusProblems(&api.Status{SkippedEntries: 3, ExpiredMessages: 2}, nil)
	if len(got) != 2 || got[0].Code != "kafka_not_delivered" || got[0].Count != 3 ||
		got[1].Reason != "expired" || got[1].Count != 2 {
		t.Errorf("got %+v", got)
	}
}
