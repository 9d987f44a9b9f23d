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
	undo, err := b.data.Create()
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
		return b.refuseStore(err)
	}
	b.push("store", func(context.Context) error { return b.store.Close() })
	b.data.Opened, _ = os.Stat(b.data.Path) // without it nothing is compared
	b.tellData()
	return nil
}

func (b *server) storeOptions() boltstore.Options {
	o := boltstore.DefaultOptions()
	o.Path, o.Logger, o.Medium = b.data.Path, b.log, host.DeviceSerial(b.data.Path)
	o.Quota, o.FileLimit = b.Storage.Quota, b.FileLimit()
	if b.data.Capacity > 0 { // reserves are parts of what there can be
		o.FileLimit = min(o.FileLimit, b.data.Capacity)
	}
	o.CommitDelay = b.Storage.CommitDelay
	// Acknowledged data goes by whole ledgers: quarters of what is to stay readable.
	o.LedgerBytes = min(o.LedgerBytes, max(min(b.Storage.KeepAcked/4, o.FileLimit/32), 1<<20))
	o.JournalBytes = journalBytes(b.Storage.KeepAcked, o.FileLimit)
	o.JournalSegment = b.Storage.SegmentSize / segmentStep * segmentStep
	return o
}

func (b *server) refuseStore(err error) error {
	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return b.data.InUseError(" or name another directory with --data")
	case errors.Is(err, boltstore.ErrFormat):
		return exit.New(exit.Failure, "data directory was written by another version", b.data.Path, "use that version, or name another directory with --data")
	case errors.Is(err, os.ErrPermission):
		return exit.New(exit.Failure, "cannot use the data directory", b.data.Path, err.Error()+"; its files belong to somebody else, change their owner")
	}
	return exit.New(exit.Failure, "cannot open the data directory", b.data.Path, err.Error())
}

func (b *server) tellData() {
	b.log.Info("data directory", "path", b.data.Path, "file_system", b.data.FileSystem,
		"free", units.HumanBytes(b.data.Free), "quota", units.HumanBytes(b.Storage.Quota))
	for _, w := range b.data.Warnings() {
		b.log.Warn(w, "path", b.data.Path)
	}
}

// identify finds the name of this device: the configured one, or the store's.
func (b *server) identify() error {
	id, err := host.ResolveEdgeID(b.store, b.Edge.ID, b.store.Copied(), host.ThisMachine(), host.Hostname(b.log))
	if err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", b.data.Path, err.Error())
	}
	if b.edgeID = id.Name; id.Warning != "" {
		b.data.CloneWarning = id.Warning
		b.log.Warn(id.Warning, "path", b.data.Path)
	}
	return nil
}

// segmentStep is what the size of a segment is a multiple of.
const segmentStep = 4096

// journalSlack is what the journal holds beside the acknowledged data that is to stay
// readable, so that this never has to be moved: a ledger and a segment that go as a whole,
// what comes between two trims, and what frames take.
const journalSlack = 40 << 20

// journalBytes is the size of the journal: never more than an eighth of what the files
// may take.
func journalBytes(keep, limit int64) int64 {
	return min(keep+journalSlack, limit/8)
}
