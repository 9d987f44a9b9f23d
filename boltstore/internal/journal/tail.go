package journal

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"math/bits"
	"slices"
)

// sectorSize is the smallest unit that a device writes completely or not at all.
const sectorSize = 512

// classifyTail classifies what follows the last intact frame of the log, from offset at on.
//
// A power cut tears at most one commit, and leaves each of its sectors either old or new. A
// later commit's header or a single flipped bit therefore proves that a complete commit was
// damaged, which is a gap. Any other remains may be an interrupted write, and are discarded.
func (r *replayer) classifyTail(s *segment, at, limit int64) error {
	// Writes pad their last page with zeros. The pages after it hold an earlier use of the file.
	// Erased flash reads as 0xFF.
	b := make([]byte, roundUpToPage(at)-at+sectorSize)
	if err := s.read(b, at); err != nil {
		return err
	}
	padding, next := b[:len(b)-sectorSize], b[len(b)-sectorSize:]
	r.torn = !allZero(padding) || bytes.Count(next, []byte{0xFF}) == len(next)
	var last uint64 // the last commit that is known to be damaged
	for _, start := range []int64{at, roundUpToPage(at)} {
		if s.bitFlipped(start, limit) {
			last = r.next
		}
	}
	s.findSalt(at, limit, func(start int64) bool {
		r.torn = true
		var head [FrameHeaderSize]byte
		if start%sectorSize+FrameHeaderSize <= sectorSize && s.read(head[:], start) == nil {
			f, ok := parseFrame(head[:], s.salt, limit-start)
			if ok && f.lsn > r.next && f.lsn-r.next <= uint64(start-at)/FrameHeaderSize {
				last = max(last, f.lsn)
			}
		}
		return false
	})
	if last == 0 {
		return s.readErr
	}
	err := r.visitCorruptTail(s, at, limit)
	r.torn = false
	r.expect(last + 1)
	return err
}

// bitFlipped reports whether the frame at an offset was written completely and is intact
// except for one bit.
func (s *segment) bitFlipped(at, limit int64) bool {
	var head [FrameHeaderSize]byte
	if limit-at < FrameHeaderSize || s.read(head[:], at) != nil {
		return false
	}
	length := binary.LittleEndian.Uint32(head[12:])
	// syndrome is the stored checksum XOR the actual one, for a payload of n bytes.
	syndrome := func(n uint32) (uint32, bool) {
		if int64(n) > limit-at-FrameHeaderSize {
			return 0, false
		}
		binary.LittleEndian.PutUint32(head[12:], n)
		h := crc32.New(castagnoli)
		h.Write(head[12:])
		_, err := io.Copy(h, io.NewSectionReader(s, at+FrameHeaderSize, int64(n)))
		return h.Sum32() ^ binary.LittleEndian.Uint32(head[8:]), err == nil
	}
	wrong := bits.OnesCount64(binary.LittleEndian.Uint64(head[:]) ^ s.salt)
	if wrong > 1 {
		return false
	}
	diff, ok := syndrome(length)
	if wrong == 1 {
		return ok && diff == 0
	}
	if ok && bits.OnesCount32(diff) == 1 {
		return true // in the checksum itself
	}
	// An error in the k-th bit from the end has the syndrome of a 1 that is shifted k times.
	end := at + FrameHeaderSize + int64(length)
	for k, e := int64(0), uint32(1); ok && k < 8*(end-at-16); k++ {
		if e = e>>1 ^ crc32.Castagnoli&-(e&1); e == diff {
			// A sector that was never written may differ by one bit if it is blank, or
			// holds only a few bytes of the frame.
			from := (end - 1 - k/8) &^ (sectorSize - 1)
			sector := make([]byte, min(sectorSize, end-from))
			return len(sector) >= frameAlign && s.read(sector, from) == nil && !allZero(sector)
		}
	}
	for bit := range 32 {
		if diff, ok := syndrome(length ^ 1<<bit); ok && diff == 0 {
			return true
		}
	}
	return false
}

// ReadAt implements io.ReaderAt with the semantics of read.
func (s *segment) ReadAt(p []byte, at int64) (int, error) {
	if err := s.read(p, at); err != nil {
		return 0, err
	}
	return len(p), nil
}

func allZero(b []byte) bool { return !slices.ContainsFunc(b, func(c byte) bool { return c != 0 }) }
