package boltstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"wayside/edge"
	"wayside/edge/memory"
)

// A chunk is the entries that one commit brought to a topic, as one value:
//
//	version(1) 0(3) count(4) index(8) messages(8) newest(8) length(4) marks(4 each) crc(4) frames
//
// index is the ordinal of its first message, newest the latest publish time, length
// that of the frames. A mark
// for every 16th entry but the first holds the offset of its frame, so that an entry
// is found without a walk through all before it and a damaged length loses at most 15
// others. A frame is
//
//	length(4) crc(4) ordinal(uvarint) factsLength(uvarint) facts data
//
// where length counts what follows the crc and ordinal is the entry's index, counted
// from the chunk's. Both checksums cover the ledger and the
// entry's id too, so that a chunk in a wrong place is seen. All numbers are little endian.
const (
	chunkVersion = 1
	chunkFixed   = 36
	chunkMark    = 4
	chunkStride  = 16
	frameHeader  = 8

	// maxChunkEntries keeps a chunk's marks small.
	maxChunkEntries = 1 << 16
)

// appendChunk appends the value of a chunk of n entries that starts at p with index.
func appendChunk(b []byte, p edge.Position, index uint64, n int, entry func(int) (*edge.EntryMetadata, []byte)) []byte {
	start := len(b)
	marks := start + chunkFixed
	frames := marks + (n-1)/chunkStride*chunkMark + 4
	b = append(b, make([]byte, frames-start)...)
	messages, newest := uint64(0), int64(math.MinInt64)
	for i := range n {
		if i > 0 && i%chunkStride == 0 {
			binary.LittleEndian.PutUint32(b[marks+(i/chunkStride-1)*chunkMark:], uint32(len(b)-frames))
		}
		f, data := entry(i)
		b = appendFrame(b, edge.Position{Ledger: p.Ledger, Entry: p.Entry + int64(i)}, messages, f, data)
		messages += uint64(max(f.Messages, 1))
		newest = max(newest, f.PublishTime)
	}
	head := b[start:]
	head[0] = chunkVersion
	binary.LittleEndian.PutUint32(head[4:], uint32(n))
	binary.LittleEndian.PutUint64(head[8:], index)
	binary.LittleEndian.PutUint64(head[16:], messages)
	binary.LittleEndian.PutUint64(head[24:], uint64(newest))
	binary.LittleEndian.PutUint32(head[32:], uint32(len(b)-frames))
	sum := placedSum(p.Ledger, p.Entry, b[start:frames-4])
	binary.LittleEndian.PutUint32(b[frames-4:], sum)
	return b
}

func appendFrame(b []byte, p edge.Position, ordinal uint64, f *edge.EntryMetadata, data []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, frameHeader)...)
	b = binary.AppendUvarint(b, ordinal)
	b = appendSizedFacts(b, f)
	b = append(b, data...)
	body := b[start+frameHeader:]
	binary.LittleEndian.PutUint32(b[start:], uint32(len(body)))
	binary.LittleEndian.PutUint32(b[start+4:], placedSum(p.Ledger, p.Entry, body))
	return b
}

// appendSizedFacts writes facts behind their length, which takes one byte for all
// but the few that have a long key.
func appendSizedFacts(b []byte, f *edge.EntryMetadata) []byte {
	start := len(b)
	b = appendFacts(append(b, 0), f)
	n := len(b) - start - 1
	if n < 0x80 {
		b[start] = byte(n)
		return b
	}
	return appendText(b[:start], append([]byte(nil), b[start+1:]...))
}

// placedSum is the checksum of bytes that belong to a position.
func placedSum(ledger, entry int64, b []byte) uint32 {
	// The 16 bytes of the place go by the table: what package crc32 is handed has to be allocated.
	sum := ^uint32(0)
	for _, n := range [2]int64{ledger, entry} {
		for range 8 {
			sum, n = castagnoli[byte(sum)^byte(n)]^sum>>8, n>>8
		}
	}
	return crc32.Update(^sum, castagnoli, b)
}

