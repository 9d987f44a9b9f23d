package broker_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
)

func TestSubscriptionRecreatedDuringDeleteSurvives(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("again")
	k.subscribe(topic, subscription("s", edge.Shared))
	var created <-chan error
	hook := func(string) {
		created = goErr(func() error {
			_, err := topic.Subscribe(context.Background(), subscription("s", edge.Shared), &inbox{}, &peer{})
			return err
		})
		ready := time.After(quietPeriod)
		for len(created) == 0 {
			select {
			case <-ready:
				return
			case <-time.After(time.Millisecond):
			}
		}
	}
	k.hooks.deleteCursor.Store(&hook)
	if err := topic.Subscriptions().Delete(t.Context(), "s", true); err != nil {
		t.Fatal(err)
	}
	if err := recv(t, created); err != nil {
		t.Fatal(err)
	}
	k.hooks.deleteCursor.Store(nil)
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	if got := k.topic("again").Subscriptions().Names(); !slices.Equal(got, []string{"s"}) {
		t.Fatalf("subscriptions after reload = %v, want [s]", got)
	}
}

func TestSeekDoesNotRestoreDeletedSubscription(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("ghost")
	o := subscription("s", edge.Failover)
	o.Consumer = "a"
	a, _ := k.subscribe(topic, o)
	o.Consumer, o.Priority = "b", 1
	b, _ := k.subscribe(topic, o)
	hook := func() {
		if err := b.Unsubscribe(context.Background(), true); err != nil {
			t.Errorf("unsubscribe: %v", err)
		}
	}
	k.hooks.find.Store(&hook)
	if err := a.Seek(t.Context(), edge.SeekTarget{ByTime: true, Time: 1}); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("Seek on a removed subscription: got %v, want ErrClosed", err)
	}
	if err := topic.Subscriptions().SkipAll(t.Context(), "s"); !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Fatalf("SkipAll: got %v, want ErrSubscriptionNotFound", err)
	}
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	if got := k.topic("ghost").Subscriptions().Names(); len(got) != 0 {
		t.Fatalf("subscriptions after reload = %v, want none", got)
	}
}

func TestClosedConsumerCannotUnsubscribe(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("gone")
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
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
	k := newKit(t, nil)
	topic := k.topic("unloading")
	k.store.Hold()
	created := goErr(func() error {
		_, err := topic.Subscribe(context.Background(), subscription("s", edge.Shared), &inbox{}, &peer{})
		return err
	})
	eventually(t, "the subscription is being created", func() bool { return len(topic.Stats().Subscriptions) == 1 })
	unloaded := goErr(func() error { return k.broker.Unload(context.Background(), topic.Name()) })
	eventually(t, "the unload has started", func() bool { return len(k.broker.OpenTopics()) == 0 })
	k.store.Release()
	if err := recv(t, unloaded); err != nil {
		t.Fatal(err)
	}
	if err := recv(t, created); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("Subscribe: got %v, want ErrUnloaded", err)
	}
}

func TestDeletingLeaderClosesFollower(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("follow")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 3)...)
	lead, _ := k.subscribe(topic, subscription("lead", edge.Shared))
	o := subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	_, in := k.subscribe(topic, o)
	if err := lead.Unsubscribe(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if err := in.closeErr(); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("follower closed with %v, want ErrUnloaded", err)
	}
	if _, err := topic.Subscribe(t.Context(), o, &inbox{}, &peer{}); !errors.Is(err, edge.ErrSubscriptionNotFound) {
		t.Fatalf("missing leader: got %v, want ErrSubscriptionNotFound", err)
	}
	lead, _ = k.subscribe(topic, subscription("lead", edge.Shared))
	c, in := k.subscribe(topic, o)
	c.Flow(10)
	k.ack(lead, at[0])
	if got := in.await(t, 1); !slices.Equal(got, []string{"0"}) {
		t.Fatalf("with the new leader: got %v, want [0]", got)
	}
}

