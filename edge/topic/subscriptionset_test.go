package topic_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestSubscribeRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		topic := k.Topic("t")
		k.SetPolicies("public/default", func(p *catalog.Policies) {
			p.SubscribeRate = &catalog.SubscribeRate{Times: 2, Period: 30}
		})
		eager := brokertest.Subscription("s", edge.Shared)
		other := brokertest.Subscription("s", edge.Shared)
		other.Consumer = "other"
		for range 2 {
			k.Subscribe(topic, eager)
			k.Subscribe(topic, eager)
			_, err := topic.Subscribe(t.Context(), eager, &brokertest.Inbox{}, &brokertest.Peer{})
			if !errors.Is(err, edge.ErrNotAllowed) {
				t.Errorf("third subscribe: got %v, want ErrNotAllowed", err)
			}

			k.Subscribe(topic, other)
			time.Sleep(30 * time.Second)
		}
	})
}

func TestSubscriptionRecreatedDuringDeleteSurvives(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("again")
	k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	var created <-chan error
	hook := func(string) {
		created = brokertest.GoErr(func() error {
			_, err := topic.Subscribe(context.Background(), brokertest.Subscription("s", edge.Shared),
				&brokertest.Inbox{}, &brokertest.Peer{})
			return err
		})
		ready := time.After(brokertest.QuietPeriod)
		for len(created) == 0 {
			select {
			case <-ready:
				return
			case <-time.After(time.Millisecond):
			}
		}
	}
	k.Hooks.DeleteCursor.Store(&hook)
	if err := topic.Subscriptions().Delete(t.Context(), "s", true); err != nil {
		t.Fatal(err)
	}

	if err := brokertest.Recv(t, created); err != nil {
		t.Fatal(err)
	}

	k.Hooks.DeleteCursor.Store(nil)
	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	if got := k.Topic("again").Subscriptions().Names(); !slices.Equal(got, []string{"s"}) {
		t.Fatalf("subscriptions after reload = %v, want [s]", got)
	}
}

func TestSeekDoesNotRestoreDeletedSubscription(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("ghost")
	o := brokertest.Subscription("s", edge.Failover)
	o.Consumer = "a"
	a, _ := k.Subscribe(topic, o)
	o.Consumer = "b"
	o.Priority = 1
	b, _ := k.Subscribe(topic, o)
	hook := func() {
		if err := b.Unsubscribe(context.Background(), true); err != nil {
			t.Errorf("unsubscribe: %v", err)
		}
	}
	k.Hooks.Find.Store(&hook)
	if err := a.Seek(t.Context(), edge.SeekTarget{ByTime: true, Time: 1}); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("Seek on a removed subscription: got %v, want ErrClosed", err)
	}

	if err := topic.Subscriptions().SkipAll(t.Context(), "s"); !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Fatalf("SkipAll: got %v, want ErrSubscriptionNotFound", err)
	}

	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	if got := k.Topic("ghost").Subscriptions().Names(); len(got) != 0 {
		t.Fatalf("subscriptions after reload = %v, want none", got)
	}
}

func TestClosedConsumerCannotUnsubscribe(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("gone")
	c, _ := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: edge.Earliest}); err != nil {
		t.Fatal(err)
	}

	if err := c.Unsubscribe(t.Context(), false); !errors.Is(err, edge.ErrConsumerNotFound) {
		t.Fatalf("got %v, want ErrConsumerNotFound", err)
	}

	if got := topic.Subscriptions().Names(); len(got) != 1 {
		t.Fatalf("subscriptions = %v, want one", got)
	}
}

func TestSubscribeReportsConcurrentUnload(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("unloading")
	k.Store.Hold()
	created := brokertest.GoErr(func() error {
		_, err := topic.Subscribe(context.Background(), brokertest.Subscription("s", edge.Shared),
			&brokertest.Inbox{}, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the subscription is being created", func() bool {
		return len(topic.Stats().Subscriptions) == 1
	})
	unloaded := brokertest.GoErr(func() error { return k.Broker.Unload(context.Background(), topic.Name()) })
	brokertest.Eventually(t, "the unload has started", func() bool { return len(k.Broker.OpenTopics()) == 0 })
	k.Store.Release()
	if err := brokertest.Recv(t, unloaded); err != nil {
		t.Fatal(err)
	}

	if err := brokertest.Recv(t, created); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("Subscribe: got %v, want ErrUnloaded", err)
	}
}

func TestDeletingLeaderClosesFollower(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("follow")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 3)...)
	lead, _ := k.Subscribe(topic, brokertest.Subscription("lead", edge.Shared))
	o := brokertest.Subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	_, in := k.Subscribe(topic, o)
	if err := lead.Unsubscribe(t.Context(), false); err != nil {
		t.Fatal(err)
	}

	if err := in.CloseErr(); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("follower closed with %v, want ErrUnloaded", err)
	}

	_, err := topic.Subscribe(t.Context(), o, &brokertest.Inbox{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Fatalf("missing leader: got %v, want ErrSubscriptionNotFound", err)
	}

	lead, _ = k.Subscribe(topic, brokertest.Subscription("lead", edge.Shared))
	c, in := k.Subscribe(topic, o)
	c.Flow(10)
	k.Ack(lead, at[0])
	if got := in.Await(t, 1); !slices.Equal(got, []string{"0"}) {
		t.Fatalf("with the new leader: got %v, want [0]", got)
	}
}

