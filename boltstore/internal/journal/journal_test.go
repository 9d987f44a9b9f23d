package journal

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"testing"

	"go.uber.org/goleak"

	"wayside/edge/edgetest"
)

func TestMain(m *testing.M) {
	edgetest.PreferMemoryForTempFiles()
	goleak.VerifyTestMain(m)
}

// fixture is a log in a temporary directory, and the records that were successfully appended.
type fixture struct {
	t         *testing.T
	opts      Options
	log       *Log
	appended  map[uint64][]byte
	segmentOf map[uint64]uint64 // segment number by LSN
	logs      bytes.Buffer
}

func newFixture(t *testing.T, tweak func(*Options)) *fixture {
	fx := &fixture{t: t, opts: DefaultOptions(), appended: map[uint64][]byte{}, segmentOf: map[uint64]uint64{}}
	fx.opts.Dir = t.TempDir()
	fx.opts.SegmentBytes = minSegment
	fx.opts.Logger = slog.New(slog.NewTextHandler(&fx.logs, nil))
	if tweak != nil {
		tweak(&fx.opts)
	}

	fx.open(0)
	t.Cleanup(func() { fx.close() })

	return fx
}

func (fx *fixture) close() {
	fx.t.Helper()
	if fx.log == nil {
		return
	}

	if err := fx.log.Close(); err != nil {
		fx.t.Errorf("close: %v", err)
	}

	fx.log = nil
}

// open reopens, replays and starts the log. It returns the replayed records and the gaps.
func (fx *fixture) open(checkpoint uint64) (seen map[uint64][]byte, gaps []Gap) {
	fx.t.Helper()
	fx.close()
	l, err := Open(fx.opts)
	if err != nil {
		fx.t.Fatal(err)
	}

	fx.log = l
	seen = map[uint64][]byte{}
	last := uint64(0)
	gaps, err = l.Replay(checkpoint, func(rec Record) error {
		if rec.Damaged {
			return nil
		}

		if rec.LSN <= last {
			fx.t.Fatalf("LSN %d replayed after %d", rec.LSN, last)
		}

		last = rec.LSN
		seen[rec.LSN] = bytes.Clone(rec.Data)
		fx.checkRead(rec.At, rec.Data)

		return nil
	})
	if err != nil {
		fx.t.Fatal(err)
	}

	if err := l.Start(); err != nil {
		fx.t.Fatal(err)
	}

	return seen, gaps
}

// checkRead verifies the payload at a location.
func (fx *fixture) checkRead(at Offset, want []byte) {
	fx.t.Helper()
	pin := fx.log.Pin(at.Segment)
	if pin == nil {
		fx.t.Fatalf("segment %d does not exist", at.Segment)
	}

	defer pin.Unpin()

	got := make([]byte, len(want))
	if _, err := pin.ReadAt(got, at.Pos); err != nil || !bytes.Equal(got, want) {
		fx.t.Fatalf("wrong payload at %v (error %v)", at, err)
	}
}

// reopen verifies that a replay returns exactly the appended records.
func (fx *fixture) reopen() {
	fx.t.Helper()
	seen, gaps := fx.open(0)
	if len(gaps) > 0 {
		fx.t.Fatalf("gaps: %v", gaps)
	}

	fx.compare(seen)
}

func (fx *fixture) compare(seen map[uint64][]byte) {
	fx.t.Helper()

	for n, want := range fx.appended {
		if !bytes.Equal(seen[n], want) {
			fx.t.Fatalf("record %d: got %d bytes, want %d", n, len(seen[n]), len(want))
		}
	}

	if len(seen) != len(fx.appended) {
		fx.t.Fatalf("got %d records, want %d", len(seen), len(fx.appended))
	}
}

func (fx *fixture) tryAppend(payload []byte) (Offset, error) {
	at, n, err := fx.log.Append(append(make([]byte, FrameHeaderSize), payload...), 0)
	if err == nil {
		fx.appended[n] = payload
		fx.segmentOf[n] = at.Segment
	}

	return at, err
}

