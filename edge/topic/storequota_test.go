package topic_test

import (
	"errors"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

func TestQuotaBlocksProducersUntilBacklogDrains(t *testing.T) {
	for full, want := range map[broker.FullPolicy]error{
		broker.FullHold: edge.ErrQuotaHold,
		broker.FullFail: edge.ErrQuotaFail,
	} {
		k := brokertest.New(t, func(o *broker.Options) { o.WhenFull = full })
		topic := k.Topic("full")
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
		c.Flow(100)
		owner, ownerEvents := k.Producer(topic, edge.ProducerOptions{Access: edge.AccessExclusive})
		_, waiterEvents := k.Producer(topic, edge.ProducerOptions{Access: edge.AccessWait})
		k.PublishAll(owner, brokertest.Messages(10, brokertest.HundredBytes)...)
		k.SetQuota(1_000)
		k.Broker.RunMaintenance(0)

		for _, e := range []*brokertest.ProducerEvents{ownerEvents, waiterEvents} {
			brokertest.Eventually(t, "a producer is closed", func() bool { return errors.Is(e.CloseErr(), want) })
		}

		if len(waiterEvents.ReadyEpochs()) != 0 {
			t.Error("the waiting producer became ready before it was closed")
		}

		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		if !errors.Is(err, want) {
			t.Fatalf("new producer: got %v, want a quota error", err)
		}

		in.Await(t, 10)
		k.Ack(c, in.From(0)...)
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.Publish(p, "a")
	}
}

func TestDropOldestCountsTheMessagesOfBatches(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.Topic("drop")
	k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})

	var published int64
	k.PublishAll(p, brokertest.Messages(30, func(i int, m *edge.Message) {
		brokertest.HundredBytes(i, m)
		m.Meta.Batch = true
		m.Meta.Messages = int32(1 + i)
		published += int64(m.Meta.Messages)
	})...)

	for _, quota := range []int64{2_000, 1_000} {
		k.SetQuota(quota)
		k.Broker.RunMaintenance(0)

		kept := topic.Subscriptions().BacklogMessages(t.Context(), "s")
		if dropped := k.Broker.Stats().Dropped; dropped == 0 || dropped+kept != published {
			t.Errorf("quota %d: %d of %d messages are kept, and %d count as dropped", quota, kept, published, dropped)
		}
	}
}

func TestDropOldestUnblocksConsumer(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.WhenFull = broker.FullDropOldest
		o.UnackedPerConsumer = 10
	})
	topic := k.Topic("drop")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(30, brokertest.HundredBytes)...)
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(100)
	in.Await(t, 10)
	k.SetQuota(2_000) // 1,200 of 3,000 bytes must be dropped
	k.Broker.RunMaintenance(0)
	in.Await(t, 20)
	if got := in.From(10)[0]; got.Less(at[12]) {
		t.Fatalf("next delivery = %v, want entry 12 or later", got)
	}

	if n := k.Broker.Stats().Dropped; n < 12 || n > 14 {
		t.Fatalf("dropped = %d, want 12 to 14", n)
	}
}

// Acknowledged entries that only a reader has not read do not count as freed space.
func TestDropOldestStartsAtSlowestDurableCursor(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.WhenFull = broker.FullDropOldest })
	topic := k.Topic("drop")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	at := k.PublishAll(p, brokertest.Messages(100, brokertest.HundredBytes)...)
	done := make(chan error, 1)
	c.Ack(brokertest.AckIDs(at[49]), true, func(err error) { done <- err })
	if err := brokertest.Recv(t, done); err != nil {
		t.Fatal(err)
	}

	k.Subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	k.SetQuota(4_000)
	k.Broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n > 36 {
		t.Fatalf("backlog = %d, want at most 36", n)
	}
}

// Producers that a backlog quota blocked must be accepted again once consumers have drained the
// backlog.
func TestEmptyBacklogBlocksNoProducer(t *testing.T) {
	for name, rule := range map[string]func(*catalog.Policies){
		"size": func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		},
		"age": func(p *catalog.Policies) {
			p.BacklogAge = &catalog.BacklogQuota{Time: 10, Policy: catalog.QuotaHold}
		},
	} {
		t.Run(name, func(t *testing.T) {
			now := &brokertest.FakeClock{}
			k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time })
			if err := k.Broker.CreatePartitions(t.Context(), k.TopicName("t"), 2); err != nil {
				t.Fatal(err)
			}

			topic := k.Topic("t-partition-0")
			k.SetPolicies(brokertest.DefaultNamespace, rule)
			c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.KeyShared))
			c.Flow(100)
			old, events := k.Producer(topic, edge.ProducerOptions{Name: "old", UserProvided: true})
			k.PublishAll(old, brokertest.Messages(12, func(i int, m *edge.Message) {
				brokertest.HundredBytes(i, m)
				m.Meta.ReceiveTime = now.Time().UnixMilli()
			})...)
			now.Advance(11 * time.Second)
			k.Broker.RunMaintenance(0)
			brokertest.Eventually(t, "the producer is blocked", func() bool {
				return errors.Is(events.CloseErr(), edge.ErrQuotaHold)
			})
			in.Await(t, 12)
			k.Ack(c, in.From(0)...)
			if n := topic.Stats().BacklogSize; n != 0 {
				t.Errorf("backlog = %d bytes, want 0", n)
			}

			for _, name := range []string{"old", "new"} {
				p, events := k.Producer(topic, edge.ProducerOptions{Name: name, UserProvided: true})
				k.PublishAll(p, brokertest.Messages(1, func(_ int, m *edge.Message) {
					m.Meta.ReceiveTime = now.Time().UnixMilli()
				})...)
				k.Broker.RunMaintenance(0)
				if err := events.CloseErr(); err != nil {
					t.Errorf("%s is blocked: %v", name, err)
				}
			}
		})
	}
}

func TestRereadEntriesHoldNoProducer(t *testing.T) {
	k := brokertest.New(t, nil)
	source := k.Topic("source")
	unread := k.Topic("unread")
	k.Subscribe(unread, brokertest.Subscription("s", edge.Exclusive))
	p, _ := k.Producer(source, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(200, brokertest.HundredBytes)...)
	p, _ = k.Producer(unread, edge.ProducerOptions{})
	k.PublishAll(p, brokertest.Messages(30, brokertest.HundredBytes)...)
	k.SetQuota(10_000)

	source.Retention().ExpectReread(edge.CopierPrefix + "a")
	if err := source.Subscriptions().Ensure(t.Context(), edge.CopierPrefix+"a"); err != nil {
		t.Fatal(err)
	}

	k.Broker.RunMaintenance(0)
	if store := k.Broker.Stats().Store; store.BacklogBytes >= store.Quota {
		t.Errorf("the statistics show %d bytes of a quota of %d", store.BacklogBytes, store.Quota)
	}

	for _, topic := range []*topic.Topic{source, unread} {
		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		if err != nil {
			t.Error(err)
		}
	}
}
