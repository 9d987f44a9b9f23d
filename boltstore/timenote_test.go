package boltstore

import (
	"os"
	"path/filepath"
	"testing"
)

// Noting the time takes no commit, and a note that is torn leaves the one before, and the ids.
func TestTimeNotes(t *testing.T) {
	for form, o := range storeForms(t) {
		s := mustOpen(t, o)
		commits, done := s.Stats().Commits, make(chan error, 1)
		for _, ms := range []int64{2000, 1000} {
			s.NoteTime(ms, func(err error) { done <- err })
			if err := <-done; err != nil || s.Stats().Commits != commits {
				t.Errorf("%s: %v, %d commits", form, err, s.Stats().Commits-commits)
			}
		}
		lease := s.ids.end
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		f, err := os.OpenFile(filepath.Join(o.Path, idsName), os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for _, want := range []int64{1000, 2000} {
			i := &ids{file: f}
			if i.read(nil); i.time.Load() != want || i.end != lease {
				t.Errorf("%s: time %d and lease %d, want %d and %d", form, i.time.Load(), i.end, want, lease)
			}
			if _, err := f.WriteAt(make([]byte, 512), i.turn%2*idSlot); err != nil {
				t.Fatal(err)
			}
		}
	}
}
