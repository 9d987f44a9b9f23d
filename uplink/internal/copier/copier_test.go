package copier

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func TestQueueGetsTheSelectedMessagesOnceAndInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a/#", Except: []string{"a/debug/#"}}, plan.Filter{Match: "+/1"})
		fx.send("a/1", "b/2", "a/debug/x", "b/1", "a", "$SYS/1", "a/2")

		fx.wantQueued(priority.Normal, 0, 3, 4, 6)
		fx.wantQueued(priority.High)
		fx.wantHeld(0)
	})
}

func TestHighFilterTakesItsMessagesOutOfTheNormalQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "+/alarm", High: true}, plan.Filter{Match: "a/#"})
		fx.send("a/1", "a/alarm", "b/alarm", "a/2")

		fx.wantQueued(priority.Normal, 0, 3)
		fx.wantQueued(priority.High, 1, 2)
	})
}

func TestBatchOfAClientIsSplitByItsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"}, plan.Filter{Match: "alarm", High: true})
		fx.sendBatch("a", "b", "alarm", "a")
		fx.sendBatch("b", "b")
		fx.sendBatch("a", "a")

		fx.wantQueued(priority.Normal, 0, 3, 6, 7)
		fx.wantQueued(priority.High, 2)
	})
}

func TestDownlinkLocalAndUnnamedMessagesAreNotCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "#"})

		for _, header := range []*pulsarpb.MessageMetadata{
			{},
			{PartitionKey: new("YQ=="), PartitionKeyB64Encoded: new(true)},
			{PartitionKey: new("a"), ReplicateTo: []string{wire.LocalCluster}},
		} {
			fx.publish(fx.entry(header, fx.nextPayload()))
		}

		command := fx.entry(&pulsarpb.MessageMetadata{PartitionKey: new("a")}, fx.nextPayload())
		command.Meta.Downlink = true
		fx.publish(command)
		fx.send("a")

		fx.wantQueued(priority.Normal, 4)
	})
}

func TestUnreadableKeysAreCountedOnceForBothQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "#"}, plan.Filter{Match: "alarm", High: true})
		encrypted := &pulsarpb.MessageMetadata{
			NumMessagesInBatch: new(int32(3)),
			EncryptionKeys:     []*pulsarpb.EncryptionKeys{{Key: new("name"), Value: []byte("key")}},
		}
		fx.publish(fx.entry(encrypted, []byte("ciphertext")))
		fx.send("a")

		fx.wantQueued(priority.Normal, 0)

		if n := fx.copier.Unreadable.Load(); n != 3 {
			t.Errorf("%d messages count as unreadable, want 3", n)
		}
	})
}

func TestSourceKeepsAMessageUntilItsCopyIsSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"}, plan.Filter{Match: "alarm", High: true})
		fx.send("a", "alarm")
		fx.settle()

		for _, name := range []string{"a", "alarm"} {
			fx.send(name)
			fx.store.Hold() // the copy still lingers
			fx.settle()
			fx.wantHeld(1)

			fx.store.Release()
			fx.settle()
			fx.wantHeld(0)
		}
	})
}

func TestCrashBeforeTheCursorIsSavedRepeatsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"}, plan.Filter{Match: "alarm", High: true})
		fx.send("a", "alarm")
		fx.settle()

		fx.stop()
		fx.rewind(edge.Earliest)
		fx.send("a", "alarm")
		fx.crash()

		fx.wantQueued(priority.Normal, 0, 2)
		fx.wantQueued(priority.High, 1, 3)
	})
}

func TestFullStoreStopsTheCopierAndLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.send("a")
		fx.settle()

		fx.send("a")
		fx.store.Fail(edge.ErrStoreFull) // the copy still lingers
		fx.settle()
		fx.wantHeld(1)

		if lag := fx.copier.Lag(priority.Normal); lag.Pending == 0 && !fx.copier.IsFlushing(t.Context()) {
			t.Error("nothing shows that the message is not in its queue")
		}

		if err := fx.interrupt(); !errors.Is(err, edge.ErrStoreFull) {
			t.Errorf("Run returned %v, want %v", err, edge.ErrStoreFull)
		}

		fx.store.Fail(nil)
		fx.start()
		fx.send("a")
		fx.wantQueued(priority.Normal, 0, 1, 2)
	})
}

