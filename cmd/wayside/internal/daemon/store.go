package daemon

import (
	"context"
	"errors"
	"os"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
)

func (s *server) openStore() error {
	undo, err := s.dataDir.Create()
	if err != nil {
		return err
	}
	s.push("data directory", func(context.Context) error {
		if s.ready {
			return nil
		}
		return undo()
	})
	if s.store, err = boltstore.Open(s.storeOptions()); err != nil {
		return s.openStoreError(err)
	}
	s.push("store", func(context.Context) error { return s.store.Close() })
	s.dataDir.Opened, _ = os.Stat(s.dataDir.Path) // without it nothing is compared
	s.logDataDir()
	return nil
}

func (s *server) storeOptions() boltstore.Options {
	o := boltstore.DefaultOptions()
	o.Path, o.Logger, o.DeviceID = s.dataDir.Path, s.log, host.DeviceSerial(s.dataDir.Path)
	o.Quota, o.FileLimit = s.Storage.Quota, s.FileLimit()
	if s.dataDir.Capacity > 0 { // reserves are parts of what there can be
		o.FileLimit = min(o.FileLimit, s.dataDir.Capacity)
	}
	o.CommitDelay = s.Storage.CommitDelay
	// Acknowledged data goes by whole ledgers: quarters of what is to stay readable.
	o.LedgerBytes = min(o.LedgerBytes, max(min(s.Storage.KeepAcked/4, o.FileLimit/32), 1<<20))
	o.JournalBytes = journalBytes(s.Storage.KeepAcked, o.FileLimit)
	o.JournalSegment = s.Storage.SegmentSize / segmentAlignment * segmentAlignment
	return o
}

func (s *server) openStoreError(err error) error {
	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return s.dataDir.InUseError(" or name another directory with --data")
	case errors.Is(err, boltstore.ErrFormat):
		return exit.New(exit.Failure, "data directory was written by another version", s.dataDir.Path, "drain it with the build that wrote it, then start with an empty directory")
	case errors.Is(err, os.ErrPermission):
		return exit.New(exit.Failure, "cannot use the data directory", s.dataDir.Path, err.Error()+"; its files belong to somebody else, change their owner")
	}
	return exit.New(exit.Failure, "cannot open the data directory", s.dataDir.Path, err.Error())
}

func (s *server) logDataDir() {
	s.log.Info("data directory", "path", s.dataDir.Path, "file_system", s.dataDir.FileSystem,
		"free", units.HumanBytes(s.dataDir.Free), "quota", units.HumanBytes(s.Storage.Quota))
	for _, w := range s.dataDir.Warnings() {
		s.log.Warn(w, "path", s.dataDir.Path)
	}
}

// resolveEdgeID finds the name of this device: the configured one, or the store's.
func (s *server) resolveEdgeID() error {
	id, err := host.ResolveEdgeID(s.store, s.Edge.ID, s.store.Copied(), host.ThisMachine(), host.Hostname(s.log))
	if err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", s.dataDir.Path, err.Error())
	}
	if s.edgeID = id.Name; id.Warning != "" {
		s.dataDir.CloneWarning = id.Warning
		s.log.Warn(id.Warning, "path", s.dataDir.Path)
	}
	return nil
}

// segmentAlignment is what the size of a segment is a multiple of.
const segmentAlignment = 4096

// journalOverhead is what the journal holds beside the acknowledged data that is to stay
// readable, so that this never has to be moved: a ledger and a segment that go as a whole,
// what comes between two trims, and what frames take.
const journalOverhead = 40 << 20

// journalBytes is the size of the journal: never more than an eighth of what the files
// may take.
func journalBytes(keep, limit int64) int64 {
	return min(keep+journalOverhead, limit/8)
}
