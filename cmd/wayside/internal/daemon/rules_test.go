package daemon

import (
	"fmt"
	"slices"
	"testing"

	rulesapi "wayside/edge/rules/api"
)

func TestRuleStatesAndLossesBecomeHealthProblems(t *testing.T) {
	var got []string
	for _, p := range ruleProblems([]rulesapi.Rule{
		{State: rulesapi.Running, Rejected: 2},
		{State: rulesapi.WaitingForTime, Rejected: 3},
		{State: rulesapi.WaitingForMemory},
		{State: rulesapi.Held, Dropped: 7},
		{State: rulesapi.Failing, Repeated: 1},
	}) {
		got = append(got, fmt.Sprintf("%s %s %d", p.Code, p.Severity, p.Count))
	}
	want := []string{
		"rule_waiting_for_time info 0", "rule_held warning 0", "rule_held warning 0", "rule_failing warning 0",
		"rule_rejected warning 5", "rule_input_lost error 7", "rule_results_repeated warning 1",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}
