package boltstore

import (
	"bytes"
	"encoding/binary"
	"math"

	"wayside/edge"
)

// The payload of a journal record is a timestamp, followed by changes to topics:
//
//	time(8) { kind(1) topic(uvarint) incarnation(8) length(4) body }...
//
// The kinds of changes, with their bodies:
const (
	changeBlock         = 1 // ledger ID, first entry ID, flags, block
	changeRoll          = 2 // metadata of the closed ledger, ID of the next
	changeCursor        = 3 // subscription, state
	changeDeleteCursor  = 4 // subscription that was deleted
	changeLargeCursor   = 5 // subscription whose state was written to the main file
	changeDropProducers = 6 // names of producers to forget; none means all
	changeTopicHeader   = 7 // topic name, open ledger, mark-delete positions
	changeDeleteTopic   = 8 // nothing: the topic was deleted
)

// Deduplication flags of the entries of a block in the journal. One byte applies to all
// entries, unless it is mixedFlags and is followed by a byte for each.
const (
	flagSequenced = 1 // the entry advances its producer's sequence
	flagGenerated = 2 // the broker generated the producer's name
	mixedFlags    = 0xff
)

// maxHeaderCursors bounds the cursors in a topic header, in bytes.
const maxHeaderCursors = 8 << 10

// change is one change in a journal record. Its methods decode the body.
type change struct {
	kind        byte
	topic       uint64
	incarnation uint64 // the topic's incarnation ID
	offset      int64  // of the body in the record's payload
	body        []byte
}

// appendRecordTime starts the payload of a journal record. now is in Unix milliseconds.
func appendRecordTime(b []byte, now int64) []byte {
	return binary.LittleEndian.AppendUint64(b, uint64(now))
}

// recordTime is the inverse of appendRecordTime.
func recordTime(payload []byte) int64 {
	d := decoder{b: payload}
	return int64(d.uint64())
}

// appendChange appends a change whose body is appended by body.
func appendChange(b []byte, kind byte, topic, incarnation uint64, body func(b []byte) []byte) []byte {
	b = binary.AppendUvarint(append(b, kind), topic)
	b = binary.LittleEndian.AppendUint64(b, incarnation)
	at := len(b)
	b = body(append(b, 0, 0, 0, 0))
	binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	return b
}

// parseChange parses the change that starts at an offset in data.
func parseChange(data []byte, at int) (c change, ok bool) {
	d := decoder{b: data[at+1:]}
	c = change{kind: data[at], topic: d.uvarint(), incarnation: d.uint64()}
	n := d.take(4)
	if d.bad {
		return c, false
	}
	c.offset = int64(len(data) - len(d.b))
	c.body = d.take(int(binary.LittleEndian.Uint32(n) & math.MaxInt32))
	return c, !d.bad
}

// eachChange visits the changes in the payload of a journal record.
func eachChange(payload []byte, visit func(change)) error {
	for at := 8; at != len(payload); {
		if at > len(payload) {
			return edge.ErrCorrupt
		}
		c, ok := parseChange(payload, at)
		if !ok {
			return edge.ErrCorrupt
		}
		visit(c)
		at = int(c.offset) + len(c.body)
	}
	return nil
}

// carveBlocks searches corrupt journal data for changes that may hold a block. Blocks are the only
// bodies with checksums of their own, so they can be trusted wherever they are found.
func carveBlocks(data []byte, visit func(change)) {
	for at, kind := range data {
		if kind != changeBlock {
			continue
		}
		if c, ok := parseChange(data, at); ok {
			visit(c)
		}
	}
}

// appendBlockPrefix appends the part of a journalBlocks body that precedes the block. flags returns
// the flags of each of its n entries.
func appendBlockPrefix(b []byte, first edge.Position, n int, flags func(i int) byte) []byte {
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

// block decodes a journalBlocks. The block is the end of the body. flags has one byte for all entries,
// or one for each.
func (c change) block() (b block, flags []byte, err error) {
	d := decoder{b: c.body}
	first := d.position()
	if flags = d.take(1); !d.bad && flags[0] == mixedFlags {
		flags = d.bytes()
	}
	if d.bad || len(flags) == 0 {
		return block{}, nil, edge.ErrCorrupt
	}
	b, err = openBlock(first.Ledger, first.Entry, mmapValue(d.b))
	return b, flags, err
}

// appendRoll appends the body of a journalRoll.
func appendRoll(b []byte, closed *ledgerMeta, next int64) []byte {
	return binary.AppendVarint(appendBytes(b, closed.encode()), next)
}

// roll decodes a journalRoll.
func (c change) roll() (closed ledgerMeta, next int64, ok bool) {
	d := decoder{b: c.body}
	closed, err := decodeLedgerMeta(d.bytes())
	next = d.varint()
	return closed, next, err == nil && !d.bad
}

// appendCursorChange appends the body of a changeCursor, or of a changeDeleteCursor or changeLargeCursor if state
// is nil. state comes from encodeCursor.
func appendCursorChange(b []byte, name string, state []byte) []byte {
	if b = appendBytes(b, name); state != nil {
		b = appendBytes(b, state)
	}
	return b
}

// cursor decodes what appendCursorChange wrote. The state is a copy.
func (c change) cursor() (name string, state []byte, ok bool) {
	d := decoder{b: c.body}
	if name = string(d.bytes()); c.kind == changeCursor {
		state = bytes.Clone(d.bytes())
	}
	return name, state, !d.bad
}

// appendProducers appends the body of a changeDropProducers.
func appendProducers(b []byte, names []string) []byte {
	for _, name := range names {
		b = appendBytes(b, name)
	}
	return b
}

// producers decodes a changeDropProducers.
func (c change) producers() (names []string) {
	for d := (decoder{b: c.body}); len(d.b) > 0; {
		names = append(names, string(d.bytes()))
	}
	return names
}

// appendTopicHeader appends the body of a changeTopicHeader, with as many marks as maxHeaderCursors allows.
func appendTopicHeader(b []byte, name edge.TopicName, open *ledgerMeta, marks []cursorMark) []byte {
	b = appendLedgerMeta(appendTopicName(b, name), open)
	limit := len(b) + maxHeaderCursors
	for _, m := range marks {
		if len(b) > limit {
			break
		}
		b = appendPosition(appendBytes(b, m.name), m.markDelete)
	}
	return b
}

// topicHeader decodes a changeTopicHeader.
func (c change) topicHeader() (name edge.TopicName, open ledgerMeta, marks []cursorMark, ok bool) {
	d := decoder{b: c.body}
	name, open = d.topicName(), d.ledgerMeta()
	for len(d.b) > 0 {
		marks = append(marks, cursorMark{name: string(d.bytes()), markDelete: d.position()})
	}
	return name, open, marks, !d.bad
}
