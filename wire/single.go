package wire

import (
	"encoding/binary"
	"fmt"
)

// SingleMessage is one message of an entry, batched or not. Its slices refer to the entry or to a
// decompression buffer that is never reused. The Properties slice itself is valid only until the
// next message is read.
type SingleMessage struct {
	Index      int // in the batch, from 0
	Payload    []byte
	Properties []Property
	SequenceID int64 // the entry's sequence ID plus Index, if the message has none
	EventTime  int64 // Unix milliseconds; 0 if unset

	Key            []byte
	HasKey         bool
	KeyB64         bool // the key is base64-encoded binary
	NullKey        bool
	OrderingKey    []byte
	HasOrderingKey bool
	NullValue      bool // a tombstone
	CompactedOut   bool // removed by compaction

	payloadSize     int32
	hasPayloadSize  bool
	hasOwnSequence  bool
	malformedNested bool
}

// cutSingle parses the first message of a batch payload into s, reusing s.Properties, and returns
// the rest of b.
func cutSingle(b []byte, s *SingleMessage) (rest []byte, err error) {
	if len(b) < sizeField {
		return nil, fmt.Errorf("wire: truncated batch: %w", ErrCount)
	}
	size := binary.BigEndian.Uint32(b)
	b = b[sizeField:]
	if uint64(size) > uint64(len(b)) {
		return nil, fmt.Errorf("wire: batched metadata of %d bytes, %d left: %w", size, len(b), ErrMetadata)
	}
	*s = SingleMessage{Index: s.Index, Properties: s.Properties[:0]}
	if err := s.scan(b[:size]); err != nil {
		return nil, err
	}
	b = b[size:]
	if s.payloadSize < 0 || int64(s.payloadSize) > int64(len(b)) {
		return nil, fmt.Errorf("wire: batched payload of %d bytes, %d left: %w", s.payloadSize, len(b), ErrMetadata)
	}
	s.Payload = b[:s.payloadSize:s.payloadSize]
	return b[s.payloadSize:], nil
}

// scan parses SingleMessageMetadata. payload_size is required.
func (s *SingleMessage) scan(b []byte) error {
	var f field
	for all := fields(b); ; {
		ok, bad := all.next(&f)
		if bad {
			return fmt.Errorf("wire: batched message: %w", ErrMetadata)
		}
		if !ok {
			break
		}
		if s.set(&f); len(s.Properties) > MaxListItems {
			return errListItems
		}
	}
	if !s.hasPayloadSize || s.malformedNested {
		return fmt.Errorf("wire: batched message: %w", ErrMetadata)
	}
	return nil
}

func (s *SingleMessage) set(f *field) {
	switch {
	case f.bytes(1):
		p, ok := parseProperty(f.b)
		s.malformedNested = s.malformedNested || !ok
		s.Properties = append(s.Properties, p)
	case f.bytes(2):
		s.Key, s.HasKey = f.b, true
	case f.varint(3):
		s.payloadSize, s.hasPayloadSize = int32(f.v), true
	case f.varint(4):
		s.CompactedOut = f.v != 0
	case f.varint(5):
		s.EventTime = int64(f.v)
	case f.varint(6):
		s.KeyB64 = f.v != 0
	case f.bytes(7):
		s.OrderingKey, s.HasOrderingKey = f.b, true
	case f.varint(8):
		s.SequenceID, s.hasOwnSequence = int64(f.v), true
	case f.varint(9):
		s.NullValue = f.v != 0
	case f.varint(10):
		s.NullKey = f.v != 0
	}
}

var errListItems = fmt.Errorf("wire: more than %d properties: %w", MaxListItems, ErrTooLarge)

// AsSingle returns the entry as one message with the fields of its metadata and the payload as
// stored, which may be compressed, encrypted or a batch. It returns ErrTooLarge if the metadata has
// more than MaxListItems list items.
func (m *Message) AsSingle() (SingleMessage, error) {
	if m.ListItems > MaxListItems {
		return SingleMessage{}, errListItems
	}
	s := SingleMessage{
		Payload:    m.Payload,
		SequenceID: m.SequenceID, EventTime: m.EventTime,
		Key: m.PartitionKey, HasKey: m.HasPartitionKey, KeyB64: m.PartitionKeyB64, NullKey: m.NullPartitionKey,
		OrderingKey: m.OrderingKey, HasOrderingKey: m.HasOrderingKey,
		NullValue: m.NullValue,
	}
	if m.ListItems == 0 {
		return s, nil
	}
	var f field
	for all := fields(m.Metadata); ; {
		if ok, _ := all.next(&f); !ok {
			return s, nil
		}
		if f.bytes(4) {
			p, _ := parseProperty(f.b)
			s.Properties = append(s.Properties, p)
		}
	}
}
