package harness

import (
	"slices"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
)

// ClientOptions returns options for an official Go client that logs nothing and registers no global
// metrics.
func ClientOptions(url string) pulsar.ClientOptions {
	return pulsar.ClientOptions{
		URL:               url,
		OperationTimeout:  Timeout,
		Logger:            log.DefaultNopLogger(),
		MetricsRegisterer: prometheus.NewRegistry(),
	}
}

// NewClient returns an official Go client that is closed when the test ends.
func NewClient(t testing.TB, url string) pulsar.Client {
	t.Helper()
	c, err := pulsar.NewClient(ClientOptions(url))
	Must(t, err)
	t.Cleanup(c.Close)

	return c
}

// Client returns a new client of the broker.
func (b *Broker) Client() pulsar.Client {
	b.t.Helper()
	return NewClient(b.t, b.URL)
}

// NewProducer creates a producer.
func NewProducer(t testing.TB, c pulsar.Client, o pulsar.ProducerOptions) pulsar.Producer {
	t.Helper()
	p, err := c.CreateProducer(o)
	Must(t, err)
	return p
}

// NewConsumer creates a Shared consumer that starts at the earliest message.
func NewConsumer(t testing.TB, c pulsar.Client, topic, subscription string) pulsar.Consumer {
	t.Helper()
	consumer, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: subscription, Type: pulsar.Shared, AckWithResponse: true,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	Must(t, err)

	return consumer
}

// Publish sends the payloads and waits for all receipts.
func Publish(t testing.TB, p pulsar.Producer, payloads ...string) {
	t.Helper()
	results := make(chan error, len(payloads))
	for _, payload := range payloads {
		p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte(payload)},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				results <- err
			})
	}

	for range payloads {
		select {
		case err := <-results:
			Must(t, err)
		case <-time.After(Timeout):
			t.Fatal("timed out waiting for a receipt")
		}
	}
}

// Receive receives and acknowledges n messages, and returns their payloads.
func Receive(t testing.TB, c pulsar.Consumer, n int) (payloads []string) {
	t.Helper()

	for range n {
		select {
		case m := <-c.Chan():
			Must(t, c.Ack(m.Message))
			payloads = append(payloads, string(m.Payload()))
		case <-time.After(Timeout):
			t.Fatalf("received %d messages, want %d", len(payloads), n)
		}
	}

	return payloads
}

// PublishP99 publishes up to 200 messages per second for d and returns the 99th percentile latency.
func PublishP99(t testing.TB, p pulsar.Producer, d time.Duration) time.Duration {
	t.Helper()
	var latencies []time.Duration
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		start := time.Now()
		Publish(t, p, "21.5")
		latencies = append(latencies, time.Since(start))
	}

	slices.Sort(latencies)

	return latencies[len(latencies)*99/100].Round(time.Microsecond)
}
