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
)

// A segment's head is its first page:
//
//	magic(8) version(4) zero(4) number(8) mark(8) crc(4)
//	previousNumber(8) previousSize(8) crc(4)
//
// All numbers are little endian; each crc is Castagnoli's over its line. The second
// line names the segment that was in use when this one was prepared. It shows the loss of the
// newest segment, which no link refers to.
const (
	headBytes    = 4096
	headUsed     = 36
	headExtended = headUsed + 20
	headVersion  = 2
)

var headMagic = []byte("waysegmt")

// ErrDamaged marks bytes that are not what was written.
var ErrDamaged = errors.New("journal is damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	segmentPrefix = "journal-"
	sparePrefix   = "spare-"
	suffix        = ".seg"
	unfinished    = suffix + ".new" // a file that is being made
)

// segment is one file of the log.
type segment struct {
	number   uint64
	mark     uint64
	file     *os.File
	readAt   func(*os.File, []byte, int64) (int, error)
	size     int64  // of the file, all of it written
	end      int64  // of what counts in it, 0 before it is in use
	pins     int    // readers; guarded by Log.mu
	unlinked bool   // has lost its link
	followed bool   // the next segment's link gives its end
	previous extent // the segment that was in use when this one was prepared
	unread   error  // has ended a read at the opening: what was not found in it may be there
}

// extent identifies a segment and the size of its file.
type extent struct {
	number uint64
	size   int64
}

func segmentName(number uint64) string { return fmt.Sprintf("%s%06d%s", segmentPrefix, number, suffix) }

// numberOf is the number in a file's name.
func numberOf(name, prefix string) (uint64, bool) {
	digits, ok := strings.CutPrefix(name, prefix)
	if !ok {
		return 0, false
	}
	if digits, ok = strings.CutSuffix(digits, suffix); !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil
}

// newMark is random: whoever writes payloads cannot know it.
func newMark() (mark uint64) {
	var b [8]byte
	for mark == 0 {
		rand.Read(b[:]) //nolint:errcheck // never fails
		mark = binary.LittleEndian.Uint64(b[:])
	}
	return mark
}

// head is the head page of a segment.
func (s *segment) head() []byte {
	b := append(make([]byte, 0, headBytes), headMagic...)
	b = binary.LittleEndian.AppendUint32(b, headVersion)
	b = binary.LittleEndian.AppendUint32(b, 0)
	b = binary.LittleEndian.AppendUint64(b, s.number)
	b = binary.LittleEndian.AppendUint64(b, s.mark)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	b = binary.LittleEndian.AppendUint64(b, s.previous.number)
	b = binary.LittleEndian.AppendUint64(b, uint64(s.previous.size))
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[headUsed:], castagnoli))
	return b[:headBytes]
}

// errForeign is the head of a segment in another format.
var errForeign = errors.New("unsupported journal format")

// openSegment opens a file as a segment. One with a rotten head is rescued if it is in use.
// Otherwise it is ErrDamaged.
func openSegment(path string, number uint64, o *Options) (*segment, error) {
	flag := os.O_RDWR
	if o.ReadOnly {
		flag = os.O_RDONLY
	}
	f, err := os.OpenFile(path, flag, 0)
	if err != nil {
		return nil, err
	}
	s := &segment{file: f, readAt: o.Read}
	st, err := f.Stat()
	if err == nil {
		s.size = st.Size()
		err = s.readHead()
	}
	if err == nil && s.number < number { // it is written before the name is given
		err = fmt.Errorf("head of an earlier use: %w", ErrDamaged)
	}
	if errors.Is(err, ErrDamaged) && s.rescue(number) {
		err = nil
	}
	if s.unread != nil {
		err = s.unread
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", filepath.Base(path), err), f.Close())
	}
	return s, nil
}

func (s *segment) readHead() error {
	var b [headExtended]byte
	if err := s.read(b[:], 0); err != nil {
		return err
	}
	sum := binary.LittleEndian.Uint32(b[headUsed-4:])
	if !bytes.Equal(b[:8], headMagic) || sum != crc32.Checksum(b[:headUsed-4], castagnoli) {
		return fmt.Errorf("head: %w", ErrDamaged)
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != headVersion {
		return fmt.Errorf("version %d: %w", v, errForeign)
	}
	s.number, s.mark = binary.LittleEndian.Uint64(b[16:]), binary.LittleEndian.Uint64(b[24:])
	if ext := b[headUsed:]; binary.LittleEndian.Uint32(ext[16:]) == crc32.Checksum(ext[:16], castagnoli) {
		s.previous = extent{binary.LittleEndian.Uint64(ext), int64(binary.LittleEndian.Uint64(ext[8:]))}
	}
	return nil
}

// rescue replaces a damaged head. It takes the number from the file's name, and the mark from
// the first intact frame.
func (s *segment) rescue(number uint64) bool {
	earlier := s.mark
	s.number = number
	buf := make([]byte, 64<<10)
	for from := int64(headBytes); from < s.size; from += int64(len(buf) - FrameHead) {
		if s.read(buf, from) != nil {
			return false
		}
		for i := 0; i+FrameHead < len(buf); i += frameAlign {
			s.mark = binary.LittleEndian.Uint64(buf[i:])
			if _, ok := parseFrame(buf[i:], s.mark, s.size-from-int64(i)); ok && s.probe(from+int64(i), s.size) {
				return s.mark != earlier
			}
		}
	}
	return false
}
