package journal

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"wayside/boltstore/internal/vfs"
)

// The first page of a segment is its header:
//
//	magic(8) version(4) zero(4) number(8) salt(8) crc(4)
//	previousNumber(8) previousSize(8) crc(4)
//
// Numbers are little endian, and each crc is the CRC-32C of its line. The second line identifies
// the segment that was in use when this one was prepared. It reveals the loss of the newest
// segment, to which no link refers.
const (
	segmentHeaderSize = 4096
	headerBaseSize    = 36
	headerFullSize    = headerBaseSize + 20
	segmentVersion    = 2
)

var segmentMagic = []byte("waysegmt")

// errCorrupt reports journal data that fails verification.
var errCorrupt = errors.New("journal is damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	segmentPrefix  = "journal-"
	recycledPrefix = "spare-"
	segmentSuffix  = ".seg"
	tempSuffix     = segmentSuffix + ".new" // a file that is being created
)

// segment is one file of the log.
type segment struct {
	number   uint64
	salt     uint64
	file     *os.File
	readAt   func(*os.File, []byte, int64) (int, error)
	size     int64     // size of the fully preallocated file
	written  int64     // the file is known to have been written up to here, in this or an earlier use
	end      int64     // end of the valid data; 0 until the segment is in use
	content  int64     // total content of the records, see Log.Append; written with Log.mu held
	pins     int       // number of readers; guarded by Log.mu
	linkLost bool      // the link frame is corrupt
	previous segmentID // the segment that was in use when this one was prepared
	readErr  error     // aborted a read during Open or Replay, so frames may have been missed
}

// zeroAheadBytes is how far from the start of a write zeroAhead extends the written part of a file.
// It takes about 26 ms on an SD card.
const zeroAheadBytes = 256 << 10

// zeros is never modified.
var zeros [zeroAheadBytes]byte

// zeroAhead is called after a write from start to the page boundary end. If that has left the
// written part of the file, it writes zeros after it.
//
// The first write to an allocated block changes the file's metadata, so its sync also commits the
// file system's journal, which doubles its time and writes several more pages. The zeros make one
// commit pay that for many small ones. Filling a whole segment in advance would occupy an SD card
// for seconds.
func (s *segment) zeroAhead(start, end int64) error {
	if end <= s.written || end-start >= zeroAheadBytes/4 { // zeros would cost a large write more than they save
		s.written = max(s.written, end)
		return nil
	}

	s.written = max(end, min(roundUpToPage(start+zeroAheadBytes), s.size))
	_, err := s.file.WriteAt(zeros[:s.written-end], end)

	return err
}

// segmentID identifies a segment and the size of its file.
type segmentID struct {
	number uint64
	size   int64
}

func segmentName(number uint64) string {
	return fmt.Sprintf("%s%06d%s", segmentPrefix, number, segmentSuffix)
}

// parseFileNumber returns the number in the name of a segment file with the given prefix.
func parseFileNumber(name, prefix string) (uint64, bool) {
	digits, hasPrefix := strings.CutPrefix(name, prefix)
	digits, hasSuffix := strings.CutSuffix(digits, segmentSuffix)
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, hasPrefix && hasSuffix && err == nil
}

// newSalt returns a random non-zero salt. Clients cannot predict it, so a payload cannot forge a
// frame.
func newSalt() (salt uint64) {
	var b [8]byte
	for salt == 0 {
		rand.Read(b[:])
		salt = binary.LittleEndian.Uint64(b[:])
	}

	return salt
}

// encodeHeader returns the header page of s.
func (s *segment) encodeHeader() []byte {
	b := append(make([]byte, 0, segmentHeaderSize), segmentMagic...)
	b = binary.LittleEndian.AppendUint32(b, segmentVersion)
	b = binary.LittleEndian.AppendUint32(b, 0)
	b = binary.LittleEndian.AppendUint64(b, s.number)
	b = binary.LittleEndian.AppendUint64(b, s.salt)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	b = binary.LittleEndian.AppendUint64(b, s.previous.number)
	b = binary.LittleEndian.AppendUint64(b, uint64(s.previous.size))
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[headerBaseSize:], castagnoli))

	return b[:segmentHeaderSize]
}

// unusedMark returns the page that follows the header until the link overwrites it. It starts with
// the complement of the salt.
func (s *segment) unusedMark() []byte {
	page := make([]byte, pageSize)
	binary.LittleEndian.PutUint64(page, ^s.salt)
	return page
}

// markedUnused reports whether s has its unused mark.
func (s *segment) markedUnused() bool {
	page := make([]byte, pageSize)
	return s.read(page, segmentHeaderSize) == nil && bytes.Equal(page, s.unusedMark())
}

// errUnsupported reports a segment with another format version.
var errUnsupported = errors.New("unsupported journal format")

// openSegment opens a segment file. A corrupt header is recovered if the segment is in use;
// otherwise openSegment returns errCorrupt.
func openSegment(path string, number uint64, o *Options) (*segment, error) {
	flag := os.O_RDWR
	if o.ReadOnly {
		flag = os.O_RDONLY
	}

	f, err := vfs.OpenFile(path, flag, 0)
	if err != nil {
		return nil, err
	}

	s := &segment{file: f, readAt: o.Read}
	st, err := f.Stat()
	if err == nil {
		s.size = st.Size()
		err = s.readHeader()
	}

	if err == nil && s.number < number { // the header is synced before the file is renamed
		err = fmt.Errorf("stale segment header: %w", errCorrupt)
	}

	if errors.Is(err, errCorrupt) && s.recoverHeader(number) {
		err = nil
	}

	if s.readErr != nil {
		err = s.readErr
	}

	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", filepath.Base(path), err), f.Close())
	}

	return s, nil
}

func (s *segment) readHeader() error {
	var b [headerFullSize]byte
	if err := s.read(b[:], 0); err != nil {
		return err
	}

	sum := binary.LittleEndian.Uint32(b[headerBaseSize-4:])
	if !bytes.Equal(b[:8], segmentMagic) || sum != crc32.Checksum(b[:headerBaseSize-4], castagnoli) {
		return fmt.Errorf("segment header: %w", errCorrupt)
	}

	if v := binary.LittleEndian.Uint32(b[8:]); v != segmentVersion {
		return fmt.Errorf("version %d: %w", v, errUnsupported)
	}

	s.number = binary.LittleEndian.Uint64(b[16:])
	s.salt = binary.LittleEndian.Uint64(b[24:])
	if ext := b[headerBaseSize:]; binary.LittleEndian.Uint32(ext[16:]) == crc32.Checksum(ext[:16], castagnoli) {
		s.previous = segmentID{binary.LittleEndian.Uint64(ext), int64(binary.LittleEndian.Uint64(ext[8:]))}
	}

	return nil
}

// recoverHeader reconstructs a corrupt header in memory, from the number in the file's name and the
// salt of the first intact frame. It reports whether it succeeded.
func (s *segment) recoverHeader(number uint64) bool {
	earlier := s.salt
	s.number = number
	buf := make([]byte, 64<<10)
	for from := int64(segmentHeaderSize); from < s.size; from += int64(len(buf) - FrameHeaderSize) {
		if s.read(buf, from) != nil {
			return false
		}

		for i := 0; i+FrameHeaderSize < len(buf); i += frameAlign {
			s.salt = binary.LittleEndian.Uint64(buf[i:])
			if _, ok := parseFrame(buf[i:], s.salt, s.size-from-int64(i)); ok && s.hasFrameAt(from+int64(i), s.size) {
				return s.salt != earlier
			}
		}
	}

	return false
}
