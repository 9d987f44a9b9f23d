package boltstore

import (
	"errors"
	"sync/atomic"
	"testing"

	"wayside/edge"
	"wayside/edge/edgetest"
)

// testOptions are small, so that tests meet every limit.
func testOptions(t testing.TB) Options {
	t.Helper()
	o := DefaultOptions()
	o.Path = t.TempDir()
	o.Quota = 64 << 20
	o.LedgerEntries = rollAfter
	o.JournalBytes, o.JournalSegment = 256<<10, 64<<10
	o.hooks.refuse, o.hooks.ignoreCopy = new(atomic.Pointer[error]), true
	return o
}

const rollAfter = 500

func mustOpen(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// harness opens stores whose options change sets.
func harness(change func(*Options)) edgetest.Harness {
	open := func(t testing.TB, o Options) edge.Store {
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	return edgetest.Harness{
		Open: func(t *testing.T) edge.Store {
			o := testOptions(t)
			change(&o)
			return open(t, o)
		},
		Reopen:    func(t *testing.T, s edge.Store) edge.Store { return open(t, s.(*Store).opts) },
		Fail:      func(s edge.Store, err error) { s.(*Store).failCommits(err) },
		RollAfter: rollAfter,
	}
}

// TestContract runs the contract on a store with a journal, of which little stays.
func TestContract(t *testing.T) {
	edgetest.TestStore(t, harness(func(o *Options) { o.JournalBytes, o.JournalSegment = 64<<20, 0 }))
}

func TestContractSmallJournal(t *testing.T) {
	edgetest.TestStore(t, harness(func(o *Options) {
		o.JournalBytes, o.JournalSegment = 128<<10, 64<<10
		o.VolumeBytes = 1 << 20
		o.BatchBytes = 64 << 10
	}))
}

// failCommits lets groups fail before they change anything.
func (s *Store) failCommits(err error) {
	if err == nil {
		s.opts.hooks.refuse.Store(nil)
		return
	}
	s.opts.hooks.refuse.Store(&err)
}

// drainJournal moves all that the journal holds into the main file of a stopped store, and
// deletes the journal.
func drainJournal(t testing.TB, o Options) {
	t.Helper()
	s, err := prepare(o)
	must(t, err)
	must(t, errors.Join(s.checkpointer.removeJournal(), s.closeFiles()))
}

// TestContractTinyJournal moves entries into the main file and into volumes all the time.
func TestContractTinyJournal(t *testing.T) {
	edgetest.TestStore(t, harness(func(o *Options) {
		o.JournalBytes, o.JournalSegment = 16<<10, 16<<10
		o.VolumeBytes = 1 << 20
		o.BatchBytes = 64 << 10
	}))
}
