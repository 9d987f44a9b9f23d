package topic_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
)

// consumerOptions returns the options for a named consumer of subscription "s".
func consumerOptions(kind edge.SubscriptionType, name string, priority int) edge.SubscribeOptions {
	o := brokertest.Subscription("s", kind)
	o.Consumer = name
	o.Priority = priority
	return o
}

func TestNewActiveConsumerIsNotifiedOnce(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.FailoverDelay = time.Millisecond })
	topic := k.Topic("newcomer")
	_, low := k.Subscribe(topic, consumerOptions(edge.Failover, "low", 1))
	_, high := k.Subscribe(topic, consumerOptions(edge.Failover, "high", 0))
	brokertest.Eventually(t, "the active consumer changes", func() bool {
		return len(high.ActiveChanges()) > 0 && len(low.ActiveChanges()) > 1
	})
	if got := high.ActiveChanges(); !slices.Equal(got, []bool{true}) {
		t.Errorf("new consumer: notifications = %v, want [true]", got)
	}

	if got := low.ActiveChanges(); !slices.Equal(got, []bool{true, false}) {
		t.Errorf("previous consumer: notifications = %v, want [true false]", got)
	}
}

func TestSupersededConsumerIsNotifiedInactive(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.FailoverDelay = time.Hour })
	topic := k.Topic("outdone")
	k.Subscribe(topic, consumerOptions(edge.Failover, "low", 2))
	_, middle := k.Subscribe(topic, consumerOptions(edge.Failover, "middle", 1))
	if got := middle.ActiveChanges(); len(got) > 0 {
		t.Fatalf("pending consumer: notifications = %v, want none", got)
	}

	k.Subscribe(topic, consumerOptions(edge.Failover, "high", 0))
	if got := middle.ActiveChanges(); !slices.Equal(got, []bool{false}) {
		t.Errorf("superseded consumer: notifications = %v, want [false]", got)
	}
}

func TestSeekDelaysFailover(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.FailoverDelay = time.Hour })
	topic := k.Topic("kept")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 3)...)
	c, in := k.Subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	standby, other := k.Subscribe(topic, consumerOptions(edge.Failover, "standby", 1))
	standby.Flow(100)
	c.Flow(100)
	in.Await(t, 3)
	if err := standby.Seek(t.Context(), edge.SeekTarget{Position: at[1]}); err != nil {
		t.Fatal(err)
	}

	if in.CloseErr() == nil {
		t.Fatal("the active consumer was not closed")
	}

	if got := other.ActiveChanges(); !slices.Equal(got, []bool{false}) {
		t.Fatalf("standby: notifications = %v, want [false]", got)
	}

	c, in = k.Subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	c.Flow(100)
	if got := in.Await(t, 2); !slices.Equal(got, brokertest.Numbers(1, 2)) {
		t.Fatalf("got %v", got)
	}

	if other.Count() > 0 {
		t.Fatalf("the standby got %v, want nothing", other.Bodies())
	}
}

func TestStandbyTakesOverAfterSeekAndDelay(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.FailoverDelay = time.Millisecond })
	topic := k.Topic("filled")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	at := k.Publish(p, brokertest.Numbers(0, 3)...)
	c, _ := k.Subscribe(topic, consumerOptions(edge.Failover, "active", 0))
	standby, other := k.Subscribe(topic, consumerOptions(edge.Failover, "standby", 1))
	standby.Flow(100)
	if err := c.Seek(t.Context(), edge.SeekTarget{Position: at[2]}); err != nil {
		t.Fatal(err)
	}

	if got := other.Await(t, 1); !slices.Equal(got, []string{"2"}) {
		t.Fatalf("got %v", got)
	}
}

func TestNewSharedConsumerGetsNextMessage(t *testing.T) {
	k := brokertest.New(t, nil)
	topic := k.Topic("turn")
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	c, in := k.Subscribe(topic, consumerOptions(edge.Shared, "first", 0))
	c.Flow(100)
	k.Publish(p, "0")
	in.Await(t, 1)
	c, other := k.Subscribe(topic, consumerOptions(edge.Shared, "second", 0))
	c.Flow(100)
	k.Publish(p, "1")
	if got := other.Await(t, 1); !slices.Equal(got, []string{"1"}) {
		t.Fatalf("got %v", got)
	}
}
