package rules

import (
	"fmt"
	"slices"
	"testing"

	"wayside/edge/rules/api"
)

func TestRuleStatesAndLossesBecomeHealthProblems(t *testing.T) {
	var got []string
	for _, p := range statusProblems([]api.Rule{
		{State: api.Running, Rejected: 2, Rejecting: true},
		{State: api.WaitingForTime, Rejected: 3},
		{State: api.WaitingForMemory},
		{State: api.Held, Dropped: 7},
		{State: api.Failing, Repeated: 1},
	}) {
		got = append(got, fmt.Sprintf("%s %s %d", p.Code, p.Severity, p.Count))
	}

	want := []string{
		"rule_rejected warning 0",
		"rule_held info 0", "rule_held warning 0", "rule_held warning 0", "rule_failing warning 0",
		"rule_rejected info 5", "rule_input_lost error 7", "rule_results_repeated info 1",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}