func (fx *fixture) mustAppend(payload []byte) Offset {
	fx.t.Helper()
	at, err := fx.tryAppend(payload)
	if err != nil {
		fx.t.Fatal(err)
	}

	fx.checkRead(at, payload)

	return at
}

// testPayload returns n bytes that repeat the number i.
func testPayload(i, n int) []byte {
	b := bytes.Repeat([]byte(fmt.Sprintf("%d.", i)), n/2+1)
	return b[:n]
}

func TestAppendedRecordsAreReplayed(t *testing.T) {
	fx := newFixture(t, nil)
	fx.reopen()

	for i := range 400 {
		fx.mustAppend(testPayload(i, i*7%900))
		if i%97 == 0 {
			fx.reopen()
		}
	}

	fx.reopen()
	if n := len(fx.log.Segments()); n < 10 {
		t.Errorf("got %d segments, want at least 10", n)
	}
}

func TestLargeRecordGetsItsOwnSegment(t *testing.T) {
	fx := newFixture(t, nil)
	fx.mustAppend(testPayload(1, 100))
	fx.mustAppend(testPayload(2, 300_000))
	fx.mustAppend(testPayload(3, 100))
	fx.reopen()
	if err := fx.log.Release(fx.log.Segments()[len(fx.log.Segments())-1]); err != nil {
		t.Fatal(err)
	}

	if n := fx.log.DiskBytes(); n > 4*minSegment {
		t.Errorf("DiskBytes = %d, want the large segment deleted", n)
	}
}

// Records larger than a segment are mixed with small ones while segments are released.
func TestRecordsOfAllSizes(t *testing.T) {
	for seed := range uint64(4) {
		rnd := rand.New(rand.NewPCG(seed, 3))
		fx := newFixture(t, nil)
		for i := range 150 {
			size := rnd.IntN(2000)
			if rnd.IntN(4) == 0 {
				size = rnd.IntN(3 * minSegment)
			}

			at := fx.mustAppend(testPayload(i, size))
			if rnd.IntN(10) == 0 {
				if err := fx.log.Release(at.Segment); err != nil {
					t.Fatal(err)
				}

				oldest := fx.log.Segments()[0]
				for n := range fx.appended {
					if fx.segmentOf[n] < oldest {
						delete(fx.appended, n)
					}
				}
			}

			if rnd.IntN(20) == 0 {
				seen, gaps := fx.open(fx.log.NextLSN() - 1)
				if len(gaps) > 0 {
					t.Fatalf("seed %d: %v", seed, gaps)
				}

				for n, want := range fx.appended {
					if !bytes.Equal(seen[n], want) {
						t.Fatalf("seed %d: record %d: got %d bytes, want %d", seed, n, len(seen[n]), len(want))
					}
				}
			}
		}
	}
}

func TestReleasedSegmentsAreRecycled(t *testing.T) {
	fx := newFixture(t, nil)
	const rounds = 300
	for i := range rounds {
		at := fx.mustAppend(testPayload(i, 3000))
		if err := fx.log.Release(at.Segment); err != nil {
			t.Fatal(err)
		}
	}

	if n := fx.log.DiskBytes(); n > 6*minSegment {
		t.Errorf("DiskBytes = %d, want at most 6 segments", n)
	}

	files, _ := os.ReadDir(fx.opts.Dir)
	if len(files) > 6 {
		t.Errorf("got %d files, want at most 6", len(files))
	}

	lastLSN := uint64(0)
	seen, gaps := fx.open(rounds)
	for n := range seen {
		lastLSN = max(lastLSN, n)
		if !bytes.Equal(seen[n], fx.appended[n]) {
			t.Errorf("record %d has the wrong payload", n)
		}
	}

	if lastLSN != rounds || len(gaps) > 0 {
		t.Errorf("last LSN = %d, gaps %v; want the last appended and no gaps", lastLSN, gaps)
	}
}

