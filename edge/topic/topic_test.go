package topic_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
)

func TestEndOfTopicFollowsInFlightEntries(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("ending")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	k.Store.Hold()
	sent := brokertest.Send(p, brokertest.Message("last"))
	ended := brokertest.GoErr(func() error {
		_, err := k.Broker.Terminate(context.Background(), topic.Name())
		return err
	})
	brokertest.Eventually(t, "the topic is terminated", func() bool { return topic.Stats().Terminated })
	c.Flow(10)
	brokertest.WantBlocked(t, "terminate", ended)
	in.Mu.Lock()
	if in.Ended != 0 {
		t.Error("end of topic was reported with an entry in flight")
	}

	in.Mu.Unlock()
	k.Store.Release()
	if a := brokertest.Recv(t, sent); a.Err != nil {
		t.Fatal(a.Err)
	}

	if err := brokertest.Recv(t, ended); err != nil {
		t.Fatal(err)
	}

	in.Await(t, 1)
	k.Ack(c, in.All()[0].Entry.Position)
	brokertest.Eventually(t, "end of topic is reported", func() bool {
		in.Mu.Lock()
		defer in.Mu.Unlock()

		return in.Ended == 1
	})
}

func TestFailedTerminateIsRolledBack(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("stays")
	k.Store.Fail(errors.New("no space"))
	if _, err := k.Broker.Terminate(t.Context(), topic.Name()); err == nil {
		t.Fatal("Terminate succeeded although the write failed")
	}

	k.Store.Fail(nil)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a")
}

func TestUnloadDoesNotActivateStandbyConsumers(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("turns")
	var all []*brokertest.Inbox
	for _, name := range []string{"a", "b", "c"} {
		o := brokertest.Subscription("s", edge.Failover)
		o.Consumer = name
		o.Priority = len(all)
		_, in := k.Subscribe(topic, o)
		all = append(all, in)
	}

	if err := k.Broker.Unload(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	for i, in := range all {
		if !errors.Is(in.CloseErr(), edge.ErrUnloaded) {
			t.Errorf("consumer %d closed with %v, want ErrUnloaded", i, in.CloseErr())
		}

		if len(in.Active) != 1 {
			t.Errorf("consumer %d got active notifications %v, want only one", i, in.Active)
		}
	}
}

// Close also waits for the dispatch goroutine of a removed subscription.
func TestCloseWaitsForReadOfClosedReader(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("reader")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	k.Publish(p, "a")
	reading := make(chan struct{})
	closing := make(chan struct{})
	var inRead atomic.Bool
	read := func([]edge.Range) error {
		inRead.Store(true)
		defer inRead.Store(false)

		close(reading)

		select {
		case <-closing:
		case <-time.After(brokertest.QuietPeriod):
		}

		return nil
	}
	closed := func(edge.TopicName) {
		if inRead.Load() {
			t.Error("the log was closed during a read")
		}

		close(closing)
	}
	topic.ClearCache()
	k.Hooks.Read.Store(&read)
	k.Hooks.Closed.Store(&closed)
	c, _ := k.Subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	c.Flow(1)
	<-reading
	c.Close()
	if err := k.Broker.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestOversizedTopicPropertiesAreRejected(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("properties")
	set := func(value string) error {
		return topic.UpdateProperties(t.Context(), func(p map[string]string) { p["k"] = value })
	}
	if err := set("v"); err != nil {
		t.Fatal(err)
	}

	err := set(strings.Repeat("\x00", 12<<10))
	if !errors.Is(err, edge.ErrLimit) { // JSON escapes each NUL as six bytes
		t.Fatalf("got %v, want ErrLimit", err)
	}

	if got := topic.Properties()["k"]; got != "v" {
		t.Fatalf("property = %q, want v", got)
	}

	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Access: edge.AccessExclusive},
		&brokertest.ProducerEvents{}, &brokertest.Peer{}); err != nil {
		t.Fatalf("the topic state can no longer be saved: %v", err)
	}
}

func TestEndOfTopicIsReportedOncePerConsumer(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("once")
	if _, err := k.Broker.Terminate(t.Context(), topic.Name()); err != nil {
		t.Fatal(err)
	}

	notified := func(in *brokertest.Inbox) func() bool {
		return func() bool {
			in.Mu.Lock()
			defer in.Mu.Unlock()

			return in.Ended > 0
		}
	}
	_, first := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	brokertest.Eventually(t, "the first consumer is notified", notified(first))
	_, second := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	brokertest.Eventually(t, "the second consumer is notified", notified(second))
	if first.Ended != 1 {
		t.Fatalf("the first consumer was notified %d times, want 1", first.Ended)
	}
}

func TestTerminateClosesProducersAndNotifiesConsumers(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("ended")
	p, e := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, "a")
	last, err := k.Broker.Terminate(t.Context(), topic.Name())
	if err != nil || last != at[0] {
		t.Fatalf("Terminate = %v, %v; want the last position", last, err)
	}

	brokertest.Eventually(t, "the producer is closed", func() bool {
		return errors.Is(e.CloseErr(), edge.ErrTerminated)
	})
	_, err = topic.AddProducer(t.Context(), edge.ProducerOptions{}, &brokertest.ProducerEvents{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrTerminated) {
		t.Fatalf("new producer: got %v, want ErrTerminated", err)
	}

	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
	c.Flow(10)
	in.Await(t, 1)
	k.Ack(c, at...)
	brokertest.Eventually(t, "end of topic is reported", func() bool {
		in.Mu.Lock()
		defer in.Mu.Unlock()

		return in.Ended == 1
	})
}

func TestRecreatedTopicDoesNotReuseIDs(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("ids")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	before := k.Publish(p, "a")[0]
	incarnation := topic.IncarnationID()
	if err := k.Broker.Delete(t.Context(), topic.Name(), false); !errors.Is(err, edge.ErrTopicInUse) {
		t.Fatalf("deleting a topic in use: got %v, want ErrTopicInUse", err)
	}

	if err := k.Broker.Delete(t.Context(), topic.Name(), true); err != nil {
		t.Fatal(err)
	}

	topic = k.Topic("ids")
	if topic.IncarnationID() == incarnation {
		t.Fatal("the recreated topic has the old incarnation ID")
	}

	p, _ = k.Producer(topic, edge.ProducerOptions{})
	if after := k.Publish(p, "b")[0]; !before.Less(after) {
		t.Fatalf("got position %v, want one after %v", after, before)
	}
}
