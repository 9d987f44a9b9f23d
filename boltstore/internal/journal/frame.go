package journal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// A frame starts at a multiple of 8, where the last one ends or at the next page:
//
//	mark(8) crc(4) length(4) commit(8) kind(1) zero(7) payload
//
// crc covers all that follows it. length counts the payload; zeros fill it up to a
// multiple of 8.
const (
	// FrameHeaderSize is what a frame takes before its payload, bytes.
	FrameHeaderSize = 32

	frameAlign = 8
)

// Kinds of frames.
const (
	kindRecord = 1
	kindLink   = 2
)

// linkSize is the payload of a link: number and end of the segment before, both zero
// for the first.
const linkSize = 16

// frameSize is what a frame with a payload of n bytes takes.
func frameSize(n int) int64 { return (int64(n) + FrameHeaderSize + frameAlign - 1) &^ (frameAlign - 1) }

// frame is a frame's head.
type frame struct {
	crc    uint32
	length int
	lsn    uint64
	kind   byte
}

// finishFrame fills in the head of a frame, whose payload starts at FrameHeaderSize.
func finishFrame(b []byte, salt, lsn uint64, kind byte) {
	clear(b[:FrameHeaderSize])
	binary.LittleEndian.PutUint64(b, salt)
	binary.LittleEndian.PutUint32(b[12:], uint32(len(b)-FrameHeaderSize))
	binary.LittleEndian.PutUint64(b[16:], lsn)
	b[24] = kind
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[12:], castagnoli))
}

// parseFrame reads a head that has to bear the mark. room is what there is for the frame.
func parseFrame(b []byte, salt uint64, room int64) (frame, bool) {
	f := frame{
		crc:    binary.LittleEndian.Uint32(b[8:]),
		length: int(binary.LittleEndian.Uint32(b[12:])),
		lsn:    binary.LittleEndian.Uint64(b[16:]),
		kind:   b[24],
	}
	ok := binary.LittleEndian.Uint64(b) == salt && f.length >= 0 && frameSize(f.length) <= room && (f.kind == kindRecord || f.kind == kindLink && f.length == linkSize)
	return f, ok
}

// verify reports whether a whole frame, head and payload, is as it was written.
func (f frame) verify(b []byte) bool {
	return crc32.Checksum(b[12:FrameHeaderSize+f.length], castagnoli) == f.crc
}

// link says where the log ends before a segment.
type link struct {
	prev uint64 // number of a segment
	end  int64  // offset in it
}

// appendLink appends the frame of a link to a buffer that is a multiple of 8 long.
func appendLink(b []byte, salt, lsn uint64, l link) []byte {
	start := len(b)
	b = append(b, make([]byte, FrameHeaderSize)...)
	b = binary.LittleEndian.AppendUint64(b, l.prev)
	b = binary.LittleEndian.AppendUint64(b, uint64(l.end))
	finishFrame(b[start:], salt, lsn, kindLink)
	return b
}

func parseLink(payload []byte) link {
	return link{binary.LittleEndian.Uint64(payload), int64(binary.LittleEndian.Uint64(payload[8:]))}
}

// readLink reads the link that a segment starts with. Without one it is not in use.
func (s *segment) readLink() (l link, lsn uint64, err error) {
	var b [FrameHeaderSize + linkSize]byte
	if err := s.read(b[:], segmentHeaderSize); err != nil {
		return link{}, 0, fmt.Errorf("link: %w", err)
	}
	f, ok := parseFrame(b[:], s.salt, s.size-segmentHeaderSize)
	if !ok || f.kind != kindLink || !f.verify(b[:]) {
		return link{}, 0, fmt.Errorf("segment %d has no link: %w", s.number, ErrCorrupt)
	}
	return parseLink(b[FrameHeaderSize:]), f.lsn, nil
}

// What reaches a disk are whole pages.
const (
	pageSize = 4096

	// Padding is the most that a write adds to a group, in bytes: the link that starts a
	// segment, and zeros up to the end of a page.
	Padding = FrameHeaderSize + linkSize + pageSize
)

// frameOffset is where a frame begins that follows at: there, or at the next page if that saves
// it one: each group of a sensor's readings is one then.
func frameOffset(at, need, size int64) int64 {
	next := roundUpToPage(at)
	if pages := roundUpToPage(at+need) - at/pageSize*pageSize; next+need <= size && pages > roundUpToPage(need) {
		return next
	}
	return at
}

func roundUpToPage(at int64) int64 { return (at + pageSize - 1) &^ (pageSize - 1) }

// padToPage appends zeros up to the end of the last page of b, which is written at an offset,
// if none of that page has been written before: part of a page would have to be read first.
func padToPage(b []byte, at int64) []byte {
	end := at + int64(len(b))
	if rest := roundUpToPage(end) - end; end&^(pageSize-1) >= at && rest > 0 {
		return append(b, make([]byte, rest)...)
	}
	return b
}
