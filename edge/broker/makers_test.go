package broker_test

import (
	"errors"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

// A role makes so many topics and subscriptions, by whatever way and over restarts; what is
// deleted counts no more, and nobody else is held up.
func TestARoleMakesSoMuch(t *testing.T) {
	few := func(o *broker.Options) {
		o.Authorize, o.Superusers, o.TopicsPerRole, o.SubscriptionsPerRole = true, []string{"root"}, 3, 1
	}
	k := newKit(t, few)
	pump := catalog.WithRole(t.Context(), "pump")
	want := func(want, got error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
	want(nil, k.broker.CreateTopic(pump, k.name("a")))
	want(edge.ErrLimit, k.broker.CreatePartitions(pump, k.name("p"), 3))
	want(nil, k.broker.CreatePartitions(pump, k.name("p"), 2))
	want(nil, k.topic("a").Subscriptions().Create(pump, "odd \"\n\xff", edge.Earliest))
	for range 2 {
		want(edge.ErrLimit, k.broker.CreateTopic(pump, k.name("b")))
		want(edge.ErrLimit, k.broker.CreateTopic(pump, k.name("non-persistent://public/default/b")))
		want(edge.ErrLimit, k.broker.UpdatePartitions(pump, k.name("p"), 3))
		want(edge.ErrLimit, k.topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
		k.restart(few)
	}
	want(nil, k.broker.CreateTopic(catalog.WithRole(pump, "valve"), k.name("valve")))
	want(nil, k.broker.CreatePartitions(catalog.WithRole(pump, "root"), k.name("wide"), 4))

	want(nil, k.broker.Delete(pump, k.name("a"), true))
	want(nil, k.broker.CreateTopic(pump, k.name("b")))
	want(nil, k.topic("theirs").Subscriptions().Create(pump, "s", edge.Earliest))
	want(nil, k.broker.Delete(pump, k.name("b"), true))
	want(nil, k.topic("p-partition-0").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.broker.UpdatePartitions(pump, k.name("p"), 3))
	want(edge.ErrExists, k.topic("p-partition-2").Subscriptions().Create(t.Context(), "away", edge.Earliest))
	want(nil, k.topic("theirs").Subscriptions().DeleteSystem(pump, "s"))
	k.restart(few)
	want(nil, k.topic("theirs").Subscriptions().Create(pump, "another", edge.Earliest))
}
