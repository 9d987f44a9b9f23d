package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
)

func TestTopicIsEitherPartitionedOrPlain(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoPartitions = 1 })
	if n, err := k.broker.PartitionMetadata(t.Context(), k.name("auto"), true); n != 1 || err != nil {
		t.Fatalf("PartitionMetadata = %d, %v; want 1", n, err)
	}
	_, err := k.broker.Open(t.Context(), k.name("auto"), true)
	wantErr(t, "open the base name", err, edge.ErrNotAllowed)
	for i := range 100 {
		name := k.name(fmt.Sprint("race", i))
		plain := goErr(func() error { _, err := k.broker.Open(t.Context(), name, true); return err })
		split := goErr(func() error { return k.broker.CreatePartitions(t.Context(), name, 2) })
		asked := goErr(func() error { _, err := k.broker.PartitionMetadata(t.Context(), name, true); return err })
		errPlain, errSplit := recv(t, plain), recv(t, split)
		if err := recv(t, asked); err != nil {
			t.Fatal(err)
		}
		_, partitioned := k.broker.Catalog().Partitions(name)
		if exists := k.broker.Exists(name); exists == partitioned || exists != (errPlain == nil) {
			t.Fatalf("%s: plain %t (%v), partitioned %t (%v)", name, exists, errPlain, partitioned, errSplit)
		}
	}
}

// Messages sent to new partitions before consumers discover them must not be missed.
func TestNewPartitionsInheritSubscriptions(t *testing.T) {
	k := newKit(t, nil)
	base := k.name("grows")
	if err := k.broker.CreatePartitions(t.Context(), base, 3); err != nil {
		t.Fatal(err)
	}
	for _, sub := range []string{"a", "b"} {
		k.subscribe(k.topic("grows-partition-0"), subscription(sub, edge.Shared))
	}
	if err := k.broker.UpdatePartitions(t.Context(), base, 5); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"grows-partition-3", "grows-partition-4"} {
		p, _ := k.producer(k.topic(name), edge.ProducerOptions{})
		k.publishAll(p, messages(100, nil)...)
	}
	k.restart(nil)
	for _, sub := range []string{"a", "b"} {
		delivered := 0
		for _, name := range []string{"grows-partition-3", "grows-partition-4"} {
			late := subscription(sub, edge.Shared)
			late.Initial = edge.InitialLatest
			c, in := k.subscribe(k.topic(name), late)
			c.Flow(1_000)
			delivered += len(in.await(t, 100))
		}
		if delivered != 200 {
			t.Errorf("%s got %d messages, want 200", sub, delivered)
		}
	}
	wantErr(t, "fewer", k.broker.UpdatePartitions(t.Context(), base, 4), edge.ErrBadRequest)
}

// Clients of a partitioned topic must still be able to connect after one partition was deleted.
func TestDeletedPartitionIsRecreatedOnDemand(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.AutoCreate = false })
	if err := k.broker.CreatePartitions(t.Context(), k.name("p"), 2); err != nil {
		t.Fatal(err)
	}
	p, _ := k.producer(k.topic("p-partition-0"), edge.ProducerOptions{})
	k.publish(p, "kept")
	p.Close(nil)
	if err := k.broker.Delete(t.Context(), k.name("p-partition-1"), false); err != nil {
		t.Fatal(err)
	}
	k.broker.RunMaintenance(time.Hour)
	k.broker.RunMaintenance(time.Hour)
	open := func(name string) *topic.Topic {
		topic, err := k.broker.Open(t.Context(), k.name(name), k.broker.AutoCreates(k.name(name)))
		if err != nil {
			t.Fatal(err)
		}
		return topic
	}
	k.producer(open("p-partition-1"), edge.ProducerOptions{})
	c, in := k.subscribe(open("p-partition-0"), subscription("s", edge.Shared))
	c.Flow(1)
	if got := in.await(t, 1); !slices.Equal(got, []string{"kept"}) {
		t.Errorf("got %q, want [kept]", got)
	}
	_, err := k.broker.Open(t.Context(), k.name("p-partition-2"), false)
	if !errors.Is(err, edge.ErrTopicNotFound) {
		t.Errorf("partition index out of range: got %v, want ErrTopicNotFound", err)
	}
}
