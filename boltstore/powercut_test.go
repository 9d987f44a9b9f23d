package boltstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"wayside/boltstore/disktest"
	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
)

// TestPowerCut records the writes of the crash child with strace, and simulates power cuts at many
// points of the recording. Unsynced writes are randomly dropped, kept or torn by sector, and
// unsynced directory operations may be lost. After each cut, the store must open without reporting
// corruption and satisfy the checks of TestCrash. WAYSIDE_POWER_CUTS sets the number of cuts.
func TestPowerCut(t *testing.T) {
	cuts := envNumber("WAYSIDE_POWER_CUTS", 80)
	seed := uint64(envNumber("WAYSIDE_POWER_SEED", 1))
	const perRecording = 2000
	for round := uint64(0); cuts > 0; round++ {
		n := min(cuts, perRecording)
		cuts -= n
		rec := recordChild(t)
		_, err := replayWithCuts(rand.New(rand.NewPCG(seed, round)), rec, n, disktest.NewDisk(), startAfterCut)
		if err != nil {
			t.Fatal(err)
		}

		t.Logf("%d cuts in %d events, %d renames", n, len(rec.events), rec.count(disktest.Rename))
	}
}

// recording is the sequence of a child's system calls.
type recording struct{ events []disktest.Event }

// recordChild runs the crash child under strace until it exits.
func recordChild(t *testing.T) *recording {
	t.Helper()
	if testing.Short() {
		t.Skip("slow, and needs strace; scripts/e2e/crash/run runs it")
	}

	if raceEnabled {
		t.Skip("too slow with the race detector; scripts/e2e/crash/run runs it without")
	}

	if _, err := exec.LookPath("strace"); err != nil {
		t.Skip("strace is not installed")
	}

	dir := t.TempDir()
	log := filepath.Join(t.TempDir(), "strace")
	args := append(disktest.Strace(log), os.Args[0], "-test.run=^$")
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), crashDirEnv+"="+dir, crashLifetimeEnv+"=1200ms")
	if out, err := cmd.CombinedOutput(); err != nil && !bytes.Contains(out, []byte("open\n")) {
		t.Skipf("strace does not work here: %v: %.200s", err, out)
	}

	events, err := disktest.Parse(dir, log)
	if err != nil || len(events) < 100 {
		t.Fatalf("strace recorded %d calls, want at least 100; error %v", len(events), err)
	}

	return &recording{events}
}

// replayWithCuts replays rec on disk and simulates n power cuts. For each, it calls verify with the
// resulting directory and the model at that point. It returns the number of cuts made and the first
// error.
func replayWithCuts(
	r *rand.Rand, rec *recording, n int, disk *disktest.Disk, verify func(dir string, model *crashModel) error,
) (cuts int, err error) {
	model := newCrashModel()
	next := 0
	for _, cut := range cutPoints(r, rec, n) {
		for ; next < cut; next++ {
			ev := rec.events[next]
			if ev.Kind != disktest.Stdout {
				disk.Apply(ev)
			} else if line := string(ev.Data); line != "open\n" {
				if err := model.apply(line); err != nil {
					return cuts, err
				}
			}
		}

		cuts++
		dir, err := os.MkdirTemp("", "powercut")
		if err == nil {
			err = disk.Cut(r, dir)
		}

		if err == nil {
			err = verify(dir, model.clone())
		}

		if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
			return cuts, fmt.Errorf("cut at %d of %d: %w", cut, len(rec.events), err)
		}
	}

	if model.receipts == 0 {
		return cuts, errors.New("the recording has no confirmed entries")
	}

	return cuts, nil
}

// count returns the number of events of a kind.
func (rec *recording) count(kind disktest.Kind) (n int) {
	for _, ev := range rec.events {
		n += int(boolToInt(ev.Kind == kind))
	}

	return n
}

// cutPoints returns n sorted event indexes. A quarter each fall shortly after a main file is
// created or rotated, shortly after any rename, right before the sync of a meta page, and anywhere.
//
// A cut right after the write of a meta page would precede the commit's confirmations. It could
// therefore not detect that the store confirms a commit before that page is synced.
func cutPoints(r *rand.Rand, rec *recording, n int) []int {
	var mains, names, metas []int
	hasUnsyncedMeta := map[string]bool{} // by file name
	for i, ev := range rec.events {
		switch {
		case isMetaWrite(ev):
			hasUnsyncedMeta[ev.Name] = true
		case ev.Kind == disktest.Sync && hasUnsyncedMeta[ev.Name]:
			hasUnsyncedMeta[ev.Name] = false
			metas = append(metas, i)
		case ev.Kind == disktest.Rename && strings.HasSuffix(ev.To, format.FileSuffix):
			mains = append(mains, i)
		}

		if ev.Kind == disktest.Rename {
			names = append(names, i)
		}
	}

	const soon = 12
	at := make([]int, n)
	for i := range at {
		at[i] = r.IntN(len(rec.events) + 1)
		switch list := [][]int{mains, names, metas, nil}[i%4]; {
		case len(list) == 0:
		case i%4 == 2:
			at[i] = list[r.IntN(len(list))]
		default:
			at[i] = min(list[r.IntN(len(list))]+r.IntN(soon), len(rec.events))
		}
	}

	slices.Sort(at)

	return at
}

