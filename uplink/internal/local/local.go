package local

import (
	"context"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Peer identifies the uplink in the statistics of local topics.
var Peer = inproc.Peer{Addr: "uplink", Role: edge.SystemPrincipal, ClientVersion: "wayside uplink"}

// OpenProducer adds a deduplicating producer to a local topic, which is created if necessary.
func OpenProducer(ctx context.Context, b *broker.Broker, topic edge.TopicName, name string) (*inproc.Producer, error) {
	t, err := b.Open(ctx, topic, broker.CreateIfMissing)
	if err != nil {
		return nil, err
	}

	return inproc.NewProducer(ctx, b, t, edge.ProducerOptions{
		Name:         name,
		UserProvided: true,
		Deduplicate:  true,
		System:       true,
	}, Peer)
}

// Property returns a message property.
func Property(key, value string) *pulsarpb.KeyValue {
	return &pulsarpb.KeyValue{Key: proto.String(key), Value: proto.String(value)}
}

// SetSingleMetadata copies the metadata of a batched message into that of an unbatched entry.
func SetSingleMetadata(meta *pulsarpb.MessageMetadata, s *wire.SingleMessage) {
	meta.SequenceId = proto.Uint64(uint64(s.SequenceID))
	for _, p := range s.Properties {
		meta.Properties = append(meta.Properties, Property(string(p.Key), string(p.Value)))
	}

	if s.HasKey {
		meta.PartitionKey = proto.String(string(s.Key))
	}

	if s.HasOrderingKey {
		meta.OrderingKey = s.OrderingKey
	}

	if s.EventTime != 0 {
		meta.EventTime = proto.Uint64(uint64(s.EventTime))
	}

	if s.KeyB64 {
		meta.PartitionKeyB64Encoded = proto.Bool(true)
	}

	if s.NullKey {
		meta.NullPartitionKey = proto.Bool(true)
	}

	if s.NullValue {
		meta.NullValue = proto.Bool(true)
	}
}