// chunkValue is a stored value, wherever it lies.
type chunkValue interface {
	size() int
	// read returns a part of it. The bytes are not changed. Those of a mapped value
	// are not kept beyond the transaction. They may lie in room, which may be nil.
	read(room []byte, offset, n int) ([]byte, error)
}

// within is n bytes to read into: those of room, if it has so many.
func within(room []byte, n int) []byte {
	if n > len(room) {
		memory.MakeRoom(n)
		return make([]byte, n)
	}
	return room[:n]
}

// mapped is a value in a mapped file.
type mapped []byte

func (v mapped) size() int { return len(v) }

func (v mapped) read(room []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > len(v) {
		return nil, edge.ErrCorrupt
	}
	if n <= min(len(room), wholeStride) { // memory brings a stride at once much faster than frame by frame
		return append(room[:0], v[offset:offset+n]...), nil
	}
	return v[offset : offset+n], nil
}

// chunk is a stored value opened for reading.
type chunk struct {
	ledger   int64
	first    int64
	count    int
	index    uint64
	messages uint64
	newest   int64
	length   int // of the frames
	marks    []byte
	value    chunkValue
	room     []byte // to read into: frames that fit last only until the next is read; nil for none
}

// openChunk verifies the header of a value that was found at a position.
func openChunk(ledger, first int64, value chunkValue) (chunk, error) {
	c, head, err := readChunkHeader(value)
	if n := len(head) - 4; err != nil || placedSum(ledger, first, head[:n]) != binary.LittleEndian.Uint32(head[n:]) {
		return chunk{}, fmt.Errorf("chunk %d:%d: %w", ledger, first, errors.Join(edge.ErrCorrupt, err))
	}
	c.ledger, c.first = ledger, first
	return c, nil
}

// peekChunk reads the header of a value whose position is unknown, and reports whether it is
// plausible. If the header is intact, position equals placedSum(ledger, first, nil).
func peekChunk(value chunkValue) (c chunk, position uint32, ok bool) {
	c, head, err := readChunkHeader(value)
	if err != nil {
		return chunk{}, 0, false
	}
	n := len(head) - 4
	return c, undoChecksum(binary.LittleEndian.Uint32(head[n:]), head[:n]), true
}

// readChunkHeader parses a header without verifying its checksum, and returns its bytes too.
func readChunkHeader(value chunkValue) (chunk, []byte, error) {
	head, err := value.read(nil, 0, chunkFixed)
	if err != nil {
		return chunk{}, nil, err
	}
	c := chunk{
		value:    value,
		count:    int(binary.LittleEndian.Uint32(head[4:])),
		index:    binary.LittleEndian.Uint64(head[8:]),
		messages: binary.LittleEndian.Uint64(head[16:]),
		newest:   int64(binary.LittleEndian.Uint64(head[24:])),
		length:   int(binary.LittleEndian.Uint32(head[32:])),
	}
	if head[0] != chunkVersion || c.count < 1 || c.count > maxChunkEntries || value.size() != c.start()+c.length {
		return chunk{}, nil, edge.ErrCorrupt
	}
	if head, err = value.read(nil, 0, c.start()); err != nil {
		return chunk{}, nil, err
	}
	c.marks = head[chunkFixed : len(head)-4]
	return c, head, nil
}

// start is where the frames start in the value.
func (c *chunk) start() int { return chunkFixed + (c.count-1)/chunkStride*chunkMark + 4 }

func (c *chunk) last() int64 { return c.first + int64(c.count) - 1 }

// frame is one entry's bytes inside a chunk, not yet verified.
type frame struct {
	entry int64
	sum   uint32
	body  []byte
	alone bool // body was read by itself, into memory of its own
}

// wholeStride is up to how many bytes a stride is read at once. Of a longer one each frame is
// read when it is wanted: sixteen batches may be megabytes.
const wholeStride = 64 << 10

