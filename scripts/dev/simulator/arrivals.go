package main

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
)

// arrivals counts the sensors' messages in the cloud, through a connection that bypasses the link.
type arrivals struct {
	run      int          // distinguishes this run's messages from an earlier backlog
	arrived  atomic.Int64 // messages that follow all earlier ones of their sensor
	repeated atomic.Int64 // all others
	close    func()
}

// countArrivals subscribes in the cloud. The subscription is durable, so that the cloud keeps the messages even
// without a retention policy. close deletes it.
func countArrivals(o options) (*arrivals, error) {
	options := pulsar.ClientOptions{
		URL:                   o.cloud,
		TLSTrustCertsFilePath: o.cas,
		TLSValidateHostname:   true,
		OperationTimeout:      timeout / 3,
		Logger:                log.DefaultNopLogger(),
	}
	if o.token != "" {
		options.Authentication = pulsar.NewAuthenticationTokenFromFile(o.token)
	}

	client, err := pulsar.NewClient(options)
	if err != nil {
		return nil, err
	}

	consumer, err := client.Subscribe(pulsar.ConsumerOptions{
		Topic: o.topic, SubscriptionName: "playground", Type: pulsar.Failover,
	})
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	var reading sync.WaitGroup
	a := &arrivals{run: 1 + rand.N(999_999), close: func() {
		cancel()
		reading.Wait()
		// The client blocks if the cloud is gone. The process is about to exit, and the next run reuses the
		// subscription.
		done := make(chan error, 1)
		go func() { done <- consumer.Unsubscribe() }()

		select {
		case <-done:
		case <-time.After(2 * time.Second):
		}
	}}
	reading.Go(func() { a.read(ctx, consumer) })

	return a, nil
}

func (a *arrivals) read(ctx context.Context, consumer pulsar.Consumer) {
	numbers := map[string]int{}       // of the latest reading, by sensor
	positions := map[string][]int64{} // of the latest message, by partition
	for {
		m, err := consumer.Receive(ctx)
		if err != nil {
			return
		}

		_ = consumer.Ack(m) // otherwise it is delivered again
		// After a reconnect the cloud delivers the same entries again. Those are not duplicates.
		position := []int64{m.ID().LedgerID(), m.ID().EntryID(), int64(m.ID().BatchIdx())}
		var r reading
		if slices.Compare(position, positions[m.Topic()]) <= 0 ||
			json.Unmarshal(m.Payload(), &r) != nil || r.Run != a.run {
			continue
		}

		positions[m.Topic()] = position
		if r.Number <= numbers[m.Key()] {
			a.repeated.Add(1)
			continue
		}

		numbers[m.Key()] = r.Number
		a.arrived.Add(1)
	}
}
