package wire

import (
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/wire/pulsarpb"
)

// MessageKey is the part of a message that compaction needs.
type MessageKey struct {
	Index     int    // in the batch; 0 if not batched
	Key       []byte // as in the metadata; refers to the entry or a decompression buffer
	HasKey    bool   // the message has a key
	Tombstone bool   // the payload is empty or null, which deletes the key
}

// Keys calls visit for each message of an entry that compaction has not removed. An encrypted batch
// yields ErrEncrypted, but an encrypted single message is visited. The other errors are those of
// [BatchReader.Unpack].
func (u *BatchReader) Keys(data []byte, limit int, visit func(MessageKey)) error {
	m, err := ParseMessage(data)
	if err != nil {
		return err
	}
	if !m.Batch {
		visit(MessageKey{Key: m.PartitionKey, HasKey: m.HasPartitionKey, Tombstone: m.isTombstone()})
		return nil
	}
	return u.UnpackParsed(&m, limit, func(s SingleMessage) error {
		if !s.CompactedOut {
			visit(MessageKey{Index: s.Index, Key: s.Key, HasKey: s.HasKey, Tombstone: s.NullValue || len(s.Payload) == 0})
		}
		return nil
	})
}

// isTombstone reports whether a non-batched message is empty. If it is compressed or encrypted,
// only its uncompressed size shows that.
func (m *Message) isTombstone() bool {
	if m.NullValue || len(m.Payload) == 0 {
		return true
	}
	var f field
	for all := fields(m.Metadata); ; {
		if ok, _ := all.next(&f); !ok {
			return false
		}
		if f.varint(fieldUncompressedSize) {
			return f.v == 0
		}
	}
}

// fieldUncompressedSize is uncompressed_size of MessageMetadata.
const fieldUncompressedSize = 9

// FilterBatch returns a copy of a batch with only the messages for which keep returns true. As in
// Pulsar, the others become empty placeholders marked compacted_out, so that batch indexes stay
// valid. The compression type and all metadata except the uncompressed size are preserved,
// including unknown fields.
func (u *BatchReader) FilterBatch(data []byte, limit int, keep func(index int) bool) ([]byte, error) {
	m, err := ParseMessage(data)
	if err != nil {
		return nil, err
	}
	if !m.Batch || m.EncryptionKeys > 0 {
		return nil, fmt.Errorf("wire: can filter only unencrypted batches: %w", ErrEncrypted)
	}
	payload, err := u.decompress(&m, limit)
	if err != nil {
		return nil, err
	}
	if err := m.checkBatch(payload); err != nil {
		return nil, err
	}
	plain, err := m.filter(payload, keep)
	if err != nil {
		return nil, err
	}
	packed, err := compress(m.Compression, plain)
	if err != nil {
		return nil, err
	}
	return assemble(m.metadataWithSize(len(plain)), packed), nil
}

func (m *Message) filter(payload []byte, keep func(int) bool) ([]byte, error) {
	// A decompressed payload is private, so it is rewritten in place as long as the output does not
	// overtake the input.
	out, inPlace, size := payload[:0], m.Compression != pulsarpb.CompressionType_NONE, len(payload)
	if !inPlace {
		out = make([]byte, 0, size+len(compactedOut))
	}
	var s SingleMessage
	for i := range int(m.NumMessages) {
		s.Index = i
		rest, err := cutSingle(payload, &s)
		if err != nil {
			return nil, err
		}
		if keep(i) && !s.CompactedOut {
			out = append(out, payload[:len(payload)-len(rest)]...)
		} else {
			if inPlace && len(out)+len(compactedOut) > size-len(rest) {
				out, inPlace = slices.Clone(out), false
			}
			out = append(out, compactedOut...)
		}
		payload = rest
	}
	return out, nil
}

// compactedOut is the placeholder for a removed message: the metadata size, then payload_size=0 and
// compacted_out=true.
const compactedOut = "\x00\x00\x00\x04\x18\x00\x20\x01"

// metadataWithSize returns the metadata with a new uncompressed size. The field is added only if it
// was present or the entry is compressed.
func (m *Message) metadataWithSize(size int) []byte {
	out := make([]byte, 0, len(m.Metadata)+binary.MaxVarintLen32)
	had := m.Compression != pulsarpb.CompressionType_NONE
	var f field
	for all := fields(m.Metadata); ; {
		before := all
		if ok, _ := all.next(&f); !ok {
			break
		}
		if f.num == fieldUncompressedSize {
			had = true
			continue
		}
		out = append(out, before[:len(before)-len(all)]...)
	}
	if had {
		out = protowire.AppendTag(out, fieldUncompressedSize, protowire.VarintType)
		out = protowire.AppendVarint(out, uint64(size))
	}
	return out
}

// assemble returns an entry with a checksum for the given serialized metadata and payload.
func assemble(metadata, payload []byte) []byte {
	out := make([]byte, 0, checksumLength+sizeField+len(metadata)+len(payload))
	out = binary.BigEndian.AppendUint16(out, magicChecksum)
	out = binary.BigEndian.AppendUint32(out, 0)
	out = binary.BigEndian.AppendUint32(out, uint32(len(metadata)))
	out = append(append(out, metadata...), payload...)
	binary.BigEndian.PutUint32(out[magicLength:], crc32c(out[checksumLength:]))
	return out
}
