package wire

import (
	"encoding/binary"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

// Build returns an entry with a checksum. It does not transform the payload, so meta must describe
// its compression, encryption and batching.
func Build(meta *pulsarpb.MessageMetadata, payload []byte) ([]byte, error) {
	const head = checksumLength + sizeField
	size := proto.Size(meta)
	if uint64(size) > math.MaxUint32 {
		return nil, fmt.Errorf("wire: metadata of %d bytes: %w", size, ErrTooLarge)
	}

	out := make([]byte, head, head+size+len(payload))
	binary.BigEndian.PutUint16(out, magicChecksum)
	binary.BigEndian.PutUint32(out[checksumLength:], uint32(size))
	out, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(out, meta)
	if err != nil {
		return nil, fmt.Errorf("wire: %w: %w", ErrMetadata, err)
	}

	out = append(out, payload...)
	UpdateChecksum(out)

	return out, nil
}

// EntryHeader is the metadata of a single message with a key and properties.
type EntryHeader struct {
	Producer    string
	SequenceID  int64
	PublishTime int64 // Unix ms
	Key         string
	Properties  []TextProperty
}

// TextProperty is a Property that holds strings.
type TextProperty struct{ Key, Value string }

// AppendTo appends to an empty dst what [Build] puts before the payload, without allocating otherwise. The caller must
// append the payload, and call [UpdateChecksum].
func (h *EntryHeader) AppendTo(dst []byte) []byte {
	const head = checksumLength + sizeField
	dst = append(binary.BigEndian.AppendUint16(dst, magicChecksum), make([]byte, head-magicLength)...)

	// The numbers are those of the fields of MessageMetadata in PulsarApi.proto.
	dst = appendText(dst, 1, h.Producer)
	dst = appendNumber(dst, 2, uint64(h.SequenceID))
	dst = appendNumber(dst, 3, uint64(h.PublishTime))
	for _, p := range h.Properties {
		dst = appendProperty(dst, 4, p.Key, p.Value)
	}

	dst = appendText(dst, 6, h.Key)
	binary.BigEndian.PutUint32(dst[checksumLength:], uint32(len(dst)-head))

	return dst
}

// appendProperty appends a field of the type KeyValue.
func appendProperty[T string | []byte](dst []byte, field protowire.Number, key, value T) []byte {
	size := 2 + protowire.SizeBytes(len(key)) + protowire.SizeBytes(len(value))
	dst = protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.BytesType), uint64(size))
	return appendText(appendText(dst, 1, key), 2, value)
}

func appendText[T string | []byte](dst []byte, field protowire.Number, text T) []byte {
	dst = protowire.AppendTag(dst, field, protowire.BytesType)
	return append(protowire.AppendVarint(dst, uint64(len(text))), text...)
}

func appendNumber(dst []byte, field protowire.Number, value uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), value)
}

// UpdateChecksum recomputes the checksum of an entry from Build, after the caller has appended to
// its payload. That avoids copying a payload that arrives after its metadata.
func UpdateChecksum(entry []byte) {
	binary.BigEndian.PutUint32(entry[magicLength:], crc32c(entry[checksumLength:]))
}

// AppendSingle appends one message to the payload of a batch and sets meta.PayloadSize. The caller
// must set num_messages_in_batch in the entry's metadata.
func AppendSingle(dst []byte, meta *pulsarpb.SingleMessageMetadata, payload []byte) ([]byte, error) {
	if len(payload) > math.MaxInt32 {
		return dst, fmt.Errorf("wire: message of %d bytes in a batch: %w", len(payload), ErrTooLarge)
	}

	meta.PayloadSize = proto.Int32(int32(len(payload)))
	out, err := proto.Marshal(meta)
	if err != nil {
		return dst, fmt.Errorf("wire: %w: %w", ErrMetadata, err)
	}

	dst = binary.BigEndian.AppendUint32(dst, uint32(len(out)))

	return append(append(dst, out...), payload...), nil
}

// AppendTo appends s to the payload of a batch, without allocating otherwise. It omits Index and CompactedOut.
func (s *SingleMessage) AppendTo(dst []byte) []byte {
	// The numbers are those of the fields of SingleMessageMetadata in PulsarApi.proto.
	addNumber := func(field protowire.Number, value uint64, present bool) {
		if present {
			dst = appendNumber(dst, field, value)
		}
	}
	dst = append(dst, 0, 0, 0, 0)
	start := len(dst)

	for _, p := range s.Properties {
		dst = appendProperty(dst, 1, p.Key, p.Value)
	}

	if s.HasKey {
		dst = appendText(dst, 2, s.Key)
	}

	addNumber(3, uint64(len(s.Payload)), true)
	addNumber(5, uint64(s.EventTime), s.EventTime != 0)
	addNumber(6, 1, s.KeyB64)
	if s.HasOrderingKey {
		dst = appendText(dst, 7, s.OrderingKey)
	}

	addNumber(8, uint64(s.SequenceID), true)
	addNumber(9, 1, s.NullValue)
	addNumber(10, 1, s.NullKey)
	addNumber(fieldSkipped, s.Skipped, s.Skipped != 0)
	if len(s.Origin) > 0 {
		dst = appendText(dst, fieldOrigin, s.Origin)
	}

	binary.BigEndian.PutUint32(dst[start-4:], uint32(len(dst)-start))

	return append(dst, s.Payload...)
}
