package dlq

import (
	"context"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/uplink/internal/local"
)

// PropertyPrefix starts the names of the properties that describe a dead letter.
const PropertyPrefix = "wayside.dlq."

// Writer writes dead letters to one topic under one producer name. The zero value is
// ready to use. It is not safe for concurrent use.
type Writer struct {
	producer *inproc.Producer // nil until the first write
}

// Write stores an entry on a dead letter topic, and blocks until it is durable. The topic drops an
// entry whose sequence ID it already has under this producer name.
func (w *Writer) Write(ctx context.Context, b *broker.Broker, topic edge.TopicName, producerName string, data []byte) (err error) {
	if w.producer == nil {
		if w.producer, err = local.OpenProducer(catalog.WithSystemTopic(ctx), b, topic, producerName); err != nil {
			return err
		}
	}
	m, err := w.producer.NewMessage(data)
	if err != nil {
		return err
	}
	m.Meta.Chunk, m.Meta.Schema, m.Meta.DeliverAt = edge.Chunk{}, nil, 0 // these apply to the source topic only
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
