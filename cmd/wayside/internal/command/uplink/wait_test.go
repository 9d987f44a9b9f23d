package uplink

import (
	"testing"

	"wayside/uplink/api"
)

func TestWaitCoversTheFirstBacklogOfEachTopic(t *testing.T) {
	topic := func(name string, sent, backlog int64) api.TopicStatus {
		return api.TopicStatus{Topic: name, Backlog: backlog, TopicCounters: api.TopicCounters{Sent: sent}}
	}

	goals := sentGoals{}

	for _, step := range []struct {
		name        string
		busy, quiet api.TopicStatus
		want        bool
	}{
		{"at first", topic("busy", 100, 10), topic("quiet", 0, 2), false},
		{"only the busy topic was sent", topic("busy", 500, 10), topic("quiet", 0, 2), false},
		{"one message was dropped", topic("busy", 600, 10), topic("quiet", 0, 1), false},
		{"only newer messages are left", topic("busy", 700, 10), topic("quiet", 1, 1), true},
	} {
		if got := goals.update(&api.Status{Topics: []api.TopicStatus{step.busy, step.quiet}}); got != step.want {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}
