package fsck

import (
	"context"
	"errors"
	"fmt"

	"wayside/boltstore/internal/backup"
)

// Backup passes the store's files to sink. It returns ErrNeedsRepair if the data directory must be repaired first.
func (i *Inspection) Backup(ctx context.Context, sink backup.Sink) error {
	if err := backup.CheckFinished(i.dir); err != nil {
		return err
	}

	b := &backup.Backup{Dir: i.dir}
	if err := i.NeedsRepair(); err != nil {
		return fmt.Errorf("back up store: %w", err)
	}

	b.AddMain(i.main.Number, i.lease, i.handle, i.tree.Size(), nil)
	if i.table.Journal != nil {
		b.AddJournal(i.table.Journal.Snapshot())
	}

	if err := b.AddVolumes(i.meta.Volumes); err != nil {
		return errors.Join(err, b.Release())
	}

	if err := b.Write(ctx, sink); err != nil {
		return fmt.Errorf("back up store: %w", err)
	}

	return nil
}
