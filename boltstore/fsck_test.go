package boltstore

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"wayside/boltstore/fsck"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// checkDir runs fsck on dir and verifies that this modifies nothing.
func checkDir(t testing.TB, dir string) (fsck.CheckReport, []fsck.Finding) {
	t.Helper()
	before := dirSnapshot(t, dir)
	i, err := fsck.Inspect(dir)
	if err != nil {
		t.Fatal(err)
	}

	var found []fsck.Finding
	sum, err := i.Check(func(f fsck.Finding) { found = append(found, f) })
	if err := errors.Join(err, i.Close()); err != nil {
		t.Fatal(err)
	}

	if !maps.Equal(before, dirSnapshot(t, dir)) {
		t.Fatal("Check modified the directory")
	}

	return sum, found
}

func TestCheckPassesIntactDirectories(t *testing.T) {
	t.Parallel()

	for layout, o := range storeLayouts(t, smallOptions) {
		stored := populate(t, o)
		sum, found := checkDir(t, o.Path)
		if sum.Problems != 0 || len(found) > 0 || sum.Topics != 3 || sum.Entries != 123 {
			t.Errorf("%s: %+v %v", layout, sum, found)
		}

		i, err := fsck.Inspect(o.Path)
		if err != nil {
			t.Fatal(err)
		}

		got := i.Summary()
		if err := i.Close(); err != nil {
			t.Fatal(err)
		}

		s := mustOpen(t, o)
		st := s.Stats()
		if got.Entries != 123 || got.LiveBytes != st.BacklogBytes || got.Format != format.Version ||
			len(got.Findings) > 0 {
			t.Errorf("%s: Summary() = %+v, want it to match Stats() = %+v", layout, got, st)
		}

		for n, sum := range s.Summaries() {
			if got.Topics[n] != sum {
				t.Errorf("%s: got topic summary %+v, want %+v", layout, got.Topics[n], sum)
			}
		}

		if n := verifyEntries(t, s, stored); n != 123 {
			t.Errorf("got %d entries, want 123", n)
		}
	}
}

// After a kill, most of the state is only in the journal.
func TestInspectAfterKill(t *testing.T) {
	t.Parallel()
	o := smallOptions(t)
	s := mustOpen(t, o)
	l := mustOpenLog(t, s, "a", "c")
	at := mustAppend(t, l, numbered(0, 20)...)
	if err := await(l.Roll); err != nil {
		t.Fatal(err)
	}

	mustAppend(t, l, numbered(20, 30)...)
	if err := await(func(done func(error)) {
		l.SaveCursor("c", func() edge.CursorState { return edge.CursorState{MarkDelete: at[9].Position} }, done)
	}); err != nil {
		t.Fatal(err)
	}

	dir := copyDir(t, o.Path)
	sum, found := checkDir(t, dir)
	if sum.Problems != 0 || sum.Entries != 30 {
		t.Errorf("%+v %v", sum, found)
	}

	i, err := fsck.Inspect(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer i.Close()

	if got, st := i.Summary(), s.Stats(); got.LiveBytes != st.BacklogBytes || got.Topics[0] != s.Summaries()[0] {
		t.Errorf("Summary() = %+v, want topic %+v", got, s.Summaries()[0])
	}

	if _, err := fsck.Inspect(o.Path); !errors.Is(err, ErrLocked) {
		t.Errorf("Inspect() of an open store = %v, want ErrLocked", err)
	}

	if _, err := Open(withPath(o, dir)); !errors.Is(err, ErrLocked) {
		t.Errorf("Open() during an inspection = %v, want ErrLocked", err)
	}
}

func TestInspectEmptyDirectory(t *testing.T) {
	t.Parallel()
	if _, err := fsck.Inspect(t.TempDir()); !errors.Is(err, fsck.ErrNoStore) {
		t.Error(err)
	}

	if _, err := fsck.Inspect(filepath.Join(t.TempDir(), "x")); !errors.Is(err, fs.ErrNotExist) {
		t.Error(err)
	}
}

func TestCheckReportsCorruptEntries(t *testing.T) {
	t.Parallel()

	for layout, o := range storeLayouts(t, smallOptions) {
		populate(t, o)
		hit := false
		paths, _ := filepath.Glob(filepath.Join(o.Path, "*"))
		for _, path := range paths {
			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}

			at := bytes.Index(b, []byte("b 7 "))
			if at < 0 || bytes.Contains(b, []byte("waysegmt")) {
				continue
			}

			hit = true
			edit(t, path, func(b []byte) []byte { b[at] ^= 1; return b })
		}

		if !hit {
			continue // the entry is in the journal, which TestCheckFindsWhatRecoveryFinds covers
		}

		sum, found := checkDir(t, o.Path)
		if sum.Problems != 1 || !strings.Contains(found[0].String(), "/b, ledger ") ||
			!strings.Contains(found[0].String(), "entries 7 to 7") || sum.Entries != 122 {
			t.Errorf("%s: %+v %v", layout, sum, found)
		}
	}
}

// If Check finds no problem, recovery finds none either and serves every entry. If recovery repairs
// something, Check has reported a repairable problem.
func TestCheckFindsWhatRecoveryFinds(t *testing.T) {
	t.Parallel()
	rounds := scaledRounds(60)
	if testing.Short() {
		rounds = min(rounds, 5)
	}

	for layout, o := range storeLayouts(t, smallOptions) {
		random := rand.New(rand.NewPCG(7, 7)) // one per layout, because map order is random
		stored := populate(t, o)
		found := 0
		for round := 0; round < rounds || (found == 0 && round < 60); round++ { // continue until a round hits live data
			dir := copyDir(t, o.Path)
			paths, _ := filepath.Glob(filepath.Join(dir, "*"))
			path := paths[random.IntN(len(paths))]
			what := fmt.Sprintf("%s, round %d: %s", layout, round, filepath.Base(path))
			edit(t, path, func(b []byte) []byte {
				for range 1 + random.IntN(3) {
					if len(b) > 0 {
						at := random.IntN(min(len(b), 300<<10))
						copy(b[at:], make([]byte, 512))
					}
				}

				return b
			})
			sum, list := checkDir(t, dir)
			s, err := Open(withPath(o, dir))
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}

			notes := s.Stats().RecoveryNotes
			served := verifyEntries(t, s, stored)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}

			if sum.Problems == 0 && (len(notes) > 0 || served != 123) {
				t.Fatalf("%s: Check found nothing, but recovery reported %v and served %d entries", what, notes, served)
			}

			if sum.Problems > 0 {
				found++
			}

			repairable := false
			for _, f := range list {
				repairable = repairable || f.Repairable
			}

			if len(notes) > 0 && !repairable {
				t.Fatalf("%s: Check found nothing repairable in %v, but recovery reported %v", what, list, notes)
			}
		}

		if found == 0 {
			t.Errorf("%s: no round produced detectable corruption", layout)
		}
	}
}
