package copier

import (
	"slices"
	"testing"
	"testing/synctest"

	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
)

func TestRereadNeverMakesAQuotaDropOtherMessages(t *testing.T) {
	const quota, size = 1000, 10
	for _, c := range []struct {
		name                      string
		used, queued, newer       int64
		holds, isHigh, outOfSpace bool
		want                      decision
	}{
		{name: "room", used: 700, queued: 700, want: storeCopy},
		{name: "the last quarter", used: 750, queued: 750, want: waitForRoom},
		{name: "new messages need the room", used: 500, queued: 500, newer: 300, want: waitForRoom},
		{name: "another backlog takes the room", used: 950, queued: 10, want: storeCopy},
		{name: "a full store", used: 995, queued: 995, newer: 100, want: waitForRoom},
		{name: "nothing to wait for", used: 995, want: dropCopy},
		{name: "new messages fill the quota", used: 750, queued: 750, newer: 260, want: dropCopy},
		{name: "the same with hold", used: 750, queued: 750, newer: 260, holds: true, want: storeCopy},
		{name: "a full disk", used: 800, queued: 800, outOfSpace: true, want: dropCopy},
		{name: "a few stored alarms", used: 950, isHigh: true, want: storeCopy},
		{name: "too many stored alarms", used: 950, queued: 100, isHigh: true, want: dropCopy},
	} {
		l := limit{queued: c.queued, newer: c.newer, mayWait: !c.isHigh}
		l.Used = c.used
		l.Max = quota
		l.Drops = !c.holds
		l.OutOfSpace = c.outOfSpace

		if got := l.decide(size); got != c.want {
			t.Errorf("%s: decision %d, want %d", c.name, got, c.want)
		}
	}
}

// storedMessages take about two and a half times rereadQuota, which is in bytes.
const (
	storedMessages = 200
	rereadQuota    = 20_000
)

// newRereadFixture returns a fixture with storedMessages of the name "old", which its filter does not select.
func newRereadFixture(t *testing.T) *fixture {
	fx := newFixture(t, plan.Filter{Match: "a"})
	fx.sendMany("old", storedMessages)
	fx.settle()
	fx.setQuota(rereadQuota, catalog.QuotaEvict)

	return fx
}

func TestRereadWaitsForRoomAndLetsAlarmsPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newRereadFixture(t)
		fx.edit(plan.Filter{Match: "old"}, plan.Filter{Match: "alarm", High: true})
		fx.send("alarm")
		fx.wantQueued(priority.High, storedMessages)

		if lag := fx.copier.Lag(priority.Normal); !lag.Waiting || lag.Unread == 0 {
			t.Errorf("the lag is %+v, want unread messages that wait", lag)
		}

		var got []int

		for range 5 {
			if bytes := fx.queue(priority.Normal).Retention().BacklogBytes(); bytes > rereadQuota {
				t.Errorf("the queue has %d bytes, which exceeds its quota", bytes)
			}

			got = append(got, fx.forward()...)
			fx.settle()
		}

		if !slices.Equal(got, numbers(0, storedMessages)) {
			t.Errorf("the queue had %v, want all stored messages in order", got)
		}
	})
}

func TestBurstDuringARereadDisplacesNoBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.whenFull = broker.FullDropOldest
		fx.restart()
		fx.send("a")
		fx.sendMany("old", storedMessages)
		fx.settle()
		fx.storeQuota.Store(rereadQuota)
		fx.edit(plan.Filter{Match: "a"}, plan.Filter{Match: "old"})
		fx.settle()

		before := fx.queued(priority.Normal)
		if !fx.copier.Lag(priority.Normal).Waiting {
			t.Fatal("the reread does not wait")
		}

		// No time passes during the burst, so the reread cannot check for room.
		fx.sendMany("local", storedMessages)
		fx.broker.RunMaintenance(0)
		fx.wantQueued(priority.Normal, before...)
	})
}

func TestNewMessagesCountAgainAfterAReread(t *testing.T) {
	for name, end := range map[string]func(*fixture){
		"stopped": (*fixture).stop,
		"finished": func(fx *fixture) {
			fx.setQuota(100*rereadQuota, catalog.QuotaEvict)
			fx.settle()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fx := newRereadFixture(t)
				fx.edit(plan.Filter{Match: "old"})
				fx.settle()
				end(fx)

				// The copy is in an open batch, or is never made, so the source keeps the message.
				fx.send("old")
				fx.settle()
				if fx.source.Retention().BacklogBytes() == 0 {
					t.Error("a message that the source keeps for the copier counts toward no quota")
				}
			})
		})
	}
}

func TestRemovedRouteReportsTheRestOfItsReread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newRereadFixture(t)
		fx.edit(plan.Filter{Match: "old"})
		fx.edit()
		fx.settle()

		queued := len(fx.queued(priority.Normal))
		if unread, _ := Unread(&fx.plan, fx.source); unread == 0 || queued+int(unread) != storedMessages {
			t.Errorf("%d messages are queued and %d unread, want %d together", queued, unread, storedMessages)
		}
	})
}

func TestRereadThatCannotWaitRecordsItsDropsAsAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newRereadFixture(t)
		fx.edit(plan.Filter{Match: "old", High: true})
		fx.settle()

		gaps := fx.copier.Consumer().Gaps()
		if len(gaps) != 1 || gaps[0].First == 0 || gaps[0].Last != storedMessages-1 {
			t.Fatalf("the gaps are %+v, want one with the last stored messages", gaps)
		}

		fx.wantQueued(priority.High, numbers(0, int(gaps[0].First))...)
	})
}
