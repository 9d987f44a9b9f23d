package uplink

import (
	"context"
	"encoding/hex"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// landParked publishes a message that came from the cloud on its local topic.
func (c *pullerConfig) landParked(ctx context.Context, e *parkedEntry) error {
	to, err := edge.ParseTopicName(e.marks["target"])
	if err != nil {
		return refuse("its target is no topic: %v", err)
	}
	meta := proto.CloneOf(&e.meta)
	meta.Properties = nil
	for key, value := range e.properties(false) {
		meta.Properties = append(meta.Properties, pair(key, value))
	}
	if text := e.marks["schema"]; text != "" {
		if meta.SchemaVersion, err = c.parkedSchema(e, to, text); err != nil {
			return err
		}
	}
	n, err := c.Broker.PartitionMetadata(ctx, to, true)
	if err != nil {
		return refuse("%v", err)
	}
	if n > 0 {
		to = to.WithPartition(int(wire.Slot([]byte(meta.GetPartitionKey()))) % n)
	}
	name := edge.InternalProducerPrefix + e.retryName(c.EdgeID)
	meta.ProducerName, meta.SequenceId = proto.String(name), proto.Uint64(0)
	if err := c.publishParked(ctx, to, name, meta, e.payload); err != nil {
		return refuse("%v", err)
	}
	return nil
}

func (c *pullerConfig) publishParked(ctx context.Context, to edge.TopicName, name string, meta *pulsarpb.MessageMetadata, payload []byte) error {
	p, err := openLocalProducer(ctx, c.Broker, to, name)
	if err != nil {
		return err
	}
	defer p.Close()
	m, err := downlinkMessage(p, meta, payload, 0)
	if err != nil {
		return err
	}
	_, err = p.Publish(ctx, m)
	return err
}

// parkedSchema asks the cloud again for the schema that a message had there.
func (c *pullerConfig) parkedSchema(e *parkedEntry, to edge.TopicName, version string) ([]byte, error) {
	raw, err := hex.DecodeString(version)
	if err != nil {
		return nil, refuse("its schema's version cannot be read: %q", version)
	}
	from, err := edge.ParseTopicName(e.marks["topic"])
	if err != nil {
		return nil, refuse("its source is no topic: %v", err)
	}
	s := schemaMapper{cfg: c, from: from, to: to}
	made, err := s.fetch(raw)
	switch {
	case err != nil:
		return nil, refuse("%v", err)
	case made.refusal != "":
		return nil, refuse("%s", made.refusal)
	}
	return made.version, nil
}
