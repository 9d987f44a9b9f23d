package broker_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// route attaches a consumer like the uplink's, which keeps the topic loaded.
func (k *kit) route(name string) *topic.Topic {
	k.Helper()
	topic, o := k.topic(name), subscription("up", edge.Exclusive)
	o.System = true
	c, _ := k.subscribe(topic, o)
	return c.Topic()
}

// connectAndPublish takes the memory that a front end takes for a sensor, and publishes.
func (k *kit) connectAndPublish(topic string) {
	k.Helper()
	connection, err := k.broker.Reserve(14<<10, "a connection")
	k.must(err)
	defer connection.Release()
	p, _ := k.producer(k.topic(topic), edge.ProducerOptions{})
	k.publish(p, "reading")
	p.Close(nil)
}

var largeProperties = map[string]string{"k": strings.Repeat("v", 4_000)}

// fillWithSubscriptions creates subscriptions until one is refused.
func (k *kit) fillWithSubscriptions(topic *topic.Topic) {
	k.Helper()
	var err error
	for i := 0; (err == nil || k.reopened(&topic, err)) && i < 1000; i++ {
		err = topic.Subscriptions().CreateWithProperties(k.Context(), fmt.Sprint(i), edge.Latest, largeProperties)
	}
	wantMemoryRefusal(k.T, err)
}

func TestSubscriptionsOfRoutedTopicsLeaveMemoryForClients(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	k.topic("local")
	for _, topic := range []*topic.Topic{k.route("a"), k.route("b"), k.route("c")} {
		k.fillWithSubscriptions(topic)
	}
	if used, limit := k.broker.Memory().Objects().Usage(); used > limit/8*7 {
		t.Errorf("objects take %d of %d bytes without any client", used, limit)
	}
	k.connectAndPublish("a")
	k.connectAndPublish("local")
}

func TestClientsConnectWhenStoredRoutedTopicsExceedTheLimit(t *testing.T) {
	k := newKit(t, withMemory(1<<20))
	routed := numbers(0, 4)
	for _, name := range append(routed, "local") {
		k.fillWithSubscriptions(k.topic(name))
	}
	k.restart(withMemory(1 << 20))
	for _, name := range routed {
		k.route(name)
	}
	k.connectAndPublish("0")
	k.connectAndPublish("local")
	c, _ := k.subscribe(k.topic("0"), subscription("0", edge.Exclusive))
	k.must(c.Unsubscribe(t.Context(), false))
	if !slices.ContainsFunc(k.broker.Health(), func(p edge.Problem) bool { return p.Code == "memory_full" }) {
		t.Errorf("health is %v", k.broker.Health())
	}

	_, limit := k.broker.Memory().Objects().Usage()
	all, err := k.broker.Reserve(limit/8, "connections")
	k.must(err)
	defer all.Release()
	_, err = k.broker.Reserve(1, "a connection")
	wantMemoryRefusal(t, err)
}

func TestProducerNamesDoNotGrowRoutedTopicsBeyondTheLimit(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Memory, o.Deduplication = memory.NewLimiter(1<<20), true })
	to := k.route("t")
	forwarding := k.broker.ChargeForwarding(1 << 20)
	defer forwarding.Release()
	before := k.objectBytes()
	var producers []*topic.Producer
	for _, name := range numbers(0, 50) {
		p, _ := k.producer(to, edge.ProducerOptions{Name: name, UserProvided: true})
		producers = append(producers, p)
	}
	k.publish(producers[49], "a")
	for _, p := range producers {
		p.Close(nil)
	}
	eventually(t, "the oldest names are dropped", func() bool { return k.objectBytes()-before <= 1<<10 })
	const kept = 6 // in 1 KiB
	eventually(t, "the dropped names are counted", func() bool { return k.broker.Stats().EvictedProducerNames == 50-kept })
	if p, _ := k.producer(to, edge.ProducerOptions{Name: "49", UserProvided: true}); p.LastSequence() != 0 {
		t.Errorf("the most recent name has sequence %d, want 0", p.LastSequence())
	}
}
