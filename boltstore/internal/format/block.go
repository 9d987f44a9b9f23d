package format

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/varint"
)

// A block encodes consecutive entries of one ledger as one value:
//
//	block: version(1) topic(3) count(4) firstIndex(8) messages(8) maxPublishTime(8) length(4)
//	       offset(4)... crc(4) frame...
//	frame: length(4) crc(4) index(uvarint) metadata(bytes) data
//
// The block's length is the size of all frames. Frames are grouped into strides of 16, and each
// stride after the first has an offset. A reader can therefore find an entry without scanning the
// block. After a corrupt frame length, it searches the stride for the next intact frame.
//
// A frame's length counts the bytes after its crc, and its index is relative to firstIndex. Both
// checksums also cover the ledger ID and the entry ID, which detects a misplaced block. topic is the
// low 24 bits of the topic number, or 0 if unknown. Numbers are little endian.
const (
	blockVersion   = 1
	offsetSize     = 4
	blockStride    = 16
	frameHeader    = 8
	minFrameBody   = 16 // the index and the fixed fields of the metadata take more
	blockTopicMask = 1<<24 - 1

	// BlockHeaderSize is the size of the fixed fields of a block, in bytes.
	BlockHeaderSize = 36
	// MaxBlockEntries limits the entries in a block, which keeps its offset table small.
	MaxBlockEntries = 1 << 16
)

// AppendBlock appends a block of n entries of the numbered topic to b. The first entry has position
// p and the given message index.
func AppendBlock(
	b []byte, topic uint64, p edge.Position, index uint64, n int, entry func(int) (*edge.EntryMetadata, []byte),
) []byte {
	start := len(b)
	offsets := start + BlockHeaderSize
	frames := offsets + (n-1)/blockStride*offsetSize + 4
	b = append(b, make([]byte, frames-start)...)
	messages := uint64(0)
	maxPublishTime := int64(math.MinInt64)
	for i := range n {
		if i > 0 && i%blockStride == 0 {
			binary.LittleEndian.PutUint32(b[offsets+(i/blockStride-1)*offsetSize:], uint32(len(b)-frames))
		}

		meta, data := entry(i)
		b = appendFrame(b, edge.Position{Ledger: p.Ledger, Entry: p.Entry + int64(i)}, messages, meta, data)
		messages += uint64(max(meta.Messages, 1))
		maxPublishTime = max(maxPublishTime, meta.PublishTime)
	}

	head := b[start:]
	binary.LittleEndian.PutUint32(head, TopicTag(topic)<<8|blockVersion)
	binary.LittleEndian.PutUint32(head[4:], uint32(n))
	binary.LittleEndian.PutUint64(head[8:], index)
	binary.LittleEndian.PutUint64(head[16:], messages)
	binary.LittleEndian.PutUint64(head[24:], uint64(maxPublishTime))
	binary.LittleEndian.PutUint32(head[32:], uint32(len(b)-frames))
	sum := PositionCRC(p.Ledger, p.Entry, b[start:frames-4])
	binary.LittleEndian.PutUint32(b[frames-4:], sum)

	return b
}

func appendFrame(b []byte, p edge.Position, index uint64, meta *edge.EntryMetadata, data []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, frameHeader)...)
	b = binary.AppendUvarint(b, index)
	b = appendSizedEntryMeta(b, meta)
	b = append(b, data...)
	body := b[start+frameHeader:]
	binary.LittleEndian.PutUint32(b[start:], uint32(len(body)))
	binary.LittleEndian.PutUint32(b[start+4:], PositionCRC(p.Ledger, p.Entry, body))

	return b
}

// appendSizedEntryMeta appends length-prefixed metadata. It is optimized for the usual one-byte
// length.
func appendSizedEntryMeta(b []byte, meta *edge.EntryMetadata) []byte {
	start := len(b)
	b = appendEntryMeta(append(b, 0), meta)
	n := len(b) - start - 1
	if n < 0x80 {
		b[start] = byte(n)
		return b
	}

	return varint.AppendBytes(b[:start], append([]byte(nil), b[start+1:]...))
}

