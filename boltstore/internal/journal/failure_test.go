package journal

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
)

func TestFailedAppendIsNeverReplayed(t *testing.T) {
	broken := errors.New("broken")
	for seed := range uint64(20) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		fail := 0 // 1: before the write, 2: torn write, 3: at the sync
		fx := newFixture(t, func(o *Options) {
			o.hooks.write = func(f *os.File, b []byte, at int64) error {
				switch fail {
				case 1:
					return broken
				case 2:
					tear(rnd, f, b, at)
					return broken
				}

				return nil
			}
			o.Sync = func(f *os.File) error {
				if fail == 3 {
					return broken
				}

				return f.Sync()
			}
		})
		for i := range 60 {
			fx.mustAppend(testPayload(i, rnd.IntN(3000)))
			if rnd.IntN(4) > 0 {
				continue
			}

			fail = 1 + rnd.IntN(3)
			if _, err := fx.tryAppend(testPayload(-i, rnd.IntN(6000))); !errors.Is(err, broken) {
				t.Fatalf("%v", err)
			}

			if _, err := fx.tryAppend(testPayload(-i, 10)); !errors.Is(err, broken) {
				t.Fatalf("Append after a failure = %v, want the same error", err)
			}

			if rnd.IntN(3) == 0 {
				if err := fx.log.Start(); !errors.Is(err, broken) {
					t.Fatalf("Start = %v, want the injected error", err)
				}
			}

			fail = 0
			if err := fx.log.Start(); err != nil {
				t.Fatal(err)
			}

			if rnd.IntN(4) == 0 {
				fx.reopen()
			}
		}

		fx.reopen()
	}
}

// newFullDiskFixture returns a fixture that cannot create segments while full is set.
func newFullDiskFixture(t *testing.T) (fx *fixture, full *atomic.Bool) {
	full = &atomic.Bool{}
	fx = newFixture(t, func(o *Options) {
		o.MaxRecycled = 0
		o.hooks.create = func() error {
			if full.Load() {
				return syscall.ENOSPC
			}

			return nil
		}
	})

	return fx, full
}

// Without space for a new segment, only records that fit into the current one are accepted. Appends
// resume when space is freed.
func TestNoSpaceForASegment(t *testing.T) {
	fx, full := newFullDiskFixture(t)
	fx.mustAppend(testPayload(1, 1000))
	full.Store(true)

	for i := range 100 {
		if _, err := fx.tryAppend(testPayload(i, 3000)); err == nil {
			continue
		} else if !errors.Is(err, syscall.ENOSPC) || fx.log.Failed() != nil {
			t.Fatalf("Append = %v, Failed = %v; want ENOSPC, nil", err, fx.log.Failed())
		}

		break
	}

	fx.mustAppend(testPayload(0, 40)) // still fits
	if err := fx.log.Prepare(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("Prepare = %v, want ENOSPC", err)
	}

	full.Store(false)

	for i := range 20 {
		fx.mustAppend(testPayload(i, 3000))
	}

	fx.reopen()
}

func TestFailedRestartsLeaveNoSegments(t *testing.T) {
	var broken atomic.Bool
	fx := newFixture(t, func(o *Options) {
		o.Sync = func(f *os.File) error {
			if broken.Load() {
				return syscall.EIO
			}

			return f.Sync()
		}
	})
	fx.mustAppend(testPayload(1, 100))
	broken.Store(true)
	_, _ = fx.tryAppend(testPayload(2, 100))
	for range 30 {
		if err := fx.log.Start(); !errors.Is(err, syscall.EIO) {
			t.Fatal(err)
		}
	}

	if files, err := os.ReadDir(fx.opts.Dir); err != nil || len(files) > 5 {
		t.Errorf("got %d files, %v; want at most 5", len(files), err)
	}

	broken.Store(false)
	if err := fx.log.Start(); err != nil {
		t.Fatal(err)
	}

	fx.mustAppend(testPayload(3, 100))
	fx.reopen()
}

