package topic_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// comparableGaps returns the gaps with only their deterministic fields.
func comparableGaps(list []edge.Gap) (all []edge.Gap) {
	for _, g := range list {
		all = append(all, edge.Gap{First: g.First, Last: g.Last, Reason: g.Reason, UnsureEnd: g.UnsureEnd})
	}

	return all
}

func wantGaps(k *brokertest.Kit, c *topic.Consumer, want ...edge.Gap) {
	k.Helper()
	if got := comparableGaps(c.Gaps()); !slices.Equal(got, want) {
		k.Fatalf("gaps %+v, want %+v", got, want)
	}
}

// batchOfThree makes m a batch of three messages and 100 bytes in total.
func batchOfThree(i int, m *edge.Message) {
	brokertest.HundredBytes(i, m)
	m.Meta.Messages = 3
	m.Meta.Batch = true
}

// Entries that a policy or an operator drops from a gap-tracking subscription are recorded by
// message index. Entries that its consumer still forwards are excluded.
func TestDroppedEntriesRecordGaps(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) {
		o.WhenFull = broker.FullDropOldest
		o.Clock = now.Time
		brokertest.WithGapTracking(o)
	})
	topic := k.Topic("gaps")
	c, in := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	c.Flow(6) // two entries
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(20, func(i int, m *edge.Message) {
		batchOfThree(i, m)
		m.Meta.ReceiveTime = now.Time().UnixMilli()
	})...)
	in.Await(t, 2)
	k.SetQuota(1_500) // 650 of 2,000 bytes must be dropped
	k.Broker.RunMaintenance(0)
	k.SetQuota(0)
	wantGaps(k, c) // the gap is not final while two entries are in flight
	st := topic.Stats().Subscriptions["up"]
	if st.Gaps != 1 || st.Missing[edge.DropFull] != 3*(20-st.Backlog)-6 {
		t.Errorf("%d gaps, missing %v", st.Gaps, st.Missing)
	}

	last := uint64(3*(20-st.Backlog) - 1)
	c.SaveAttachment(nil, 3, &at[0], nil)
	wantGaps(k, c)
	c.SaveAttachment(nil, 6, &at[1], nil)
	full := edge.Gap{First: 6, Last: last, Reason: edge.DropFull}
	wantGaps(k, c, full)

	if err := topic.Subscriptions().Skip(t.Context(), "up", 2); err != nil {
		t.Fatal(err)
	}

	skipped := edge.Gap{First: last + 1, Last: last + 6, Reason: edge.DropSkip}
	now.Advance(time.Hour)
	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	k.PublishAll(p, brokertest.Messages(5, func(i int, m *edge.Message) {
		batchOfThree(i, m)
		m.Meta.ReceiveTime = now.Time().UnixMilli()
	})...)
	k.Broker.RunMaintenance(0)
	old := edge.Gap{First: last + 7, Last: 59, Reason: edge.DropAge}
	wantGaps(k, c, full, skipped, old)

	done := make(chan error, 1)
	c.AckGap(full, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); err != nil {
		t.Fatal(err)
	}

	k.Restart(brokertest.WithGapTracking)
	topic = k.Topic("gaps")
	c, _ = k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	wantGaps(k, c, skipped, old)
	if st := topic.Stats().Subscriptions["up"]; len(st.Properties) != 0 || st.Missing[edge.DropSkip] != 6 {
		t.Errorf("%+v", st)
	}
}

// Entries that were in flight during the drop join the gap if the consumer closes or the broker
// restarts before they are confirmed.
func TestGapIncludesUnconfirmedInFlightEntries(t *testing.T) {
	k := brokertest.New(t, brokertest.WithGapTracking)
	topic := k.Topic("gaps")
	c, in := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	c.Flow(5)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
	in.Await(t, 5)
	if err := topic.Subscriptions().Skip(t.Context(), "up", 8); err != nil {
		t.Fatal(err)
	}

	c.SaveAttachment(nil, 2, &at[1], nil)
	wantGaps(k, c)
	want := edge.Gap{First: 2, Last: 7, Reason: edge.DropSkip, UnsureEnd: 5} // three were in flight
	c.Close()
	c, _ = k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	wantGaps(k, c, want)
	k.Restart(brokertest.WithGapTracking)
	c, _ = k.Subscribe(k.Topic("gaps"), brokertest.Subscription("up", edge.Exclusive))
	wantGaps(k, c, want)
}

