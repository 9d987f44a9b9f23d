package fsck

import (
	"context"
	"errors"
	"fmt"

	"wayside/boltstore/internal/backup"
)

// Backup copies the data directory to target, which must be the absolute path of an empty or
// nonexistent directory. rate limits the copy in bytes per second; 0 means no limit. Backup returns
// boltstore.ErrBackupTarget if target is unusable, and ErrNeedsRepair if the data directory must be
// repaired first.
func (i *Inspection) Backup(ctx context.Context, target string, rate int64, progress backup.Progress) error {
	b, err := backup.New(ctx, i.dir, target, rate, progress)
	if err != nil {
		return err
	}
	if err := i.NeedsRepair(); err != nil {
		return fmt.Errorf("back up store: %w", err)
	}
	b.AddMain(i.main.Number, i.lease, i.handle, i.tree.Size(), nil, nil)
	if i.table.Journal != nil {
		b.AddJournal(i.table.Journal.Snapshot(), nil)
	}
	if err := b.AddVolumes(i.meta.Volumes); err != nil {
		return errors.Join(err, b.Release())
	}
	if err := b.Write(); err != nil {
		return fmt.Errorf("back up store: %w", err)
	}
	return nil
}
