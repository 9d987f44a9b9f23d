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

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
)

// TestPowerCut records every write of a working child with strace and cuts the power
// at many moments of the record: what was not synced then is dropped, kept or torn at
// random, sector by sector, and names that were not synced come and go. Each time the
// store has to start without a word about damage and to hold every receipt, as in
// TestCrash. WAYSIDE_POWER_CUTS sets the number of cuts.
func TestPowerCut(t *testing.T) {
	cuts := envNumber("WAYSIDE_POWER_CUTS", 80)
	seed := uint64(envNumber("WAYSIDE_POWER_SEED", 1))
	const perRecord = 2000
	for round := uint64(0); cuts > 0; round++ {
		n := min(cuts, perRecord)
		cuts -= n
		meta := recordChild(t)
		if _, err := cutRecord(rand.New(rand.NewPCG(seed, round)), meta, n, newSimulatedDisk(), startAfterCut); err != nil {
			t.Fatal(err)
		}
		t.Logf("%d cuts in %d events, %d names given", n, len(meta.events), meta.count(eventRename))
	}
}

// recordChild runs the crash child under strace until it ends by itself.
func recordChild(t *testing.T) *recording {
	t.Helper()
	if testing.Short() {
		t.Skip("slow, and needs strace; scripts/e2e/crash/run runs it")
	}
	if raceEnabled {
		t.Skip("a record takes minutes to play with the race detector: scripts/e2e/crash/run does it without")
	}
	strace, err := exec.LookPath("strace")
	if err != nil {
		t.Skip("strace is not installed")
	}
	dir, log := t.TempDir(), filepath.Join(t.TempDir(), "strace")
	cmd := exec.Command(strace, "-f", "-qq", "-y", "-xx", "-s", "67108864", "-o", log,
		"-e", "trace=pwrite64,write,fdatasync,fsync,ftruncate,fallocate,rename,renameat,unlink,unlinkat,openat", os.Args[0], "-test.run=^$")
	cmd.Env = append(os.Environ(), crashDir+"="+dir, crashLife+"=1200ms")
	if out, err := cmd.CombinedOutput(); err != nil && !bytes.Contains(out, []byte("open\n")) {
		t.Skipf("strace does not work here: %v: %.200s", err, out)
	}
	return parseRecord(t, dir, log)
}

// cutRecord cuts at n moments in the order of the record and shows look what is left, and
// what was said by then. It returns the first error of look, and how many cuts there were.
func cutRecord(r *rand.Rand, meta *recording, n int, disk *simulatedDisk, look func(dir string, known *crashModel) error) (cuts int, err error) {
	known := newCrashModel()
	next := 0
	for _, cut := range cutPoints(r, meta, n) {
		for ; next < cut; next++ {
			ev := meta.events[next]
			if ev.kind != eventSay {
				disk.apply(ev)
			} else if line := string(ev.data); line != "open\n" {
				if err := known.note(line); err != nil {
					return cuts, err
				}
			}
		}
		cuts++
		dir, err := os.MkdirTemp("", "powercut")
		if err == nil {
			err = disk.cut(r, dir)
		}
		if err == nil {
			err = look(dir, known.clone())
		}
		if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
			return cuts, fmt.Errorf("cut at %d of %d: %w", cut, len(meta.events), err)
		}
	}
	if known.receipts == 0 {
		return cuts, errors.New("nothing was confirmed: the test tests nothing")
	}
	return cuts, nil
}

// count counts events of a kind.
func (meta *recording) count(kind eventKind) (n int) {
	for _, ev := range meta.events {
		n += int(boolToInt(ev.kind == kind))
	}
	return n
}

// cutPoints chooses where to cut: a quarter of them soon behind a main file's name, where it
// is made or turned over, a quarter soon behind any new name, a quarter where a meta page
// has been written and is not synced, the others anywhere.
func cutPoints(r *rand.Rand, meta *recording, n int) []int {
	var mains, names, metas []int
	for i, ev := range meta.events {
		switch {
		case ev.ofMeta():
			metas = append(metas, i+1)
		case ev.kind == eventRename && strings.HasSuffix(ev.to, format.FileSuffix):
			mains = append(mains, i)
		}
		if ev.kind == eventRename {
			names = append(names, i)
		}
	}
	const soon = 12
	at := make([]int, n)
	for i := range at {
		at[i] = r.IntN(len(meta.events) + 1)
		switch list := [][]int{mains, names, metas, nil}[i%4]; {
		case len(list) == 0:
		case i%4 == 2:
			at[i] = list[r.IntN(len(list))]
		default:
			at[i] = min(list[r.IntN(len(list))]+r.IntN(soon), len(meta.events))
		}
	}
	slices.Sort(at)
	return at
}

