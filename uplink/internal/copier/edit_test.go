package copier

import (
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/uplink/internal/priority"
)

func TestWiderFilterCopiesOnlyTheStoredMessagesThatWereNotSelected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, Filter{Match: "a"})
		fx.send("b", "a", "b")
		fx.edit(Filter{Match: "#"})
		fx.send("a")

		fx.wantQueued(priority.Normal, 1, 0, 2, 3)
	})
}

func TestChangedPriorityAppliesOnlyToLaterMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, Filter{Match: "a"})
		fx.stop()
		fx.send("a")
		fx.edit(Filter{Match: "a", High: true})
		fx.send("a")

		fx.wantQueued(priority.Normal, 0)
		fx.wantQueued(priority.High, 1)
	})
}

func TestCopierOfARemovedRouteFinishesItsPassAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, Filter{Match: "a"})
		fx.stop()
		fx.send("a")
		fx.edit()
		fx.send("a")
		fx.wantQueued(priority.Normal, 0)

		if fx.copier.MayCopy(priority.Normal) || !Reached(t.Context(), &fx.plan, fx.source, edge.Latest) {
			t.Error("the copier reports more work")
		}

		if err := fx.interrupt(); err != nil {
			t.Errorf("Run returned %v, want nil", err)
		}

		fx.edit(Filter{Match: "a"})
		fx.wantQueued(priority.Normal, 0, 1)
	})
}

func TestRestoredRouteSkipsDiscardedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, Filter{Match: "a"})
		fx.edit()
		fx.send("a", "b")
		fx.plan.Discard(priority.Normal, fx.source.Ledgers().End())
		fx.send("a")

		fx.edit(Filter{Match: "#"})
		fx.wantQueued(priority.Normal, 1, 2)
	})
}

func TestPassIsPrunedOnceItsCopiesAreSentAndALaterPassCoversIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, Filter{Match: "a/1"})
		fx.send("a/1", "a/2", "b")
		fx.edit(Filter{Match: "a/#"})
		fx.edit(Filter{Match: "c"})
		fx.settle()
		fx.stop()

		for _, want := range []string{"a/1, a/#, c", "a/#, c"} {
			fx.plan.Prune(OldestUnsent(t.Context(), &fx.plan, fx.broker), edge.Earliest)

			if got := fx.plan.FiltersSince(0).String(); got != want {
				t.Errorf("the passes have the filters %q, want %q", got, want)
			}

			fx.forward()
		}

		fx.edit(Filter{Match: "#"})
		fx.wantQueued(priority.Normal, 2)
	})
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
