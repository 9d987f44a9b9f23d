package broker_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestInactiveTopicsAreDeletedByPolicy(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies("public/default", func(p *catalog.Policies) {
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveUnsubscribed, Seconds: 60, Delete: true}
	})
	used := k.Topic("used")
	k.Producer(used, edge.ProducerOptions{})

	for _, name := range []string{"empty", "subscribed"} {
		k.Topic(name)
	}

	if err := k.Topic("subscribed").Subscriptions().Create(t.Context(), "s", edge.Earliest); err != nil {
		t.Fatal(err)
	}

	stay := func(when string, want ...string) {
		t.Helper()
		var have []string
		for _, n := range k.Broker.Names("public/default") {
			have = append(have, n.Local)
		}

		slices.Sort(have)
		if !slices.Equal(have, want) {
			t.Fatalf("%s: topics = %v, want %v", when, have, want)
		}
	}
	k.Broker.RunMaintenance(0)
	k.Broker.RunMaintenance(50 * time.Second)
	stay("before the timeout", "empty", "subscribed", "used")
	k.Broker.RunMaintenance(70 * time.Second)
	stay("after the timeout", "subscribed", "used")
	k.SetPolicies("public/default", func(p *catalog.Policies) {
		p.InactiveTopics = &catalog.InactiveTopics{Mode: catalog.InactiveCaughtUp, Seconds: 60, Delete: true}
	})
	k.Broker.RunMaintenance(80 * time.Second)
	k.Broker.RunMaintenance(200 * time.Second)
	stay("caught up", "used")
}

func TestSubscriptionsWithoutConsumersExpire(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies("public/default", func(p *catalog.Policies) { p.SubscriptionExpiry = new(int64(10)) })
	topic := k.Topic("t")
	for _, name := range []string{"left", "held"} {
		if err := topic.Subscriptions().Create(t.Context(), name, edge.Earliest); err != nil {
			t.Fatal(err)
		}
	}

	k.Subscribe(topic, edge.SubscribeOptions{Name: "held", Durable: true, AutoSubscribe: true})
	k.Broker.RunMaintenance(0)
	k.Broker.RunMaintenance(9 * time.Minute)
	if have := topic.Subscriptions().Names(); len(have) != 2 {
		t.Fatalf("before expiry: subscriptions = %v, want 2", have)
	}

	k.Broker.RunMaintenance(11 * time.Minute)
	if have := topic.Subscriptions().Names(); !slices.Equal(have, []string{"held"}) {
		t.Fatalf("after expiry: subscriptions = %v, want [held]", have)
	}
}

func TestSubscriptionsOfUnloadedTopicsExpire(t *testing.T) {
	k := brokertest.New(t, nil)
	k.SetPolicies("public/default", func(p *catalog.Policies) { p.SubscriptionExpiry = new(int64(10)) })
	if err := k.Topic("t").Subscriptions().Create(t.Context(), "s", edge.Earliest); err != nil {
		t.Fatal(err)
	}

	k.Restart(nil)

	for _, minutes := range []time.Duration{0, 0, 3, 6, 9} { // the topic is loaded, checked and unloaded again
		k.Broker.RunMaintenance(minutes * time.Minute)
	}

	if n := len(k.Broker.OpenTopics()); n != 0 {
		t.Fatalf("%d topics are loaded, want 0", n)
	}

	for _, minutes := range []time.Duration{11, 11} { // the topic is loaded and checked
		k.Broker.RunMaintenance(minutes * time.Minute)
	}

	if have := k.Topic("t").Subscriptions().Names(); len(have) != 0 {
		t.Fatalf("after expiry: subscriptions = %v, want none", have)
	}
}