// PositionCRC returns the checksum of a position followed by b.
func PositionCRC(ledger, entry int64, b []byte) uint32 {
	// Process the position's 16 bytes here, because a slice passed to package crc32 escapes to the
	// heap.
	sum := ^uint32(0)
	for _, n := range [2]int64{ledger, entry} {
		for range 8 {
			sum = castagnoli[byte(sum)^byte(n)] ^ sum>>8
			n = n >> 8
		}
	}

	return crc32.Update(^sum, castagnoli, b)
}

// BlockValue gives access to an encoded block in memory, in a data file or in the journal.
type BlockValue interface {
	Size() int
	// Slice returns n bytes at offset, which the caller must not modify. The result may alias buf,
	// which may be nil. Bytes of a mapped value are valid only during the transaction.
	Slice(room []byte, offset, n int) ([]byte, error)
}

// BytesValue is a BlockValue in memory or in a mapped file.
type BytesValue []byte

// Size implements BlockValue.
func (v BytesValue) Size() int { return len(v) }

// Slice implements BlockValue.
func (v BytesValue) Slice(buf []byte, offset, n int) ([]byte, error) {
	if n < 0 || offset < 0 || offset+n > len(v) {
		return nil, edge.ErrCorrupt
	}

	if n <= min(len(buf), MaxStrideRead) { // one sequential copy of a stride is much faster than a cache miss per frame
		return append(buf[:0], v[offset:offset+n]...), nil
	}

	return v[offset : offset+n], nil
}

// Block is an encoded block that is open for reading.
type Block struct {
	Ledger         int64
	FirstEntry     int64
	Count          int
	FirstIndex     uint64
	Messages       uint64
	MaxPublishTime int64
	TopicTag       uint32 // see TopicTag; 0 if unknown
	length         int    // size of all frames
	offsets        []byte
	Value          BlockValue
	Buffer         []byte // optional read buffer; a frame in it is valid only until the next is read
}

// OpenBlock verifies the header of a block that was found at the given position. It returns
// edge.ErrCorrupt if the header is invalid or belongs to another position.
func OpenBlock(ledger, first int64, value BlockValue) (Block, error) {
	blk, head, err := readBlockHeader(value)
	if n := len(head) - 4; err != nil || PositionCRC(ledger, first, head[:n]) != binary.LittleEndian.Uint32(head[n:]) {
		return Block{}, fmt.Errorf("block %d:%d: %w", ledger, first, errors.Join(edge.ErrCorrupt, err))
	}

	blk.Ledger = ledger
	blk.FirstEntry = first

	return blk, nil
}

// PeekBlock reads the header of a value whose position is unknown, and reports whether it is
// plausible. If the header is intact, position equals PositionCRC(ledger, first, nil).
func PeekBlock(value BlockValue) (blk Block, position uint32, ok bool) {
	blk, head, err := readBlockHeader(value)
	if err != nil {
		return Block{}, 0, false
	}

	n := len(head) - 4

	return blk, undoCRC(binary.LittleEndian.Uint32(head[n:]), head[:n]), true
}

// BlockSize returns the size of the block that starts with the BlockHeaderSize bytes of head, or 0 if they
// are not plausible.
func BlockSize(head []byte) int {
	count := binary.LittleEndian.Uint32(head[4:])
	length := binary.LittleEndian.Uint32(head[32:])
	if head[0] != blockVersion || count-1 >= MaxBlockEntries || length > 2*MaxEntrySize {
		return 0
	}

	return (&Block{Count: int(count)}).framesOffset() + int(length)
}

// EntryOfCRC returns the only entry ID below 2^32 for which PositionCRC(ledger, entry, nil) is position.
func EntryOfCRC(ledger int64, position uint32) int64 {
	return int64(undoCRC(position, make([]byte, 8)) ^ undoCRC(PositionCRC(ledger, 0, nil), make([]byte, 8)))
}

