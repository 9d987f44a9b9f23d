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
	blockVersion    = 1
	blockHeaderSize = 36
	offsetSize      = 4
	blockStride     = 16
	frameHeader     = 8

	// maxBlockEntries keeps a chunk's marks small.
	maxBlockEntries = 1 << 16
)

// appendBlock appends the value of a chunk of n entries that starts at p with index.
func appendBlock(b []byte, p edge.Position, index uint64, n int, entry func(int) (*edge.EntryMetadata, []byte)) []byte {
	start := len(b)
	marks := start + blockHeaderSize
	frames := marks + (n-1)/blockStride*offsetSize + 4
	b = append(b, make([]byte, frames-start)...)
	messages, newest := uint64(0), int64(math.MinInt64)
	for i := range n {
		if i > 0 && i%blockStride == 0 {
			binary.LittleEndian.PutUint32(b[marks+(i/blockStride-1)*offsetSize:], uint32(len(b)-frames))
		}
		f, data := entry(i)
		b = appendFrame(b, edge.Position{Ledger: p.Ledger, Entry: p.Entry + int64(i)}, messages, f, data)
		messages += uint64(max(f.Messages, 1))
		newest = max(newest, f.PublishTime)
	}
	head := b[start:]
	head[0] = blockVersion
	binary.LittleEndian.PutUint32(head[4:], uint32(n))
	binary.LittleEndian.PutUint64(head[8:], index)
	binary.LittleEndian.PutUint64(head[16:], messages)
	binary.LittleEndian.PutUint64(head[24:], uint64(newest))
	binary.LittleEndian.PutUint32(head[32:], uint32(len(b)-frames))
	sum := positionCRC(p.Ledger, p.Entry, b[start:frames-4])
	binary.LittleEndian.PutUint32(b[frames-4:], sum)
	return b
}

func appendFrame(b []byte, p edge.Position, ordinal uint64, f *edge.EntryMetadata, data []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, frameHeader)...)
	b = binary.AppendUvarint(b, ordinal)
	b = appendSizedEntryMeta(b, f)
	b = append(b, data...)
	body := b[start+frameHeader:]
	binary.LittleEndian.PutUint32(b[start:], uint32(len(body)))
	binary.LittleEndian.PutUint32(b[start+4:], positionCRC(p.Ledger, p.Entry, body))
	return b
}

// appendSizedEntryMeta writes facts behind their length, which takes one byte for all
// but the few that have a long key.
func appendSizedEntryMeta(b []byte, f *edge.EntryMetadata) []byte {
	start := len(b)
	b = appendEntryMeta(append(b, 0), f)
	n := len(b) - start - 1
	if n < 0x80 {
		b[start] = byte(n)
		return b
	}
	return appendBytes(b[:start], append([]byte(nil), b[start+1:]...))
}

// positionCRC is the checksum of bytes that belong to a position.
func positionCRC(ledger, entry int64, b []byte) uint32 {
	// The 16 bytes of the place go by the table: what package crc32 is handed has to be allocated.
	sum := ^uint32(0)
	for _, n := range [2]int64{ledger, entry} {
		for range 8 {
			sum, n = castagnoli[byte(sum)^byte(n)]^sum>>8, n>>8
		}
	}
	return crc32.Update(^sum, castagnoli, b)
}

// blockValue is a stored value, wherever it lies.
type blockValue interface {
	size() int
	// slice returns a part of it. The bytes are not changed. Those of a mapped value
	// are not kept beyond the transaction. They may lie in room, which may be nil.
	slice(room []byte, offset, n int) ([]byte, error)
}

// readBuffer is n bytes to read into: those of room, if it has so many.
func readBuffer(buf []byte, n int) []byte {
	if n > len(buf) {
		memory.MakeRoom(n)
		return make([]byte, n)
	}
	return buf[:n]
}

// mmapValue is a value in a mapped file.
type mmapValue []byte

