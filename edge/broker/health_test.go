package broker_test

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

func TestTopicRefusedForTheirNumberDegradesHealth(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Topics = 1 })
	k.topic("first")
	_, err := k.broker.Open(t.Context(), k.name("second"), true)
	wantErr(t, "a second topic", err, edge.ErrLimit)
	if got := k.problem("limit_reached"); !strings.Contains(got, "/second") {
		t.Errorf("limit_reached is %q, want it to name the topic", got)
	}
}

func TestClientRefusedByAPolicyOnTheirNumberDegradesHealth(t *testing.T) {
	one := new(int64(1))
	for name, limit := range map[string]catalog.Policies{
		"maxProducersPerTopic": {Producers: one}, "maxConsumersPerTopic": {Consumers: one},
		"maxConsumersPerSubscription": {ConsumersPerSubscription: one}, "maxSubscriptionsPerTopic": {Subscriptions: one},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, nil)
			topic := k.topic("full")
			k.setPolicies(defaultNamespace, func(p *catalog.Policies) { *p = limit })
			for _, sub := range []string{"a", "a", "b"} { // health shows the refusals
				_, _ = topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{})
				_, _ = topic.Subscribe(t.Context(), subscription(sub, edge.Shared), &inbox{}, &peer{})
			}
			if got := k.problem("limit_reached"); !strings.Contains(got, "/full") || !strings.Contains(got, name) {
				t.Errorf("limit_reached is %q, want it to name the topic and the policy", got)
			}
		})
	}
}