// tear writes a random subset of the sectors of b.
func tear(rnd *rand.Rand, f *os.File, b []byte, at int64) {
	for from := 0; from < len(b); {
		to := min(len(b), from+512-int(at+int64(from))%512)
		if rnd.IntN(2) == 0 {
			_, _ = f.WriteAt(b[from:to], at+int64(from))
		}

		from = to
	}
}

func TestPowerLossTearsOnlyTheLastRecord(t *testing.T) {
	for seed := range uint64(60) {
		rnd := rand.New(rand.NewPCG(seed, 2))
		powerLost := false
		fx := newFixture(t, func(o *Options) {
			o.hooks.write = func(f *os.File, b []byte, at int64) error {
				if powerLost {
					tear(rnd, f, b, at)
					return errors.New("cut")
				}

				return nil
			}
		})
		for range 1 + rnd.IntN(5) {
			for i := range rnd.IntN(40) {
				fx.mustAppend(testPayload(i, rnd.IntN(3000)))
			}

			powerLost = true
			payload := testPayload(-1, rnd.IntN(8000))
			next := fx.log.NextLSN()
			_, _ = fx.tryAppend(payload)
			powerLost = false
			seen, gaps := fx.open(0)
			damage := fx.log.Damage()
			if len(gaps)+len(damage) > 0 || strings.Contains(fx.logs.String(), "level=ERROR") {
				t.Fatalf("seed %d: gaps %v, damage %q\n%s", seed, gaps, damage, fx.logs.String())
			}

			if bytes.Equal(seen[next], payload) {
				fx.appended[next] = payload // every sector was written
			}

			fx.compare(seen)
		}
	}
}

// On a full disk the log resumes in its last segment, even after repeated torn writes.
func TestStartsOnAFullDisk(t *testing.T) {
	for seed := range uint64(20) {
		rnd := rand.New(rand.NewPCG(seed, 3))
		powerLost := false
		full := false
		fx := newFixture(t, func(o *Options) {
			o.SegmentBytes = 128 << 10
			o.MaxRecycled = 0
			o.hooks.create = func() error {
				if full {
					return syscall.ENOSPC
				}

				return nil
			}
			o.hooks.write = func(f *os.File, b []byte, at int64) error {
				if powerLost {
					tear(rnd, f, b, at)
					return errors.New("cut")
				}

				return nil
			}
		})

		for i := range 5 {
			fx.mustAppend(testPayload(i, rnd.IntN(3000)))
		}

		fx.close() // then delete the preallocated segment
		full = true
		if err := os.Remove(fx.opts.Dir + "/" + segmentName(2)); err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}

		for i := range 10 {
			seen, gaps := fx.open(0)
			if last := uint64(len(fx.appended)) + 1; seen[last] != nil {
				fx.appended[last] = seen[last] // every sector was written
			}

			if fx.compare(seen); len(gaps) > 0 || len(fx.log.Segments()) != 1 {
				t.Fatalf("start %d: gaps %v, segments %v", i, gaps, fx.log.Segments())
			}

			fx.mustAppend(testPayload(i, rnd.IntN(2000)))
			powerLost = true
			if _, err := fx.tryAppend(testPayload(-i, rnd.IntN(6000))); err == nil {
				t.Fatal("Append succeeded despite the power loss")
			}

			powerLost = false
		}
	}
}

// A log that cannot create its first segment starts with the first Append after space is freed.
func TestStartsWithoutASegment(t *testing.T) {
	fx, full := newFullDiskFixture(t)
	fx.close()
	if err := os.RemoveAll(fx.opts.Dir); err != nil {
		t.Fatal(err)
	}

	if err := os.Mkdir(fx.opts.Dir, 0o700); err != nil {
		t.Fatal(err)
	}

	full.Store(true)
	l, err := Open(fx.opts)
	if err != nil {
		t.Fatal(err)
	}

	fx.log = l
	if _, err := l.Replay(0, nil); err != nil {
		t.Fatal(err)
	}

	if err := l.Start(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("Start = %v, want ENOSPC", err)
	}

	if _, err := fx.tryAppend(testPayload(1, 10)); !errors.Is(err, syscall.ENOSPC) || l.Failed() != nil {
		t.Fatalf("Append = %v, Failed = %v; want ENOSPC, nil", err, l.Failed())
	}

	full.Store(false)
	fx.mustAppend(testPayload(1, 10))
	fx.reopen()
}