func (v mmapValue) size() int { return len(v) }

func (v mmapValue) slice(buf []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > len(v) {
		return nil, edge.ErrCorrupt
	}
	if n <= min(len(buf), maxStrideRead) { // memory brings a stride at once much faster than frame by frame
		return append(buf[:0], v[offset:offset+n]...), nil
	}
	return v[offset : offset+n], nil
}

// block is a stored value opened for reading.
type block struct {
	ledger         int64
	firstEntry     int64
	count          int
	firstIndex     uint64
	messages       uint64
	maxPublishTime int64
	length         int // of the frames
	offsets        []byte
	value          blockValue
	buffer         []byte // to read into: frames that fit last only until the next is read; nil for none
}

// openBlock verifies the header of a value that was found at a position.
func openBlock(ledger, first int64, value blockValue) (block, error) {
	c, head, err := readBlockHeader(value)
	if n := len(head) - 4; err != nil || positionCRC(ledger, first, head[:n]) != binary.LittleEndian.Uint32(head[n:]) {
		return block{}, fmt.Errorf("chunk %d:%d: %w", ledger, first, errors.Join(edge.ErrCorrupt, err))
	}
	c.ledger, c.firstEntry = ledger, first
	return c, nil
}

// peekBlock reads the header of a value whose position is unknown, and reports whether it is
// plausible. If the header is intact, position equals positionCRC(ledger, first, nil).
func peekBlock(value blockValue) (c block, position uint32, ok bool) {
	c, head, err := readBlockHeader(value)
	if err != nil {
		return block{}, 0, false
	}
	n := len(head) - 4
	return c, undoCRC(binary.LittleEndian.Uint32(head[n:]), head[:n]), true
}

// readBlockHeader parses a header without verifying its checksum, and returns its bytes too.
func readBlockHeader(value blockValue) (block, []byte, error) {
	head, err := value.slice(nil, 0, blockHeaderSize)
	if err != nil {
		return block{}, nil, err
	}
	c := block{
		value:          value,
		count:          int(binary.LittleEndian.Uint32(head[4:])),
		firstIndex:     binary.LittleEndian.Uint64(head[8:]),
		messages:       binary.LittleEndian.Uint64(head[16:]),
		maxPublishTime: int64(binary.LittleEndian.Uint64(head[24:])),
		length:         int(binary.LittleEndian.Uint32(head[32:])),
	}
	if head[0] != blockVersion || c.count < 1 || c.count > maxBlockEntries || value.size() != c.framesOffset()+c.length {
		return block{}, nil, edge.ErrCorrupt
	}
	if head, err = value.slice(nil, 0, c.framesOffset()); err != nil {
		return block{}, nil, err
	}
	c.offsets = head[blockHeaderSize : len(head)-4]
	return c, head, nil
}

// framesOffset is where the frames start in the value.
func (c *block) framesOffset() int { return blockHeaderSize + (c.count-1)/blockStride*offsetSize + 4 }

func (c *block) lastEntry() int64 { return c.firstEntry + int64(c.count) - 1 }

// frame is one entry's bytes inside a chunk, not yet verified.
type frame struct {
	entry    int64
	crc      uint32
	body     []byte
	ownsBody bool // body was read by itself, into memory of its own
}

// maxStrideRead is up to how many bytes a stride is read at once. Of a longer one each frame is
// read when it is wanted: sixteen batches may be megabytes.
const maxStrideRead = 64 << 10

// frameReader walks the frames of a chunk, stride by stride.
type frameReader struct {
	*block
	next     int    // ordinal of the next frame in the chunk
	from, to int    // what is left of the frames up to the next mark
	buffered []byte // what was read of that
	perFrame bool   // the stride is a long one
}

