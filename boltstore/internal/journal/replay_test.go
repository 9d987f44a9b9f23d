package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Whichever byte is corrupt, intact records are replayed and the others are reported as gaps.
func TestCorruptionOfEveryByte(t *testing.T) {
	fx := newFixture(t, nil)
	for i := range 12 {
		fx.mustAppend(testPayload(i, 40+1500*(i%4)))
	}

	fx.close()
	const records = 12
	dir := fx.opts.Dir
	files, err := filepath.Glob(filepath.Join(dir, "journal-*.seg"))
	if err != nil || len(files) < 3 {
		t.Fatalf("%v %v", files, err)
	}

	step := 23
	if testing.Short() {
		step = 161
	}

	if os.Getenv("WAYSIDE_ROT_ALL") != "" {
		step = 1
	}

	for _, file := range files {
		good, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		for at := 0; at < len(good); at += step {
			if at == 64 {
				at = segmentHeaderSize // the rest of the header page is unused
			}

			trial := copyDir(t, dir)
			bad := slices.Clone(good)
			bad[at] ^= 1 << (at % 8)
			if err := os.WriteFile(filepath.Join(trial, filepath.Base(file)), bad, 0o600); err != nil {
				t.Fatal(err)
			}

			checkCorruptReplay(t, fx, trial, records, fmt.Sprintf("%s byte %d", filepath.Base(file), at))
			_ = os.RemoveAll(trial)
		}
	}
}

// checkCorruptReplay replays a corrupt log and verifies that each record is either replayed or in a
// gap.
func checkCorruptReplay(t *testing.T, fx *fixture, dir string, records uint64, what string) {
	t.Helper()
	o := fx.opts
	logs := bytes.Buffer{}
	o.Dir = dir
	o.Logger = slog.New(slog.NewTextHandler(&logs, nil))
	l, err := Open(o)
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}

	defer func() { _ = l.Close() }()

	seen := map[uint64]bool{}
	gaps, err := l.Replay(0, func(rec Record) error {
		if rec.Damaged {
			return nil
		}

		if !bytes.Equal(rec.Data, fx.appended[rec.LSN]) {
			t.Fatalf("%s: record %d has the wrong payload", what, rec.LSN)
		}

		seen[rec.LSN] = true

		return nil
	})
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}

	for n := uint64(1); n <= records; n++ {
		inGap := slices.ContainsFunc(gaps, func(g Gap) bool { return g.First <= n && n <= g.Last })
		if seen[n] == inGap {
			t.Fatalf("%s: record %d: replayed %t, in a gap %t; want exactly one (gaps %v)",
				what, n, seen[n], inGap, gaps)
		}
	}

	if missing := int(records) - len(seen); missing > 2 {
		t.Fatalf("%s: one corrupt byte lost %d records, want at most 2", what, missing)
	}
}

// A device that loses a write can return the header from an earlier use of the file. The segment is
// recovered from its link. If the link is stale too, the segment is set aside and reported.
func TestStaleSegmentHeader(t *testing.T) {
	for _, linked := range []bool{true, false} {
		fx := newFixture(t, nil)
		for i := range 30 {
			fx.mustAppend(testPayload(i, 3000))
		}

		last := fx.log.segments[len(fx.log.segments)-1]
		lost := 0
		earlier := segment{number: last.number - 3, salt: newSalt()}
		bad := earlier.encodeHeader()
		if !linked {
			bad = appendLink(bad, earlier.salt, 1, link{})

			for _, number := range fx.segmentOf {
				lost += map[bool]int{true: 1}[number == last.number]
			}
		}

		if _, err := last.file.WriteAt(bad, 0); err != nil {
			t.Fatal(err)
		}

		seen, gaps := fx.open(0)
		if len(seen) != len(fx.appended)-lost || len(gaps) > 0 {
			t.Errorf("linked %t: replayed %d of %d records, gaps %v", linked, len(seen), len(fx.appended), gaps)
		}

		if damage := fx.log.Damage(); len(damage) != map[bool]int{false: 1}[linked] {
			t.Errorf("linked %t: damage %q", linked, damage)
		}
	}
}