// A crash can leave an unused segment that was made for a large record. Small records do not use that file. If it
// counted as room, appends would take the space that the store reserves for acknowledgements on a full disk.
func TestOversizedSpareFileIsNotAvailable(t *testing.T) {
	const segmentBytes = 64 << 10
	for size, want := range map[int64]int64{segmentBytes: segmentBytes, 3 * segmentBytes: 0} {
		p := &preallocator{opts: Options{SegmentBytes: segmentBytes}, recycled: []spareFile{{size: size}}}
		available := p.readyBytes()
		taken, _ := p.takeRecycled(segmentBytes)
		if available != want || taken.size != want {
			t.Errorf("file of %d bytes: %d are available and %d usable, want %d", size, available, taken.size, want)
		}
	}
}

const firstRecycledName = recycledPrefix + "000001" + segmentSuffix

// failOnce returns an Options.Sync that fails once each time that broken is set.
func failOnce(broken *atomic.Bool) func(*os.File) error {
	return func(f *os.File) error {
		if broken.Swap(false) {
			return syscall.EIO
		}

		return f.Sync()
	}
}

// newFixtureAfterFailedSyncs returns a fixture whose first two segments each hold only a record whose sync has failed.
func newFixtureAfterFailedSyncs(t *testing.T) *fixture {
	var broken atomic.Bool
	fx := newFixture(t, func(o *Options) { o.Sync = failOnce(&broken) })

	for i := range 2 {
		broken.Store(true)

		if _, err := fx.tryAppend(testPayload(i, 100)); !errors.Is(err, syscall.EIO) {
			t.Fatalf("Append = %v, want the error of the sync", err)
		}

		if err := fx.log.Start(); err != nil {
			t.Fatal(err)
		}
	}

	return fx
}

// Only the link of the next segment says that a failed record is not part of the log.
func TestFailedRecordIsNotReplayedAfterAFailedRelease(t *testing.T) {
	fx := newFixtureAfterFailedSyncs(t)
	confirmed := fx.mustAppend(testPayload(2, 200))

	restore := fx.obstruct(firstRecycledName)
	if fx.log.Release(confirmed.Segment) == nil {
		t.Fatal("the first Release succeeded")
	}

	restore()

	if err := fx.log.Release(confirmed.Segment); err != nil {
		t.Fatal(err)
	}

	if got := fx.log.Segments(); len(got) != 1 {
		t.Errorf("segments in use = %v, want only the current one", got)
	}

	if _, err := os.Stat(filepath.Join(fx.opts.Dir, segmentName(1))); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file of the first segment remains (error %v)", err)
	}

	fx.reopen()
}

// A segment without records holds nothing but the link that excludes the failed record before it.
func TestFailedRecordIsNotReplayedAfterTheNextLinkIsLost(t *testing.T) {
	for name, destroy := range map[string]func(path string) error{
		"file deleted": os.Remove,
		"link damaged": func(path string) error {
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}

			b[segmentHeaderSize+FrameHeaderSize] ^= 0xFF

			return os.WriteFile(path, b, 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			fx := newFixtureAfterFailedSyncs(t)
			fx.mustAppend(testPayload(2, 200))
			second := fx.log.Segments()[1]
			fx.close()

			if err := destroy(filepath.Join(fx.opts.Dir, segmentName(second))); err != nil {
				t.Fatal(err)
			}

			fx.reopen()
		})
	}
}

// obstruct makes renames to name, and its removal, fail until the returned function is called.
func (fx *fixture) obstruct(name string) (restore func()) {
	fx.t.Helper()
	path := filepath.Join(fx.opts.Dir, name)
	_ = os.Rename(path, path+".saved") // the file need not exist
	if err := os.MkdirAll(filepath.Join(path, "child"), 0o700); err != nil {
		fx.t.Fatal(err)
	}

	return func() {
		if err := os.RemoveAll(path); err != nil {
			fx.t.Fatal(err)
		}

		_ = os.Rename(path+".saved", path)
	}
}

