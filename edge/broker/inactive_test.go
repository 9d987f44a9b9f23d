package broker_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
)

func TestInactiveTopicsAreDeletedByPolicy(t *testing.T) {
	k := newKit(t, nil)
	k.setPolicies("public/default", func(p *catalog.Policies) {
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60, Delete: true}
	})
	used := k.topic("used")
	k.producer(used, edge.ProducerOptions{})
	for _, name := range []string{"empty", "subscribed"} {
		k.topic(name)
	}
	if err := k.topic("subscribed").Subscriptions().Create(t.Context(), "s", edge.Earliest); err != nil {
		t.Fatal(err)
	}
	stay := func(when string, want ...string) {
		t.Helper()
		var have []string
		for _, n := range k.broker.Names("public/default") {
			have = append(have, n.Local)
		}
		slices.Sort(have)
		if !slices.Equal(have, want) {
			t.Fatalf("%s: topics = %v, want %v", when, have, want)
		}
	}
	k.broker.RunMaintenance(0)
	k.broker.RunMaintenance(50 * time.Second)
	stay("before the timeout", "empty", "subscribed", "used")
	k.broker.RunMaintenance(70 * time.Second)
	stay("after the timeout", "subscribed", "used")
	k.setPolicies("public/default", func(p *catalog.Policies) {
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveCaughtUp, Seconds: 60, Delete: true}
	})
	k.broker.RunMaintenance(80 * time.Second)
	k.broker.RunMaintenance(200 * time.Second)
	stay("caught up", "used")
}

func TestSubscriptionsWithoutConsumersExpire(t *testing.T) {
	k := newKit(t, nil)
	k.setPolicies("public/default", func(p *catalog.Policies) { p.SubscriptionExpiry = new(int64(10)) })
	topic := k.topic("t")
	for _, name := range []string{"left", "held"} {
		if err := topic.Subscriptions().Create(t.Context(), name, edge.Earliest); err != nil {
			t.Fatal(err)
		}
	}
	k.subscribe(topic, edge.SubscribeOptions{Name: "held", Durable: true, AutoSubscribe: true})
	k.broker.RunMaintenance(0)
	k.broker.RunMaintenance(9 * time.Minute)
	if have := topic.Subscriptions().Names(); len(have) != 2 {
		t.Fatalf("before expiry: subscriptions = %v, want 2", have)
	}
	k.broker.RunMaintenance(11 * time.Minute)
	if have := topic.Subscriptions().Names(); !slices.Equal(have, []string{"held"}) {
		t.Fatalf("after expiry: subscriptions = %v, want [held]", have)
	}
}

func TestSubscriptionsOfUnloadedTopicsExpire(t *testing.T) {
	k := newKit(t, nil)
	k.setPolicies("public/default", func(p *catalog.Policies) { p.SubscriptionExpiry = new(int64(10)) })
	if err := k.topic("t").Subscriptions().Create(t.Context(), "s", edge.Earliest); err != nil {
		t.Fatal(err)
	}
	k.restart(nil)
	for _, minutes := range []time.Duration{0, 0, 3, 6, 9} { // the topic is loaded, checked and unloaded again
		k.broker.RunMaintenance(minutes * time.Minute)
	}
	if n := len(k.broker.OpenTopics()); n != 0 {
		t.Fatalf("%d topics are loaded, want 0", n)
	}
	for _, minutes := range []time.Duration{11, 11} { // the topic is loaded and checked
		k.broker.RunMaintenance(minutes * time.Minute)
	}
	if have := k.topic("t").Subscriptions().Names(); len(have) != 0 {
		t.Fatalf("after expiry: subscriptions = %v, want none", have)
	}
}
