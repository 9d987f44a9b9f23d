package downlink

import (
	"errors"
	"fmt"

	"wayside/edge/pattern/filter"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Pulsar stores whatever a producer sends, and client libraries trust what they receive.
// The functions in this file check a cloud entry before anything else relies on it.

// Limits of a chunked message. A consumer allocates for both when it sees the first chunk.
const (
	maxChunkedMessageSize = 128 << 20
	maxChunks             = 1 << 16
	maxChunkUUID          = 512
)

// errUnverified marks an unreadable entry whose checksum is wrong or missing.
var errUnverified = errors.New("no valid checksum")

// parseCloudEntry parses the bytes that follow a MESSAGE. The result borrows from data.
func parseCloudEntry(data []byte) (m wire.Message, err error) {
	_, entry, err := wire.SplitBrokerEntry(data)
	if err == nil {
		m, err = wire.ParseMessage(entry)
	}

	if err != nil && (errors.Is(err, wire.ErrChecksum) || !wire.HasChecksum(entry)) {
		err = fmt.Errorf("%w: %w", errUnverified, err)
	}

	return m, err
}

// checkMetadata rejects metadata that would crash a consumer or make it allocate without bound.
func checkMetadata(m *wire.Message) error {
	if _, known := pulsarpb.CompressionType_name[int32(m.Compression)]; !known {
		return fmt.Errorf("unknown compression type %d", m.Compression)
	}

	switch {
	case m.ListItems > wire.MaxListItems:
		return fmt.Errorf("metadata has %d properties and other list items, limit %d", m.ListItems, wire.MaxListItems)
	case m.HasMarker:
		return fmt.Errorf("marker of type %d, which only brokers may write", m.Marker)
	case m.NumChunks <= 1:
		return m.CheckBatchCount(maxBatchMessages)
	case m.Batch:
		return errors.New("both a chunk and a batch")
	case len(m.UUID) == 0 || len(m.UUID) > maxChunkUUID:
		return fmt.Errorf("chunk with a UUID of %d bytes", len(m.UUID))
	case m.ChunkID < 0 || m.ChunkID >= m.NumChunks || m.NumChunks > min(maxChunks, m.TotalChunkSize):
		return fmt.Errorf("chunk %d of %d in a message of %d bytes", m.ChunkID, m.NumChunks, m.TotalChunkSize)
	case m.TotalChunkSize > maxChunkedMessageSize || m.UncompressedSize > maxChunkedMessageSize:
		return fmt.Errorf("chunked message of %d bytes, limit %d",
			max(uint32(m.TotalChunkSize), m.UncompressedSize), maxChunkedMessageSize)
	}

	return nil
}

func isNameIn(f filter.List, key string) bool { return filter.ValidateName(key) == nil && f.Match(key) }

// isReadyForMQTT reports whether prepareForMQTT would accept a message of a batch without changing it.
func (c *Config) isReadyForMQTT(f filter.List, s *wire.SingleMessage) bool {
	if f == "" {
		return true
	}

	hasName := !s.KeyB64 && !s.NullKey && isNameIn(f, string(s.Key))

	return hasName && c.CheckMQTT(string(s.Key), s.Properties) == nil
}

// prepareForMQTT gives a single message its MQTT topic name, or returns why MQTT subscribers cannot receive it.
// byFilter means that its key is the cause. It does nothing if f is "".
func (c *Config) prepareForMQTT(f filter.List, meta *pulsarpb.MessageMetadata) (refusal string, byFilter bool) {
	if f == "" {
		return "", false
	}

	if reason := setMQTTName(f, meta); reason != "" {
		return reason, true
	}

	properties := make([]wire.Property, len(meta.Properties))
	for i, p := range meta.Properties {
		properties[i] = wire.Property{Key: []byte(p.GetKey()), Value: []byte(p.GetValue())}
	}

	if err := c.CheckMQTT(meta.GetPartitionKey(), properties); err != nil {
		return fmt.Sprintf("%v; correct the message and send it again", err), false
	}

	return "", false
}

// setMQTTName makes the key of a single message an MQTT topic name that matches f, or returns why it has none.
func setMQTTName(f filter.List, meta *pulsarpb.MessageMetadata) (refusal string) {
	switch key := meta.GetPartitionKey(); {
	case key == "" && !f.IsName():
		return fmt.Sprintf("the message has no key; set its key to an MQTT topic that matches %q", f)
	case key == "":
		meta.PartitionKey = new(f.First())
		meta.PartitionKeyB64Encoded = nil
		meta.NullPartitionKey = nil
	case meta.GetPartitionKeyB64Encoded() || meta.GetNullPartitionKey():
		return "the key is binary; set it to the MQTT topic as text"
	case !isNameIn(f, key):
		return fmt.Sprintf("the key %.100q is not an MQTT topic that matches %q", key, f)
	}

	return ""
}
