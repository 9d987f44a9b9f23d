package copier

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// firstBatched is the number of messages that newBacklogFixture stores.
const firstBatched = 4

// newBacklogFixture returns a fixture whose normal queue has just enough backlog for further copies to be compressed.
func newBacklogFixture(t *testing.T) *fixture {
	fx := newFixture(t, plan.Filter{Match: "#"}, plan.Filter{Match: "alarm", High: true})
	fx.sendMany("a", firstBatched)
	fx.settle()

	return fx
}

// wantEntries lets the copier settle, and checks the number of messages in each entry after the first firstBatched.
func (fx *fixture) wantEntries(want ...int32) {
	fx.t.Helper()
	fx.settle()

	var got []int32
	for _, e := range fx.entries(priority.Normal)[firstBatched:] {
		got = append(got, e.Meta.Messages)
	}

	if !slices.Equal(got, want) {
		fx.t.Fatalf("the entries have %v messages, want %v", got, want)
	}
}

func TestCompressedBatchKeepsTheKeyAndTimeOfEachMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)

		var got, want []string

		for n := range 50 {
			name := fmt.Sprint("sensor/", n%7)
			now := fx.broker.Clock().Now()
			want = append(want, fmt.Sprintln(name, now.Wall, now.Wall, now.Up, 0))

			fx.send(name)
			time.Sleep(10 * time.Millisecond)
		}

		fx.flush()
		fx.wantEntries(50)

		e := fx.entries(priority.Normal)[firstBatched]
		if !IsBatch(&e.Meta) || len(e.Data) > 2000 {
			t.Errorf("the entry %+v has %d bytes, want a batch of at most 2000", e.Meta, len(e.Data))
		}

		fx.must(fx.unpacker.Unpack(e.Data, maxUncompressed, func(m wire.SingleMessage) error {
			meta := e.Meta
			RestoreMessage(&meta, &m, nil)
			got = append(got,
				fmt.Sprintln(string(m.Key), meta.PublishTime, meta.ReceiveTime, meta.ReceiveMono, m.EventTime))

			return nil
		}))

		if !slices.Equal(got, want) {
			t.Errorf("the batch has\n%v, want\n%v", got, want)
		}
	})
}

func TestOpenBatchCountsAsPendingAndSurvivesACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 10)
		fx.wantEntries()
		fx.wantHeld(10)

		if lag := fx.copier.Lag(priority.Normal); lag.Pending != 10 || lag.BatchedBytes == 0 {
			t.Errorf("the lag is %+v, want 10 pending messages and their size", lag)
		}

		fx.crash()
		fx.flush()
		fx.wantQueued(priority.Normal, numbers(0, fx.sent)...)
	})
}

func TestOpenBatchIsClosedAfterItsSpanOnTheBrokersClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 10)
		fx.settle()

		fx.wallOffset.Add(int64(time.Hour))
		fx.wantEntries()

		fx.uptimeOffset.Add(int64(batchSpan))
		fx.wantEntries(10)
	})
}

func TestOpenBatchIsClosedWhenTheBacklogEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 10)
		fx.wantEntries()

		fx.forward()
		fx.wantQueued(priority.Normal, numbers(firstBatched, fx.sent)...)
	})
}

func TestOpenBatchIsClosedWhenAFullDiskHoldsItsSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 10)
		fx.wantEntries()

		fx.diskFull.Store(true)
		fx.broker.RunMaintenance(0)
		fx.wantEntries(10)
	})
}

func TestClockStepEndsABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 3)
		fx.wallOffset.Add(int64(-3 * time.Second))
		fx.sendMany("a", 5)

		fx.flush()
		fx.wantEntries(3, 5)
	})
}

func TestMessageWithAnEventTimeEndsABatchAndKeepsItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 3)
		fx.publish(fx.entry(&pulsarpb.MessageMetadata{PartitionKey: new("a"), EventTime: new(uint64(5))},
			fx.nextPayload()))
		fx.sendMany("a", 5)

		fx.flush()
		fx.wantEntries(3, 1, 5)
		fx.wantQueued(priority.Normal, numbers(0, fx.sent)...)
	})
}

func TestAlarmsAreNotBatchedAndDoNotWaitForAnOpenBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)

		for range 20 {
			fx.send("a", "alarm")
			time.Sleep(time.Second)
		}

		fx.wantEntries()

		if n := len(fx.entries(priority.High)); n != 20 {
			t.Errorf("the high queue has %d entries, want 20", n)
		}
	})
}

func TestCrashThatMovesBatchBoundariesLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		saved := Acked(&fx.plan, fx.source)

		// A short batch is synced. The power fails before the cursor is saved and before more readings are copied.
		fx.sendMany("a", 50)
		fx.flush()
		fx.wantEntries(50)
		fx.stop()
		fx.sendMany("a", 650)
		fx.rewind(saved)
		fx.crash()

		fx.flush()
		fx.wantQueued(priority.Normal, numbers(0, fx.sent)...)

		if n := len(fx.entries(priority.Normal)); n > 10 {
			t.Errorf("the queue has %d entries for %d readings, want batches", n, fx.sent)
		}
	})
}

// Sizes within a ledger are averages. Next to batches, a few readings would look large enough to end a linger time.
func TestReadingsAfterABacklogHaveTheirOwnSizeEvenAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newBacklogFixture(t)
		fx.sendMany("a", 3200)
		fx.flush()
		fx.restart()
		fx.forward()

		fx.send("a")
		fx.flush()

		if open := fx.queue(priority.Normal).Ledgers().Open; open.Messages != 1 {
			t.Errorf("the ledger of the new reading has %d messages, want only that one", open.Messages)
		}
	})
}
