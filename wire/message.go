package wire

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"wayside/wire/pulsarpb"
)

const (
	magicChecksum   = 0x0e01 // a checksum follows
	magicEntry      = 0x0e02 // broker entry metadata follows; never stored
	magicLength     = 2
	checksumLength  = magicLength + sizeField
	batchedOverhead = sizeField + 2 // minimum framing of a batched message: metadata size and payload_size
)

// Message is the parsed metadata of an entry. Its slices refer to the entry. A field without a Has
// flag has its default value when absent.
type Message struct {
	HasChecksum bool
	// Metadata is the serialized MessageMetadata and Payload the rest of the entry. MetadataAt and
	// PayloadAt are their offsets in the entry.
	Metadata, Payload     []byte
	MetadataAt, PayloadAt int

	ProducerName      []byte
	SequenceID        int64
	HighestSequenceID int64
	HasHighest        bool

	PublishTime  int64 // Unix milliseconds, by the producer's clock
	EventTime    int64 // Unix milliseconds; 0 if unset
	DeliverAt    int64 // Unix milliseconds
	HasDeliverAt bool

	PartitionKey     []byte
	HasPartitionKey  bool
	PartitionKeyB64  bool // the key is base64-encoded binary
	NullPartitionKey bool
	OrderingKey      []byte
	HasOrderingKey   bool
	NullValue        bool // a tombstone

	// Batch is set if num_messages_in_batch is present, even if it is 1.
	Batch            bool
	NumMessages      int32 // 1 when absent; unverified, see CheckBatchCount
	Compression      pulsarpb.CompressionType
	UncompressedSize uint32
	EncryptionKeys   int // number of keys; the payload is encrypted if it is not 0

	Marker    int32 // marker type; markers are never delivered
	HasMarker bool

	// For a chunk: the UUID of the whole message, this chunk's index and the number of chunks.
	UUID           []byte
	ChunkID        int32
	NumChunks      int32
	TotalChunkSize int32 // bytes of the whole message

	TxnLeast, TxnMost uint64
	HasTxn            bool // both transaction fields are present
	SchemaVersion     []byte
	HasSchemaVersion  bool

	// ListItems is the total length of the metadata's lists: properties, replication clusters, and
	// encryption keys with their metadata. See [MaxListItems].
	ListItems int
	// LocalOnly reports that the producer disabled replication: replicate_to names no
	// cluster other than "__local__".
	LocalOnly         bool
	HasReplicateTo    bool
	HasReplicatedFrom bool
}

// MaxListItems is the most properties and other list items that a message may have if it
// is to be decoded. An item takes 6 bytes on the wire and at least 48 in memory.
const MaxListItems = 10_000

// localCluster is the name that clients put into replicate_to to disable replication.
const localCluster = "__local__"

// IsChunk reports whether the entry is one chunk of a larger message.
func (m *Message) IsChunk() bool { return len(m.UUID) > 0 && m.NumChunks > 1 }

// ParseMessage parses the metadata of an entry. It returns ErrChecksum if the entry has a checksum
// that does not match, and ErrMetadata if a client could not parse the metadata or a message nested
// in it. It does not examine the payload or the batch count; see CheckBatchCount.
func ParseMessage(data []byte) (m Message, err error) {
	if HasChecksum(data) && crc32c(data[checksumLength:]) != binary.BigEndian.Uint32(data[magicLength:]) {
		return Message{}, fmt.Errorf("wire: entry of %d bytes: %w", len(data), ErrChecksum)
	}
	if err := m.ParseStored(data); err != nil {
		return Message{}, err
	}
	return m, nil
}

// HasChecksum reports whether an entry begins with a checksum. It does not verify it.
func HasChecksum(data []byte) bool {
	return len(data) >= checksumLength && binary.BigEndian.Uint16(data) == magicChecksum
}

// ParseStored is like ParseMessage but does not verify the checksum. Use it for entries that were
// verified on arrival and are protected by the store's checksum. After an error, m is undefined.
func (m *Message) ParseStored(data []byte) error {
	*m = Message{HasChecksum: HasChecksum(data)}
	at := 0
	if m.HasChecksum {
		at = checksumLength
	}
	if len(data)-at < sizeField {
		return fmt.Errorf("wire: entry of %d bytes: %w", len(data), ErrMetadata)
	}
	size := binary.BigEndian.Uint32(data[at:])
	m.MetadataAt = at + sizeField
	if uint64(size) > uint64(len(data)-m.MetadataAt) {
		return fmt.Errorf("wire: metadata of %d bytes in an entry of %d: %w", size, len(data), ErrMetadata)
	}
	m.PayloadAt = m.MetadataAt + int(size)
	m.Metadata, m.Payload = data[m.MetadataAt:m.PayloadAt:m.PayloadAt], data[m.PayloadAt:]
	return m.scan()
}

// CheckBatchCount returns ErrCount if a batch claims fewer than one message, more than limit, or
// more than fit in its payload at six bytes each. For a compressed payload it relies on the
// declared size, so limit is the only hard bound.
func (m *Message) CheckBatchCount(limit int) error {
	if !m.Batch {
		return nil
	}
	size := uint64(len(m.Payload))
	if m.Compression != pulsarpb.CompressionType_NONE {
		size = uint64(m.UncompressedSize)
	}
	maxCount := min(size/batchedOverhead, uint64(max(limit, 0)))
	if m.NumMessages < 1 || uint64(m.NumMessages) > maxCount {
		return fmt.Errorf("wire: batch claims %d messages, must be 1 to %d: %w", m.NumMessages, maxCount, ErrCount)
	}
	return nil
}

func crc32c(b []byte) uint32 {
	return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
}
