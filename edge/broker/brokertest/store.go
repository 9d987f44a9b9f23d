package brokertest

import (
	"os"
	"sync"
	"testing"

	"wayside/boltstore"
	"wayside/edge"
	"wayside/edge/edgetest"
)

// Store is the store under a test broker. By default it is an edgetest.MemStore. With
// WAYSIDE_STORE=bolt the tests run on boltstore with its journal, as the
// server does.
type Store interface {
	edge.Store
	Hold()
	Release()
	Fail(error)
	Damage(edge.TopicName, edge.Position)
	// Reopen returns a new store with the contents of this one, which must be closed.
	Reopen() Store
}

// NewStore returns an empty store of the kind that WAYSIDE_STORE selects.
func NewStore(t *testing.T) Store {
	if os.Getenv("WAYSIDE_STORE") == "bolt" {
		return OpenBoltStore(t, t.TempDir())
	}

	return NewMemStore()
}

// NewMemStore returns an empty MemStore, whatever WAYSIDE_STORE selects.
func NewMemStore() Store { return MemStore{edgetest.NewMemStore()} }

// MemStore is a Store in memory.
type MemStore struct{ *edgetest.MemStore }

func (s MemStore) Reopen() Store { return MemStore{s.MemStore.Reopen()} }

// BoltStore is a Store on boltstore. Its Fail and Damage methods skip the test.
type BoltStore struct {
	*boltstore.Store
	t   *testing.T
	Dir string

	mu   sync.Mutex
	held chan struct{} // closed by Release; nil while commits run
}

// OpenBoltStore opens a store whose journal is small, so that entries also reach the main file.
func OpenBoltStore(t *testing.T, dir string) *BoltStore {
	t.Helper()
	o := boltstore.DefaultOptions()
	o.Path = dir
	o.Quota = 256 << 20
	o.LedgerEntries = edgetest.MemRollAfter
	o.JournalBytes = 256 << 10
	o.JournalSegment = 64 << 10
	s, err := boltstore.Open(o)
	if err != nil {
		t.Fatal(err)
	}

	return &BoltStore{Store: s, t: t, Dir: dir}
}

func (s *BoltStore) Reopen() Store { return OpenBoltStore(s.t, s.Dir) }

// Hold blocks the committer until Release.
func (s *BoltStore) Hold() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.held != nil {
		return
	}

	held := make(chan struct{})
	blocked := make(chan struct{})
	s.held = held
	s.Pulse(func(error) { close(blocked); <-held })
	<-blocked
}

func (s *BoltStore) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.held != nil {
		close(s.held)
		s.held = nil
	}
}

func (s *BoltStore) Close() error {
	s.Release()
	return s.Store.Close()
}

func (s *BoltStore) Fail(err error) {
	if err != nil {
		s.t.Skip("only MemStore can inject write failures")
	}
}

func (s *BoltStore) Damage(edge.TopicName, edge.Position) {
	s.t.Skip("only MemStore can damage an entry by its position")
}
