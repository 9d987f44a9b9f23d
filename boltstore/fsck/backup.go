package fsck

import (
	"context"
	"errors"
	"fmt"

	"wayside/boltstore/internal/backup"
)

// Backup copies the directory of a stopped store to target, an absolute path of nothing
// or of an empty directory, at most rate bytes a second, 0 for no limit. ErrTarget says
// that it cannot go there, ErrNeedsRepair that the directory is damaged.
func (i *Inspection) Backup(ctx context.Context, target string, rate int64, progress backup.Progress) error {
	b, err := backup.New(ctx, i.dir, target, rate, progress)
	if err != nil {
		return err
	}
	if list := i.Repairable(); len(list) > 0 || i.tree == nil {
		return fmt.Errorf("back up store: %w: %v", ErrNeedsRepair, i.findings)
	}
	b.AddMain(i.main.Number, i.lease, i.handle, i.tree.Size(), nil)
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
