package topic_test

import (
	"slices"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestMessagesExpire(t *testing.T) {
	now := &brokertest.FakeClock{}
	k := brokertest.New(t, func(o *broker.Options) { o.Clock = now.Time })
	topic := k.Topic("ttl")
	c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
	k.Subscribe(topic, edge.SubscribeOptions{Name: "r", Start: &edge.Earliest, Epoch: -1})
	c.Flow(1)
	p, _ := k.Producer(topic, edge.ProducerOptions{})
	received := func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.Time().UnixMilli() }
	k.PublishAll(p, brokertest.Messages(3, received)...)
	in.Await(t, 1)
	now.Advance(time.Minute)
	k.PublishAll(p, brokertest.Messages(1, received)...)
	k.SetPolicies(topic.Name().String(), func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	k.Broker.RunMaintenance(0)
	if n := topic.Stats().Subscriptions["s"].Backlog; n != 4 {
		t.Fatalf("backlog after exactly one minute = %d, want 4", n)
	}

	now.Advance(time.Second)
	k.Broker.RunMaintenance(0)
	st := topic.Stats()
	for _, name := range []string{"s", "r"} {
		if sub := st.Subscriptions[name]; sub.Backlog != 1 || sub.Expired != 3 {
			t.Errorf("%s: backlog = %d, expired = %d; want 1 and 3", name, sub.Backlog, sub.Expired)
		}
	}

	c.Flow(10)
	if got := in.Await(t, 2); !slices.Equal(got[1:], []string{"0"}) {
		t.Errorf("after expiry: got %q, want [0 0]", got)
	}
}