// LedgerOfCRC returns the highest ledger ID up to limit for which PositionCRC(ledger, entry, nil) is position.
// It is not positive if there is none.
func LedgerOfCRC(position uint32, entry, limit int64) int64 {
	for high := limit >> 32; ; high-- {
		var rest [16]byte
		binary.LittleEndian.PutUint32(rest[4:], uint32(high))
		binary.LittleEndian.PutUint64(rest[8:], uint64(entry))
		if id := high<<32 | int64(undoCRC(position, rest[:])); id <= limit {
			return id
		}
	}
}

// readBlockHeader parses a header without verifying its checksum, and returns its bytes too.
func readBlockHeader(value BlockValue) (Block, []byte, error) {
	head, err := value.Slice(nil, 0, BlockHeaderSize)
	if err != nil {
		return Block{}, nil, err
	}

	blk := Block{
		Value:          value,
		TopicTag:       binary.LittleEndian.Uint32(head) >> 8,
		Count:          int(binary.LittleEndian.Uint32(head[4:])),
		FirstIndex:     binary.LittleEndian.Uint64(head[8:]),
		Messages:       binary.LittleEndian.Uint64(head[16:]),
		MaxPublishTime: int64(binary.LittleEndian.Uint64(head[24:])),
		length:         int(binary.LittleEndian.Uint32(head[32:])),
	}
	if value.Size() != BlockSize(head) {
		return Block{}, nil, edge.ErrCorrupt
	}

	if head, err = value.Slice(nil, 0, blk.framesOffset()); err != nil {
		return Block{}, nil, err
	}

	blk.offsets = head[BlockHeaderSize : len(head)-4]

	return blk, head, nil
}

// framesOffset returns the offset of the first frame in the value.
func (blk *Block) framesOffset() int {
	return BlockHeaderSize + (blk.Count-1)/blockStride*offsetSize + 4
}

// BelongsTo reports whether the block may be one of the numbered topic. A block's position shows
// this only if its ledger is known to be the topic's.
func (blk *Block) BelongsTo(topic uint64) bool {
	return blk.TopicTag == 0 || blk.TopicTag == TopicTag(topic)
}

// TopicTag returns the part of a topic number that its blocks store.
func TopicTag(topic uint64) uint32 { return uint32(topic & blockTopicMask) }

// LastEntry returns the ID of the block's last entry.
func (blk *Block) LastEntry() int64 { return blk.FirstEntry + int64(blk.Count) - 1 }

// Frame is one encoded entry of a block. Its checksum has not been verified.
type Frame struct {
	Entry    int64
	crc      uint32
	Body     []byte
	OwnsBody bool // Body was read separately and does not alias Block.Buffer
}

// MaxStrideRead is the size in bytes up to which a stride is read at once. Larger strides are read
// frame by frame, because 16 batches can take megabytes.
const MaxStrideRead = 64 << 10

// FrameReader iterates over the frames of a block.
type FrameReader struct {
	*Block
	next     int    // index of the next frame in the block
	from, to int    // offsets of the unread part of the stride
	buffered []byte // bytes already read, starting at from
	perFrame bool   // the stride exceeds MaxStrideRead
}

// FramesFrom returns a reader that starts at an entry of the block.
func (blk *Block) FramesFrom(entry int64) FrameReader {
	r := FrameReader{Block: blk}
	r.seekStride(int(entry-blk.FirstEntry) / blockStride)

	for r.More() && r.FirstEntry+int64(r.next) < entry {
		r.skip(r.FrameSize())
	}

	return r
}

// seekStride moves to the first frame of a stride.
func (r *FrameReader) seekStride(stride int) {
	r.next = min(stride*blockStride, r.Count)
	r.buffered = nil
	r.from = r.strideOffset(stride)
	r.to = r.strideOffset(stride + 1)
	if r.from < 0 || r.to < r.from || r.to > r.length {
		r.from = 0
		r.to = 0
	}

	r.perFrame = r.to-r.from > MaxStrideRead
}

