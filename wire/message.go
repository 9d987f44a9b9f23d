package wire

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"google.golang.org/protobuf/encoding/protowire"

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
	// Metadata is the serialized MessageMetadata and Payload the rest of the entry.
	Metadata, Payload []byte

	ProducerName      []byte
	SequenceID        int64
	HighestSequenceID int64

	PublishTime int64 // Unix milliseconds, by the producer's clock
	EventTime   int64 // Unix milliseconds; 0 if unset
	DeliverAt   int64 // Unix milliseconds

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

// LocalCluster is the name that clients put into replicate_to to disable replication.
const LocalCluster = "__local__"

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
	if m.HasChecksum {
		data = data[checksumLength:]
	}

	var ok bool
	if m.Metadata, m.Payload, ok = cutSized(data); !ok {
		return fmt.Errorf("wire: truncated entry of %d bytes: %w", len(data), ErrMetadata)
	}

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

// scan parses MessageMetadata. Consumers must be able to parse every stored entry, so required
// fields are checked at every depth.
func (m *Message) scan() error {
	m.NumMessages = 1
	var has uint64
	f := scanner{rest: m.Metadata}
	for f.next() {
		good := true
		switch f.typ {
		case protowire.VarintType:
			m.setNumber(&f)
		case protowire.BytesType:
			good = m.setBytes(&f)
		default:
			continue
		}

		if !good {
			return fmt.Errorf("wire: %w: field %d", ErrMetadata, f.num)
		}

		if f.num < 64 {
			has |= present(&f)
		}
	}

	if f.bad {
		return fmt.Errorf("wire: %w: invalid protobuf", ErrMetadata)
	}

	m.setPresence(has)
	const required = 1<<1 | 1<<2 | 1<<3
	if has&required != required {
		return fmt.Errorf("wire: %w: producer_name, sequence_id or publish_time missing", ErrMetadata)
	}

	return nil
}

// present returns the presence bit of a field numbered below 64, or 0 if it has the wrong wire
// type.
func present(f *scanner) uint64 {
	const byteFields = 1<<1 | 1<<4 | 1<<5 | 1<<6 | 1<<7 | 1<<13 | 1<<14 | 1<<15 | 1<<16 | 1<<18 | 1<<26
	bit := uint64(1) << f.num
	if (bit&byteFields != 0) == (f.typ == protowire.BytesType) {
		return bit
	}

	return 0
}

func (m *Message) setPresence(has uint64) {
	m.HasReplicatedFrom = has&(1<<5) != 0
	m.HasPartitionKey = has&(1<<6) != 0
	m.Batch = has&(1<<11) != 0
	m.HasSchemaVersion = has&(1<<16) != 0
	m.HasOrderingKey = has&(1<<18) != 0
	m.HasMarker = has&(1<<20) != 0
	m.HasTxn = has&(1<<22) != 0 && has&(1<<23) != 0
}

func (m *Message) setNumber(f *scanner) {
	switch f.num {
	case 2:
		m.SequenceID = int64(f.v)
	case 3:
		m.PublishTime = int64(f.v)
	case 8:
		m.Compression = pulsarpb.CompressionType(int32(f.v))
	case 9:
		m.UncompressedSize = uint32(f.v)
	case 11:
		m.NumMessages = int32(f.v)
	case 12:
		m.EventTime = int64(f.v)
	case 17:
		m.PartitionKeyB64 = f.v != 0
	case 19:
		m.DeliverAt = int64(f.v)
	case 20:
		m.Marker = int32(f.v)
	case 22:
		m.TxnLeast = f.v
	case 23:
		m.TxnMost = f.v
	case 24:
		m.HighestSequenceID = int64(f.v)
	case 25:
		m.NullValue = f.v != 0
	case 27:
		m.NumChunks = int32(f.v)
	case 28:
		m.TotalChunkSize = int32(f.v)
	case 29:
		m.ChunkID = int32(f.v)
	case 30:
		m.NullPartitionKey = f.v != 0
	}
}

// setBytes returns false if a list element is malformed.
func (m *Message) setBytes(f *scanner) bool {
	switch f.num {
	case 1:
		m.ProducerName = f.b
	case 4:
		_, ok := parseProperty(f.b)
		m.ListItems++
		return ok
	case 6:
		m.PartitionKey = f.b
	case 7:
		m.ListItems++
		m.LocalOnly = string(f.b) == LocalCluster && (m.LocalOnly || !m.HasReplicateTo)
		m.HasReplicateTo = true
	case 13:
		m.ListItems++
		m.EncryptionKeys++
		return m.scanEncryptionKey(f.b)
	case 16:
		m.SchemaVersion = f.b
	case 18:
		m.OrderingKey = f.b
	case 26:
		m.UUID = f.b
	}

	return true
}

// ReplicateTo returns the clusters that the producer restricted replication to, or nil.
// The caller should check ListItems first.
func (m *Message) ReplicateTo() (clusters []string) {
	if !m.HasReplicateTo {
		return nil
	}

	f := scanner{rest: m.Metadata}
	for f.next() {
		if f.bytes(7) {
			clusters = append(clusters, string(f.b))
		}
	}

	return clusters
}

// Property is a key-value pair that a producer attached to a message.
type Property struct {
	Key, Value []byte
}

// parseProperty parses a KeyValue. Both fields are required.
func parseProperty(b []byte) (p Property, ok bool) {
	var key, value bool
	f := scanner{rest: b}
	for f.next() {
		switch {
		case f.bytes(1):
			p.Key = f.b
			key = true
		case f.bytes(2):
			p.Value = f.b
			value = true
		}
	}

	return p, key && value && !f.bad
}

// scanEncryptionKey validates an EncryptionKeys message. It begins like a KeyValue.
func (m *Message) scanEncryptionKey(b []byte) bool {
	_, ok := parseProperty(b)
	f := scanner{rest: b}
	for ok && f.next() {
		if f.bytes(3) {
			m.ListItems++
			_, ok = parseProperty(f.b)
		}
	}

	return ok
}

// SplitBrokerEntry splits the payload of a MESSAGE into the serialized BrokerEntryMetadata
// (PIP-70), or nil if there is none, and the entry. Brokers prepend it on delivery for clients that
// request it (protocol version 18). The entry's checksum does not cover it.
func SplitBrokerEntry(b []byte) (meta, entry []byte, err error) {
	if len(b) < magicLength || binary.BigEndian.Uint16(b) != magicEntry {
		return nil, b, nil
	}

	meta, entry, ok := cutSized(b[magicLength:])
	if !ok {
		return nil, nil, fmt.Errorf("wire: truncated broker entry metadata: %w", ErrMetadata)
	}

	return meta, entry, nil
}

// cutSized splits off a field that is preceded by its size. ok is false if b is too short.
func cutSized(b []byte) (field, rest []byte, ok bool) {
	if len(b) < sizeField || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-sizeField) {
		return nil, nil, false
	}

	end := sizeField + int(binary.BigEndian.Uint32(b))

	return b[sizeField:end:end], b[end:], true
}
