package broker_test

import (
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/internal/rangeset"
)

// restartAndReadCursor restarts the broker and returns the cursor as it was stored in between.
func (k *kit) restartAndReadCursor(topicName, name string) edge.CursorState {
	k.Helper()
	k.stop()
	k.store = k.store.reopen()
	defer k.start(nil)
	log, err := k.store.OpenLog(k.name(topicName), nil)
	if err != nil {
		k.Fatal(err)
	}
	cursors, err := log.Cursors()
	if err != nil {
		k.Fatal(err)
	}
	if err := async.Wait(k.Context(), log.Close); err != nil {
		k.Fatal(err)
	}
	return cursors[name]
}

func TestSavedCursorHasThePendingSet(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Failover, edge.Shared, edge.KeyShared} {
		for _, tc := range []struct {
			name                           string
			published, delivered, ackEvery int
		}{
			{"few ranges", 120, 100, 30},
			{"more ranges than the bound", 600, 590, 2},
		} {
			t.Run(kind.String()+"/"+tc.name, func(t *testing.T) {
				k := newKit(t, nil)
				p, _ := k.producer(k.topic("t"), edge.ProducerOptions{})
				c, in := k.subscribe(k.topic("t"), subscription("s", kind))
				at := k.publish(p, numbers(0, tc.published)...)
				c.Flow(tc.delivered)
				in.await(t, tc.delivered)
				var acked []edge.Position
				var pending rangeset.Set
				for i, pos := range at[:tc.delivered] {
					if i%tc.ackEvery == 0 {
						acked = append(acked, pos)
					} else {
						pending.Add(pos)
					}
				}
				k.ack(c, acked...)

				want := pending.All()
				want = want[:min(len(want), edge.MaxDeliveredRanges)]
				if got := k.restartAndReadCursor("t", "s").Delivered; !slices.Equal(got, want) {
					t.Errorf("Delivered = %v, want %v", got, want)
				}

				// The stored set does not affect delivery after the restart.
				c, in = k.subscribe(k.topic("t"), subscription("s", kind))
				c.Flow(tc.published)
				in.await(t, tc.published-len(acked))
				for _, d := range in.all() {
					if d.Redelivered != 0 || slices.Contains(acked, d.Entry.Position) {
						t.Fatalf("got %v with redelivery count %d", d.Entry.Position, d.Redelivered)
					}
				}
			})
		}
	}
}

func TestDeliveryDoesNotSaveTheCursor(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Exclusive, edge.Shared} {
		t.Run(kind.String(), func(t *testing.T) {
			k := newKit(t, nil)
			p, _ := k.producer(k.topic("t"), edge.ProducerOptions{})
			c, in := k.subscribe(k.topic("t"), subscription("s", kind))
			at := k.publish(p, numbers(0, 10)...)
			c.Flow(2)
			in.await(t, 2)
			k.ack(c, at[0])
			c.Flow(8)
			in.await(t, 10)
			k.publish(p, "commit") // would carry a dirty cursor with it

			want := []edge.EntryRange{{Ledger: at[1].Ledger, First: at[1].Entry, Last: at[1].Entry}}
			if got := k.restartAndReadCursor("t", "s").Delivered; !slices.Equal(got, want) {
				t.Errorf("Delivered = %v, want %v as of the last acknowledgement", got, want)
			}
		})
	}
}
