package format

import (
	"bytes"
	"encoding/binary"
	"math"

	"wayside/edge"
	"wayside/edge/varint"
)

// The payload of a journal record is a timestamp, followed by changes to topics:
//
//	time(8) { kind(1) topic(uvarint) incarnation(8) length(4) body }...
//
// The kinds of changes, with their bodies:
const (
	ChangeBlock         = 1 // ledger ID, first entry ID, flags, block; see Compressor
	ChangeRoll          = 2 // metadata of the closed ledger, ID of the next
	ChangeCursor        = 3 // subscription, state
	ChangeDeleteCursor  = 4 // subscription that was deleted
	ChangeLargeCursor   = 5 // subscription whose state was written to the main file
	ChangeDropProducers = 6 // names of producers to forget; none means all
	ChangeTopicHeader   = 7 // topic name, open ledger, mark-delete positions
	ChangeDeleteTopic   = 8 // empty
)

// Deduplication flags of the entries of a block in the journal. One byte applies to all
// entries, unless it is mixedFlags and is followed by a byte for each.
const (
	FlagSequenced = 1 // the entry advances its producer's sequence
	FlagGenerated = 2 // the broker generated the producer's name
	mixedFlags    = 0xff
)

// maxHeaderCursors bounds the cursors in a topic header, in bytes.
const maxHeaderCursors = 8 << 10

// Change is one change in a journal record. Its methods decode the body.
type Change struct {
	Kind        byte
	Topic       uint64
	Incarnation uint64 // the topic's incarnation ID
	Offset      int64  // the offset of the body in the record's payload
	Body        []byte
}

// AppendRecordTime starts the payload of a journal record. now is in Unix milliseconds.
func AppendRecordTime(b []byte, now int64) []byte {
	return binary.LittleEndian.AppendUint64(b, uint64(now))
}

// RecordTime is the inverse of AppendRecordTime.
func RecordTime(payload []byte) int64 {
	d := newDecoder(payload)
	return int64(d.Fixed64())
}

// AppendChange appends a change whose body is appended by body.
func AppendChange(b []byte, kind byte, topic, incarnation uint64, body func(b []byte) []byte) []byte {
	b = binary.AppendUvarint(append(b, kind), topic)
	b = binary.LittleEndian.AppendUint64(b, incarnation)
	at := len(b)
	b = body(append(b, 0, 0, 0, 0))
	binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))

	return b
}

// parseChange parses the change that starts at an offset in data.
func parseChange(data []byte, at int) (c Change, ok bool) {
	d := newDecoder(data[at+1:])
	c = Change{Kind: data[at], Topic: d.Uint(), Incarnation: d.Fixed64()}
	n := d.Take(4)
	if d.Failed() {
		return c, false
	}

	c.Offset = int64(len(data) - len(d.Rest))
	c.Body = d.Take(int(binary.LittleEndian.Uint32(n) & math.MaxInt32))

	return c, !d.Failed()
}

// EachChange visits the changes in the payload of a journal record.
func EachChange(payload []byte, visit func(Change)) error {
	for at := 8; at != len(payload); {
		if at > len(payload) {
			return edge.ErrCorrupt
		}

		c, ok := parseChange(payload, at)
		if !ok {
			return edge.ErrCorrupt
		}

		visit(c)
		at = int(c.Offset) + len(c.Body)
	}

	return nil
}

// AppendBlockPrefix appends the part of a ChangeBlock body that precedes the block. flags returns
// the flags of each of its n entries.
func AppendBlockPrefix(b []byte, first edge.Position, n int, flags func(i int) byte) []byte {
	b = appendPosition(b, first)
	for i := 1; i < n; i++ {
		if flags(i) != flags(0) {
			b = binary.AppendUvarint(append(b, mixedFlags), uint64(n))
			for j := range n {
				b = append(b, flags(j))
			}

			return b
		}
	}

	return append(b, flags(0))
}

// Block decodes a ChangeBlock. The block is the last stored bytes of the body. flags has one byte for all
// entries, or one for each.
func (c Change) Block(compressor *Compressor) (b Block, stored int, flags []byte, err error) {
	d := newDecoder(c.Body)
	first := d.position()
	flags = d.Take(1)
	if !d.Failed() && flags[0] == mixedFlags {
		flags = d.bytes()
	}

	if d.Failed() || len(flags) == 0 {
		return Block{}, 0, nil, edge.ErrCorrupt
	}

	b, err = OpenBlock(first.Ledger, first.Entry, compressor.Value(d.Rest))

	return b, len(d.Rest), flags, err
}

// AppendRoll appends the body of a ChangeRoll.
func AppendRoll(b []byte, closed *LedgerMeta, next int64) []byte {
	return binary.AppendVarint(varint.AppendBytes(b, closed.encode()), next)
}

// Roll decodes a ChangeRoll.
func (c Change) Roll() (closed LedgerMeta, next int64, ok bool) {
	d := newDecoder(c.Body)
	closed, err := decodeLedgerMeta(d.bytes())
	next = d.Int()
	return closed, next, err == nil && !d.Failed()
}

// AppendCursorChange appends the body of a ChangeCursor, or of a ChangeDeleteCursor or
// ChangeLargeCursor if state is nil. state comes from EncodeCursor.
func AppendCursorChange(b []byte, name string, state []byte) []byte {
	b = varint.AppendBytes(b, name)
	if state != nil {
		b = varint.AppendBytes(b, state)
	}

	return b
}

// Cursor is the inverse of AppendCursorChange. The state is a copy.
func (c Change) Cursor() (name string, state []byte, ok bool) {
	d := newDecoder(c.Body)
	name = string(d.bytes())
	if c.Kind == ChangeCursor {
		state = bytes.Clone(d.bytes())
	}

	return name, state, !d.Failed()
}

// AppendProducers appends the body of a ChangeDropProducers.
func AppendProducers(b []byte, names []string) []byte {
	for _, name := range names {
		b = varint.AppendBytes(b, name)
	}

	return b
}

// Producers decodes a ChangeDropProducers.
func (c Change) Producers() (names []string) {
	for d := newDecoder(c.Body); len(d.Rest) > 0; {
		names = append(names, string(d.bytes()))
	}

	return names
}

// AppendTopicHeader appends the body of a ChangeTopicHeader, with as many marks as maxHeaderCursors
// allows.
func AppendTopicHeader(b []byte, name edge.TopicName, open *LedgerMeta, marks []CursorMark) []byte {
	b = appendLedgerMeta(appendTopicName(b, name), open)
	limit := len(b) + maxHeaderCursors
	for _, m := range marks {
		if len(b) > limit {
			break
		}

		b = appendPosition(varint.AppendBytes(b, m.Name), m.MarkDelete)
	}

	return b
}

// TopicHeader decodes a ChangeTopicHeader.
func (c Change) TopicHeader() (name edge.TopicName, open LedgerMeta, marks []CursorMark, ok bool) {
	d := newDecoder(c.Body)
	name = d.topicName()
	open = d.ledgerMeta()
	for len(d.Rest) > 0 {
		marks = append(marks, CursorMark{Name: string(d.bytes()), MarkDelete: d.position()})
	}

	return name, open, marks, !d.Failed()
}
