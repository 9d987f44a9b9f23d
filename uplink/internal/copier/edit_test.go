package copier

import (
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
)

func TestWiderFilterCopiesOnlyTheStoredMessagesThatWereNotSelected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.send("b", "a", "b")
		fx.edit(plan.Filter{Match: "#"})
		fx.send("a")

		fx.wantQueued(priority.Normal, 1, 0, 2, 3)
	})
}

func TestChangedPriorityAppliesOnlyToLaterMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.stop()
		fx.send("a")
		fx.edit(plan.Filter{Match: "a", High: true})
		fx.send("a")

		fx.wantQueued(priority.Normal, 0)
		fx.wantQueued(priority.High, 1)
	})
}

func TestCopierOfARemovedRouteFinishesItsPassAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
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

		fx.edit(plan.Filter{Match: "a"})
		fx.wantQueued(priority.Normal, 0, 1)
	})
}

func TestRestoredRouteSkipsDiscardedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.edit()
		fx.send("a", "b")
		fx.plan.Discard(priority.Normal, fx.source.Ledgers().End())
		fx.send("a")

		fx.edit(plan.Filter{Match: "#"})
		fx.wantQueued(priority.Normal, 1, 2)
	})
}

func TestPassIsPrunedOnceItsCopiesAreSentAndALaterPassCoversIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a/1"})
		fx.send("a/1", "a/2", "b")
		fx.edit(plan.Filter{Match: "a/#"})
		fx.edit(plan.Filter{Match: "c"})
		fx.settle()
		fx.stop()

		for _, want := range []string{"a/1, a/#, c", "a/#, c"} {
			fx.plan.Prune(OldestUnsent(t.Context(), &fx.plan, fx.broker), edge.Earliest)

			if got := fx.plan.FiltersSince(0).String(); got != want {
				t.Errorf("the passes have the filters %q, want %q", got, want)
			}

			fx.forward()
		}

		fx.edit(plan.Filter{Match: "#"})
		fx.wantQueued(priority.Normal, 2)
	})
}