func copyDir(t *testing.T, dir string) string {
	t.Helper()
	to, err := os.MkdirTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}

	if err := os.CopyFS(filepath.Join(to, "d"), os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}

	return filepath.Join(to, "d")
}

func TestCorruptTailIsDistinguishedFromTornWrite(t *testing.T) {
	fx := newFixture(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	var starts []int // frame offsets of records 1 to 3
	for _, size := range []int{100, 1500, 3000} {
		at, _, err := fx.log.Append(append(make([]byte, FrameHeaderSize), bytes.Repeat([]byte("x"), size)...), 0)
		if err != nil {
			t.Fatal(err)
		}

		starts = append(starts, int(at.Pos)-FrameHeaderSize)
	}

	fx.close()
	path := filepath.Join(fx.opts.Dir, segmentName(1))
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	check := func(what string, damage func(b []byte), torn bool, want ...Gap) {
		t.Helper()
		b := bytes.Clone(good)
		damage(b)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}

		o := fx.opts
		o.ReadOnly = true
		l, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}

		defer func() { _ = l.Close() }()

		gaps, err := l.Replay(0, func(rec Record) error {
			if rec.Damaged {
				t.Errorf("%s: record %d was visited, but nothing shows that it was synced", what, rec.LSN)
			}

			return nil
		})
		if err != nil || !slices.Equal(gaps, want) || l.Torn() != torn {
			t.Fatalf("%s: gaps %v, torn %t, error %v; want gaps %v, torn %t", what, gaps, l.Torn(), err, want, torn)
		}
	}
	second := starts[1]
	last := starts[2]
	check("intact", func([]byte) {}, false)
	check("earlier use of the file", func(b []byte) {
		copy(b[last+pageSize:], bytes.Repeat([]byte("old"), 3000))
	}, false)

	for _, offset := range []int{0, 7, 8, 12, 13, 15, 16, 23, 24, 31, 32, 1000, FrameHeaderSize + 2999} {
		check("flipped bit", func(b []byte) { b[last+offset] ^= 1 << (offset % 8) }, false, Gap{3, 3})
	}

	check("later commit", func(b []byte) {
		clear(b[second : second+100])
		clear(b[last+1024 : last+1536])
	}, false, Gap{2, 3})
	check("unwritten sector", func(b []byte) { clear(b[last+1024 : last+1536]) }, true)
	check("erased page", func(b []byte) { copy(b[last:], bytes.Repeat([]byte{0xFF}, pageSize)) }, true)
	check("unwritten header", func(b []byte) {
		clear(b[second : second/sectorSize*sectorSize+sectorSize])
		clear(b[last:])
	}, true)
}

// The checksum of a torn record is random. For about one in a hundred records of 5 MiB, it is also that of the complete
// record with one flipped bit.
func TestTornLargeRecordIsNotTakenForAFlippedBit(t *testing.T) {
	const size = 5 << 20
	fx := newFixture(t, func(o *Options) { o.SegmentBytes = 2 * size })
	record := make([]byte, FrameHeaderSize+size)
	rand.NewChaCha8([32]byte{}).Read(record)
	at, _, err := fx.log.Append(record, size)
	if err != nil {
		t.Fatal(err)
	}

	fx.close()
	path := filepath.Join(fx.opts.Dir, segmentName(at.Segment))
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	// Only the first page of the record has been written. The last four bytes of the earlier content select the case.
	payload := b[at.Pos : at.Pos+size]
	payload[100] ^= 1
	ambiguous := crc32.Checksum(payload, castagnoli)
	payload[100] ^= 1
	copy(b[roundUpToPage(at.Pos):at.Pos+size], bytes.Repeat([]byte("old"), size/3))
	forceChecksum(payload, ambiguous)

	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}

	if fx.log, err = Open(fx.opts); err != nil {
		t.Fatal(err)
	}

	gaps, err := fx.log.Replay(0, func(Record) error { return nil })
	if err != nil || len(gaps) > 0 || !fx.log.Torn() {
		t.Errorf("gaps %v, torn %t, error %v; want only a torn record", gaps, fx.log.Torn(), err)
	}
}

