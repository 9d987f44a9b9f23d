package journal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// A frame starts at a multiple of 8 bytes, either after the previous frame or at the next page:
//
//	salt(8) crc(4) length(4) lsn(8) kind(1) zero(7) payload
//
// crc covers everything after it. length is the size of the payload, which is padded with zeros to
// a multiple of 8.
const (
	// FrameHeaderSize is the size of a frame's header in bytes.
	FrameHeaderSize = 32

	frameAlign = 8
)

// Kinds of frames.
const (
	kindRecord = 1
	kindLink   = 2
)

// linkSize is the size of a link's payload: the number and end offset of the previous segment. Both
// are zero in the first segment.
const linkSize = 16

// frameSize returns the padded size of a frame with a payload of n bytes.
func frameSize(n int) int64 { return (int64(n) + FrameHeaderSize + frameAlign - 1) &^ (frameAlign - 1) }

// frame is a decoded frame header.
type frame struct {
	crc    uint32
	length int
	lsn    uint64
	kind   byte
}

// finishFrame fills in the header of a frame whose payload starts at b[FrameHeaderSize].
func finishFrame(b []byte, salt, lsn uint64, kind byte) {
	clear(b[:FrameHeaderSize])
	binary.LittleEndian.PutUint64(b, salt)
	binary.LittleEndian.PutUint32(b[12:], uint32(len(b)-FrameHeaderSize))
	binary.LittleEndian.PutUint64(b[16:], lsn)
	b[24] = kind
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[12:], castagnoli))
}

// parseFrame decodes a header. It reports whether the header is valid, has the given salt, and
// describes a frame of at most limit bytes.
func parseFrame(b []byte, salt uint64, limit int64) (frame, bool) {
	f := frame{
		crc:    binary.LittleEndian.Uint32(b[8:]),
		length: int(binary.LittleEndian.Uint32(b[12:])),
		lsn:    binary.LittleEndian.Uint64(b[16:]),
		kind:   b[24],
	}
	fits := f.length >= 0 && frameSize(f.length) <= limit
	validKind := f.kind == kindRecord || (f.kind == kindLink && f.length == linkSize)

	return f, binary.LittleEndian.Uint64(b) == salt && fits && validKind
}

// verify reports whether the frame in b matches its checksum.
func (f frame) verify(b []byte) bool {
	return crc32.Checksum(b[12:FrameHeaderSize+f.length], castagnoli) == f.crc
}

// link records where the log ends in the previous segment.
type link struct {
	prev uint64 // segment number
	end  int64  // offset in that segment
}

// appendLink appends a link frame to b, whose length must be a multiple of 8.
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

// readLink reads the link at the start of a segment. An unused segment has none.
func (s *segment) readLink() (l link, lsn uint64, err error) {
	var b [FrameHeaderSize + linkSize]byte
	if err := s.read(b[:], segmentHeaderSize); err != nil {
		return link{}, 0, fmt.Errorf("link: %w", err)
	}

	f, ok := parseFrame(b[:], s.salt, s.size-segmentHeaderSize)
	if !ok || f.kind != kindLink || !f.verify(b[:]) {
		return link{}, 0, fmt.Errorf("segment %d has no link: %w", s.number, errCorrupt)
	}

	return parseLink(b[FrameHeaderSize:]), f.lsn, nil
}

// The kernel writes whole pages to the device.
const (
	pageSize = 4096

	// Padding is the maximum number of bytes that Append adds to a record: the link that starts a
	// segment, and zeros up to the end of a page.
	Padding = FrameHeaderSize + linkSize + pageSize
)

// frameOffset returns the offset for a frame of need bytes in a segment of size bytes. That is at,
// or the next page boundary if the frame then touches one page fewer. A small record thus costs a
// single page write.
func frameOffset(at, need, size int64) int64 {
	next := roundUpToPage(at)
	if pages := roundUpToPage(at+need) - at/pageSize*pageSize; next+need <= size && pages > roundUpToPage(need) {
		return next
	}

	return at
}

func roundUpToPage(at int64) int64 { return (at + pageSize - 1) &^ (pageSize - 1) }

// padToPage pads b, which will be written at offset at, with zeros to a page boundary if its last
// page is new. A partial write to that page would make the kernel read it first.
func padToPage(b []byte, at int64) []byte {
	end := at + int64(len(b))
	if rest := roundUpToPage(end) - end; end&^(pageSize-1) >= at && rest > 0 {
		return append(b, make([]byte, rest)...)
	}

	return b
}