// Larger segments would leave a small journal with too few of them.
func TestSegmentsShrinkAfterTheirSizeWasLowered(t *testing.T) {
	fx := newFixture(t, func(o *Options) { o.SegmentBytes = 2 * minSegment })
	const rounds = 300
	fill := func() {
		for i := range rounds {
			at := fx.mustAppend(testPayload(i, 3000))
			if err := errors.Join(fx.log.Prepare(), fx.log.Release(at.Segment)); err != nil {
				t.Fatal(err)
			}
		}
	}

	fill()
	fx.opts.SegmentBytes = minSegment
	fx.open(rounds)
	fill()

	if n := fx.log.UsedBytes(); n != minSegment {
		t.Errorf("the segment in use has %d bytes, want %d", n, minSegment)
	}
}

func TestPinnedSegmentIsNotReleased(t *testing.T) {
	fx := newFixture(t, nil)
	first := fx.mustAppend(testPayload(1, 1000))
	pin := fx.log.Pin(first.Segment)
	var last Offset
	for i := range 100 {
		last = fx.mustAppend(testPayload(i, 1000))
	}

	if err := fx.log.Release(last.Segment); err != nil {
		t.Fatal(err)
	}

	got := make([]byte, 1000)
	if _, err := pin.ReadAt(got, first.Pos); err != nil || !bytes.Equal(got, testPayload(1, 1000)) {
		t.Errorf("read: %v", err)
	}

	pin.Unpin()
	if err := fx.log.Release(last.Segment); err != nil {
		t.Fatal(err)
	}

	if fx.log.Pin(first.Segment) != nil {
		t.Error("the unpinned segment was not released")
	}
}

// A record touches no more pages than necessary. A new page is written completely, so that the
// kernel does not read it first.
func TestWritesAreWholePages(t *testing.T) {
	const size = 2500 // two do not fit a page
	fresh := int64(-1)
	segment := ""
	fx := newFixture(t, func(o *Options) {
		o.hooks.write = func(f *os.File, b []byte, at int64) error {
			if segment != f.Name() {
				segment = f.Name()
				fresh = segmentHeaderSize
			}

			end := at + int64(len(b))
			if pages := (roundUpToPage(end) - at/pageSize*pageSize) / pageSize; at != segmentHeaderSize && pages > 1 {
				t.Errorf("a write at %d touches %d pages", at, pages)
			}

			if end > fresh && end%pageSize != 0 {
				t.Errorf("a write from %d to %d covers only part of a new page", at, end)
			}

			fresh = max(fresh, roundUpToPage(end))

			return nil
		}
	})

	for i := range 20 {
		fx.mustAppend(testPayload(i, size))
		fx.mustAppend(testPayload(i, 300))
	}

	fx.reopen()
}

// bytesWritten returns the number of bytes that the process has passed to write calls.
func bytesWritten(t *testing.T) (n int64) {
	stats, err := os.ReadFile("/proc/self/io")
	if err != nil {
		t.Skip("the kernel has no I/O accounting:", err)
	}

	if _, err := fmt.Sscanf(string(stats), "rchar: %d\nwchar: %d", new(int64), &n); err != nil {
		t.Fatal(err)
	}

	return n
}

// Writing a whole segment would delay acknowledgements by seconds on an SD card.
func TestNewSegmentsAreZeroedInSmallSteps(t *testing.T) {
	before := bytesWritten(t)
	fx := newFixture(t, func(o *Options) { o.SegmentBytes = 16 << 20 })
	if err := fx.log.Prepare(); err != nil {
		t.Fatal(err)
	}

	if n := bytesWritten(t) - before; n < zeroAheadBytes || n > 2*zeroAheadBytes {
		t.Errorf("starting a segment and preparing the next wrote %d bytes, want about %d", n, zeroAheadBytes)
	}

	const records, size = 2 * zeroAheadBytes / pageSize, 4000
	before = bytesWritten(t)
	for range records {
		if _, _, err := fx.log.Append(make([]byte, size), 0); err != nil {
			t.Fatal(err)
		}
	}

	if n := bytesWritten(t) - before; n < records*size+zeroAheadBytes-pageSize || n > 2*records*pageSize {
		t.Errorf("%d records of one page wrote %d bytes, want further pages zeroed, but each only once", records, n)
	}
}