// framesFrom starts at an entry of the chunk.
func (c *block) framesFrom(entry int64) frameReader {
	r := frameReader{block: c}
	r.seekStride(int(entry-c.firstEntry) / blockStride)
	for r.more() && r.firstEntry+int64(r.next) < entry {
		r.skip(r.frameSize())
	}
	return r
}

// seekStride goes to a mark; the one before the first is the chunk's start.
func (r *frameReader) seekStride(mark int) {
	r.next, r.buffered = min(mark*blockStride, r.count), nil
	r.from, r.to = r.strideOffset(mark), r.strideOffset(mark+1)
	if r.from < 0 || r.to < r.from || r.to > r.length {
		r.from, r.to = 0, 0
	}
	r.perFrame = r.to-r.from > maxStrideRead
}

// strideOffset is the offset of a mark's frame, or the end.
func (r *frameReader) strideOffset(i int) int {
	switch {
	case i == 0:
		return 0
	case i*blockStride >= r.count:
		return r.length
	}
	return int(binary.LittleEndian.Uint32(r.offsets[(i-1)*offsetSize:]))
}

// nextEntry returns the ID of the entry that read would return next.
func (r *frameReader) nextEntry() int64 { return r.firstEntry + int64(r.next) }

// more reports whether the chunk has a next frame.
func (r *frameReader) more() bool { return r.next < r.count }

// readFrame returns the next frame and goes on behind it. Without a sound length ok is
// false, and the walk goes on at the next mark: what lies before it is lost.
func (r *frameReader) readFrame() (f frame, ok bool) {
	f.entry = r.firstEntry + int64(r.next)
	n := r.frameSize()
	if ok = n > 0 && r.fetch(n); ok {
		f.crc, f.body, f.ownsBody = binary.LittleEndian.Uint32(r.buffered[4:]), r.buffered[frameHeader:n:n], r.perFrame && n > len(r.buffer)
	} else {
		n = 0
	}
	r.skip(n)
	return f, ok
}

// frameSize is that of the next frame with its header, 0 if that is not sound.
func (r *frameReader) frameSize() int {
	if r.to-r.from < frameHeader || !r.fetch(frameHeader) {
		return 0
	}
	n := binary.LittleEndian.Uint32(r.buffered)
	if uint64(n) > uint64(r.to-r.from-frameHeader) {
		return 0
	}
	return frameHeader + int(n)
}

// fetch reports whether the next n bytes of the stride are at hand, after reading them if need be.
func (r *frameReader) fetch(n int) bool {
	if len(r.buffered) >= n {
		return true
	}
	want := r.to - r.from
	if r.perFrame {
		want = min(want, n+frameHeader) // with the header of the next
	}
	var err error
	r.buffered, err = r.value.slice(r.buffer, r.framesOffset()+r.from, want)
	return err == nil
}

// skip goes behind the next frame, of n bytes; for 0 to the next mark.
func (r *frameReader) skip(n int) {
	mark := r.next/blockStride + 1
	r.from, r.buffered = r.from+n, r.buffered[min(n, len(r.buffered)):]
	if r.next++; n == 0 || r.next == mark*blockStride {
		r.seekStride(mark)
	}
}

// decode verifies a frame and decodes it. Facts are copies, data is the frame's. After an error the entry means nothing.
func (c *block) decode(f frame) (e edge.Entry, err error) {
	err = c.decodeInto(&e, &f)
	return e, err
}

// decodeInto is open for an empty entry that is in its place already: they are large.
func (c *block) decodeInto(e *edge.Entry, f *frame) error {
	e.Position = edge.Position{Ledger: c.ledger, Entry: f.entry}
	d := decoder{b: f.body}
	e.Index = c.firstIndex + d.uvarint()
	meta := d.bytes()
	if d.bad || positionCRC(c.ledger, f.entry, f.body) != f.crc {
		return fmt.Errorf("entry %v: %w", e.Position, edge.ErrCorrupt)
	}
	e.Data = d.b
	return decodeEntryMeta(&e.Meta, meta)
}
