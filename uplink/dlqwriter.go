package uplink

import (
	"context"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
)

// parkedPrefix is of all properties that tell of a message why it is parked.
const parkedPrefix = "wayside.dlq."

// deadLetterWriter writes dead letters to one topic under one producer name. The zero value is
// ready to use. It is not safe for concurrent use.
type deadLetterWriter struct {
	producer *inproc.Producer // nil until the first write
}

// write stores an entry on a dead letter topic, and blocks until it is durable. The topic drops an
// entry whose sequence ID it already has under this producer name.
func (w *deadLetterWriter) write(ctx context.Context, b *broker.Broker, on edge.TopicName, name string, data []byte) (err error) {
	if w.producer == nil {
		if w.producer, err = openLocalProducer(catalog.WithSystemTopic(ctx), b, on, name); err != nil {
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

// close closes the local producer. The writer may be used again, with another topic or name.
func (w *deadLetterWriter) close() {
	if w.producer != nil {
		w.producer.Close()
		w.producer = nil
	}
}
