package broker_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
)

// quietPeriod is how long a test waits to check that something does not happen.
const quietPeriod = 30 * time.Millisecond

// goErr runs do in a new goroutine and returns a channel for its error.
func goErr(do func() error) <-chan error {
	ch := make(chan error, 1)
	go func() { ch <- do() }()
	return ch
}

// wantBlocked fails the test if ch delivers a result within quietPeriod.
func wantBlocked(t *testing.T, desc string, ch <-chan error) {
	t.Helper()
	select {
	case err := <-ch:
		t.Fatalf("%s returned %v, want it to block", desc, err)
	case <-time.After(quietPeriod):
	}
}

func TestOpenTopicsCountOnceAgainstTheLimit(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Topics = 3 })
	for _, name := range []string{"a", "b", "c"} {
		k.topic(name)
	}
	if _, err := k.broker.Open(t.Context(), k.name("d"), true); !errors.Is(err, edge.ErrLimit) {
		t.Fatalf("fourth topic: got %v, want ErrLimit", err)
	}
	if err := k.broker.Delete(t.Context(), k.name("a"), false); err != nil {
		t.Fatal(err)
	}
	k.topic("d")
}

func TestCloseWaitsForOpen(t *testing.T) {
	k := newKit(t, nil)
	opening, resume := make(chan struct{}), make(chan struct{})
	hook := func(edge.TopicName) { close(opening); <-resume }
	k.hooks.open.Store(&hook)
	opened := goErr(func() error {
		_, err := k.broker.Open(context.Background(), k.name("late"), true)
		return err
	})
	<-opening
	closed := goErr(func() error { return k.broker.Close(context.Background()) })
	wantBlocked(t, "close", closed)
	close(resume)
	if err := recv(t, opened); err != nil {
		t.Fatal(err)
	}
	if err := recv(t, closed); err != nil {
		t.Fatal(err)
	}
	k.hooks.open.Store(nil)
	if _, err := k.store.OpenLog(k.name("late"), nil); err != nil {
		t.Fatalf("the log was left open: %v", err)
	}
}

func TestCloseWaitsForUnload(t *testing.T) {
	k := newKit(t, nil)
	k.topic("busy")
	k.store.Hold()
	unloaded := goErr(func() error { return k.broker.Unload(context.Background(), k.name("busy")) })
	eventually(t, "the unload has started", func() bool { return len(k.broker.OpenTopics()) == 0 })
	closed := goErr(func() error { return k.broker.Close(context.Background()) })
	wantBlocked(t, "close", closed)
	k.store.Release()
	for _, ch := range []<-chan error{closed, unloaded} {
		if err := recv(t, ch); err != nil {
			t.Fatal(err)
		}
	}
}

// The topic can be opened again only once its log is closed, even if the caller of Unload has given
// up.
func TestUnloadCompletesAfterCancel(t *testing.T) {
	k := newKit(t, nil)
	k.topic("slow")
	k.store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	unloaded := goErr(func() error { return k.broker.Unload(ctx, k.name("slow")) })
	eventually(t, "the unload has started", func() bool { return len(k.broker.OpenTopics()) == 0 })
	cancel()
	if err := recv(t, unloaded); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	opened := goErr(func() error {
		_, err := k.broker.Open(context.Background(), k.name("slow"), true)
		return err
	})
	wantBlocked(t, "open", opened)
	k.store.Release()
	if err := recv(t, opened); err != nil {
		t.Fatal(err)
	}
}

func TestDeleteCompletesAfterCancel(t *testing.T) {
	var created atomic.Int32
	k := newKit(t, func(o *broker.Options) {
		o.OnCreate = func(edge.TopicName) []string { created.Add(1); return []string{"reserved"} }
	})
	k.topic("gone")
	if err := k.broker.Unload(t.Context(), k.name("gone")); err != nil {
		t.Fatal(err)
	}
	k.store.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	deleted := goErr(func() error { return k.broker.Delete(ctx, k.name("gone"), false) })
	wantBlocked(t, "delete", deleted)
	cancel()
	if err := recv(t, deleted); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	opened := goErr(func() error {
		_, err := k.broker.Open(context.Background(), k.name("gone"), true)
		return err
	})
	wantBlocked(t, "open", opened)
	k.store.Release()
	if err := recv(t, opened); err != nil {
		t.Fatal(err)
	}
	if n := created.Load(); n != 2 {
		t.Fatalf("the topic was created %d times, want 2", n)
	}
	if got := k.topic("gone").Subscriptions().Names(); len(got) != 1 {
		t.Fatalf("subscriptions of the new topic = %v, want one", got)
	}
}

func TestEndOfTopicFollowsInFlightEntries(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("ending")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, subscription("s", edge.Exclusive))
	k.store.Hold()
	sent := send(p, message("last"))
	ended := goErr(func() error {
		_, err := k.broker.Terminate(context.Background(), topic.Name())
		return err
	})
	eventually(t, "the topic is terminated", func() bool { return topic.Stats().Terminated })
	c.Flow(10)
	wantBlocked(t, "terminate", ended)
	in.mu.Lock()
	if in.ended != 0 {
		t.Error("end of topic was reported with an entry in flight")
	}
	in.mu.Unlock()
	k.store.Release()
	if a := recv(t, sent); a.err != nil {
		t.Fatal(a.err)
	}
	if err := recv(t, ended); err != nil {
		t.Fatal(err)
	}
	in.await(t, 1)
	k.ack(c, in.all()[0].Entry.Position)
	eventually(t, "end of topic is reported", func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.ended == 1 })
}

