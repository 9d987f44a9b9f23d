package broker_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/broker/brokertest"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

func TestIdleTopicsAreUnloadedAndNewOnesRefusedAtTheLimit(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	busy := k.Topic("busy")
	_, listener := k.Producer(busy, edge.ProducerOptions{})
	var err error
	count := 0
	for ; err == nil && count < 1000; count++ {
		var topic *topic.Topic
		if topic, err = k.Broker.Open(t.Context(), k.TopicName(fmt.Sprint(count)), true); err == nil {
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			k.Publish(p, "a")
			p.Close(nil)
		}
	}

	brokertest.WantMemoryRefusal(t, err)
	if st := k.Broker.Stats(); st.Open >= st.Topics || st.MemoryRefusals != 1 || listener.CloseErr() != nil {
		t.Errorf("%d of %d topics are loaded, %d refusals, the producer was closed by %v",
			st.Open, st.Topics, st.MemoryRefusals, listener.CloseErr())
	}

	c, in := k.Subscribe(k.Topic("0"), brokertest.Subscription("s", edge.Shared))
	c.Flow(1)
	in.Await(t, 1)
	if err := k.Broker.Delete(t.Context(), k.TopicName("100"), false); err != nil {
		t.Fatal(err)
	}

	k.Topic("new")
}

func TestHealthReportsFullForwardingMemory(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	_, limit := k.Broker.Memory().Forwarding().Usage()
	charge := k.Broker.ChargeForwarding(limit + 1)
	if got := k.Problem("memory_full"); !strings.Contains(got, "topics with an uplink route") {
		t.Errorf("memory_full is %q, want it to name the routed topics", got)
	}

	charge.Release()
	if got := k.Problem("memory_full"); got != "" {
		t.Errorf("memory_full is %q after the release, want none", got)
	}
}

func TestHealthReportsRefusalOfLargeObjectBelowTheLimit(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	_, limit := k.Broker.Memory().Objects().Usage()
	_, err := k.Broker.Reserve(newClient(k, "", ""), limit+1, "a consumer")
	brokertest.WantMemoryRefusal(t, err)
	if got := k.Problem("memory_full"); !strings.Contains(got, "a consumer") {
		t.Errorf("memory_full is %q, want it to name the refused consumer", got)
	}
}

func TestGeneratedProducerNamesDoNotFillTheMemory(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.Memory = memory.NewLimiter(1 << 20)
		o.Deduplication = true
	})
	for _, name := range brokertest.Numbers(0, 10) { // together more names than fit
		topic := k.Topic(name)
		k.Subscribe(topic, brokertest.Subscription("keeps it loaded", edge.Shared))

		for i := range 500 {
			p, _ := k.Producer(topic, edge.ProducerOptions{})
			p.Close(nil)
			if i%100 == 0 {
				k.Broker.RunMaintenance(0)
			}
		}
	}
}

// routedTopic attaches a consumer like the uplink's, which keeps the topic loaded.
func routedTopic(k *brokertest.Kit, name string) *topic.Topic {
	k.Helper()
	topic := k.Topic(name)
	o := brokertest.Subscription("up", edge.Exclusive)
	o.System = true
	c, _ := k.Subscribe(topic, o)

	return c.Topic()
}

// connectAndPublish takes the memory that a front end takes for a sensor, and publishes.
func connectAndPublish(k *brokertest.Kit, topic string) {
	k.Helper()
	connection, err := k.Broker.Reserve(newClient(k, "", ""), 14<<10, "a connection")
	k.Must(err)
	defer connection.Release()

	p, _ := k.Producer(k.Topic(topic), edge.ProducerOptions{})
	k.Publish(p, "reading")
	p.Close(nil)
}

var largeProperties = map[string]string{"k": strings.Repeat("v", 4_000)}

// fillWithSubscriptions creates subscriptions until one is refused.
func fillWithSubscriptions(k *brokertest.Kit, topic *topic.Topic) {
	k.Helper()
	var err error
	for i := 0; (err == nil || k.Reopened(&topic, err)) && i < 1000; i++ {
		err = topic.Subscriptions().CreateWithProperties(k.Context(), fmt.Sprint(i), edge.Latest, largeProperties)
	}

	brokertest.WantMemoryRefusal(k.T, err)
}

