package plan

import (
	"encoding/json"
	"slices"
	"testing"

	"wayside/uplink/internal/priority"
)

// Existing data directories have these names and this JSON.
func TestPrioritiesKeepTheirStoredForm(t *testing.T) {
	p := Plan{ID: "a/#", Source: topicName(t, "mqtt")}
	for prio, id := range map[priority.Priority]string{priority.Normal: "a/#", priority.High: "a/# (high)"} {
		if got, want := p.Queue(prio), p.Source.RouteQueue(id); got != want {
			t.Errorf("the %s queue is %v, want %v", prio, got, want)
		}
	}

	var filters Selection
	if err := json.Unmarshal([]byte(`[{"match":"a/#"},{"match":"a/alarm","high":true}]`), &filters); err != nil {
		t.Fatal(err)
	}

	got := []priority.Priority{filters[0].Priority(), filters[1].Priority()}
	if want := []priority.Priority{priority.Normal, priority.High}; !slices.Equal(got, want) {
		t.Errorf("the stored filters have the priorities %v, want %v", got, want)
	}
}