func TestAdmittedMessagesAreCopiedIntoAFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.sendMany("a", 20)
		fx.flush()

		fx.stop()
		fx.sendMany("a", 20)
		fx.setQuota(100, catalog.QuotaFail)
		fx.start()
		fx.flush()

		fx.wantQueued(priority.Normal, numbers(0, 40)...)
	})
}

func TestCopiesOfRestoredMessagesCountAsPossibleDuplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"})
		fx.stop()
		fx.send("a", "b", "a")

		fx.plan.Restored.End = fx.source.Ledgers().End()
		fx.start()
		fx.send("a")
		fx.wantQueued(priority.Normal, 0, 2, 3)

		if n := fx.copier.Repeated.Of(fx.plan.Queue(priority.Normal)); n != 2 {
			t.Errorf("%d messages count as possible duplicates, want 2", n)
		}
	})
}

func TestEachMessageIsCopiedOnceAcrossEditsRestartsAndCrashes(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runRandomSteps(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

// runRandomSteps compares the queues with a model, in which a message is queued as soon as a route has its name.
func runRandomSteps(t *testing.T, rng *rand.Rand) {
	names := []string{"a", "b", "c"}
	routes := map[string]priority.Priority{"a": priority.Normal}
	want := map[priority.Priority][]int{}
	fx := newFixture(t, plan.Filter{Match: "a"})

	var uncopied []string // the name of each message, or "" once it is queued

	for range 200 {
		switch rng.IntN(20) {
		case 0:
			fx.crash()
		case 1:
			fx.restart()
		case 2, 3:
			time.Sleep(time.Duration(rng.IntN(1500)) * time.Millisecond)
		case 4:
			var filters []plan.Filter

			clear(routes)

			for _, i := range rng.Perm(len(names))[:rng.IntN(len(names)+1)] {
				f := plan.Filter{Match: names[i], High: rng.IntN(3) == 2}
				routes[f.Match] = f.Priority()
				filters = append(filters, f)
			}

			fx.edit(filters...)
		default:
			name := names[rng.IntN(len(names))]
			uncopied = append(uncopied, name)
			fx.send(name)
		}

		for n, name := range uncopied {
			if prio, ok := routes[name]; ok {
				want[prio] = append(want[prio], n)
				uncopied[n] = ""
			}
		}
	}

	fx.flush()
	fx.wantQueued(priority.Normal, want[priority.Normal]...)
	fx.wantQueued(priority.High, want[priority.High]...)
}

func TestOnlyTheNormalQueueLetsCopiesLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, plan.Filter{Match: "a"}, plan.Filter{Match: "alarm", High: true})
		fx.linger = 15 * time.Second
		fx.restart()

		wantPending := func(prio priority.Priority, want int64, when string) {
			t.Helper()
			fx.settle()
			if got := fx.copier.Lag(prio).Pending; got != want {
				t.Fatalf("%d copies wait for a sync %s, want %d", got, when, want)
			}
		}

		fx.send("a", "alarm")
		wantPending(priority.High, 0, "after an alarm")

		// The first copy may have missed the alarm's commit. Saving its cursor later would commit the next copy too.
		time.Sleep(fx.linger)
		wantPending(priority.Normal, 0, "after the first linger time")

		fx.send("a")
		wantPending(priority.Normal, 1, "during the linger time")
		time.Sleep(fx.linger)
		wantPending(priority.Normal, 0, "after the linger time")

		fx.send("a")
		wantPending(priority.Normal, 1, "before Expedite")
		if fx.copier.Expedite(t.Context(), fx.source, edge.Latest) {
			t.Error("the copier has reached the end although a copy lingers")
		}

		wantPending(priority.Normal, 0, "after Expedite")
		fx.wantQueued(priority.Normal, 0, 2, 3)
	})
}
