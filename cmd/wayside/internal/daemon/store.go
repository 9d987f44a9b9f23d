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

func (b *server) openStore() error {
	undo, err := b.dataDir.Create()
	if err != nil {
		return err
	}
	b.push("data directory", func(context.Context) error {
		if b.ready {
			return nil
		}
		return undo()
	})
	if b.store, err = boltstore.Open(b.storeOptions()); err != nil {
		return b.openStoreError(err)
	}
	b.push("store", func(context.Context) error { return b.store.Close() })
	b.dataDir.Opened, _ = os.Stat(b.dataDir.Path) // without it nothing is compared
	b.logDataDir()
	return nil
}

func (b *server) storeOptions() boltstore.Options {
	o := boltstore.DefaultOptions()
	o.Path, o.Logger, o.Medium = b.dataDir.Path, b.log, host.DeviceSerial(b.dataDir.Path)
	o.Quota, o.FileLimit = b.Storage.Quota, b.FileLimit()
	if b.dataDir.Capacity > 0 { // reserves are parts of what there can be
		o.FileLimit = min(o.FileLimit, b.dataDir.Capacity)
	}
	o.CommitDelay = b.Storage.CommitDelay
	// Acknowledged data goes by whole ledgers: quarters of what is to stay readable.
	o.LedgerBytes = min(o.LedgerBytes, max(min(b.Storage.KeepAcked/4, o.FileLimit/32), 1<<20))
	o.JournalBytes = journalBytes(b.Storage.KeepAcked, o.FileLimit)
	o.JournalSegment = b.Storage.SegmentSize / segmentAlignment * segmentAlignment
	return o
}

func (b *server) openStoreError(err error) error {
	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return b.dataDir.InUseError(" or name another directory with --data")
	case errors.Is(err, boltstore.ErrFormat):
		return exit.New(exit.Failure, "data directory was written by another version", b.dataDir.Path, "use that version, or name another directory with --data")
	case errors.Is(err, os.ErrPermission):
		return exit.New(exit.Failure, "cannot use the data directory", b.dataDir.Path, err.Error()+"; its files belong to somebody else, change their owner")
	}
	return exit.New(exit.Failure, "cannot open the data directory", b.dataDir.Path, err.Error())
}

func (b *server) logDataDir() {
	b.log.Info("data directory", "path", b.dataDir.Path, "file_system", b.dataDir.FileSystem,
		"free", units.HumanBytes(b.dataDir.Free), "quota", units.HumanBytes(b.Storage.Quota))
	for _, w := range b.dataDir.Warnings() {
		b.log.Warn(w, "path", b.dataDir.Path)
	}
}

// resolveEdgeID finds the name of this device: the configured one, or the store's.
func (b *server) resolveEdgeID() error {
	id, err := host.ResolveEdgeID(b.store, b.Edge.ID, b.store.Copied(), host.ThisMachine(), host.Hostname(b.log))
	if err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", b.dataDir.Path, err.Error())
	}
	if b.edgeID = id.Name; id.Warning != "" {
		b.dataDir.CloneWarning = id.Warning
		b.log.Warn(id.Warning, "path", b.dataDir.Path)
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
