package dlq

import (
	"context"
	"errors"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
)

// PropertyPrefix starts the names of the properties that describe a dead letter.
const PropertyPrefix = "wayside.dlq."

// OpenProducer adds a deduplicating producer to a dead letter topic, or to its first partition. It first
// creates the topic and the subscription that retains dead letters, if they are missing. The messages
// that the topic already has do not become dead letters. It blocks on the store.
func OpenProducer(ctx context.Context, b *broker.Broker, topic edge.TopicName, name string) (*inproc.Producer, error) {
	if partitions, _, _ := b.Describe(topic); partitions > 0 {
		topic = topic.WithPartition(0)
	}
	ctx = catalog.WithSystemTopic(ctx)
	t, err := b.Open(ctx, topic, true)
	if err != nil {
		return nil, err
	}
	if err = t.Subscriptions().Create(ctx, route.DeadLetterSubscription, edge.Latest); errors.Is(err, edge.ErrExists) {
		err = t.Subscriptions().Ensure(ctx, route.DeadLetterSubscription) // another writer may still be creating it
	}
	if err != nil {
		return nil, err
	}
	return local.OpenProducer(ctx, b, topic, name)
}

// Writer writes dead letters to one topic under one producer name. The zero value is
// ready to use. It is not safe for concurrent use.
type Writer struct {
	producer *inproc.Producer // nil until the first write
}

// Write stores an entry on a dead letter topic, and blocks until it is durable. The topic drops an
// entry whose sequence ID it already has under this producer name.
func (w *Writer) Write(ctx context.Context, b *broker.Broker, topic edge.TopicName, producerName string, data []byte) (err error) {
	if w.producer == nil {
		if w.producer, err = OpenProducer(ctx, b, topic, producerName); err != nil {
			return err
		}
	}
	m, err := w.producer.NewMessage(data)
	if err != nil {
		return err
	}
	m.Meta.Chunk, m.Meta.Schema, m.Meta.DeliverAt = edge.Chunk{}, nil, 0 // these apply to the source topic only
	m.Meta.Downlink = true                                               // an edit may give the topic a route
	_, err = w.producer.Publish(ctx, m)
	return err
}

// Close closes the local producer. The writer may be used again, with another topic or name.
func (w *Writer) Close() {
	if w.producer != nil {
		w.producer.Close()
		w.producer = nil
	}
}