func TestSeekRecordsAndRemovesGaps(t *testing.T) {
	k := brokertest.New(t, brokertest.WithGapTracking)
	topic := k.Topic("gaps")
	c, _ := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(10, batchOfThree)...)
	seek := func(to edge.Position, want ...edge.Gap) {
		t.Helper()
		if err := topic.Subscriptions().Reset(t.Context(), "up", edge.SeekTarget{Position: to}); err != nil {
			t.Fatal(err)
		}

		c, _ = k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
		wantGaps(k, c, want...)
	}
	seek(at[4], edge.Gap{First: 0, Last: 11, Reason: edge.DropSeek})
	seek(at[2], edge.Gap{First: 0, Last: 5, Reason: edge.DropSeek})
	seek(edge.Latest, edge.Gap{First: 0, Last: 5, Reason: edge.DropSeek},
		edge.Gap{First: 6, Last: 29, Reason: edge.DropSeek})
	seek(edge.Earliest)
	if c.Close(); topic.Stats().Subscriptions["up"].Gaps != 0 {
		t.Error("a gap remains")
	}
}

func TestDamagedEntriesRecordGaps(t *testing.T) {
	k := brokertest.New(t, brokertest.WithGapTracking)
	topic := k.Topic("gaps")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(10, batchOfThree)...)
	for _, i := range []int{0, 4, 5, 9} {
		k.Store.Damage(topic.Name(), at[i])
	}

	topic.ClearCache()
	c, in := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
	c.Flow(100)
	in.Await(t, 6)
	damaged := func(first, last uint64) edge.Gap { return edge.Gap{First: first, Last: last, Reason: edge.DropDamage} }
	brokertest.Eventually(t, "three gaps are recorded", func() bool {
		return topic.Stats().Subscriptions["up"].Gaps == 3
	})
	wantGaps(k, c, damaged(0, 2), damaged(12, 17), damaged(27, 29))
}

// A drop covers every index up to its end, including a gap that was found ahead of the cursor.
func TestGapAheadOfTheCursorCountsOnceWhenALaterDropIncludesIt(t *testing.T) {
	for name, addGap := range map[string]func(*brokertest.Kit, *topic.Topic, edge.Position) error{
		"damage": func(k *brokertest.Kit, tp *topic.Topic, at edge.Position) error {
			k.Store.Damage(tp.Name(), at)
			return nil
		},
		"a dead letter without room": func(_ *brokertest.Kit, tp *topic.Topic, _ edge.Position) error {
			return tp.Retention().DropWithoutDeadLetter(t.Context(), "up", edge.Gap{First: 2, Last: 2})
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, brokertest.WithGapTracking)
			tp := k.Topic("gaps")
			c, _ := k.Subscribe(tp, brokertest.Subscription("up", edge.Exclusive))
			p, _ := k.Producer(tp, edge.ProducerOptions{})
			at := k.PublishAll(p, brokertest.Messages(5, brokertest.HundredBytes)...)
			c.Close()

			k.Restart(brokertest.WithGapTracking) // empties the cache
			tp = k.Topic("gaps")
			if err := addGap(k, tp, at[2]); err != nil {
				t.Fatal(err)
			}

			c, _ = k.Subscribe(tp, brokertest.Subscription("up", edge.Exclusive))
			c.Flow(5)
			brokertest.Eventually(t, "the gap", c.HasGaps)

			var reported int64
			report := func() {
				for _, g := range c.PassedGaps() {
					reported += g.Messages()
					c.AckGap(g, nil)
				}
			}
			report()

			c.Close()
			c, _ = k.Subscribe(tp, brokertest.Subscription("up", edge.Exclusive))
			if err := tp.Subscriptions().SkipAll(t.Context(), "up"); err != nil {
				t.Fatal(err)
			}

			report()
			if reported != 5 {
				t.Errorf("the gaps have %d messages, want 5", reported)
			}
		})
	}
}
