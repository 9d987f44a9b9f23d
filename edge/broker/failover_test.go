package broker_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
)

// consumerOptions returns the options for a named consumer of subscription "s".
func consumerOptions(kind edge.SubscriptionType, name string, priority int) edge.SubscribeOptions {
	o := subscription("s", kind)
	o.Consumer, o.Priority = name, priority
	return o
}

// activeChanges returns the arguments of all ActiveChanged calls.
func (in *inbox) activeChanges() []bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.Clone(in.active)
}

func TestNewActiveConsumerIsNotifiedOnce(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.FailoverDelay = time.Millisecond })
	topic := k.topic("newcomer")
	_, low := k.subscribe(topic, consumerOptions(edge.Failover, "low", 1))
	_, high := k.subscribe(topic, consumerOptions(edge.Failover, "high", 0))
	eventually(t, "the active consumer changes", func() bool { return len(high.activeChanges()) > 0 && len(low.activeChanges()) > 1 })
	if got := high.activeChanges(); !slices.Equal(got, []bool{true}) {
		t.Errorf("new consumer: notifications = %v, want [true]", got)
	}
	if got := low.activeChanges(); !slices.Equal(got, []bool{true, false}) {
		t.Errorf("previous consumer: notifications = %v, want [true false]", got)
	}
}

func TestSupersededConsumerIsNotifiedInactive(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.FailoverDelay = time.Hour })
	topic := k.topic("outdone")
	k.subscribe(topic, consumerOptions(edge.Failover, "low", 2))
	_, middle := k.subscribe(topic, consumerOptions(edge.Failover, "middle", 1))
	if got := middle.activeChanges(); len(got) > 0 {
		t.Fatalf("pending consumer: notifications = %v, want none", got)
	}
	k.subscribe(topic, consumerOptions(edge.Failover, "high", 0))
	if got := middle.activeChanges(); !slices.Equal(got, []bool{false}) {
		t.Errorf("superseded consumer: notifications = %v, want [false]", got)
	}
}

func TestSeekDelaysFailover(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.FailoverDelay = time.Hour })
	topic := k.topic("kept")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 3)...)
	c, in := k.subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	standby, other := k.subscribe(topic, consumerOptions(edge.Failover, "standby", 1))
	standby.Flow(100)
	c.Flow(100)
	in.await(t, 3)
	if err := standby.Seek(t.Context(), edge.SeekTarget{Position: at[1]}); err != nil {
		t.Fatal(err)
	}
	if in.closeErr() == nil {
		t.Fatal("the active consumer was not closed")
	}
	if got := other.activeChanges(); !slices.Equal(got, []bool{false}) {
		t.Fatalf("standby: notifications = %v, want [false]", got)
	}
	c, in = k.subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	c.Flow(100)
	if got := in.await(t, 2); !slices.Equal(got, numbers(1, 2)) {
		t.Fatalf("got %v", got)
	}
	if other.count() > 0 {
		t.Fatalf("the standby got %v, want nothing", other.bodies())
	}
}

func TestStandbyTakesOverAfterSeekAndDelay(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.FailoverDelay = time.Millisecond })
	topic := k.topic("filled")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	at := k.publish(p, numbers(0, 3)...)
	c, _ := k.subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	standby, other := k.subscribe(topic, consumerOptions(edge.Failover, "standby", 1))
	standby.Flow(100)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[2]}); err != nil {
		t.Fatal(err)
	}
	if got := other.await(t, 1); !slices.Equal(got, []string{"2"}) {
		t.Fatalf("got %v", got)
	}
}

func TestNewSharedConsumerGetsNextMessage(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("turn")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	c, in := k.subscribe(topic, consumerOptions(edge.Shared, "first", 0))
	c.Flow(100)
	k.publish(p, "0")
	in.await(t, 1)
	c, other := k.subscribe(topic, consumerOptions(edge.Shared, "second", 0))
	c.Flow(100)
	k.publish(p, "1")
	if got := other.await(t, 1); !slices.Equal(got, []string{"1"}) {
		t.Fatalf("got %v", got)
	}
}

func TestSharedProducerGetsCurrentTopicEpoch(t *testing.T) {
	k := newKit(t, nil)
	topic := k.topic("epoch")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	if epoch, ok := p.TopicEpoch(); ok {
		t.Errorf("got epoch %d, want none before the first exclusive producer", epoch)
	}
	k.close(p)
	for range 2 {
		p, _ = k.producer(topic, edge.ProducerOptions{Access: edge.AccessExclusive})
		k.close(p)
	}
	p, _ = k.producer(topic, edge.ProducerOptions{})
	if epoch, ok := p.TopicEpoch(); !ok || epoch != 1 {
		t.Errorf("TopicEpoch = %d, %v; want 1, true", epoch, ok)
	}
}

// close closes a producer and waits for the callback.
func (k *kit) close(p *topic.Producer) {
	k.Helper()
	done := make(chan struct{})
	p.Close(func() { close(done) })
	recv(k.T, done)
}

func TestProgressBlamesOnlyTheConsumerThatHoldsMessages(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Failover, edge.Shared} {
		k := newKit(t, nil)
		topic := k.topic("progress")
		p, _ := k.producer(topic, edge.ProducerOptions{})
		c, in := k.subscribe(topic, consumerOptions(kind, "active", 0))
		if got := c.Progress(); got.Unacked != 0 || got.Starved {
			t.Errorf("%v, empty topic: %+v", kind, got)
		}
		at := k.publish(p, numbers(0, 3)...)
		c.Flow(2)
		in.await(t, 2)
		if got := c.Progress(); got.Unacked != 2 || !got.Starved {
			t.Errorf("%v, without permits: %+v", kind, got)
		}
		if kind == edge.Failover {
			standby, _ := k.subscribe(topic, consumerOptions(kind, "standby", 1))
			if got := standby.Progress(); got.Unacked != 0 || got.Starved {
				t.Errorf("standby: %+v", got)
			}
		}
		c.Flow(1)
		in.await(t, 3)
		k.ack(c, at...)
		if got := c.Progress(); got.Unacked != 0 || got.Starved || got.Acks == 0 {
			t.Errorf("%v, all acknowledged: %+v", kind, got)
		}
	}
}
