package topic_test

import (
	"slices"
	"testing"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker/brokertest"
	"wayside/edge/internal/rangeset"
)

// restartAndReadCursor restarts the broker and returns the cursor as it was stored in between.
func restartAndReadCursor(k *brokertest.Kit, topicName, name string) edge.CursorState {
	k.Helper()
	k.Stop()
	k.Store = k.Store.Reopen()
	defer k.Start(nil)

	log, err := k.Store.OpenLog(k.TopicName(topicName), nil)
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
				k := brokertest.New(t, nil)
				p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{})
				c, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", kind))
				at := k.Publish(p, brokertest.Numbers(0, tc.published)...)
				c.Flow(tc.delivered)
				in.Await(t, tc.delivered)
				var acked []edge.Position
				var pending rangeset.Set
				for i, pos := range at[:tc.delivered] {
					if i%tc.ackEvery == 0 {
						acked = append(acked, pos)
					} else {
						pending.Add(pos)
					}
				}

				k.Ack(c, acked...)

				want := pending.All()
				want = want[:min(len(want), edge.MaxDeliveredRanges)]
				if got := restartAndReadCursor(k, "t", "s").Delivered; !slices.Equal(got, want) {
					t.Errorf("Delivered = %v, want %v", got, want)
				}

				// The stored set does not affect delivery after the restart.
				c, in = k.Subscribe(k.Topic("t"), brokertest.Subscription("s", kind))
				c.Flow(tc.published)
				in.Await(t, tc.published-len(acked))

				for _, d := range in.All() {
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
			k := brokertest.New(t, nil)
			p, _ := k.Producer(k.Topic("t"), edge.ProducerOptions{})
			c, in := k.Subscribe(k.Topic("t"), brokertest.Subscription("s", kind))
			at := k.Publish(p, brokertest.Numbers(0, 10)...)
			c.Flow(2)
			in.Await(t, 2)
			k.Ack(c, at[0])
			c.Flow(8)
			in.Await(t, 10)
			k.Publish(p, "commit") // would carry a dirty cursor with it

			want := []edge.EntryRange{{Ledger: at[1].Ledger, First: at[1].Entry, Last: at[1].Entry}}
			if got := restartAndReadCursor(k, "t", "s").Delivered; !slices.Equal(got, want) {
				t.Errorf("Delivered = %v, want %v as of the last acknowledgement", got, want)
			}
		})
	}
}
