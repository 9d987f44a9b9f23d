package record

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"
	"strconv"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// maxRecordGrowth is the most bytes by which a record exceeds the message that it is made from.
const maxRecordGrowth = 24

// Sizes returns how much memory AppendBatch needs for e, in bytes, without decompressing it: the
// most that it appends, and the size of the temporary buffer for a compressed payload. Both are 0
// if the metadata shows that AppendBatch will fail.
func Sizes(e *edge.Entry, limit int) (batch, scratch int) {
	var m wire.Message
	if parseEntry(&m, e) != nil {
		return 0, 0
	}

	payload := len(m.Payload)
	if m.Compression != pulsarpb.CompressionType_NONE {
		if int64(m.UncompressedSize) > int64(max(limit, len(e.Data))) {
			return 0, 0
		}

		payload = int(m.UncompressedSize)
		scratch = int(m.UncompressedSize)
	}

	return HeaderSize + len(m.Metadata) + payload + maxRecordGrowth*int(e.Meta.Messages), scratch
}

// AppendBatch appends e as one uncompressed batch whose base offset is e.Index. Messages that
// compaction has removed leave gaps in the offsets. limit is the most bytes that a payload is
// decompressed to.
//
// It returns dst unchanged and ErrUnreadable for a marker, a chunk, and an entry that is encrypted,
// malformed, empty or above the limit.
func AppendBatch(dst []byte, e *edge.Entry, batches *wire.BatchReader, limit int) ([]byte, error) {
	var m wire.Message
	if err := parseEntry(&m, e); err != nil {
		return dst, err
	}

	it, err := batches.Iterate(&m, max(limit, len(e.Data)))
	if err != nil {
		return dst, fmt.Errorf("%w: %w", ErrUnreadable, err)
	}

	start := len(dst)
	dst = append(dst, make([]byte, HeaderSize)...)
	h := header{first: int64(e.Index), last: int64(e.LastIndex()), baseTimestamp: -1, maxTimestamp: -1}
	for it.Next() {
		s := &it.Message
		if s.CompactedOut {
			continue
		}

		timestamp, properties := timestampOf(s, m.PublishTime)
		if h.count == 0 {
			h.baseTimestamp = timestamp
		}

		h.count = h.count + 1
		h.maxTimestamp = max(h.maxTimestamp, timestamp)
		dst = appendRecord(dst, s, timestamp-h.baseTimestamp, properties)
	}

	if h.count == 0 {
		return dst[:start], fmt.Errorf("%w: compaction has removed all its messages", ErrUnreadable)
	}

	h.put(dst[start:])

	return dst, nil
}

// GapSize is the size in bytes of the batch that AppendGap appends.
const GapSize = HeaderSize + 17

// AppendGap appends a batch that makes a consumer at offset first skip the offsets up to last, or at most
// 2³¹ of them. It looks like a batch whose end has been compacted: its only record is before first, so
// the consumer drops it. kafka-go and KafkaJS never pass a batch without records, and kafka-go would
// deliver a control record at its offset. The record is a commit marker without a transaction, because
// librdkafka takes other responses without new records for too small a fetch size, and fails after ten.
func AppendGap(dst []byte, first, last int64) []byte {
	start := len(dst)
	marker := wire.SingleMessage{HasKey: true, Key: []byte{0, 0, 0, 1}, Payload: make([]byte, 6)}
	dst = appendRecord(append(dst, make([]byte, HeaderSize)...), &marker, 0, nil)
	binary.BigEndian.PutUint16(dst[start+attributesAt:], controlFlag)
	header{first: first - 1, last: last, baseTimestamp: -1, maxTimestamp: -1, count: 1}.put(dst[start:])

	return dst
}

func parseEntry(m *wire.Message, e *edge.Entry) error {
	switch err := m.ParseStored(e.Data); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnreadable, err)
	case e.Meta.Marker != 0:
		return fmt.Errorf("%w: it is a marker", ErrUnreadable)
	case m.IsChunk():
		return fmt.Errorf("%w: it is a chunk", ErrUnreadable)
	case m.EncryptionKeys > 0:
		return fmt.Errorf("%w: it is encrypted", ErrUnreadable)
	case m.NumMessages != e.Meta.Messages:
		return fmt.Errorf("%w: it has %d messages and %d indexes", ErrUnreadable, m.NumMessages, e.Meta.Messages)
	}

	return nil
}

