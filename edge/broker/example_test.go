package broker_test

import (
	"context"
	"fmt"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/edgetest"
	"wayside/edge/inproc"
)

// channelReceiver is an edge.Receiver that passes deliveries to a channel.
type channelReceiver struct {
	inproc.Discard
	deliveries chan edge.Delivery
}

func (r channelReceiver) WritableBytes() int      { return 1 << 20 }
func (r channelReceiver) Deliver(d edge.Delivery) { r.deliveries <- d } // must not block: one slot per permit

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// This example does what a front end does: it publishes a message, receives it and acknowledges it.
func Example() {
	ctx := context.Background()
	store := edgetest.NewMemStore() // a server uses boltstore.Open
	defer store.Close()

	b, err := broker.New(store, broker.DefaultOptions())
	must(err)
	defer b.Close(ctx)

	name, err := edge.ParseTopicName("sensors")
	must(err)
	t, err := b.Open(ctx, name, true)
	must(err)
	peer := inproc.Peer{Addr: "example", Role: edge.SystemPrincipal}

	receiver := channelReceiver{deliveries: make(chan edge.Delivery, 1)}
	options := edge.SubscribeOptions{
		Name:          "logger",
		Type:          edge.Exclusive,
		Durable:       true,
		AutoSubscribe: true,
		Epoch:         -1,
	}
	consumer, err := t.Subscribe(ctx, options, receiver, peer)
	must(err)
	consumer.Flow(1)

	producer, err := t.AddProducer(ctx, edge.ProducerOptions{}, inproc.Discard{}, peer)
	must(err)
	done := make(chan error, 1)
	message := edge.Message{Data: []byte("21.5 °C"), Meta: edge.EntryMetadata{Producer: producer.Name(), Messages: 1}}
	b.Clock().Stamp(&message.Meta)
	producer.Publish(message, func(_ edge.Receipt, err error) { done <- err })
	must(<-done) // the message is durable

	d := <-receiver.deliveries
	fmt.Printf("received %s\n", d.Entry.Data)
	d.Lease.Release()
	consumer.Ack([]edge.AckID{{Position: d.Entry.Position}}, false, func(err error) { done <- err })
	must(<-done) // the acknowledgement is durable
	fmt.Println("backlog:", consumer.Stats().Backlog)
	// Output:
	// received 21.5 °C
	// backlog: 0
}

func ExampleBroker_UpdatePolicies() {
	ctx := context.Background()
	store := edgetest.NewMemStore()
	defer store.Close()

	b, err := broker.New(store, broker.DefaultOptions())
	must(err)
	defer b.Close(ctx)

	must(b.UpdatePolicies(ctx, "public/default", func(p *catalog.Policies) error {
		p.TTL = new(int64(3600))
		return nil
	}))

	// Topics inherit the policies of their namespace.
	name, err := edge.ParseTopicName("public/default/sensors")
	must(err)
	fmt.Println("TTL in seconds:", *b.Catalog().Effective(name).TTL)
	// Output: TTL in seconds: 3600
}