func TestCumulativeAckBeyondEndIsIgnored(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("beyond")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a", "b")
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	for _, beyond := range []edge.Position{{Ledger: at[1].Ledger, Entry: at[1].Entry + 1}, {Ledger: at[1].Ledger + 1}, edge.Latest} {
		done := make(chan error, 1)
		c.Ack(ackIDs(beyond), true, func(err error) { done <- err })
		if err := recv(t, done); err != nil {
			t.Fatal(err)
		}
		if n := topic.Stats().Subscriptions["s"].Backlog; n != 2 {
			t.Fatalf("backlog after acknowledging %v = %d, want 2", beyond, n)
		}
	}
}

func TestRedeliveryCountsSurviveShutdown(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("stop")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a")
	c, in := k.subscribe(topic, subscription("s", edge.Shared))
	c.Flow(10)
	in.await(t, 1)
	c.Redeliver(at, -1)
	in.await(t, 2)
	k.broker.BeginShutdown()
	c.Close() // as a front end does at shutdown
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	c, in = k.subscribe(k.topic("stop"), subscription("s", edge.Shared))
	c.Flow(10)
	in.await(t, 1)
	if d := in.all()[0]; d.Redelivered != 1 {
		t.Fatalf("redelivery count = %d, want 1", d.Redelivered)
	}
}

// AddProducer waits until its initial subscription is durable, even if another caller is creating
// it.
func TestAddProducerWaitsForInitialSubscription(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("initial")
	k.store.Hold()
	created := goErr(func() error {
		return topic.Subscriptions().Create(context.Background(), "s", edge.Earliest)
	})
	eventually(t, "the subscription is being created", func() bool { return len(topic.Stats().Subscriptions) == 1 })
	added := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{InitialSubscription: "s"}, &producerEvents{}, &peer{})
		return err
	})
	wantBlocked(t, "AddProducer", added)
	k.store.Release()
	for _, ch := range []<-chan error{created, added} {
		if err := recv(t, ch); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFailedAckIsSavedLater(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("later")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, "a", "b")
	c, _ := k.subscribe(topic, subscription("s", edge.Exclusive))
	save := func() error { return errors.New("no space") }
	k.hooks.save.Store(&save)
	done := make(chan error, 1)
	c.Ack(ackIDs(at[0]), false, func(err error) { done <- err })
	if err := recv(t, done); err == nil {
		t.Fatal("a failed write was confirmed")
	}
	k.hooks.save.Store(nil)
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	if n := k.topic("later").Stats().Subscriptions["s"].Backlog; n != 1 {
		t.Fatalf("backlog after reload = %d, want 1", n)
	}
}

func TestDeletingLeaderKeepsFormerFollowerOpen(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("alone")
	lead, _ := k.subscribe(topic, subscription("lead", edge.Shared))
	o := subscription("tail", edge.Exclusive)
	o.Follow = "lead"
	c, _ := k.subscribe(topic, o)
	c.Close()
	_, in := k.subscribe(topic, subscription("tail", edge.Exclusive))
	if err := lead.Unsubscribe(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if err := in.closeErr(); err != nil {
		t.Fatalf("the consumer was closed with %v", err)
	}
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
}

func TestAttachmentIsSavedWithAck(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("plan")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 4)...)
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	c.Flow(10)
	in.await(t, 4)
	if c.Attachment() != nil || c.Topic() != topic {
		t.Fatalf("unexpected attachment %q or topic %v", c.Attachment(), c.Topic().Name())
	}
	done := make(chan error, 1)
	beyond := edge.Position{Ledger: at[3].Ledger + 1}
	for i, upTo := range []*edge.Position{&at[1], nil, &beyond} {
		attachment := []byte{byte(i)}
		c.SaveAttachment(attachment, 0, upTo, func(err error) { done <- err })
		if err := recv(t, done); err != nil {
			t.Fatal(err)
		}
		attachment[0] = 99 // the caller still owns the slice
		if got := c.Attachment(); !slices.Equal(got, []byte{byte(i)}) {
			t.Fatalf("unexpected attachment %v", got)
		}
		if n, want := topic.Stats().Subscriptions["s"].Backlog, []int64{2, 2, 0}[i]; n != want {
			t.Fatalf("backlog %d, want %d", n, want)
		}
	}
	k.restart(nil)
	topic = k.topic("plan")
	c, _ = k.subscribe(topic, subscription("s", edge.Exclusive))
	if got := c.Attachment(); !slices.Equal(got, []byte{2}) {
		t.Fatalf("attachment after restart = %v, want [2]", got)
	}
	c.Close()
	c.SaveAttachment(nil, 0, nil, func(err error) { done <- err })
	if err := recv(t, done); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("SaveAttachment after Close: got %v, want ErrClosed", err)
	}
	c.Ack(ackIDs(at[0]), false, func(err error) { done <- err })
	if err := recv(t, done); !errors.Is(err, edge.ErrClosed) {
		t.Fatalf("Ack after Close: got %v, want ErrClosed", err)
	}
}

