package broker_test

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/catalog"
)

func TestTopicRefusedForTheirNumberDegradesHealth(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) { o.Topics = 1 })
	k.Topic("first")
	_, err := k.Broker.Open(t.Context(), k.TopicName("second"), true)
	brokertest.WantErr(t, "a second topic", err, edge.ErrLimit)
	if got := k.Problem("limit_reached"); !strings.Contains(got, "/second") {
		t.Errorf("limit_reached is %q, want it to name the topic", got)
	}
}

func TestClientRefusedByAPolicyOnTheirNumberDegradesHealth(t *testing.T) {
	one := new(int64(1))
	for name, limit := range map[string]catalog.Policies{
		"maxProducersPerTopic":        {Producers: one},
		"maxConsumersPerTopic":        {Consumers: one},
		"maxConsumersPerSubscription": {ConsumersPerSubscription: one},
		"maxSubscriptionsPerTopic":    {Subscriptions: one},
	} {
		t.Run(name, func(t *testing.T) {
			k := brokertest.New(t, nil)
			topic := k.Topic("full")
			k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { *p = limit })

			for _, sub := range []string{"a", "a", "b"} { // health shows the refusals
				_, _ = topic.AddProducer(t.Context(), edge.ProducerOptions{},
					&brokertest.ProducerEvents{}, &brokertest.Peer{})
				_, _ = topic.Subscribe(t.Context(), brokertest.Subscription(sub, edge.Shared),
					&brokertest.Inbox{}, &brokertest.Peer{})
			}

			if got := k.Problem("limit_reached"); !strings.Contains(got, "/full") || !strings.Contains(got, name) {
				t.Errorf("limit_reached is %q, want it to name the topic and the policy", got)
			}
		})
	}
}

func TestHealthReportsTopicWhoseBacklogQuotaRefusesProducers(t *testing.T) {
	for _, remedy := range []string{"acknowledge", "remove the quota"} {
		k := brokertest.New(t, nil)
		topic := k.Topic("over")
		k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) {
			p.BacklogSize = &catalog.BacklogQuota{Size: 1_000, Time: -1, Policy: catalog.QuotaHold}
		})
		c, in := k.Subscribe(topic, brokertest.Subscription("s", edge.Exclusive))
		c.Flow(100)
		p, _ := k.Producer(topic, edge.ProducerOptions{})
		k.PublishAll(p, brokertest.Messages(10, brokertest.HundredBytes)...)
		k.Broker.RunMaintenance(0)
		if got := k.Problem("backlog_quota_exceeded"); !strings.Contains(got, "/over") {
			t.Errorf("backlog_quota_exceeded is %q, want it to name the topic", got)
		}

		if in.Await(t, 10); remedy == "acknowledge" {
			k.Ack(c, in.From(0)...)
		} else {
			k.SetPolicies(brokertest.DefaultNamespace, func(p *catalog.Policies) { p.BacklogSize = nil })
		}

		k.Broker.RunMaintenance(0)
		if got := k.Problem("backlog_quota_exceeded"); got != "" {
			t.Errorf("%s: backlog_quota_exceeded is %q, want none", remedy, got)
		}
	}
}