// isMetaWrite reports whether ev writes a meta page of a main file.
func isMetaWrite(ev disktest.Event) bool {
	return ev.Kind == disktest.Write && strings.HasSuffix(ev.Name, format.FileSuffix) && ev.Offset < 2*boltfile.PageSize
}

// startAfterCut verifies that the store opens without reporting corruption, holds all confirmed
// data, reuses no position, and opens a second time.
func startAfterCut(dir string, model *crashModel) error {
	s, logged, err := openWithErrorLog(dir)
	if err != nil {
		return err
	}
	defer s.Close()

	if err := errors.Join(logged.damage(s), model.verify(s), model.verifyAppends(s), s.Close()); err != nil {
		return err
	}

	again, logged, err := openWithErrorLog(dir)
	if err != nil {
		return fmt.Errorf("second start: %w", err)
	}

	if err := errors.Join(logged.damage(again), model.verify(again), again.Close()); err != nil {
		return fmt.Errorf("second start: %w", err)
	}

	return nil
}

// openWithErrorLog opens a crash test store and captures the errors that it logs.
func openWithErrorLog(dir string) (*Store, *errorLog, error) {
	logged := &errorLog{}
	o := crashOptions(dir)
	o.Logger = logged.logger()
	s, err := Open(o)

	return s, logged, err
}

// errorLog is a slog.Handler that records messages at error level.
type errorLog struct {
	mu       sync.Mutex
	messages []string
}

func (l *errorLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelError }

func (l *errorLog) WithAttrs([]slog.Attr) slog.Handler { return l }

func (l *errorLog) WithGroup(string) slog.Handler { return l }

func (l *errorLog) Handle(_ context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += " " + a.String()
		return true
	})
	l.messages = append(l.messages, text)

	return nil
}

func (l *errorLog) logger() *slog.Logger { return slog.New(l) }

// all returns a copy of the recorded messages.
func (l *errorLog) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()

	return slices.Clone(l.messages)
}

// damage returns an error if s has recovery notes or has logged an error.
func (l *errorLog) damage(s *Store) error {
	if reports := append(s.Stats().RecoveryNotes, l.all()...); len(reports) > 0 {
		return fmt.Errorf("the store reported corruption: %q", reports)
	}

	return nil
}

// omittedSyncs lists the kinds of sync that a faulty store might omit.
var omittedSyncs = []struct {
	name string
	omit func(ev disktest.Event, meta bool) bool // meta reports whether the file's last write was to a meta page
}{
	{"journal frames", func(ev disktest.Event, _ bool) bool {
		return ev.Kind == disktest.Sync && strings.HasPrefix(ev.Name, "journal-")
	}},
	{"journal segment headers", func(ev disktest.Event, _ bool) bool {
		return ev.Kind == disktest.Sync && (strings.HasPrefix(ev.Name, "next") || strings.HasPrefix(ev.Name, "spare-"))
	}},
	{"main file", func(ev disktest.Event, _ bool) bool { return isMainSync(ev) }},
	{"pages of the main file", func(ev disktest.Event, meta bool) bool { return isMainSync(ev) && !meta }},
	{"meta pages of the main file", func(ev disktest.Event, meta bool) bool { return isMainSync(ev) && meta }},
	{"directory", func(ev disktest.Event, _ bool) bool { return ev.Kind == disktest.SyncDir }},
	{"temporary files before rename", func(ev disktest.Event, _ bool) bool {
		return ev.Kind == disktest.Sync && strings.HasSuffix(ev.Name, format.TempSuffix)
	}},
}

func isMainSync(ev disktest.Event) bool {
	return ev.Kind == disktest.Sync && strings.HasSuffix(ev.Name, format.FileSuffix)
}

// TestPowerCutDetectsMissingSyncs tests the simulation. With any kind of sync removed from the
// recording, one of 100 power cuts must fail.
func TestPowerCutDetectsMissingSyncs(t *testing.T) {
	rec := recordChild(t)
	for _, c := range omittedSyncs {
		t.Run(c.name, func(t *testing.T) {
			broken := rec.without(c.omit)
			if n := len(rec.events) - len(broken.events); n == 0 {
				t.Fatal("the recording has no such sync")
			} else {
				t.Logf("omitted %d syncs from %d events", n, len(rec.events))
			}

			seed := uint64(envNumber("WAYSIDE_POWER_SEED", 1))
			cuts, err := replayWithCuts(rand.New(rand.NewPCG(seed, 3)), broken, 100, disktest.NewDisk(), startAfterCut)
			if err == nil {
				t.Fatalf("%d cuts did not detect the missing syncs", cuts)
			}

			t.Logf("cut %d: %.300s", cuts, err.Error())
		})
	}
}

// without returns a copy of rec without the events that omit selects.
func (rec *recording) without(omit func(ev disktest.Event, meta bool) bool) *recording {
	broken := &recording{}
	meta := map[string]bool{}
	for _, ev := range rec.events {
		if ev.Kind == disktest.Write {
			meta[ev.Name] = isMetaWrite(ev)
		}

		if !omit(ev, meta[ev.Name]) {
			broken.events = append(broken.events, ev)
		}
	}

	return broken
}
