package broker_test

import (
	"os"
	"sync"
	"testing"

	"wayside/boltstore"
	"wayside/edge"
	"wayside/edge/edgetest"
)

// testStore is the store under a test broker. By default it is an edgetest.MemStore. With
// WAYSIDE_STORE=bolt the tests of this package run on boltstore with its journal, as the
// server does.
type testStore interface {
	edge.Store
	Hold()
	Release()
	Fail(error)
	Damage(edge.TopicName, edge.Position)
	// reopen returns a new store with the contents of this one, which must be closed.
	reopen() testStore
}

func newTestStore(t *testing.T) testStore {
	if os.Getenv("WAYSIDE_STORE") == "bolt" {
		return openBoltStore(t, t.TempDir())
	}
	return newMemStore()
}

func newMemStore() testStore { return memStore{edgetest.NewMemStore()} }

type memStore struct{ *edgetest.MemStore }

func (s memStore) reopen() testStore { return memStore{s.Reopen()} }

type boltStore struct {
	*boltstore.Store
	t   *testing.T
	dir string

	mu   sync.Mutex
	held chan struct{} // closed by Release; nil while commits run
}

// openBoltStore opens a store whose journal is small, so that entries also reach the main file.
func openBoltStore(t *testing.T, dir string) *boltStore {
	t.Helper()
	o := boltstore.DefaultOptions()
	o.Path, o.Quota, o.LedgerEntries = dir, 256<<20, edgetest.MemRollAfter
	o.JournalBytes, o.JournalSegment = 256<<10, 64<<10
	s, err := boltstore.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return &boltStore{Store: s, t: t, dir: dir}
}

func (s *boltStore) reopen() testStore { return openBoltStore(s.t, s.dir) }

// Hold blocks the committer until Release.
func (s *boltStore) Hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		return
	}
	held, blocked := make(chan struct{}), make(chan struct{})
	s.held = held
	s.Pulse(func(error) { close(blocked); <-held })
	<-blocked
}

func (s *boltStore) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		close(s.held)
		s.held = nil
	}
}

func (s *boltStore) Close() error {
	s.Release()
	return s.Store.Close()
}

func (s *boltStore) Fail(err error) {
	if err != nil {
		s.t.Skip("only MemStore can inject write failures")
	}
}

func (s *boltStore) Damage(edge.TopicName, edge.Position) {
	s.t.Skip("only MemStore can damage an entry by its position")
}
