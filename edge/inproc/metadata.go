package inproc

import (
	"fmt"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/wire"
)

// maxChunkUUID is the longest UUID, in bytes, for which an entry is treated as a chunk.
const maxChunkUUID = 1 << 10

// NewMessage returns the message for an entry that the named producer publishes. data is in Pulsar's
// format, as wire.Build returns it, and must not be modified afterwards. Its checksum is not verified.
// The error wraps edge.ErrBadMessage. The caller sets the lease, and may adjust the metadata.
func NewMessage(producer string, data []byte, received clock.Timestamp) (edge.Message, error) {
	var parsed wire.Message
	if err := parsed.ParseStored(data); err != nil {
		return edge.Message{}, fmt.Errorf("%w: %w", edge.ErrBadMessage, err)
	}

	m := edge.Message{Meta: EntryMetadata(&parsed), Data: data}
	m.Meta.Producer = producer
	m.Meta.ReceiveTime = received.Wall
	m.Meta.ReceiveMono = received.Up
	m.Meta.Boot = received.Boot

	return m, nil
}

// EntryMetadata returns the entry metadata that follows from m. Its byte slices alias m.
//
// The caller sets the fields that depend on how the entry arrived: the producer name, the
// receive time, the transaction and the marker type. A chunk with inconsistent fields is
// described as an ordinary message.
func EntryMetadata(m *wire.Message) edge.EntryMetadata {
	meta := edge.EntryMetadata{
		SequenceID:        m.SequenceID,
		HighestSequenceID: max(m.SequenceID, m.HighestSequenceID),
		Messages:          max(m.NumMessages, 1),
		Batch:             m.Batch,
		KeyHash:           m.KeyHash(),
		Encrypted:         m.EncryptionKeys > 0,
		PublishTime:       m.PublishTime,
		DeliverAt:         m.DeliverAt,
	}
	if m.HasSchemaVersion {
		meta.Schema = m.SchemaVersion
	}

	consistent := len(m.UUID) <= maxChunkUUID && m.ChunkID >= 0 && m.ChunkID < m.NumChunks
	if m.IsChunk() && consistent {
		meta.Chunk = edge.Chunk{UUID: string(m.UUID), ID: m.ChunkID, Total: m.NumChunks}
	}

	return meta
}
