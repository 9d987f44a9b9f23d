package topic_test

import (
	"context"
	"errors"
	"testing"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
	"wayside/edge/topic"
)

func TestSharedProducerGetsCurrentTopicEpoch(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("epoch")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	if epoch, ok := p.TopicEpoch(); ok {
		t.Errorf("got epoch %d, want none before the first exclusive producer", epoch)
	}

	closeProducer(k, p)

	for range 2 {
		p, _ = k.Producer(topic, edge.ProducerOptions{Access: edge.AccessExclusive})
		closeProducer(k, p)
	}

	p, _ = k.Producer(topic, edge.ProducerOptions{})
	if epoch, ok := p.TopicEpoch(); !ok || epoch != 1 {
		t.Errorf("TopicEpoch = %d, %v; want 1, true", epoch, ok)
	}
}

// closeProducer closes a producer and waits for the callback.
func closeProducer(k *brokertest.Kit, p *topic.Producer) {
	k.Helper()
	done := make(chan struct{})
	p.Close(func() { close(done) })
	brokertest.Recv(k.T, done)
}

func TestAddProducerReportsConcurrentUnload(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("becoming")
	k.Store.Hold()
	created := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{Access: edge.AccessExclusive},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the producer is registered", func() bool { return len(topic.Stats().Publishers) == 1 })
	unloaded := brokertest.GoErr(func() error { return k.Broker.Unload(context.Background(), topic.Name()) })
	brokertest.Eventually(t, "the producer is removed", func() bool { return len(topic.Stats().Publishers) == 0 })
	k.Store.Release()
	if err := brokertest.Recv(t, created); !errors.Is(err, edge.ErrUnloaded) {
		t.Fatalf("AddProducer: got %v, want ErrUnloaded", err)
	}

	if err := brokertest.Recv(t, unloaded); err != nil {
		t.Fatal(err)
	}
}

func TestAddProducerReportsConcurrentTerminate(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("late")
	k.Store.Hold()
	created := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{InitialSubscription: "s"},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		return err
	})
	brokertest.Eventually(t, "the subscription is being created", func() bool {
		return len(topic.Stats().Subscriptions) == 1
	})
	ended := brokertest.GoErr(func() error {
		_, err := k.Broker.Terminate(context.Background(), topic.Name())
		return err
	})
	brokertest.Eventually(t, "the topic is terminated", func() bool { return topic.Stats().Terminated })
	k.Store.Release()
	if err := brokertest.Recv(t, created); !errors.Is(err, edge.ErrTerminated) {
		t.Fatalf("AddProducer: got %v, want ErrTerminated", err)
	}

	if err := brokertest.Recv(t, ended); err != nil {
		t.Fatal(err)
	}
}

func TestProducerNamesAreUnique(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("names")
	key := new(int)
	p, e := k.Producer(topic, edge.ProducerOptions{Name: "p", PeerKey: key})
	_, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Name: "p", PeerKey: new(int)},
		&brokertest.ProducerEvents{}, &brokertest.Peer{})
	var inUse *edge.InUseError
	if !errors.As(err, &inUse) || !errors.Is(err, edge.ErrProducerBusy) {
		t.Fatalf("second producer: got %v, want ErrProducerBusy", err)
	}

	if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{Name: "p", PeerKey: key, Epoch: 1},
		&brokertest.ProducerEvents{}, &brokertest.Peer{}); err != nil {
		t.Fatalf("the successor got %v", err)
	}

	res := brokertest.Recv(t, brokertest.Send(p, brokertest.Message("old")))
	if !errors.Is(res.Err, edge.ErrClosed) || e.CloseErr() != nil {
		t.Fatalf("replaced producer: publish error %v, close error %v; want ErrClosed and nil", res.Err, e.CloseErr())
	}

	q, _ := k.Producer(topic, edge.ProducerOptions{})
	r, _ := k.Producer(topic, edge.ProducerOptions{})
	if q.Name() == r.Name() {
		t.Fatalf("two producers are named %s", q.Name())
	}
}

func TestAccessModes(t *testing.T) {
	k := brokertest.New(t, nil)
	to := k.Topic("access")
	add := func(name string, m edge.AccessMode) (*topic.Producer, *brokertest.ProducerEvents, error) {
		e := &brokertest.ProducerEvents{}
		p, err := to.AddProducer(t.Context(), edge.ProducerOptions{Name: name, Access: m}, e, &brokertest.Peer{})
		return p, e, err
	}
	a, _, err := add("a", edge.AccessExclusive)
	if err != nil {
		t.Fatal(err)
	}

	if epoch, ok := a.TopicEpoch(); !ok || epoch != 0 {
		t.Fatalf("TopicEpoch = %d, %t; want 0, true", epoch, ok)
	}

	if _, _, err := add("b", edge.AccessExclusive); !errors.Is(err, edge.ErrFenced) {
		t.Fatalf("second exclusive producer: got %v, want ErrFenced", err)
	}

	if _, _, err := add("c", edge.AccessShared); !errors.Is(err, edge.ErrProducerBusy) {
		t.Fatalf("shared producer: got %v, want ErrProducerBusy", err)
	}

	d, dEvents, err := add("d", edge.AccessWait)
	if err != nil || d.Ready() {
		t.Fatalf("waiting producer: error %v, ready %t; want nil and false", err, d.Ready())
	}

	a.Close(nil)
	brokertest.Eventually(t, "the waiting producer is ready", func() bool { return len(dEvents.ReadyEpochs()) == 1 })
	if a := brokertest.Recv(t, brokertest.Send(d, brokertest.Message("x"))); a.Err != nil {
		t.Fatal(a.Err)
	}

	f, _, err := add("f", edge.AccessFence)
	if err != nil {
		t.Fatal(err)
	}

	brokertest.Eventually(t, "the owner is fenced", func() bool {
		return errors.Is(dEvents.CloseErr(), edge.ErrFenced)
	})
	if epoch, _ := f.TopicEpoch(); epoch != 2 {
		t.Fatalf("epoch = %d, want 2", epoch)
	}

	_, err = to.AddProducer(t.Context(), edge.ProducerOptions{
		Name:          "g",
		Access:        edge.AccessFence,
		HasTopicEpoch: true,
		TopicEpoch:    1,
	}, &brokertest.ProducerEvents{}, &brokertest.Peer{})
	if !errors.Is(err, edge.ErrFenced) {
		t.Fatalf("stale epoch: got %v, want ErrFenced", err)
	}
}

// AddProducer waits until its initial subscription is durable, even if another caller is creating
// it.
func TestAddProducerWaitsForInitialSubscription(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("initial")
	k.Store.Hold()
	created := brokertest.GoErr(func() error {
		return topic.Subscriptions().Create(context.Background(), "s", edge.Earliest)
	})
	brokertest.Eventually(t, "the subscription is being created", func() bool {
		return len(topic.Stats().Subscriptions) == 1
	})
	added := brokertest.GoErr(func() error {
		_, err := topic.AddProducer(context.Background(), edge.ProducerOptions{InitialSubscription: "s"},
			&brokertest.ProducerEvents{}, &brokertest.Peer{})
		return err
	})
	brokertest.WantBlocked(t, "AddProducer", added)
	k.Store.Release()

	for _, ch := range []<-chan error{created, added} {
		if err := brokertest.Recv(t, ch); err != nil {
			t.Fatal(err)
		}
	}
}