// forceChecksum sets the last four bytes of b so that its CRC-32C is want.
func forceChecksum(b []byte, want uint32) {
	state := ^want
	for range 32 { // runs the shift register backward over those bytes
		lowest := state >> 31
		state = (state^crc32.Castagnoli&-lowest)<<1 | lowest
	}

	before := ^crc32.Checksum(b[:len(b)-4], castagnoli)
	binary.LittleEndian.PutUint32(b[len(b)-4:], state^before)
}

// Every start finds a prepared segment. Reading all of it would take 0.4 s on an SD card.
func TestPreparedSegmentIsNotReadInFull(t *testing.T) {
	fx := newFixture(t, func(o *Options) { o.SegmentBytes = 4 * unusedSearchBytes })
	if err := fx.log.Prepare(); err != nil {
		t.Fatal(err)
	}

	fx.close()
	o := fx.opts
	read := 0
	o.Read = func(f *os.File, b []byte, at int64) (int, error) {
		read += len(b)
		return f.ReadAt(b, at)
	}
	l, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}

	fx.log = l
	if read > 2*unusedSearchBytes {
		t.Errorf("Open read %d bytes, want about %d", read, unusedSearchBytes)
	}
}

// A segment whose start is lost keeps its later records, even if it looks unused in some way.
func TestSegmentWithLostStartIsReplayed(t *testing.T) {
	for name, c := range map[string]struct {
		firstRecord  int
		marked, last bool
	}{
		"lost write in the last segment": {unusedSearchBytes / 2, true, true},
		"lost large write":               {unusedSearchBytes, true, false},
		"zeroed link of a large write":   {unusedSearchBytes, false, true},
	} {
		fx := newFixture(t, func(o *Options) { o.SegmentBytes = 2 * unusedSearchBytes })
		fx.mustAppend(testPayload(0, c.firstRecord))
		fx.mustAppend(testPayload(1, 100))
		s := fx.log.current
		page := make([]byte, pageSize)
		if c.marked {
			page = s.unusedMark()
		}

		if _, err := s.file.WriteAt(page, segmentHeaderSize); err != nil {
			t.Fatal(err)
		}

		if err := fx.log.Prepare(); err != nil {
			t.Fatal(err)
		}

		fx.close()
		if c.last {
			if err := os.Remove(filepath.Join(fx.opts.Dir, segmentName(s.number+1))); err != nil {
				t.Fatal(err)
			}
		}

		l, err := Open(fx.opts)
		if err != nil {
			t.Fatal(err)
		}

		fx.log = l
		found := false
		_, err = l.Replay(0, func(rec Record) error {
			found = found || bytes.Equal(rec.Data, fx.appended[2])
			return nil
		})
		if err != nil || !found {
			t.Errorf("%s: the second record was not replayed (error %v)", name, err)
		}
	}
}

// The renames of a recycled file become durable only when it has become a segment again. A power cut
// before that can bring it back under its old name, with its old header and any of the other writes.
func TestPowerCutWhileASegmentIsReusedIsNotDamage(t *testing.T) {
	fx := newFixture(t, nil)
	for i := 0; fx.log.current.number == 1; i++ {
		fx.mustAppend(testPayload(i, 3000))
	}

	name := filepath.Join(fx.opts.Dir, segmentName(1))
	reused := &segment{number: 9, salt: newSalt()}
	header := fx.log.segments[0].encodeHeader()
	fx.close()

	var err error
	if reused.file, err = os.OpenFile(name, os.O_RDWR, 0); err != nil {
		t.Fatal(err)
	}

	if err := reused.activate(filepath.Join(fx.opts.Dir, "missing"), name); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("activate() = %v, want it to stop at the rename", err)
	}

	_, err = reused.file.WriteAt(header, 0)
	if err := errors.Join(err, reused.file.Close()); err != nil {
		t.Fatal(err)
	}

	fx.reopen()
	if damage := fx.log.Damage(); len(damage) > 0 {
		t.Errorf("Damage() = %q, want none", damage)
	}
}
