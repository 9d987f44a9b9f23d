package broker_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/topic"
)

func TestTopicIsEitherPartitionedOrPlain(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoPartitions = 1 })
	if n, err := k.Broker.PartitionMetadata(t.Context(), k.TopicName("auto"), true); n != 1 || err != nil {
		t.Fatalf("PartitionMetadata = %d, %v; want 1", n, err)
	}

	_, err := k.Broker.Open(t.Context(), k.TopicName("auto"), true)
	brokertest.WantErr(t, "open the base name", err, edge.ErrNotAllowed)

	for i := range 100 {
		name := k.TopicName(fmt.Sprint("race", i))
		plain := brokertest.GoErr(func() error { _, err := k.Broker.Open(t.Context(), name, true); return err })
		split := brokertest.GoErr(func() error { return k.Broker.CreatePartitions(t.Context(), name, 2) })
		asked := brokertest.GoErr(func() error {
			_, err := k.Broker.PartitionMetadata(t.Context(), name, true)
			return err
		})
		errPlain := brokertest.Recv(t, plain)
		errSplit := brokertest.Recv(t, split)
		if err := brokertest.Recv(t, asked); err != nil {
			t.Fatal(err)
		}

		_, partitioned := k.Broker.Catalog().Partitions(name)
		if exists := k.Broker.Exists(name); exists == partitioned || exists != (errPlain == nil) {
			t.Fatalf("%s: plain %t (%v), partitioned %t (%v)", name, exists, errPlain, partitioned, errSplit)
		}
	}
}

// Messages sent to new partitions before consumers discover them must not be missed.
func TestNewPartitionsInheritSubscriptions(t *testing.T) {
	k := brokertest.New(t, nil)
	base := k.TopicName("grows")
	if err := k.Broker.CreatePartitions(t.Context(), base, 3); err != nil {
		t.Fatal(err)
	}

	for _, sub := range []string{"a", "b"} {
		k.Subscribe(k.Topic("grows-partition-0"), brokertest.Subscription(sub, edge.Shared))
	}

	if err := k.Broker.UpdatePartitions(t.Context(), base, 5); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"grows-partition-3", "grows-partition-4"} {
		p, _ := k.Producer(k.Topic(name), edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(100, nil)...)
	}

	k.Restart(nil)

	for _, sub := range []string{"a", "b"} {
		delivered := 0
		for _, name := range []string{"grows-partition-3", "grows-partition-4"} {
			late := brokertest.Subscription(sub, edge.Shared)
			late.Initial = edge.InitialLatest
			c, in := k.Subscribe(k.Topic(name), late)
			c.Flow(1_000)
			delivered += len(in.Await(t, 100))
		}

		if delivered != 200 {
			t.Errorf("%s got %d messages, want 200", sub, delivered)
		}
	}

	brokertest.WantErr(t, "fewer", k.Broker.UpdatePartitions(t.Context(), base, 4), edge.ErrBadRequest)
}

// Clients of a partitioned topic must still be able to connect after one partition was deleted.
func TestDeletedPartitionIsRecreatedOnDemand(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.AutoCreate = false })
	if err := k.Broker.CreatePartitions(t.Context(), k.TopicName("p"), 2); err != nil {
		t.Fatal(err)
	}

	p, _ := k.Producer(k.Topic("p-partition-0"), edge.ProducerOptions{})
	k.Publish(p, "kept")
	p.Close(nil)
	if err := k.Broker.Delete(t.Context(), k.TopicName("p-partition-1"), false); err != nil {
		t.Fatal(err)
	}

	k.Broker.RunMaintenance(time.Hour)
	k.Broker.RunMaintenance(time.Hour)
	open := func(name string) *topic.Topic {
		topic, err := k.Broker.Open(t.Context(), k.TopicName(name), k.Broker.AutoCreates(k.TopicName(name)))
		if err != nil {
			t.Fatal(err)
		}

		return topic
	}
	k.Producer(open("p-partition-1"), edge.ProducerOptions{})
	c, in := k.Subscribe(open("p-partition-0"), brokertest.Subscription("s", edge.Shared))
	c.Flow(1)
	if got := in.Await(t, 1); !slices.Equal(got, []string{"kept"}) {
		t.Errorf("got %q, want [kept]", got)
	}

	_, err := k.Broker.Open(t.Context(), k.TopicName("p-partition-2"), false)
	if !errors.Is(err, edge.ErrTopicNotFound) {
		t.Errorf("partition index out of range: got %v, want ErrTopicNotFound", err)
	}
}

func TestCreatePartitionsWaitsForConcurrentOpen(t *testing.T) {
	k := brokertest.New(t, nil)
	opening := make(chan struct{})
	resume := make(chan struct{})
	var once atomic.Bool
	hook := func(edge.TopicName) {
		if once.CompareAndSwap(false, true) {
			close(opening)
			<-resume
		}
	}
	k.Hooks.Open.Store(&hook)
	opened := brokertest.GoErr(func() error {
		_, err := k.Broker.Open(t.Context(), k.TopicName("x"), true)
		return err
	})
	<-opening
	split := brokertest.GoErr(func() error { return k.Broker.CreatePartitions(t.Context(), k.TopicName("x"), 2) })
	brokertest.WantBlocked(t, "creating partitions", split)
	close(resume)
	if err := brokertest.Recv(t, opened); err != nil {
		t.Fatal(err)
	}

	if err := brokertest.Recv(t, split); !errors.Is(err, edge.ErrExists) {
		t.Fatalf("CreatePartitions: got %v, want ErrExists", err)
	}

	if _, ok := k.Broker.Catalog().Partitions(k.TopicName("x")); ok {
		t.Fatal("the non-partitioned topic has partitions")
	}
}

func TestPartitionCountNeverDecreases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
			base := k.TopicName(name)
			if err := k.Broker.CreatePartitions(t.Context(), base, 2); err != nil {
				t.Fatal(err)
			}

			if err := k.Broker.Unload(t.Context(), base.WithPartition(0)); err != nil {
				t.Fatal(err)
			}

			hook := func(edge.TopicName) { <-time.After(5 * time.Millisecond) } // long enough for both updates to start
			k.Hooks.Open.Store(&hook)
			more := brokertest.GoErr(func() error { return k.Broker.UpdatePartitions(t.Context(), base, 9) })
			less := brokertest.GoErr(func() error { return k.Broker.UpdatePartitions(t.Context(), base, 3) })
			if err := brokertest.Recv(t, more); err != nil {
				t.Fatal(err)
			}

			_ = brokertest.Recv(t, less)
			k.Hooks.Open.Store(nil)
			if n, _ := k.Broker.Catalog().Partitions(base); n != 9 {
				t.Fatalf("%s has %d partitions, want 9", name, n)
			}
		}
	})
}