// chunkReader walks the frames of a chunk, stride by stride.
type chunkReader struct {
	*chunk
	next     int    // ordinal of the next frame in the chunk
	from, to int    // what is left of the frames up to the next mark
	ahead    []byte // what was read of that
	singly   bool   // the stride is a long one
}

// at starts at an entry of the chunk.
func (c *chunk) at(entry int64) chunkReader {
	r := chunkReader{chunk: c}
	r.jump(int(entry-c.first) / chunkStride)
	for r.more() && r.first+int64(r.next) < entry {
		r.pass(r.size())
	}
	return r
}

// jump goes to a mark; the one before the first is the chunk's start.
func (r *chunkReader) jump(mark int) {
	r.next, r.ahead = min(mark*chunkStride, r.count), nil
	r.from, r.to = r.mark(mark), r.mark(mark+1)
	if r.from < 0 || r.to < r.from || r.to > r.length {
		r.from, r.to = 0, 0
	}
	r.singly = r.to-r.from > wholeStride
}

// mark is the offset of a mark's frame, or the end.
func (r *chunkReader) mark(i int) int {
	switch {
	case i == 0:
		return 0
	case i*chunkStride >= r.count:
		return r.length
	}
	return int(binary.LittleEndian.Uint32(r.marks[(i-1)*chunkMark:]))
}

// entry returns the ID of the entry that read would return next.
func (r *chunkReader) entry() int64 { return r.first + int64(r.next) }

// more reports whether the chunk has a next frame.
func (r *chunkReader) more() bool { return r.next < r.count }

// read returns the next frame and goes on behind it. Without a sound length ok is
// false, and the walk goes on at the next mark: what lies before it is lost.
func (r *chunkReader) read() (f frame, ok bool) {
	f.entry = r.first + int64(r.next)
	n := r.size()
	if ok = n > 0 && r.fetch(n); ok {
		f.sum, f.body, f.alone = binary.LittleEndian.Uint32(r.ahead[4:]), r.ahead[frameHeader:n:n], r.singly && n > len(r.room)
	} else {
		n = 0
	}
	r.pass(n)
	return f, ok
}

// size is that of the next frame with its header, 0 if that is not sound.
func (r *chunkReader) size() int {
	if r.to-r.from < frameHeader || !r.fetch(frameHeader) {
		return 0
	}
	n := binary.LittleEndian.Uint32(r.ahead)
	if uint64(n) > uint64(r.to-r.from-frameHeader) {
		return 0
	}
	return frameHeader + int(n)
}

// fetch reports whether the next n bytes of the stride are at hand, after reading them if need be.
func (r *chunkReader) fetch(n int) bool {
	if len(r.ahead) >= n {
		return true
	}
	want := r.to - r.from
	if r.singly {
		want = min(want, n+frameHeader) // with the header of the next
	}
	var err error
	r.ahead, err = r.value.read(r.room, r.start()+r.from, want)
	return err == nil
}

// pass goes behind the next frame, of n bytes; for 0 to the next mark.
func (r *chunkReader) pass(n int) {
	mark := r.next/chunkStride + 1
	r.from, r.ahead = r.from+n, r.ahead[min(n, len(r.ahead)):]
	if r.next++; n == 0 || r.next == mark*chunkStride {
		r.jump(mark)
	}
}

// open verifies a frame and decodes it. Facts are copies, data is the frame's. After an error the entry means nothing.
func (c *chunk) open(f frame) (e edge.Entry, err error) {
	err = c.openInto(&e, &f)
	return e, err
}

// openInto is open for an empty entry that is in its place already: they are large.
func (c *chunk) openInto(e *edge.Entry, f *frame) error {
	e.Position = edge.Position{Ledger: c.ledger, Entry: f.entry}
	d := decoder{b: f.body}
	e.Index = c.index + d.uvarint()
	facts := d.text()
	if d.bad || placedSum(c.ledger, f.entry, f.body) != f.sum {
		return fmt.Errorf("entry %v: %w", e.Position, edge.ErrCorrupt)
	}
	e.Data = d.b
	return decodeFacts(&e.Meta, facts)
}
