package journal

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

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
	r := &fixture{t: t, opts: DefaultOptions(), appended: map[uint64][]byte{}, segmentOf: map[uint64]uint64{}}
	r.opts.Dir, r.opts.SegmentBytes = t.TempDir(), minSegment
	r.opts.Logger = slog.New(slog.NewTextHandler(&r.logs, nil))
	if tweak != nil {
		tweak(&r.opts)
	}
	r.open(0)
	t.Cleanup(func() { r.close() })
	return r
}

func (r *fixture) close() {
	r.t.Helper()
	if r.log == nil {
		return
	}
	if err := r.log.Close(); err != nil {
		r.t.Errorf("close: %v", err)
	}
	r.log = nil
}

// open reopens, replays and starts the log. It returns the replayed records and the gaps.
func (r *fixture) open(checkpoint uint64) (seen map[uint64][]byte, gaps []Gap) {
	r.t.Helper()
	r.close()
	l, err := Open(r.opts)
	if err != nil {
		r.t.Fatal(err)
	}
	r.log = l
	seen = map[uint64][]byte{}
	last := uint64(0)
	gaps, err = l.Replay(checkpoint, func(g Record) error {
		if g.LSN <= last {
			r.t.Fatalf("LSN %d replayed after %d", g.LSN, last)
		}
		last = g.LSN
		seen[g.LSN] = bytes.Clone(g.Data)
		r.checkRead(g.At, g.Data)
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
	if err := l.Start(); err != nil {
		r.t.Fatal(err)
	}
	return seen, gaps
}

// checkRead verifies the payload at a location.
func (r *fixture) checkRead(at Offset, want []byte) {
	r.t.Helper()
	pin := r.log.Pin(at.Segment)
	if pin == nil {
		r.t.Fatalf("segment %d does not exist", at.Segment)
	}
	defer pin.Unpin()
	got := make([]byte, len(want))
	if _, err := pin.ReadAt(got, at.Pos); err != nil || !bytes.Equal(got, want) {
		r.t.Fatalf("wrong payload at %v (error %v)", at, err)
	}
}

// reopen verifies that a replay returns exactly the appended records.
func (r *fixture) reopen() {
	r.t.Helper()
	seen, gaps := r.open(0)
	if len(gaps) > 0 {
		r.t.Fatalf("gaps: %v", gaps)
	}
	r.compare(seen)
}

func (r *fixture) compare(seen map[uint64][]byte) {
	r.t.Helper()
	for n, want := range r.appended {
		if !bytes.Equal(seen[n], want) {
			r.t.Fatalf("record %d: got %d bytes, want %d", n, len(seen[n]), len(want))
		}
	}
	if len(seen) != len(r.appended) {
		r.t.Fatalf("got %d records, want %d", len(seen), len(r.appended))
	}
}

func (r *fixture) tryAppend(payload []byte) (Offset, error) {
	at, n, err := r.log.Append(append(make([]byte, FrameHeaderSize), payload...))
	if err == nil {
		r.appended[n], r.segmentOf[n] = payload, at.Segment
	}
	return at, err
}

func (r *fixture) mustAppend(payload []byte) Offset {
	r.t.Helper()
	at, err := r.tryAppend(payload)
	if err != nil {
		r.t.Fatal(err)
	}
	r.checkRead(at, payload)
	return at
}

// testPayload returns n bytes that repeat the number i.
func testPayload(i, n int) []byte {
	b := bytes.Repeat([]byte(fmt.Sprintf("%d.", i)), n/2+1)
	return b[:n]
}

func TestAppendedRecordsAreReplayed(t *testing.T) {
	r := newFixture(t, nil)
	r.reopen()
	for i := range 400 {
		r.mustAppend(testPayload(i, i*7%900))
		if i%97 == 0 {
			r.reopen()
		}
	}
	r.reopen()
	if n := len(r.log.Segments()); n < 10 {
		t.Errorf("got %d segments, want at least 10", n)
	}
}

func TestLargeRecordGetsItsOwnSegment(t *testing.T) {
	r := newFixture(t, nil)
	r.mustAppend(testPayload(1, 100))
	r.mustAppend(testPayload(2, 300_000))
	r.mustAppend(testPayload(3, 100))
	r.reopen()
	if err := r.log.Release(r.log.Segments()[len(r.log.Segments())-1]); err != nil {
		t.Fatal(err)
	}
	if n := r.log.DiskBytes(); n > 4*minSegment {
		t.Errorf("DiskBytes = %d, want the large segment deleted", n)
	}
}

// Records larger than a segment are mixed with small ones while segments are released.
func TestRecordsOfAllSizes(t *testing.T) {
	for seed := range uint64(4) {
		rnd := rand.New(rand.NewPCG(seed, 3))
		r := newFixture(t, nil)
		for i := range 150 {
			size := rnd.IntN(2000)
			if rnd.IntN(4) == 0 {
				size = rnd.IntN(3 * minSegment)
			}
			at := r.mustAppend(testPayload(i, size))
			if rnd.IntN(10) == 0 {
				if err := r.log.Release(at.Segment); err != nil {
					t.Fatal(err)
				}
				oldest := r.log.Segments()[0]
				for n := range r.appended {
					if r.segmentOf[n] < oldest {
						delete(r.appended, n)
					}
				}
			}
			if rnd.IntN(20) == 0 {
				seen, gaps := r.open(r.log.NextLSN() - 1)
				if len(gaps) > 0 {
					t.Fatalf("seed %d: %v", seed, gaps)
				}
				for n, want := range r.appended {
					if !bytes.Equal(seen[n], want) {
						t.Fatalf("seed %d: record %d: got %d bytes, want %d", seed, n, len(seen[n]), len(want))
					}
				}
			}
		}
	}
}

func TestReleasedSegmentsAreRecycled(t *testing.T) {
	r := newFixture(t, nil)
	const rounds = 300
	for i := range rounds {
		at := r.mustAppend(testPayload(i, 3000))
		if err := r.log.Release(at.Segment); err != nil {
			t.Fatal(err)
		}
	}
	if n := r.log.DiskBytes(); n > 6*minSegment {
		t.Errorf("DiskBytes = %d, want at most 6 segments", n)
	}
	files, _ := os.ReadDir(r.opts.Dir)
	if len(files) > 6 {
		t.Errorf("got %d files, want at most 6", len(files))
	}
	lastLSN := uint64(0)
	seen, gaps := r.open(rounds)
	for n := range seen {
		lastLSN = max(lastLSN, n)
		if !bytes.Equal(seen[n], r.appended[n]) {
			t.Errorf("record %d has the wrong payload", n)
		}
	}
	if lastLSN != rounds || len(gaps) > 0 {
		t.Errorf("last LSN = %d, gaps %v; want the last appended and no gaps", lastLSN, gaps)
	}
}

func TestPinnedSegmentIsNotReleased(t *testing.T) {
	r := newFixture(t, nil)
	first := r.mustAppend(testPayload(1, 1000))
	pin := r.log.Pin(first.Segment)
	var last Offset
	for i := range 100 {
		last = r.mustAppend(testPayload(i, 1000))
	}
	if err := r.log.Release(last.Segment); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 1000)
	if _, err := pin.ReadAt(got, first.Pos); err != nil || !bytes.Equal(got, testPayload(1, 1000)) {
		t.Errorf("read: %v", err)
	}
	pin.Unpin()
	if err := r.log.Release(last.Segment); err != nil {
		t.Fatal(err)
	}
	if r.log.Pin(first.Segment) != nil {
		t.Error("the unpinned segment was not released")
	}
}

// A record touches no more pages than necessary. A new page is written completely, so that the
// kernel does not read it first.
func TestWritesAreWholePages(t *testing.T) {
	const size = 2500 // two do not fit a page
	fresh := int64(-1)
	segment := ""
	r := newFixture(t, func(o *Options) {
		o.hooks.write = func(f *os.File, b []byte, at int64) error {
			if segment != f.Name() {
				segment, fresh = f.Name(), segmentHeaderSize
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
		r.mustAppend(testPayload(i, size))
		r.mustAppend(testPayload(i, 300))
	}
	r.reopen()
}
