package topic_test

import (
	"testing"

	"wayside/edge"
	"wayside/edge/broker/brokertest"
)

func TestProgressBlamesOnlyTheConsumerThatHoldsMessages(t *testing.T) {
	for _, kind := range []edge.SubscriptionType{edge.Failover, edge.Shared} {
		k := brokertest.New(t, nil)
		topic := k.Topic("progress")
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		c, in := k.Subscribe(topic, consumerOptions(kind, "active", 0))
		if got := c.Progress(); got.Unacked != 0 || got.Starved {
			t.Errorf("%v, empty topic: %+v", kind, got)
		}

		at := k.Publish(p, brokertest.Numbers(0, 3)...)
		c.Flow(2)
		in.Await(t, 2)
		if got := c.Progress(); got.Unacked != 2 || !got.Starved {
			t.Errorf("%v, without permits: %+v", kind, got)
		}

		if kind == edge.Failover {
			standby, _ := k.Subscribe(topic, consumerOptions(kind, "standby", 1))
			if got := standby.Progress(); got.Unacked != 0 || got.Starved {
				t.Errorf("standby: %+v", got)
			}
		}

		c.Flow(1)
		in.Await(t, 3)
		k.Ack(c, at...)
		if got := c.Progress(); got.Unacked != 0 || got.Starved || got.Acks == 0 {
			t.Errorf("%v, all acknowledged: %+v", kind, got)
		}
	}
}
