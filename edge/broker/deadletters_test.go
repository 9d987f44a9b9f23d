package broker_test

import (
	"errors"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// storeBacklog stores n messages of 100 bytes on a topic with the given subscriptions.
func (k *kit) storeBacklog(name string, n int, subscriptions ...string) *topic.Topic {
	k.Helper()
	t := k.topic(name)
	for _, s := range subscriptions {
		if err := t.Subscriptions().Create(k.Context(), s, edge.Latest); err != nil && !errors.Is(err, edge.ErrExists) {
			k.Fatal(err)
		}
	}
	p, e := k.producer(t, edge.ProducerOptions{})
	k.publishAll(p, messages(n, hundredBytes)...)
	if err := e.closeErr(); err != nil {
		k.Fatalf("the producer of %s is closed: %v", name, err)
	}
	p.Close(nil)
	return t
}

func (k *kit) deadLetters() int64 {
	return k.topic("dlq").Stats().Subscriptions[edge.DeadLetterSubscription].Backlog
}

func TestDeadLettersMakeRoomForOtherBacklogs(t *testing.T) {
	for name, step := range map[string]func(*kit, func(*broker.Options)){
		"loaded":  func(k *kit, _ func(*broker.Options)) { k.broker.RunMaintenance(0) },
		"restart": func(k *kit, options func(*broker.Options)) { k.restart(options) },
		"unloaded": func(k *kit, _ func(*broker.Options)) {
			k.broker.RunMaintenance(time.Hour)
		},
		"suspended": func(k *kit, options func(*broker.Options)) {
			if err := k.topic("dlq").Subscriptions().Suspend(k.Context(), edge.DeadLetterSubscription); err != nil {
				k.Fatal(err)
			}
			k.restart(options)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, full := range []broker.FullPolicy{broker.FullHold, broker.FullFail, broker.FullDropOldest} {
				options := func(o *broker.Options) { o.WhenFull = full }
				k := newKit(t, options)
				k.storeBacklog("dlq", 1000, edge.DeadLetterSubscription, "viewer")
				step(k, options)
				k.setQuota(100_000)
				readings := k.storeBacklog("readings", 850, "s")
				k.broker.RunMaintenance(0)
				eventually(t, "a tenth of the quota is left to dead letters", func() bool { return k.deadLetters() <= 100 })
				eventually(t, "the drop is counted", func() bool { return k.broker.Stats().Dropped == 1000-k.deadLetters() })
				if letters, kept := k.deadLetters(), readings.Stats().Subscriptions["s"].Backlog; letters < 99 || kept != 850 {
					t.Errorf("policy %v: %d dead letters and %d readings are left, want 100 and 850", full, letters, kept)
				}
			}
		})
	}
}

func TestDeadLettersMayUseFreeQuotaWhateverTheirBacklogQuota(t *testing.T) {
	k := newKit(t, nil)
	k.setQuota(100_000)
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) {
		p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaFail}
	})
	for range 2 {
		k.storeBacklog("dlq", 400, edge.DeadLetterSubscription)
		k.broker.RunMaintenance(0)
	}
	if n := k.deadLetters(); n != 800 {
		t.Errorf("%d dead letters are left, want 800", n)
	}
}

func TestFullDiskAloneDropsNoDeadLetter(t *testing.T) {
	k := newKit(t, nil)
	k.storeBacklog("dlq", 1000, edge.DeadLetterSubscription)
	k.broker.RunMaintenance(0)
	k.hooks.stats.Store(new(func(st *edge.StoreStats) { st.Quota, st.Capacity, st.FreeBytes, st.Headroom = 1<<30, 50_000, 0, 10_000 }))
	k.broker.RunMaintenance(0)
	if n := k.deadLetters(); n != 1000 {
		t.Errorf("%d dead letters are left, want 1000", n)
	}
}

func TestDeadLettersDoNotTakeAnOlderBacklogWithThem(t *testing.T) {
	k := newKit(t, nil)
	k.storeBacklog("dlq", 100, "earlier")
	dlq := k.storeBacklog("dlq", 900, edge.DeadLetterSubscription)
	k.setQuota(100_000)
	k.broker.RunMaintenance(0)
	if n := dlq.Stats().Subscriptions["earlier"].Backlog; n != 1000 {
		t.Errorf("the earlier subscription has a backlog of %d, want 1000", n)
	}
}