func TestRedeliveryCountsSurviveShutdown(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("stop")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	in.Await(t, 1)
	c.Redeliver(at, -1)
	in.Await(t, 2)
	k.Broker.BeginShutdown()
	c.Close() // as a front end does at shutdown
	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	c, in = k.Subscribe(k.Topic("stop"), brokertest.Subscription("s", edge.Shared))
	c.Flow(10)
	in.Await(t, 1)
	if d := in.All()[0]; d.Redelivered != 1 {
		t.Fatalf("redelivery count = %d, want 1", d.Redelivered)
	}
}

func TestDeletingLeaderKeepsFormerFollowerOpen(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("alone")
	lead, _ := k.Subscribe(topic, brokertest.Subscription("lead", edge.Shared))
	o := brokertest.Subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	c, _ := k.Subscribe(topic, o)
	c.Close()
	_, in := k.Subscribe(topic, brokertest.Subscription("tail", edge.Exclusive))
	if err := lead.Unsubscribe(t.Context(), false); err != nil {
		t.Fatal(err)
	}

	if err := in.CloseErr(); err != nil {
		t.Fatalf("the consumer was closed with %v", err)
	}

	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a")
}

func TestSubscribeErrors(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.ConsumersPerSubscription = 2
		o.SubscriptionsPerTopic = 6
	})
	topic := k.Topic("refuse")
	sticky := func(r ...edge.HashRange) edge.SubscribeOptions {
		o := brokertest.Subscription("sticky", edge.KeyShared)
		o.Sticky = true
		o.Ranges = r
		return o
	}
	k.Subscribe(topic, sticky(edge.HashRange{First: 0, Last: 9}))
	k.Subscribe(topic, brokertest.Subscription("shared", edge.Shared))
	k.Subscribe(topic, brokertest.Subscription("shared", edge.Shared))
	k.Subscribe(topic, brokertest.Subscription("keys", edge.KeyShared))
	compacted := brokertest.Subscription("new", edge.Shared)
	compacted.ReadCompacted = true
	missing := brokertest.Subscription("missing", edge.Shared)
	missing.AutoSubscribe = false
	volatile := brokertest.Subscription("shared", edge.Shared)
	volatile.Durable = false
	unordered := brokertest.Subscription("keys", edge.KeyShared)
	unordered.OutOfOrder = true
	follows := brokertest.Subscription("new", edge.Exclusive)
	follows.Follow = "nobody"
	for desc, c := range map[string]struct {
		o    edge.SubscribeOptions
		want error
	}{
		"no name":            {brokertest.Subscription("", edge.Shared), edge.ErrNotAllowed},
		"name too long":      {brokertest.Subscription(string(make([]byte, 1025)), edge.Shared), edge.ErrNotAllowed},
		"unknown type":       {brokertest.Subscription("new", 4), edge.ErrBadRequest},
		"compacted":          {compacted, edge.ErrNotAllowed},
		"no ranges":          {sticky(), edge.ErrHashRangeConflict},
		"reversed range":     {sticky(edge.HashRange{First: 20, Last: 10}), edge.ErrHashRangeConflict},
		"overlapping range":  {sticky(edge.HashRange{First: 5, Last: 15}), edge.ErrHashRangeConflict},
		"missing":            {missing, edge.ErrSubscriptionNotFound},
		"not durable":        {volatile, edge.ErrNotAllowed},
		"too many consumers": {brokertest.Subscription("shared", edge.Shared), edge.ErrConsumerBusy},
		"different key mode": {unordered, edge.ErrTypeMismatch},
		"missing leader":     {follows, edge.ErrSubscriptionNotFound},
	} {
		in := &brokertest.Inbox{}
		if _, err := topic.Subscribe(t.Context(), c.o, in, &brokertest.Peer{}); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", desc, err, c.want)
		}
	}

	k.Subscribe(topic, brokertest.Subscription("a", edge.Shared))
	k.Subscribe(topic, brokertest.Subscription("b", edge.Shared))
	k.Subscribe(topic, brokertest.Subscription("c", edge.Shared))
	_, err := topic.Subscribe(t.Context(), brokertest.Subscription("d", edge.Shared),
		&brokertest.Inbox{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrNotAllowed) {
		t.Errorf("too many subscriptions: got %v, want ErrNotAllowed", err)
	}

	if err := topic.Subscriptions().Create(t.Context(), "a", edge.Latest); !errors.Is(err, edge.ErrExists) {
		t.Errorf("existing subscription: got %v, want ErrExists", err)
	}
}

func TestCostOfAReaderDoesNotGrowWithTheNumberOfSubscriptions(t *testing.T) {
	k := brokertest.New(t, nil)

	// bytesPerReader returns what it allocates to open and close one of n readers.
	bytesPerReader := func(n uint64) uint64 {
		topic := k.Topic(fmt.Sprint("t", n))
		var closers []func()

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)

		for i := range n {
			o := brokertest.Subscription(fmt.Sprint("s", i), edge.Exclusive)
			o.Durable = false
			reader, _ := k.Subscribe(topic, o)
			closers = append(closers, reader.Close)
		}

		for _, closeReader := range closers {
			closeReader()
		}

		runtime.ReadMemStats(&after)

		return (after.TotalAlloc - before.TotalAlloc) / n
	}

	few := bytesPerReader(100)
	if many := bytesPerReader(3000); many > 2*few {
		t.Errorf("a reader allocates %d bytes among 3,000, and %d among 100", many, few)
	}
}
