package format

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"go.etcd.io/bbolt"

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

	// MaxBlockEntries keeps a chunk's marks small.
	MaxBlockEntries = 1 << 16
)

// AppendBlock appends the value of a chunk of n entries that starts at p with index.
func AppendBlock(b []byte, p edge.Position, index uint64, n int, entry func(int) (*edge.EntryMetadata, []byte)) []byte {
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
	sum := PositionCRC(p.Ledger, p.Entry, b[start:frames-4])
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
	binary.LittleEndian.PutUint32(b[start+4:], PositionCRC(p.Ledger, p.Entry, body))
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

// PositionCRC is the checksum of bytes that belong to a position.
func PositionCRC(ledger, entry int64, b []byte) uint32 {
	// The 16 bytes of the place go by the table: what package crc32 is handed has to be allocated.
	sum := ^uint32(0)
	for _, n := range [2]int64{ledger, entry} {
		for range 8 {
			sum, n = castagnoli[byte(sum)^byte(n)]^sum>>8, n>>8
		}
	}
	return crc32.Update(^sum, castagnoli, b)
}

// BlockValue is a stored value, wherever it lies.
type BlockValue interface {
	Size() int
	// Slice returns a part of it. The bytes are not changed. Those of a mapped value
	// are not kept beyond the transaction. They may lie in room, which may be nil.
	Slice(room []byte, offset, n int) ([]byte, error)
}

// BytesValue is a value in a mapped file.
type BytesValue []byte

func (v BytesValue) Size() int { return len(v) }

func (v BytesValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > len(v) {
		return nil, edge.ErrCorrupt
	}
	if n <= min(len(buf), MaxStrideRead) { // memory brings a stride at once much faster than frame by frame
		return append(buf[:0], v[offset:offset+n]...), nil
	}
	return v[offset : offset+n], nil
}

// Block is a stored value opened for reading.
type Block struct {
	Ledger         int64
	FirstEntry     int64
	Count          int
	FirstIndex     uint64
	Messages       uint64
	MaxPublishTime int64
	length         int // of the frames
	offsets        []byte
	Value          BlockValue
	Buffer         []byte // to read into: frames that fit last only until the next is read; nil for none
}

// OpenBlock verifies the header of a value that was found at a position.
func OpenBlock(ledger, first int64, value BlockValue) (Block, error) {
	c, head, err := readBlockHeader(value)
	if n := len(head) - 4; err != nil || PositionCRC(ledger, first, head[:n]) != binary.LittleEndian.Uint32(head[n:]) {
		return Block{}, fmt.Errorf("chunk %d:%d: %w", ledger, first, errors.Join(edge.ErrCorrupt, err))
	}
	c.Ledger, c.FirstEntry = ledger, first
	return c, nil
}

// PeekBlock reads the header of a value whose position is unknown, and reports whether it is
// plausible. If the header is intact, position equals PositionCRC(ledger, first, nil).
func PeekBlock(value BlockValue) (c Block, position uint32, ok bool) {
	c, head, err := readBlockHeader(value)
	if err != nil {
		return Block{}, 0, false
	}
	n := len(head) - 4
	return c, undoCRC(binary.LittleEndian.Uint32(head[n:]), head[:n]), true
}

// readBlockHeader parses a header without verifying its checksum, and returns its bytes too.
func readBlockHeader(value BlockValue) (Block, []byte, error) {
	head, err := value.Slice(nil, 0, blockHeaderSize)
	if err != nil {
		return Block{}, nil, err
	}
	c := Block{
		Value:          value,
		Count:          int(binary.LittleEndian.Uint32(head[4:])),
		FirstIndex:     binary.LittleEndian.Uint64(head[8:]),
		Messages:       binary.LittleEndian.Uint64(head[16:]),
		MaxPublishTime: int64(binary.LittleEndian.Uint64(head[24:])),
		length:         int(binary.LittleEndian.Uint32(head[32:])),
	}
	if head[0] != blockVersion || c.Count < 1 || c.Count > MaxBlockEntries || value.Size() != c.framesOffset()+c.length {
		return Block{}, nil, edge.ErrCorrupt
	}
	if head, err = value.Slice(nil, 0, c.framesOffset()); err != nil {
		return Block{}, nil, err
	}
	c.offsets = head[blockHeaderSize : len(head)-4]
	return c, head, nil
}

// framesOffset is where the frames start in the value.
func (c *Block) framesOffset() int { return blockHeaderSize + (c.Count-1)/blockStride*offsetSize + 4 }

func (c *Block) LastEntry() int64 { return c.FirstEntry + int64(c.Count) - 1 }

// Frame is one entry's bytes inside a chunk, not yet verified.
type Frame struct {
	Entry    int64
	crc      uint32
	Body     []byte
	OwnsBody bool // body was read by itself, into memory of its own
}

// MaxStrideRead is up to how many bytes a stride is read at once. Of a longer one each frame is
// read when it is wanted: sixteen batches may be megabytes.
const MaxStrideRead = 64 << 10

// FrameReader walks the frames of a chunk, stride by stride.
type FrameReader struct {
	*Block
	next     int    // ordinal of the next frame in the chunk
	from, to int    // what is left of the frames up to the next mark
	buffered []byte // what was read of that
	perFrame bool   // the stride is a long one
}

// FramesFrom starts at an entry of the chunk.
func (c *Block) FramesFrom(entry int64) FrameReader {
	r := FrameReader{Block: c}
	r.seekStride(int(entry-c.FirstEntry) / blockStride)
	for r.More() && r.FirstEntry+int64(r.next) < entry {
		r.skip(r.frameSize())
	}
	return r
}

// seekStride goes to a mark; the one before the first is the chunk's start.
func (r *FrameReader) seekStride(mark int) {
	r.next, r.buffered = min(mark*blockStride, r.Count), nil
	r.from, r.to = r.strideOffset(mark), r.strideOffset(mark+1)
	if r.from < 0 || r.to < r.from || r.to > r.length {
		r.from, r.to = 0, 0
	}
	r.perFrame = r.to-r.from > MaxStrideRead
}

// strideOffset is the offset of a mark's frame, or the end.
func (r *FrameReader) strideOffset(i int) int {
	switch {
	case i == 0:
		return 0
	case i*blockStride >= r.Count:
		return r.length
	}
	return int(binary.LittleEndian.Uint32(r.offsets[(i-1)*offsetSize:]))
}

// NextEntry returns the ID of the entry that read would return next.
func (r *FrameReader) NextEntry() int64 { return r.FirstEntry + int64(r.next) }

// More reports whether the chunk has a next frame.
func (r *FrameReader) More() bool { return r.next < r.Count }

// ReadFrame returns the next frame and goes on behind it. Without a sound length ok is
// false, and the walk goes on at the next mark: what lies before it is lost.
func (r *FrameReader) ReadFrame() (f Frame, ok bool) {
	f.Entry = r.FirstEntry + int64(r.next)
	n := r.frameSize()
	if ok = n > 0 && r.fetch(n); ok {
		f.crc, f.Body, f.OwnsBody = binary.LittleEndian.Uint32(r.buffered[4:]), r.buffered[frameHeader:n:n], r.perFrame && n > len(r.Buffer)
	} else {
		n = 0
	}
	r.skip(n)
	return f, ok
}

// frameSize is that of the next frame with its header, 0 if that is not sound.
func (r *FrameReader) frameSize() int {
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
func (r *FrameReader) fetch(n int) bool {
	if len(r.buffered) >= n {
		return true
	}
	want := r.to - r.from
	if r.perFrame {
		want = min(want, n+frameHeader) // with the header of the next
	}
	var err error
	r.buffered, err = r.Value.Slice(r.Buffer, r.framesOffset()+r.from, want)
	return err == nil
}

// skip goes behind the next frame, of n bytes; for 0 to the next mark.
func (r *FrameReader) skip(n int) {
	mark := r.next/blockStride + 1
	r.from, r.buffered = r.from+n, r.buffered[min(n, len(r.buffered)):]
	if r.next++; n == 0 || r.next == mark*blockStride {
		r.seekStride(mark)
	}
}

// Decode verifies a frame and decodes it. Facts are copies, data is the frame's. After an error the entry means nothing.
func (c *Block) Decode(f Frame) (e edge.Entry, err error) {
	err = c.DecodeInto(&e, &f)
	return e, err
}

// DecodeInto is open for an empty entry that is in its place already: they are large.
func (c *Block) DecodeInto(e *edge.Entry, f *Frame) error {
	e.Position = edge.Position{Ledger: c.Ledger, Entry: f.Entry}
	d := decoder{b: f.Body}
	e.Index = c.FirstIndex + d.uvarint()
	meta := d.bytes()
	if d.bad || PositionCRC(c.Ledger, f.Entry, f.Body) != f.crc {
		return fmt.Errorf("entry %v: %w", e.Position, edge.ErrCorrupt)
	}
	e.Data = d.b
	return decodeEntryMeta(&e.Meta, meta)
}

// MaxEntrySize bounds one entry, far above what a broker accepts.
const MaxEntrySize = 1 << 30 / 2

// undoCRC is the inverse of crc32.Update: it returns the checksum before b was added.
func undoCRC(sum uint32, b []byte) uint32 {
	sum = ^sum
	for _, c := range slices.Backward(b) {
		for range 8 {
			bit := sum >> 31
			sum = (sum^crc32.Castagnoli&-bit)<<1 | bit
		}
		sum ^= uint32(c)
	}
	return ^sum
}

// EachEntry visits the intact entries of c that lie in covers. An entry's data is valid only
// during the call.
func (c *Block) EachEntry(covers edge.Range, visit func(*edge.Entry) error) error {
	var e edge.Entry
	for walk := c.FramesFrom(covers.First.Entry); walk.More(); {
		f, ok := walk.ReadFrame()
		if f.Entry > covers.Last.Entry {
			break
		}
		if e = (edge.Entry{}); !ok || f.Entry < covers.First.Entry || c.DecodeInto(&e, &f) != nil {
			continue
		}
		if err := visit(&e); err != nil {
			return err
		}
	}
	return nil
}

func (c *Block) Totals() Amount { return Amount{int64(c.Count), int64(c.Messages)} }

type RawBlock struct {
	FirstEntry int64
	Value      []byte
}

func PutBlocks(topic *bbolt.Bucket, id int64, blocks []RawBlock) error {
	log, err := EnsureBucket(topic, BucketBlocks, LedgerKey(id))
	if err != nil {
		return err
	}
	log.FillPercent = appendFill
	for _, c := range blocks {
		b, err := EnsureBucket(log, NumberKey(uint64(c.FirstEntry)))
		if err != nil {
			return err
		}
		b.FillPercent = appendFill
		memory.MakeRoom(len(c.Value)) // the commit copies it into pages
		if err := PutValue(b, KeyValue, c.Value); err != nil {
			return err
		}
	}
	return nil
}
