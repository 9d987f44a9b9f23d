package topic_test

import (
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestDispatchRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, nil)
		topic := k.Topic("paced")
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.DispatchRate = &catalog.DispatchRate{Messages: 8, Period: 2}
			p.SubscriptionRate = &catalog.DispatchRate{Messages: 5, Period: 1}
		})
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(20, nil)...)
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Shared))
		c.Flow(100)
		synctest.Wait()

		for _, want := range []int{5, 8, 13, 16} {
			if n := in.Count(); n != want {
				t.Fatalf("got %d deliveries, want %d", n, want)
			}

			time.Sleep(time.Second)
			synctest.Wait()
		}

		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.DispatchRate = nil
			p.SubscriptionRate = nil
		})
		synctest.Wait()
		if n := in.Count(); n != 20 {
			t.Errorf("got %d deliveries without a rate limit, want 20", n)
		}

		k.Stop()
	})
}

func TestReplicatorRateLimitsOnlyUplink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := brokertest.New(t, func(o *broker.Options) {
			o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
				return edge.SystemSubscription{TrackGaps: name == "up"}
			}
		})
		topic := k.Topic("t")
		k.SetPolicies("public/default", func(p *catalog.Policies) {
			p.ReplicatorRate = &catalog.DispatchRate{Messages: 3, Period: 10}
		})
		up, cloud := k.Subscribe(topic, brokertest.Subscription("up", edge.Exclusive))
		client, here := k.Subscribe(topic, brokertest.Subscription("client", edge.Exclusive))
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.Publish(p, brokertest.Numbers(0, 10)...)
		up.Flow(10)
		client.Flow(10)
		time.Sleep(15 * time.Second)
		if cloud.Count() != 6 || here.Count() != 10 {
			t.Errorf("in two periods the uplink got %d and the client %d, want 6 and 10", cloud.Count(), here.Count())
		}
	})
}