func TestSubscriptionsOfRoutedTopicsLeaveMemoryForClients(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	k.Topic("local")

	for _, topic := range []*topic.Topic{routedTopic(k, "a"), routedTopic(k, "b"), routedTopic(k, "c")} {
		fillWithSubscriptions(k, topic)
	}

	if used, limit := k.Broker.Memory().Objects().Usage(); used > limit/8*7 {
		t.Errorf("objects take %d of %d bytes without any client", used, limit)
	}

	connectAndPublish(k, "a")
	connectAndPublish(k, "local")
}

func TestClientsConnectWhenStoredRoutedTopicsExceedTheLimit(t *testing.T) {
	k := brokertest.New(t, brokertest.WithMemory(1<<20))
	routed := brokertest.Numbers(0, 4)
	for _, name := range append(routed, "local") {
		fillWithSubscriptions(k, k.Topic(name))
	}

	k.Restart(brokertest.WithMemory(1 << 20))

	for _, name := range routed {
		routedTopic(k, name)
	}

	connectAndPublish(k, "0")
	connectAndPublish(k, "local")
	c, _ := k.Subscribe(k.Topic("0"), brokertest.Subscription("0", edge.Exclusive))
	k.Must(c.Unsubscribe(t.Context(), false))
	if !slices.ContainsFunc(k.Broker.Health(), func(p edge.Problem) bool { return p.Code == "memory_full" }) {
		t.Errorf("health is %v", k.Broker.Health())
	}

	_, limit := k.Broker.Memory().Objects().Usage()
	client := newClient(k, "", "")
	all, err := k.Broker.Reserve(client, limit/8, "connections")
	k.Must(err)
	defer all.Release()

	_, err = k.Broker.Reserve(client, 1, "a connection")
	brokertest.WantMemoryRefusal(t, err)
}

func TestProducerNamesDoNotGrowRoutedTopicsBeyondTheLimit(t *testing.T) {
	k := brokertest.New(t, func(o *broker.Options) {
		o.Memory = memory.NewLimiter(1 << 20)
		o.Deduplication = true
	})
	to := routedTopic(k, "t")
	forwarding := k.Broker.ChargeForwarding(1 << 20)
	defer forwarding.Release()

	before := k.ObjectBytes()
	var producers []*topic.Producer
	for _, name := range brokertest.Numbers(0, 50) {
		p, _ := k.Producer(to, edge.ProducerOptions{Name: name, UserProvided: true})
		producers = append(producers, p)
	}

	k.Publish(producers[49], "a")

	for _, p := range producers {
		p.Close(nil)
	}

	brokertest.Eventually(t, "the oldest names are dropped", func() bool { return k.ObjectBytes()-before <= 1<<10 })
	const kept = 6 // in 1 KiB
	brokertest.Eventually(t, "the dropped names are counted", func() bool {
		return k.Broker.Stats().EvictedProducerNames == 50-kept
	})
	if p, _ := k.Producer(to, edge.ProducerOptions{Name: "49", UserProvided: true}); p.LastSequence() != 0 {
		t.Errorf("the most recent name has sequence %d, want 0", p.LastSequence())
	}
}

// newClient returns a connection that ends with the test. It ignores an eviction.
func newClient(k *brokertest.Kit, role, host string) *memory.Client {
	c := k.Broker.Memory().NewClient(host, func(error) {})
	c.SetRole(role)
	k.Cleanup(c.Close)
	return c
}

// The uplink opens many topics in a row to create their subscriptions, and connects to none of them.
func TestTopicsThatWereOnlyOpenedLeaveRoomForAClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes, so all topics stay recently opened
		k := brokertest.New(t, nil)
		for i := range 100 {
			k.Topic(fmt.Sprint("t", i))
		}

		k.Restart(brokertest.WithMemory(1 << 20))
		pinned := k.Broker.ChargeForwarding(k.Broker.Memory().Pinned().Limit() - k.Broker.Memory().Pinned().Used())
		defer pinned.Release()

		for i := range 100 {
			k.Topic(fmt.Sprint("t", i))
		}

		k.Producer(k.Topic("t0"), edge.ProducerOptions{})
	})
}