func TestSubscribeErrors(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.ConsumersPerSubscription, o.SubscriptionsPerTopic = 2, 6 })
	topic := k.topic("refuse")
	sticky := func(r ...edge.HashRange) edge.SubscribeOptions {
		o := subscription("sticky", edge.KeyShared)
		o.Sticky, o.Ranges = true, r
		return o
	}
	k.subscribe(topic, sticky(edge.HashRange{First: 0, Last: 9}))
	k.subscribe(topic, subscription("shared", edge.Shared))
	k.subscribe(topic, subscription("shared", edge.Shared))
	k.subscribe(topic, subscription("keys", edge.KeyShared))
	compacted := subscription("new", edge.Shared)
	compacted.ReadCompacted = true
	missing := subscription("missing", edge.Shared)
	missing.AutoSubscribe = false
	volatile := subscription("shared", edge.Shared)
	volatile.Durable = false
	unordered := subscription("keys", edge.KeyShared)
	unordered.OutOfOrder = true
	follows := subscription("new", edge.Exclusive)
	follows.Follow = "nobody"
	for desc, c := range map[string]struct {
		o    edge.SubscribeOptions
		want error
	}{
		"no name":            {subscription("", edge.Shared), edge.ErrNotAllowed},
		"name too long":      {subscription(string(make([]byte, 1025)), edge.Shared), edge.ErrNotAllowed},
		"unknown type":       {subscription("new", 4), edge.ErrBadRequest},
		"compacted":          {compacted, edge.ErrNotAllowed},
		"no ranges":          {sticky(), edge.ErrHashRangeConflict},
		"reversed range":     {sticky(edge.HashRange{First: 20, Last: 10}), edge.ErrHashRangeConflict},
		"overlapping range":  {sticky(edge.HashRange{First: 5, Last: 15}), edge.ErrHashRangeConflict},
		"missing":            {missing, edge.ErrSubscriptionNotFound},
		"not durable":        {volatile, edge.ErrNotAllowed},
		"too many consumers": {subscription("shared", edge.Shared), edge.ErrConsumerBusy},
		"different key mode": {unordered, edge.ErrTypeMismatch},
		"missing leader":     {follows, edge.ErrSubscriptionNotFound},
	} {
		in := &inbox{}
		if _, err := topic.Subscribe(t.Context(), c.o, in, &peer{}); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", desc, err, c.want)
		}
	}
	k.subscribe(topic, subscription("a", edge.Shared))
	k.subscribe(topic, subscription("b", edge.Shared))
	k.subscribe(topic, subscription("c", edge.Shared))
	if _, err := topic.Subscribe(t.Context(), subscription("d", edge.Shared), &inbox{}, &peer{}); !errors.Is(err, edge.ErrNotAllowed) {
		t.Errorf("too many subscriptions: got %v, want ErrNotAllowed", err)
	}
	if err := topic.Subscriptions().Create(t.Context(), "a", edge.Latest); !errors.Is(err, edge.ErrExists) {
		t.Errorf("existing subscription: got %v, want ErrExists", err)
	}
}

func TestRejectIsOrderedAfterEarlierPublishes(t *testing.T) {
	k := newKit(t, nil)
	p, _ := k.producer(k.topic("line"), edge.ProducerOptions{})
	k.store.Hold()
	answers := make(chan string, 2)
	p.Publish(message("a"), func(edge.Receipt, error) { answers <- "stored" })
	lease, _ := k.broker.Memory().TryAcquire(memory.PoolPublish, 100)
	p.Reject(edge.Message{Lease: lease}, edge.ErrChecksum, func(_ edge.Receipt, err error) { answers <- err.Error() })
	k.store.Release()
	for _, want := range []string{"stored", edge.ErrChecksum.Error()} {
		if got := recv(t, answers); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