// A full disk has no room for another file, so the log must not lose track of one after an error.
func TestFullDiskReusesAFileAfterAnError(t *testing.T) {
	for _, failing := range []string{"release", "activation", "first write"} {
		t.Run(failing, func(t *testing.T) {
			var full, broken atomic.Bool
			var fx *fixture
			fx = newFixture(t, func(o *Options) {
				o.KeepFiles = full.Load
				o.Sync = failOnce(&broken)
				o.hooks.create = func() error {
					if full.Load() && fx.log.prealloc.readyBytes() == 0 {
						return syscall.ENOSPC
					}

					return nil
				}
			})

			err := fx.log.Prepare()
			full.Store(true)

			for err == nil {
				_, err = fx.tryAppend(testPayload(1, 3000))
			}

			restore := func() {}
			switch failing {
			case "release":
				restore = fx.obstruct(firstRecycledName)
			case "activation":
				restore = fx.obstruct(segmentName(3))
			case "first write":
				broken.Store(true)
			}

			// The background goroutine may meet the error instead, so these results are not checked.
			_ = fx.log.Release(2)
			_, _ = fx.tryAppend(testPayload(2, 3000))
			restore()

			if fx.log.Failed() != nil {
				err = fx.log.Start()
			} else {
				err = fx.log.Release(2)
			}

			if err != nil {
				t.Fatal(err)
			}

			fx.mustAppend(testPayload(3, 3000))
		})
	}
}

func TestFailedRecordIsNotReplayedAfterAFailedRemove(t *testing.T) {
	fx := newFixtureAfterFailedSyncs(t)
	fx.mustAppend(testPayload(2, 200))
	restore := fx.obstruct(segmentName(1))
	if fx.log.Remove() == nil {
		t.Fatal("Remove succeeded")
	}

	restore()
	fx.reopen()
}

func TestFileWhoseSyncKeepsFailingIsNotReused(t *testing.T) {
	var armed bool
	var bad os.FileInfo
	fx := newFixture(t, func(o *Options) {
		o.Sync = func(f *os.File) error {
			info, err := f.Stat()
			if armed && bad == nil {
				bad = info
				keepInode(t, f)
			}

			if os.SameFile(info, bad) {
				return syscall.EIO
			}

			return err
		}
	})

	// Afterwards, the log has a prepared segment and a recycled file.
	cycleSegments := func() {
		for range 30 {
			at := fx.mustAppend(testPayload(1, 3000))
			if err := errors.Join(fx.log.Prepare(), fx.log.Release(at.Segment)); err != nil {
				t.Fatal(err)
			}
		}
	}

	cycleSegments()

	armed = true

	if err := fx.log.Start(); !errors.Is(err, syscall.EIO) {
		t.Fatalf("Start = %v, want the error of the sync", err)
	}

	if err := fx.log.Start(); err != nil {
		t.Fatal(err)
	}

	cycleSegments()
}

// keepInode prevents a new file from getting the inode number of f until the test ends.
func keepInode(t *testing.T, f *os.File) {
	t.Helper()
	fd, err := syscall.Dup(int(f.Fd()))
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = syscall.Close(fd) })
}

// The failed record fills the gap that the missing one leaves, so the LSNs show no loss.
func TestMissingSegmentAfterAFailedRecordIsReported(t *testing.T) {
	fx := newFixtureAfterFailedSyncs(t)
	name := segmentName(fx.mustAppend(testPayload(2, 200)).Segment)
	fx.reopen()
	fx.close()

	if err := os.Remove(filepath.Join(fx.opts.Dir, name)); err != nil {
		t.Fatal(err)
	}

	fx.open(0)

	if damage := fx.log.Damage(); len(damage) != 1 || !strings.Contains(damage[0], name) {
		t.Errorf("Damage() = %q, want a report of %s", damage, name)
	}

	fx.open(1)

	if damage := fx.log.Damage(); len(damage) > 0 {
		t.Errorf("Damage() after a checkpoint = %q, want none", damage)
	}
}