// ofMeta tells writes of a main file's meta pages.
func (ev event) ofMeta() bool {
	return ev.kind == eventWrite && strings.HasSuffix(ev.name, format.FileSuffix) && ev.offset < 2*boltfile.PageSize
}

// startAfterCut wants a store that starts as if nothing had happened, holds what was
// confirmed, goes on with positions that were never used, and starts again.
func startAfterCut(dir string, known *crashModel) error {
	s, said, err := openWithErrorLog(dir)
	if err != nil {
		return err
	}
	defer s.Close() //nolint:errcheck // the second of two, or behind a failure
	if err := errors.Join(said.damage(s), known.verify(s), known.goOn(s), s.Close()); err != nil {
		return err
	}
	again, said, err := openWithErrorLog(dir)
	if err != nil {
		return fmt.Errorf("second start: %w", err)
	}
	if err := errors.Join(said.damage(again), known.verify(again), again.Close()); err != nil {
		return fmt.Errorf("second start: %w", err)
	}
	return nil
}

// openWithErrorLog opens a store of the crash tests and keeps what it says of damage.
func openWithErrorLog(dir string) (*Store, *errorLog, error) {
	said := &errorLog{}
	o := crashOptions(dir)
	o.Logger = said.logger()
	s, err := Open(o)
	return s, said, err
}

// errorLog is a log that keeps errors only.
type errorLog struct {
	mu   sync.Mutex
	said []string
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
	l.said = append(l.said, text)
	return nil
}

func (l *errorLog) logger() *slog.Logger { return slog.New(l) }

// all is what was said, once.
func (l *errorLog) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.said)
}

// damage is an error if the store or its log have named any.
func (l *errorLog) damage(s *Store) error {
	if said := append(s.Stats().RecoveryNotes, l.all()...); len(said) > 0 {
		return fmt.Errorf("a power cut is no damage: %q", said)
	}
	return nil
}

// omittedSyncs are syncs that a broken store would leave out, by what breaks without them.
var omittedSyncs = []struct {
	name string
	left func(ev event, meta bool) bool // meta: the file's last write was of a meta page
}{
	{"journal frames", func(ev event, _ bool) bool { return ev.kind == eventSync && strings.HasPrefix(ev.name, "journal-") }},
	{"journal heads", func(ev event, _ bool) bool {
		return ev.kind == eventSync && (strings.HasPrefix(ev.name, "next") || strings.HasPrefix(ev.name, "spare-"))
	}},
	{"main file", func(ev event, _ bool) bool { return ofMain(ev) }},
	{"pages of the main file", func(ev event, meta bool) bool { return ofMain(ev) && !meta }},
	{"meta pages of the main file", func(ev event, meta bool) bool { return ofMain(ev) && meta }},
	{"directory", func(ev event, _ bool) bool { return ev.kind == eventSyncDir }},
	{"files before they get their names", func(ev event, _ bool) bool {
		return ev.kind == eventSync && strings.HasSuffix(ev.name, format.TempSuffix)
	}},
}

func ofMain(ev event) bool {
	return ev.kind == eventSync && strings.HasSuffix(ev.name, format.FileSuffix)
}

// TestPowerCutDetectsMissingSyncs leaves some syncs out of the record of a store, and wants
// the power cuts of TestPowerCut to find what that breaks, within 100 of them.
func TestPowerCutDetectsMissingSyncs(t *testing.T) {
	meta := recordChild(t)
	for _, c := range omittedSyncs {
		t.Run(c.name, func(t *testing.T) {
			broken := meta.without(c.left)
			if n := len(meta.events) - len(broken.events); n == 0 {
				t.Fatal("there is no such sync")
			} else {
				t.Logf("%d syncs are left out of %d events", n, len(meta.events))
			}
			seed := uint64(envNumber("WAYSIDE_POWER_SEED", 1))
			cuts, err := cutRecord(rand.New(rand.NewPCG(seed, 3)), broken, 100, newSimulatedDisk(), startAfterCut)
			if err == nil {
				t.Fatalf("%d cuts found nothing", cuts)
			}
			t.Logf("cut %d: %.300s", cuts, err.Error())
		})
	}
}

// without is the record of a child that has left syncs out.
func (rec *recording) without(left func(ev event, meta bool) bool) *recording {
	broken := &recording{dir: rec.dir}
	meta := map[string]bool{}
	for _, ev := range rec.events {
		if ev.kind == eventWrite {
			meta[ev.name] = ev.ofMeta()
		}
		if !left(ev, meta[ev.name]) {
			broken.events = append(broken.events, ev)
		}
	}
	return broken
}
