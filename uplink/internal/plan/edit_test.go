package plan

import (
	"testing"

	"wayside/edge"
)

func topicName(t *testing.T, name string) edge.TopicName {
	t.Helper()

	parsed, err := edge.ParseTopicName(name)
	if err != nil {
		t.Fatal(err)
	}

	return parsed
}

func TestQueuesFollowAnotherTargetOnlyIfThatSelectsTheirBacklog(t *testing.T) {
	route := func(match, target string) Want {
		return Want{Source: topicName(t, "mqtt"), Target: topicName(t, target), Filters: Selection{{Match: match}}}
	}

	for _, c := range []struct {
		name   string
		others []Want // the routes before the edit, besides a/# to old
		after  []Want
		want   string // the target of the queues of a/#
	}{
		{"the same filter", nil, []Want{route("a/#", "new")}, "new"},
		{"a wider filter", nil, []Want{route("#", "new")}, "new"},
		{"a narrower filter", nil, []Want{route("a/1", "new")}, "old"},
		{"the former target remains", nil, []Want{route("a/#", "new"), route("b", "old")}, "old"},
		{"a target in use", []Want{route("b", "new")}, []Want{route("#", "new")}, "new"},
		{"a target that has some of the messages", []Want{route("a/1", "new")}, []Want{route("#", "new")}, "old"},
	} {
		e := Edit{
			Wants:        append([]Want{route("a/#", "old")}, c.others...),
			End:          func(edge.TopicName) edge.Position { return edge.Position{Ledger: 1, Entry: 5} },
			OldestUnsent: func(*Plan) uint64 { return 1 },
			IsDrained:    func(*Plan) bool { return false },
		}
		former := e.Apply(nil)

		e.Wants = c.after
		if got := e.Apply(former)[0].Last().Target; got != topicName(t, c.want) {
			t.Errorf("%s: the queues go to %v, want %s", c.name, got, c.want)
		}

		if !former[0].Active() {
			t.Errorf("%s: Apply modified the former plan", c.name)
		}
	}
}