// strideOffset returns the offset of stride i, or the end of the frames if there is no such stride.
func (r *FrameReader) strideOffset(i int) int {
	switch {
	case i == 0:
		return 0
	case i*blockStride >= r.Count:
		return r.length
	}

	return int(binary.LittleEndian.Uint32(r.offsets[(i-1)*offsetSize:]))
}

// NextEntry returns the ID of the entry that ReadFrame returns next.
func (r *FrameReader) NextEntry() int64 { return r.FirstEntry + int64(r.next) }

// More reports whether there is another frame.
func (r *FrameReader) More() bool { return r.next < r.Count }

// ReadFrame returns the next frame. If its length is invalid, ok is false and the reader skips to the
// next intact frame, which can be that of the same entry if an earlier length was corrupt.
func (r *FrameReader) ReadFrame() (f Frame, ok bool) {
	f.Entry = r.FirstEntry + int64(r.next)
	n := r.FrameSize()
	if ok = n > 0 && r.fetch(n); ok {
		f.crc = binary.LittleEndian.Uint32(r.buffered[4:])
		f.Body = r.buffered[frameHeader:n:n]
		f.OwnsBody = r.perFrame && n > len(r.Buffer)
	} else {
		n = 0
	}

	r.skip(n)

	return f, ok
}

// FrameSize returns the size of the next frame including its header, or 0 if it is invalid.
func (r *FrameReader) FrameSize() int {
	if r.to-r.from < frameHeader || !r.fetch(frameHeader) {
		return 0
	}

	n := binary.LittleEndian.Uint32(r.buffered)
	if n < minFrameBody || uint64(n) > uint64(r.to-r.from-frameHeader) {
		return 0
	}

	return frameHeader + int(n)
}

// fetch buffers the next n bytes of the stride and reports whether it succeeded.
func (r *FrameReader) fetch(n int) bool {
	if len(r.buffered) >= n {
		return true
	}

	want := r.to - r.from
	if r.perFrame {
		want = min(want, n+frameHeader) // include the next frame's header
	}

	var err error
	r.buffered, err = r.Value.Slice(r.Buffer, r.framesOffset()+r.from, want)

	return err == nil
}

// skip advances past the next frame, which has n bytes. If n is 0, it advances to the next intact frame of the
// stride, or else to the next stride.
func (r *FrameReader) skip(n int) {
	stride := r.next/blockStride + 1
	if n == 0 && r.resync(stride-1) {
		return
	}

	r.from = r.from + n
	r.buffered = r.buffered[min(n, len(r.buffered)):]
	r.next++
	if n == 0 || r.next == stride*blockStride {
		r.seekStride(stride)
	}
}

// maxSearchBytes limits the search for frames in a damaged block. Only a single entry makes a block larger.
const maxSearchBytes = 2 << 20

// resync moves to the first intact frame of a stride that has not been read, and reports whether there is
// one. It searches the whole stride, because a corrupt length may have led past that frame.
func (r *FrameReader) resync(stride int) bool {
	start := r.strideOffset(stride)
	data, err := r.Value.Slice(nil, r.framesOffset()+start, max(0, min(r.to-start, maxSearchBytes)))
	if err != nil {
		return false
	}

	last := r.FirstEntry + int64(min((stride+1)*blockStride, r.Count)) - 1
	for at, f := range carveFrames(data, r.Ledger) {
		if r.NextEntry() <= f.Entry && f.Entry <= last && start+at != r.from {
			r.next = int(f.Entry - r.FirstEntry)
			r.from = start + at
			r.buffered = nil
			return true
		}
	}

	return false
}

