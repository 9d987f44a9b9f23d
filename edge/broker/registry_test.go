package broker_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
)

func TestOpenTopicsCountOnceAgainstTheLimit(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Topics = 3 })
	for _, name := range []string{"a", "b", "c"} {
		k.Topic(name)
	}

	if _, err := k.Broker.Open(t.Context(), k.TopicName("d"), true); !errors.Is(err, edge.ErrLimit) {
		t.Fatalf("fourth topic: got %v, want ErrLimit", err)
	}

	if err := k.Broker.Delete(t.Context(), k.TopicName("a"), false); err != nil {
		t.Fatal(err)
	}

	k.Topic("d")
}

func TestCloseWaitsForOpen(t *testing.T) {
	k := brokertest.New(t, nil)
	opening := make(chan struct{})
	resume := make(chan struct{})
	hook := func(edge.TopicName) { close(opening); <-resume }
	k.Hooks.Open.Store(&hook)
	opened := brokertest.GoErr(func() error {
		_, err := k.Broker.Open(context.Background(), k.TopicName("late"), true)
		return err
	})
	<-opening
	closed := brokertest.GoErr(func() error { return k.Broker.Close(context.Background()) })
	brokertest.WantBlocked(t, "close", closed)
	close(resume)
	if err := brokertest.Recv(t, opened); err != nil {
		t.Fatal(err)
	}

	if err := brokertest.Recv(t, closed); err != nil {
		t.Fatal(err)
	}

	k.Hooks.Open.Store(nil)
	if _, err := k.Store.OpenLog(k.TopicName("late"), nil); err != nil {
		t.Fatalf("the log was left open: %v", err)
	}
}

func TestCloseWaitsForUnload(t *testing.T) {
	k := brokertest.New(t, nil)
	k.Topic("busy")
	k.Store.Hold()
	unloaded := brokertest.GoErr(func() error { return k.Broker.Unload(context.Background(), k.TopicName("busy")) })
	brokertest.Eventually(t, "the unload has started", func() bool { return len(k.Broker.OpenTopics()) == 0 })
	closed := brokertest.GoErr(func() error { return k.Broker.Close(context.Background()) })
	brokertest.WantBlocked(t, "close", closed)
	k.Store.Release()

	for _, ch := range []<-chan error{closed, unloaded} {
		if err := brokertest.Recv(t, ch); err != nil {
			t.Fatal(err)
		}
	}
}

// The topic can be opened again only once its log is closed, even if the caller of Unload has given
// up.
func TestUnloadCompletesAfterCancel(t *testing.T) {
	k := brokertest.New(t, nil)
	k.Topic("slow")
	k.Store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	unloaded := brokertest.GoErr(func() error { return k.Broker.Unload(ctx, k.TopicName("slow")) })
	brokertest.Eventually(t, "the unload has started", func() bool { return len(k.Broker.OpenTopics()) == 0 })
	cancel()
	if err := brokertest.Recv(t, unloaded); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}

	opened := brokertest.GoErr(func() error {
		_, err := k.Broker.Open(context.Background(), k.TopicName("slow"), true)
		return err
	})
	brokertest.WantBlocked(t, "open", opened)
	k.Store.Release()
	if err := brokertest.Recv(t, opened); err != nil {
		t.Fatal(err)
	}
}

func TestDeleteCompletesAfterCancel(t *testing.T) {
	var created atomic.Int32
	k := brokertest.New(t, func(o *broker.Options) {
		o.OnCreate = func(edge.TopicName) []string { created.Add(1); return []string{"reserved"} }
	})
	k.Topic("gone")
	if err := k.Broker.Unload(t.Context(), k.TopicName("gone")); err != nil {
		t.Fatal(err)
	}

	k.Store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	deleted := brokertest.GoErr(func() error { return k.Broker.Delete(ctx, k.TopicName("gone"), false) })
	brokertest.WantBlocked(t, "delete", deleted)
	cancel()
	if err := brokertest.Recv(t, deleted); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}

	opened := brokertest.GoErr(func() error {
		_, err := k.Broker.Open(context.Background(), k.TopicName("gone"), true)
		return err
	})
	brokertest.WantBlocked(t, "open", opened)
	k.Store.Release()
	if err := brokertest.Recv(t, opened); err != nil {
		t.Fatal(err)
	}

	if n := created.Load(); n != 2 {
		t.Fatalf("the topic was created %d times, want 2", n)
	}

	if got := k.Topic("gone").Subscriptions().Names(); len(got) != 1 {
		t.Fatalf("subscriptions of the new topic = %v, want one", got)
	}
}

func TestHiddenLogsAreNotTopics(t *testing.T) {
	k := brokertest.New(t, nil)
	fillHiddenLog(k, edge.QueueLogName("test", "1"), 100, "c")
	fillHiddenLog(k, edge.TableLogName("test"), 100)
	k.Restart(func(o *broker.Options) {
		o.KeepAcked = 0
		o.WhenFull = broker.FullDropOldest
	})
	k.SetQuota(50)
	k.Broker.RunMaintenance(time.Hour)
	if n := len(k.Broker.Names("")) + len(k.Broker.Summaries()) + len(k.Broker.OpenTopics()); n != 0 {
		t.Errorf("the broker lists %v and has loaded %d topics", k.Broker.Summaries(), len(k.Broker.OpenTopics()))
	}

	if st := k.Store.Summaries(); len(st) != 2 || st[0].BacklogBytes != 100 || st[1].Bytes != 100 {
		t.Errorf("the store has %+v, want both logs unchanged", st)
	}
}
