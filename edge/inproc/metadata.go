package inproc

import (
	"wayside/edge"
	"wayside/wire"
)

// maxChunkUUID is the longest UUID, in bytes, for which an entry is treated as a chunk.
const maxChunkUUID = 1 << 10

// EntryMetadata returns the entry metadata that follows from m. Its byte slices alias m.
//
// The caller sets the fields that depend on how the entry arrived: the producer name, the
// receive time, the transaction and the marker type. A chunk with inconsistent fields is
// described as an ordinary message.
func EntryMetadata(m *wire.Message) edge.EntryMetadata {
	meta := edge.EntryMetadata{
		SequenceID:        m.SequenceID,
		HighestSequenceID: m.SequenceID,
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
	if m.IsChunk() && len(m.UUID) <= maxChunkUUID && m.ChunkID >= 0 && m.ChunkID < m.NumChunks {
		meta.Chunk = edge.Chunk{UUID: string(m.UUID), ID: m.ChunkID, Total: m.NumChunks}
	}
	return meta
}
