package topic_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestBacklogQuotaBlocksOnlyItsTopic(t *testing.T) {
	for policy, want := range map[string]error{
		catalog.QuotaHold: edge.ErrQuotaHold,
		catalog.QuotaFail: edge.ErrQuotaFail,
	} {
		k := brokertest.New(t, nil)
		topic := k.Topic("over")
		other := k.Topic("other")
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: policy}
		})
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
		c.Flow(100)
		p, pe := k.Producer(topic, edge.ProducerOptions{})
		_, oe := k.Producer(other, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(9, brokertest.HundredBytes)...)
		k.Broker.RunMaintenance(0)
		k.PublishAll(p, brokertest.Messages(1, brokertest.HundredBytes)...) // publishing continues until the next round
		if err := pe.CloseErr(); err != nil {
			t.Fatalf("closed too early: %v", err)
		}

		_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		brokertest.WantErr(t, "a new producer", err, want)
		k.Broker.RunMaintenance(0)
		brokertest.Eventually(t, "its producer is closed", func() bool { return errors.Is(pe.CloseErr(), want) })
		if err := oe.CloseErr(); err != nil {
			t.Fatalf("the producer of another topic was closed with %v", err)
		}

		in.Await(t, 10)
		k.Ack(c, in.From(0)[:2]...)
		k.Producer(topic, edge.ProducerOptions{})
	}
}

func TestBacklogQuotaStopsABurstBetweenMaintenanceRounds(t *testing.T) {
	const quota, size = 2 << 20, 512 << 10
	k := brokertest.New(t, nil)
	topic := k.Topic("camera")
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: quota, Time: -1, Policy: catalog.QuotaHold}
	})
	k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	p, events := k.Producer(topic, edge.ProducerOptions{})
	var answered sync.WaitGroup
	k.Store.Hold() // a commit during the burst would count its messages twice for a moment

	for range 40 {
		answered.Add(1)
		p.Publish(edge.Message{Data: make([]byte, size), Meta: edge.EntryMetadata{Messages: 1}},
			func(edge.Receipt, error) { answered.Done() })
	}

	k.Store.Release()
	answered.Wait()
	if got, want := topic.Retention().BacklogBytes(), int64(quota+1<<20); got != want {
		t.Errorf("backlog = %d bytes, want %d", got, want)
	}

	brokertest.Eventually(t, "the producer is closed", func() bool {
		return errors.Is(events.CloseErr(), edge.ErrQuotaHold)
	})
}

func TestBacklogQuotaRefusesNothingEarlyWhileALargeMessageAwaitsItsReceipt(t *testing.T) {
	const quota, size = 4 << 20, 3 << 20
	k := brokertest.New(t, nil)
	topic := k.Topic("camera")
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: quota, Time: -1, Policy: catalog.QuotaHold}
	})
	k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})

	// The watcher stops the store between a commit and its receipt.
	committed := make(chan struct{}, 2)
	resume := make(chan struct{})
	topic.WatchAppends(func(edge.Message) func(edge.Position, error) {
		return func(edge.Position, error) {
			committed <- struct{}{}
			<-resume
		}
	})

	first := brokertest.Send(p, edge.Message{Data: make([]byte, size), Meta: edge.EntryMetadata{Messages: 1}})
	brokertest.Recv(t, committed)
	second := brokertest.Send(p, brokertest.Message("small"))
	close(resume)

	k.Must(brokertest.Recv(t, first).Err)
	k.Must(brokertest.Recv(t, second).Err)
}

func TestBacklogQuotaEvictsOldest(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("over")
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: 2_000, Policy: catalog.QuotaEvict}
	})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.PublishAll(p, brokertest.Messages(30, brokertest.HundredBytes)...)
	k.Broker.RunMaintenance(0)
	c.Flow(100)
	brokertest.Eventually(t, "the remaining entries are delivered", func() bool { return in.Count() >= 17 })
	if got := in.From(0)[0]; got.Less(at[12]) || at[13].Less(got) {
		t.Errorf("first delivery = %v, want entry 12 or 13", got)
	}

	k.PublishAll(p, brokertest.Messages(1, nil)...)
}

func TestBacklogAgeQuota(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time })
	topic := k.Topic("old")
	k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	p, pe := k.Producer(topic, edge.ProducerOptions{})
	received := func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.Time().UnixMilli() }
	k.PublishAll(p, brokertest.Messages(3, received)...)
	now.Advance(time.Minute)
	k.PublishAll(p, brokertest.Messages(2, received)...)
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.BacklogAge = &catalog.BacklogQuota{Time: 90, Policy: catalog.QuotaFail}
	})
	k.Broker.RunMaintenance(0)
	if err := pe.CloseErr(); err != nil {
		t.Fatalf("producer closed after one minute: %v", err)
	}

	now.Advance(time.Minute)
	k.Broker.RunMaintenance(0)
	brokertest.Eventually(t, "the producer is closed at two minutes", func() bool {
		return errors.Is(pe.CloseErr(), edge.ErrQuotaFail)
	})
	k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
		p.BacklogAge = &catalog.BacklogQuota{Time: 90, Policy: catalog.QuotaEvict}
	})
	k.Broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 2 {
		t.Errorf("backlog = %d, want 2", n)
	}

	if n := k.Broker.Stats().Dropped; n != 3 {
		t.Errorf("%d messages count as dropped, want 3", n)
	}
}
