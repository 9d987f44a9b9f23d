package broker_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

// withSystemSubscriptions protects subscriptions whose names start with "up". Names that end in "!"
// allow expiry.
func withSystemSubscriptions(o *broker.Options) {
	o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
		return edge.SystemSubscription{Protected: strings.HasPrefix(name, "up"), AllowExpiry: strings.HasSuffix(name, "!")}
	}
}

// The uplink's backlog must not expire, however long the outage lasts.
func TestAgePoliciesSkipProtectedSubscriptions(t *testing.T) {
	for name, rule := range map[string]func(*catalog.Policies){
		"ttl":   func(p *catalog.Policies) { p.TTL = new(int64(60)) },
		"evict": func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaEvict} },
		"hold":  func(p *catalog.Policies) { p.BacklogAge = &catalog.BacklogQuota{Time: 60, Policy: catalog.QuotaHold} },
	} {
		t.Run(name, func(t *testing.T) {
			now := &fakeClock{}
			k := newKit(t, func(o *broker.Options) { o.Clock = now.time; withSystemSubscriptions(o) })
			topic := k.topic("aged")
			client, in := k.subscribe(topic, subscription("client", edge.Exclusive))
			k.subscribe(topic, subscription("up", edge.Exclusive))
			expiring, also := k.subscribe(topic, subscription("up!", edge.Exclusive))
			p, _ := k.producer(topic, edge.ProducerOptions{})
			k.publishAll(p, messages(3, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
			if name == "hold" { // only the protected subscription keeps a backlog
				client.Flow(3)
				expiring.Flow(3)
				in.await(t, 3)
				also.await(t, 3)
				k.ack(client, in.from(0)...)
				k.ack(expiring, also.from(0)...)
			}
			k.setPolicies(topic.Name().String(), rule)
			now.advance(time.Hour)
			k.broker.RunMaintenance(0)
			if _, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, &producerEvents{}, &peer{}); err != nil {
				t.Errorf("AddProducer: %v", err)
			}
			for sub, want := range map[string]int64{"client": 0, "up": 3, "up!": 0} {
				if n := topic.Stats().Subscriptions[sub].Backlog; n != want {
					t.Errorf("%s: backlog = %d, want %d", sub, n, want)
				}
			}
		})
	}
}

// An idle topic with an unforwarded backlog must not be loaded for expiry in every round.
func TestTopicWithProtectedBacklogIsLoadedOnce(t *testing.T) {
	now := &fakeClock{}
	k := newKit(t, func(o *broker.Options) { o.Clock = now.time; withSystemSubscriptions(o) })
	k.setPolicies(defaultNamespace, func(p *catalog.Policies) { p.TTL = new(int64(60)) })
	topic := k.topic("waits")
	c, _ := k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publishAll(p, messages(3, func(_ int, m *edge.Message) { m.Meta.ReceiveTime = now.time().UnixMilli() })...)
	p.Close(nil)
	c.Close()
	now.advance(time.Hour)
	k.broker.RunMaintenance(3 * time.Minute)
	for round, want := range []int{1, 0, 0} {
		k.broker.RunMaintenance(0)
		if n := len(k.broker.OpenTopics()); n != want {
			t.Errorf("round %d: %d topics are loaded, want %d", round, n, want)
		}
		k.broker.RunMaintenance(3 * time.Minute)
	}
	if n := k.topic("waits").Stats().Subscriptions["up"].Backlog; n != 3 {
		t.Errorf("backlog = %d, want 3", n)
	}
}

func TestUnsubscribeWithUnforwardedBacklogNeedsForce(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("waits")
	c, _ := k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, "a")
	if err := c.Unsubscribe(t.Context(), false); !errors.Is(err, edge.ErrUnforwardedBacklog) {
		t.Errorf("%v", err)
	}
	if err := c.Unsubscribe(t.Context(), true); err != nil {
		t.Error(err)
	}
}

// No subscription receives a marker, so one on a routed topic would be acknowledged and never forwarded.
func TestMarkerIsRefusedOnRoutedTopic(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("routed")
	k.subscribe(topic, subscription("up", edge.Exclusive))
	p, _ := k.producer(topic, edge.ProducerOptions{})
	m := message("reading")
	m.Meta.Producer, m.Meta.Marker = p.Name(), 10
	if res := recv(t, send(p, m)); !errors.Is(res.err, edge.ErrNotAllowed) {
		t.Errorf("got %v, want ErrNotAllowed", res.err)
	}
}

func TestClientsCannotCrowdOutInternalSubscriptions(t *testing.T) {
	k := newKit(t, withSystemSubscriptions)
	topic := k.topic("full")
	k.setPolicies(topic.Name().String(), func(p *catalog.Policies) { p.Subscriptions, p.Consumers = new(int64(1)), new(int64(1)) })
	k.subscribe(topic, subscription("client", edge.Exclusive))
	o := subscription("up", edge.Exclusive)
	o.System = true
	k.subscribe(topic, o)
}

// Generated producer names are predictable, so a client can publish under one in advance.
func TestGeneratedProducerNameHasNoHistory(t *testing.T) {
	k := newKit(t, func(o *broker.Options) { o.Deduplication = true })
	topic := k.topic("names")
	first, _ := k.producer(topic, edge.ProducerOptions{})
	next := fmt.Sprint(strings.TrimSuffix(first.Name(), "0"), 1)
	squatter, _ := k.producer(topic, edge.ProducerOptions{Name: next, UserProvided: true})
	k.publishAll(squatter, messages(3, func(i int, m *edge.Message) { m.Meta.Producer, m.Meta.SequenceID = next, int64(100+i) })...)
	squatter.Close(nil)
	if p, _ := k.producer(topic, edge.ProducerOptions{}); p.Name() != next || p.LastSequence() != -1 {
		t.Errorf("producer %s starts after sequence %d, want %s and -1", p.Name(), p.LastSequence(), next)
	}
}

func TestClientsCannotWriteTransactionMarkers(t *testing.T) {
	k := newKit(t, nil)
	p, _ := k.producer(k.topic("markers"), edge.ProducerOptions{})
	answer := make(chan error, 1)
	p.Publish(edge.Message{Meta: edge.EntryMetadata{Messages: 1, Marker: 21, InTxn: true}, Data: []byte("x")}, func(_ edge.Receipt, err error) { answer <- err })
	if err := <-answer; !errors.Is(err, edge.ErrNotAllowed) || !strings.Contains(err.Error(), "marker") {
		t.Errorf("got %v, want the marker refused", err)
	}
}
