package topic_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
)

func TestReceiptPrecedesDeliveryToAnIdleConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.NewOn(t, brokertest.NewMemStore(), nil)
		topic := k.Topic("order")
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
		c.Flow(1)
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		synctest.Wait()
		delivered := make(chan int, 1)
		p.Publish(brokertest.Message("m"), func(edge.Receipt, error) {
			synctest.Wait()
			delivered <- in.Count()
		})
		if n := brokertest.Recv(t, delivered); n != 0 {
			t.Errorf("%d messages were delivered before the receipt, want 0", n)
		}

		in.Await(t, 1)
	})
}

func TestFailedAppendClosesProducersAndNothingOvertakes(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.Topic("fail")
	p, e := k.Producer(topic, edge.ProducerOptions{Name: "p"})
	numbered := func(s int64) edge.Message {
		m := brokertest.Message("x")
		m.Meta.Producer = "p"
		m.Meta.SequenceID = s
		m.Meta.HighestSequenceID = s

		return m
	}
	k.Store.Hold()
	k.Store.Fail(errors.New("no space"))
	one := brokertest.Send(p, numbered(1))
	two := brokertest.Send(p, numbered(2))
	k.Store.Release()

	for _, ch := range []<-chan brokertest.PublishResult{one, two} {
		if res := brokertest.Recv(t, ch); res.Err == nil {
			t.Fatal("a failed write got a receipt")
		}
	}

	brokertest.Eventually(t, "the producer is closed", func() bool { return e.CloseErr() != nil })
	k.Store.Fail(nil)
	p, _ = k.Producer(topic, edge.ProducerOptions{Name: "p"})
	if p.LastSequence() != -1 {
		t.Fatalf("last sequence after a failed write = %d, want -1", p.LastSequence())
	}

	if res := brokertest.Recv(t, brokertest.Send(p, numbered(1))); res.Err != nil || res.Duplicate {
		t.Fatalf("the resend: %+v: %v", res, res.Err)
	}
}

func TestRejectedAppendKeepsProducerOpen(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.Topic("refused")
	p, e := k.Producer(topic, edge.ProducerOptions{Name: "p"})
	refuse := func(m *edge.Message) bool { return string(m.Data) == "bad" }
	k.Hooks.RejectAppend.Store(&refuse)
	bad := numbered(0)
	bad.Data = []byte("bad")
	res := brokertest.Recv(t, brokertest.Send(p, bad))
	if !errors.Is(res.Err, edge.ErrBadRequest) || errors.Is(res.Err, edge.ErrStorage) {
		t.Fatalf("got %v, want ErrBadRequest without ErrStorage", res.Err)
	}

	if r := mustSend(k, p, numbered(0)); r.Duplicate {
		t.Fatal("the rejected message counts for deduplication")
	}

	if e.CloseErr() != nil {
		t.Fatalf("the producer was closed: %v", e.CloseErr())
	}
}

func TestRejectIsOrderedAfterEarlierPublishes(t *testing.T) {
	k := brokertest.New(t, nil)
	p, _ := k.Producer(k.Topic("line"), edge.ProducerOptions{})
	k.Store.Hold()
	answers := make(chan string, 2)
	p.Publish(brokertest.Message("a"), func(edge.Receipt, error) { answers <- "stored" })
	lease, _ := k.Broker.Memory().TryAcquire(memory.PoolPublish, 100)
	p.Reject(edge.Message{Lease: lease}, edge.ErrChecksum, func(_ edge.Receipt, err error) { answers <- err.Error() })
	k.Store.Release()

	for _, want := range []string{"stored", edge.ErrChecksum.Error()} {
		if got := brokertest.Recv(t, answers); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// An HTTP request has a producer of its own. If each caused a commit, the commit delay would have no effect.
func TestCloseCausesACommitOnlyIfItsCallerWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.NewOn(t, brokertest.NewMemStore(), nil)
		topic := k.Topic("line")
		sender, _ := k.Producer(topic, edge.ProducerOptions{})
		idle, _ := k.Producer(topic, edge.ProducerOptions{})
		waiting, _ := k.Producer(topic, edge.ProducerOptions{})
		synctest.Wait()

		m := brokertest.Message("m")
		m.Linger = time.Hour
		stored := brokertest.Send(sender, m)

		for _, p := range []struct {
			name  string
			close func(func())
		}{{"an idle producer", idle.Close}, {"the message's producer", sender.Close}} {
			p.close(nil)
			synctest.Wait()
			if len(stored) > 0 {
				t.Fatalf("closing %s has caused a commit", p.name)
			}
		}

		answered := make(chan int, 1)
		waiting.Close(func() { answered <- len(stored) })
		if n := brokertest.Recv(t, answered); n != 1 {
			t.Fatalf("%d messages were answered before the close, want 1", n)
		}

		k.Must((<-stored).Err)
	})
}