// carveFrames yields whatever looks like a frame in data, with its offset. Its entry is computed from its
// checksum, so the caller must verify that it is an expected one.
func carveFrames(data []byte, ledger int64) iter.Seq2[int, Frame] {
	return func(yield func(int, Frame) bool) {
		budget := 4 * len(data) // payloads may imitate many overlapping frames
		for at := 0; at+frameHeader < len(data) && budget > 0; at++ {
			n := binary.LittleEndian.Uint32(data[at:])
			if n < minFrameBody || uint64(n) > uint64(len(data)-at-frameHeader) {
				continue
			}

			f := Frame{crc: binary.LittleEndian.Uint32(data[at+4:]), Body: data[at+frameHeader:][:n]}
			d := newDecoder(f.Body)
			d.Uint() // the message index
			if decodeEntryMeta(new(edge.EntryMetadata), d.bytes()) != nil {
				continue
			}

			budget -= len(f.Body)
			f.Entry = EntryOfCRC(ledger, undoCRC(f.crc, f.Body))
			if !yield(at, f) {
				return
			}
		}
	}
}

// Follows reports whether next can follow e in a block: there is no gap between their positions or their indexes.
func Follows(e, next *edge.Entry) bool {
	return e.Position.Next() == next.Position && e.LastIndex()+1 == next.Index
}

// Decode verifies and decodes a frame. The entry's metadata is a copy, but its data aliases the
// frame. The entry is undefined after an error.
func (blk *Block) Decode(f Frame) (e edge.Entry, err error) {
	err = blk.DecodeInto(&e, &f)
	return e, err
}

// DecodeInto is like Decode, but fills in the empty entry e to avoid copying the large struct.
func (blk *Block) DecodeInto(e *edge.Entry, f *Frame) error {
	e.Position = edge.Position{Ledger: blk.Ledger, Entry: f.Entry}
	d := newDecoder(f.Body)
	e.Index = blk.FirstIndex + d.Uint()
	meta := d.bytes()
	if d.Failed() || PositionCRC(blk.Ledger, f.Entry, f.Body) != f.crc {
		return fmt.Errorf("entry %v: %w", e.Position, edge.ErrCorrupt)
	}

	e.Data = d.Rest

	return decodeEntryMeta(&e.Meta, meta)
}

// MaxEntrySize is the size limit for one entry, in bytes. It is far above what the broker accepts.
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

// EachEntry visits the intact entries of blk that lie in covers. An entry's data is valid only
// during the call.
func (blk *Block) EachEntry(covers edge.Range, visit func(*edge.Entry) error) error {
	var e edge.Entry
	for frames := blk.FramesFrom(max(covers.First.Entry, blk.FirstEntry)); frames.More(); {
		f, ok := frames.ReadFrame()
		if f.Entry > covers.Last.Entry {
			break
		}

		e = edge.Entry{}
		if !ok || f.Entry < covers.First.Entry || blk.DecodeInto(&e, &f) != nil {
			continue
		}

		if err := visit(&e); err != nil {
			return err
		}
	}

	return nil
}

// Totals returns the number of entries and messages in the block.
func (blk *Block) Totals() Amount { return Amount{int64(blk.Count), int64(blk.Messages)} }

// RawBlock is an encoded block with the ID of its first entry.
type RawBlock struct {
	FirstEntry int64
	Value      []byte
}

// PutBlocks writes blocks of ledger id into the bucket of a topic. The values must remain valid
// until the transaction ends.
func PutBlocks(topic *bbolt.Bucket, id int64, blocks []RawBlock) error {
	ledger, err := EnsureBucket(topic, BucketBlocks, LedgerKey(id))
	if err != nil {
		return err
	}

	ledger.FillPercent = appendFill
	for _, blk := range blocks {
		b, err := EnsureBucket(ledger, NumberKey(uint64(blk.FirstEntry)))
		if err != nil {
			return err
		}

		b.FillPercent = appendFill
		memory.MakeRoom(len(blk.Value)) // the commit copies it into pages
		if err := PutValue(b, KeyValue, blk.Value); err != nil {
			return err
		}
	}

	return nil
}
