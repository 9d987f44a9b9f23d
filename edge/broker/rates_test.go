package broker_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

func TestSubscribeRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, nil)
		topic := k.topic("t")
		k.rule("public/default", func(p *catalog.Policies) { p.SubscribeRate = &catalog.SubscribeRate{Times: 2, Period: 30} })
		eager, other := subscription("s", edge.Shared), subscription("s", edge.Shared)
		other.Consumer = "other"
		for range 2 {
			k.subscribe(topic, eager)
			k.subscribe(topic, eager)
			if _, err := topic.Subscribe(t.Context(), eager, &inbox{}, &peer{}); !errors.Is(err, edge.ErrNotAllowed) {
				t.Errorf("the third time: %v", err)
			}
			k.subscribe(topic, other)
			time.Sleep(30 * time.Second)
		}
	})
}

func TestReplicatorRateHoldsTheUplinkAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, func(o *broker.Options) {
			o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
				return edge.SystemSubscription{TrackGaps: name == "up"}
			}
		})
		topic := k.topic("t")
		k.rule("public/default", func(p *catalog.Policies) { p.ReplicatorRate = &catalog.DispatchRate{Messages: 3, Period: 10} })
		up, cloud := k.subscribe(topic, subscription("up", edge.Exclusive))
		client, here := k.subscribe(topic, subscription("client", edge.Exclusive))
		p, _ := k.producer(topic, edge.ProducerOptions{})
		k.publish(p, numbers(0, 10)...)
		up.Flow(10)
		client.Flow(10)
		time.Sleep(15 * time.Second)
		if cloud.count() != 6 || here.count() != 10 {
			t.Errorf("in two periods the uplink got %d, a client %d", cloud.count(), here.count())
		}
	})
}

// CK-05: a delay is reckoned by the sensor's clock, so a slow one means none and a fast one a long one.
func TestFieldCK05DelaysOfSensorsWithWrongClocks(t *testing.T) {
	const delay, off = 3 * time.Second, 5 * time.Minute
	for _, c := range []struct {
		relative   bool
		clock, due time.Duration
	}{{true, -off, delay}, {true, off, delay}, {false, -off, 0}, {false, off, off + delay}} {
		synctest.Test(t, func(t *testing.T) {
			k := newKit(t, func(o *broker.Options) { o.RelativeDelays = c.relative })
			consumer, in := k.subscribe(k.topic("t"), subscription("s", edge.Shared))
			consumer.Flow(1)
			p, _ := k.producer(k.topic("t"), edge.ProducerOptions{})
			m, began := message("later"), time.Now()
			m.Meta.PublishTime, m.Meta.DeliverAt = began.Add(c.clock).UnixMilli(), began.Add(c.clock+delay).UnixMilli()
			k.broker.Clock().Stamp(&m.Meta)
			k.publishAll(p, m)
			for in.count() == 0 && time.Since(began) < time.Hour {
				time.Sleep(100 * time.Millisecond)
			}
			if late := time.Since(began) - c.due; late < 0 || late > 200*time.Millisecond {
				t.Errorf("%+v: came after %v", c, time.Since(began))
			}
		})
	}
}