func TestFailedTerminateIsRolledBack(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("stays")
	k.store.Fail(errors.New("no space"))
	if _, err := k.broker.Terminate(t.Context(), topic.Name()); err == nil {
		t.Fatal("Terminate succeeded although the write failed")
	}
	k.store.Fail(nil)
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
}

func TestUnloadDoesNotActivateStandbyConsumers(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("turns")
	var all []*inbox
	for _, name := range []string{"a", "b", "c"} {
		o := subscription("s", edge.Failover)
		o.Consumer, o.Priority = name, len(all)
		_, in := k.subscribe(topic, o)
		all = append(all, in)
	}
	if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	for i, in := range all {
		if !errors.Is(in.closeErr(), edge.ErrUnloaded) {
			t.Errorf("consumer %d closed with %v, want ErrUnloaded", i, in.closeErr())
		}
		if len(in.active) != 1 {
			t.Errorf("consumer %d got active notifications %v, want only one", i, in.active)
		}
	}
}

// Close also waits for the dispatch goroutine of a removed subscription.
func TestCloseWaitsForReadOfClosedReader(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("reader")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
	reading, closing := make(chan struct{}), make(chan struct{})
	var inRead atomic.Bool
	read := func([]edge.Range) error {
		inRead.Store(true)
		defer inRead.Store(false)
		close(reading)
		select {
		case <-closing:
		case <-time.After(quietPeriod):
		}
		return nil
	}
	closed := func(edge.TopicName) {
		if inRead.Load() {
			t.Error("the log was closed during a read")
		}
		close(closing)
	}
	k.broker.ClearCache()
	k.hooks.read.Store(&read)
	k.hooks.closed.Store(&closed)
	c, _ := k.subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	c.Flow(1)
	<-reading
	c.Close()
	if err := k.broker.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestAddProducerReportsConcurrentUnload(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("becoming")
	k.store.Hold()
	created := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessExclusive}, &producerEvents{}, &peer{})
		return err
	})
	eventually(t, "the producer is registered", func() bool { return len(topic.Stats().Publishers) == 1 })
	unloaded := goErr(func() error { return k.broker.Unload(context.Background(), topic.Name()) })
	eventually(t, "the producer is removed", func() bool { return len(topic.Stats().Publishers) == 0 })
	k.store.Release()
	if err := recv(t, created); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("AddProducer: got %v, want ErrUnloaded", err)
	}
	if err := recv(t, unloaded); err != nil {
		t.Fatal(err)
	}
}

func TestAddProducerReportsConcurrentTerminate(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("late")
	k.store.Hold()
	created := goErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{InitialSubscription: "s"}, &producerEvents{}, &peer{})
		return err
	})
	eventually(t, "the subscription is being created", func() bool { return len(topic.Stats().Subscriptions) == 1 })
	ended := goErr(func() error {
		_, err := k.broker.Terminate(context.Background(), topic.Name())
		return err
	})
	eventually(t, "the topic is terminated", func() bool { return topic.Stats().Terminated })
	k.store.Release()
	if err := recv(t, created); !errors.Is(err, edge.ErrTerminated) {
		t.Fatalf("AddProducer: got %v, want ErrTerminated", err)
	}
	if err := recv(t, ended); err != nil {
		t.Fatal(err)
	}
}

func TestOversizedTopicPropertiesAreRejected(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("properties")
	set := func(value string) error {
		return topic.UpdateProperties(t.Context(), func(p map[string]string) { p["k"] = value })
	}
	if err := set("v"); err != nil {
		t.Fatal(err)
	}
	if err := set(strings.Repeat("\x00", 12<<10)); !errors.Is(err, edge.ErrLimit) { // JSON escapes each NUL as six bytes
		t.Fatalf("got %v, want ErrLimit", err)
	}
	if got := topic.Properties()["k"]; got != "v" {
		t.Fatalf("property = %q, want v", got)
	}
	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Access: edge.AccessExclusive}, &producerEvents{}, &peer{}); err != nil {
		t.Fatalf("the topic state can no longer be saved: %v", err)
	}
}

func TestEndOfTopicIsReportedOncePerConsumer(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("once")
	if _, err := k.broker.Terminate(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}
	notified := func(in *inbox) func() bool {
		return func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.ended > 0 }
	}
	_, first := k.subscribe(topic, subscription("s", edge.Shared))
	eventually(t, "the first consumer is notified", notified(first))
	_, second := k.subscribe(topic, subscription("s", edge.Shared))
	eventually(t, "the second consumer is notified", notified(second))
	if first.ended != 1 {
		t.Fatalf("the first consumer was notified %d times, want 1", first.ended)
	}
}

// Topics that are already loaded do not count against the number that one round loads for trimming.
func TestUnloadedTopicsAreLoadedForTrimming(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.KeepAcked = 0 })
	for i := range 12 {
		topic := k.topic(fmt.Sprint("t", i))
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publishAll(p, messages(20-i, nil)...)
		p.Close(nil)
		if i == 11 {
			if err := k.broker.Unload(t.Context(), topic.Name()); err != nil {
				t.Fatal(err)
			}
		}
	}
	k.broker.RunMaintenance(0)
	if n := len(k.broker.OpenTopics()); n != 12 {
		t.Fatalf("%d topics are loaded, want 12", n)
	}
}

func TestMaintenanceRunsPeriodically(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.MaintenanceInterval, o.IdleUnload = time.Millisecond, 0 })
	k.topic("idle")
	eventually(t, "the idle topic is unloaded", func() bool { return len(k.broker.OpenTopics()) == 0 })
}