// header holds the fields of a fetched batch that vary.
type header struct {
	first, last                 int64 // offsets
	baseTimestamp, maxTimestamp int64
	count                       int
}

// put writes h at the start of batch, whose records are complete. The batch has no leader epoch and
// no producer.
func (h header) put(batch []byte) {
	be := binary.BigEndian
	be.PutUint64(batch[baseOffsetAt:], uint64(h.first))
	be.PutUint32(batch[lengthAt:], uint32(len(batch)-leaderEpochAt))
	be.PutUint32(batch[leaderEpochAt:], math.MaxUint32)
	batch[magicAt] = magic
	be.PutUint32(batch[lastOffsetDeltaAt:], uint32(min(h.last-h.first, math.MaxInt32)))
	be.PutUint64(batch[baseTimestampAt:], uint64(h.baseTimestamp))
	be.PutUint64(batch[maxTimestampAt:], uint64(h.maxTimestamp))
	be.PutUint64(batch[producerIDAt:], math.MaxUint64)
	be.PutUint16(batch[producerEpochAt:], math.MaxUint16)
	be.PutUint32(batch[baseSequenceAt:], math.MaxUint32)
	be.PutUint32(batch[countAt:], uint32(h.count))
	be.PutUint32(batch[crcAt:], checksum(batch))
}

// timestampOf returns the timestamp of a message, and the properties that become headers. The Java
// client fails on a timestamp below -1, so an invalid event or publish time is not used.
func timestampOf(s *wire.SingleMessage, publishTime int64) (int64, []wire.Property) {
	if s.EventTime > 0 {
		return s.EventTime, s.Properties
	}

	if len(s.Properties) > 0 && string(s.Properties[0].Key) == timestampProperty {
		if t, err := strconv.ParseInt(string(s.Properties[0].Value), 10, 64); err == nil && t <= 0 {
			return t, s.Properties[1:]
		}
	}

	return max(publishTime, -1), s.Properties
}

func appendRecord(dst []byte, s *wire.SingleMessage, timestampDelta int64, properties []wire.Property) []byte {
	start := len(dst)
	dst = append(dst, 0, 0) // the length and the attributes
	dst = binary.AppendVarint(dst, timestampDelta)
	dst = binary.AppendVarint(dst, int64(s.Index))
	switch {
	case !s.HasKey || s.NullKey:
		dst = appendNull(dst)
	case s.KeyB64:
		dst = appendBytes(dst, decodeKey(s.Key))
	default:
		dst = appendBytes(dst, s.Key)
	}

	if s.NullValue {
		dst = appendNull(dst)
	} else {
		dst = appendBytes(dst, s.Payload)
	}

	dst = binary.AppendVarint(dst, int64(len(properties)))
	for _, p := range properties {
		dst = appendHeader(dst, p)
	}

	// Move the record if its length needs more than one byte.
	var buf [binary.MaxVarintLen64]byte
	end := len(dst)
	length := binary.AppendVarint(buf[:0], int64(end-start-1))
	if len(length) > 1 {
		dst = append(dst, length[1:]...)
		copy(dst[start+len(length):], dst[start+1:end])
	}

	copy(dst[start:], length)

	return dst
}

// decodeKey decodes base64 with or without padding. It returns an invalid key as it is.
func decodeKey(key []byte) []byte {
	decoded, err := base64.RawStdEncoding.AppendDecode(nil, bytes.TrimRight(key, "="))
	if err != nil {
		return key
	}

	return decoded
}

// appendHeader is the inverse of newProperty.
func appendHeader(dst []byte, p wire.Property) []byte {
	if name, ok := bytes.CutSuffix(p.Key, []byte(nullSuffix)); ok && len(p.Value) == 0 {
		return appendNull(appendBytes(dst, name))
	}

	if name, ok := bytes.CutSuffix(p.Key, []byte(base64Suffix)); ok {
		if value, err := base64.StdEncoding.AppendDecode(nil, p.Value); err == nil {
			return appendBytes(appendBytes(dst, name), value)
		}
	}

	return appendBytes(appendBytes(dst, p.Key), p.Value)
}

func appendBytes(dst, b []byte) []byte {
	return append(binary.AppendVarint(dst, int64(len(b))), b...)
}

func appendNull(dst []byte) []byte { return binary.AppendVarint(dst, -1) }
