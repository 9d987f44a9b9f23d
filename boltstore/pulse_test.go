package boltstore

import (
	"errors"
	"os"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// A pulse writes nothing, waits behind a disk that does not answer, and tells what only a restart
// ends.
func TestPulse(t *testing.T) {
	o := crashOptions(t.TempDir())
	release := make(chan struct{})
	held := make(chan struct{})
	o.hooks.commit = func(tx *bbolt.Tx) error {
		if held != nil {
			close(held)
			held = nil
			<-release
		}
		return tx.Commit()
	}
	s := mustOpen(t, o)
	hanging := held
	syncs := s.Stats().Syncs
	if err := await(s.Pulse); err != nil || s.Stats().Syncs != syncs {
		t.Fatalf("a pulse took %d syncs: %v", s.Stats().Syncs-syncs, err)
	}
	s.PutValue("k", []byte("v"), func(error) {})
	<-hanging
	answer := make(chan error, 1)
	s.Pulse(func(err error) { answer <- err })
	select {
	case err := <-answer:
		t.Fatalf("a pulse while the disk does not answer: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	close(release)
	if err := <-answer; err != nil {
		t.Fatal(err)
	}

	if err := os.Remove(s.main.Path); err != nil {
		t.Fatal(err)
	}
	if err := await(func(done func(error)) { s.PutValue("k", []byte("w"), done) }); !errors.Is(err, edge.ErrStorage) {
		t.Fatalf("a removed file takes a value: %v", err)
	}
	if err := await(s.Pulse); err == nil {
		t.Error("the pulse of a store that needs a restart has no error")
	}
}
