package admintest

import (
	"context"
	"sync"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

var peer = inproc.Peer{Addr: "127.0.0.1:57704", Role: edge.SystemPrincipal, ClientVersion: "Pulsar-Go-v0.19.0"}

// Receiver records the deliveries to a consumer.
type Receiver struct {
	inproc.Discard

	mu         sync.Mutex
	Deliveries []edge.Delivery
	wanted     int
	full       chan struct{} // closed when wanted deliveries have arrived
}

func newReceiver(wanted int) *Receiver { return &Receiver{wanted: wanted, full: make(chan struct{})} }

// WritableBytes implements edge.Receiver.
func (r *Receiver) WritableBytes() int { return 1 << 20 }

// Deliver implements edge.Receiver.
func (r *Receiver) Deliver(d edge.Delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()

	d.Lease.Release()
	r.Deliveries = append(r.Deliveries, d)
	if len(r.Deliveries) == r.wanted {
		close(r.full)
	}
}

func topicName(t testing.TB, s string) edge.TopicName {
	t.Helper()
	name, err := edge.ParseTopicName(s)
	if err != nil {
		t.Fatal(err)
	}

	return name
}

// OpenTopic opens a topic, creating it if necessary.
func OpenTopic(t testing.TB, s *Server, name string) *topic.Topic {
	t.Helper()
	topic, err := s.Broker.Open(context.Background(), topicName(t, name), broker.CreateIfMissing)
	if err != nil {
		t.Fatal(err)
	}

	return topic
}

// Produce publishes one entry for each element of data through a new producer, and waits until they
// are stored. If batch is positive, each entry claims to be a batch of that many messages.
func Produce(t testing.TB, topic *topic.Topic, name string, batch int32, data ...string) *topic.Producer {
	t.Helper()
	p, err := topic.AddProducer(context.Background(), edge.ProducerOptions{
		ID: 1, Name: name, UserProvided: true, Metadata: map[string]string{"role": "sensor"}, PeerKey: name,
	}, inproc.Discard{}, peer)
	if err != nil {
		t.Fatal(err)
	}

	for i, d := range data {
		stored := make(chan error, 1)
		m := edge.Message{Data: []byte(d), Meta: edge.EntryMetadata{
			Producer:          name,
			SequenceID:        int64(i),
			HighestSequenceID: int64(i),
			Messages:          max(batch, 1),
			Batch:             batch > 0,
			PublishTime:       1_700_000_000_000 + int64(i),
			ReceiveTime:       time.Now().UnixMilli(),
		}}
		p.Publish(m, func(_ edge.Receipt, err error) { stored <- err })
		if err := <-stored; err != nil {
			t.Fatal(err)
		}
	}

	return p
}

// Subscribe adds a consumer with 1000 permits and waits until it has received wanted entries.
func Subscribe(t testing.TB, topic *topic.Topic, o edge.SubscribeOptions, wanted int) (*topic.Consumer, *Receiver) {
	t.Helper()
	o.AutoSubscribe = true
	o.Epoch = -1
	r := newReceiver(wanted)
	c, err := topic.Subscribe(context.Background(), o, r, peer)
	if err != nil {
		t.Fatal(err)
	}

	c.Flow(1000)
	if wanted > 0 {
		<-r.full
	}

	return c, r
}

// AttachClients adds a producer, consumers of every subscription type and a reader. Their names and
// numbers are those of the statistics that were recorded from Pulsar.
func AttachClients(t *testing.T, topic *topic.Topic) {
	Produce(t, topic, "maker", 0, "one", "two", "three", "four")
	properties := map[string]string{"made-by": "hold"}
	site := map[string]string{"site": "north"}
	add := func(sub, consumer string, subType edge.SubscriptionType, durable bool, wanted int) {
		o := edge.SubscribeOptions{
			Name:     sub,
			Consumer: consumer,
			Type:     subType,
			Durable:  durable,
			Initial:  edge.InitialEarliest,
			Metadata: site,
		}
		if durable {
			o.Properties = properties
		} else {
			o.Start = &edge.Earliest
		}

		Subscribe(t, topic, o, wanted)
	}
	add("exclusive", "exclusive-0", edge.Exclusive, true, 4)
	add("shared", "shared-0", edge.Shared, true, 4)
	add("shared", "shared-1", edge.Shared, true, 0)
	add("failover", "failover-0", edge.Failover, true, 0)
	add("key-shared", "key-shared-0", edge.KeyShared, true, 4)
	add("look-fctvo", "reader", edge.Exclusive, false, 4)
}
