package boltstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"wayside/boltstore/fsck"
	"wayside/boltstore/internal/backup"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
)

// RepairReport is what salvaging a directory did.
type RepairReport struct {
	Notes     []string       // what happened to the files
	Remaining []fsck.Finding // what a check says behind it, notes left out
	Check     fsck.CheckReport
}

// Repair does with the directory of a stopped store what a start does with a damaged
// one: files that cannot be served are set aside, what can be read of them is kept, the
// journal is replayed. A directory that is not damaged so is left as it is. Copies of the
// journal's files stay beside those that are set aside. tell counts the entries of the
// check at the end; how long the mending before it takes is not known.
func Repair(dir string, logger *slog.Logger, progress backup.Progress) (out RepairReport, err error) {
	mends := false
	o, err := offlineOptions(dir, logger, func(i *fsck.Inspection) error {
		mends = len(i.Repairable()) > 0
		if !i.MainFileCorrupt() {
			return nil
		}
		kept, err := keepJournal(dir)
		if len(kept) > 0 {
			out.Notes = append(out.Notes, fmt.Sprintf("%d files of the journal are copied beside it, as *%s*", len(kept), format.SetAsideMark))
		}
		return err
	})
	if err == nil && mends {
		var s *Store
		// Without the committer the loss is not marked as reported, so the broker reports it too.
		if s, err = prepare(o); err == nil {
			err = s.closeFiles()
			out.Notes = append(out.Notes, s.recoveryNotes...)
			for _, loss := range s.loss.report().Topics {
				out.Notes = append(out.Notes, fmt.Sprintf("%d messages of %s are lost", loss.Messages, loss.Topic))
			}
		}
	}
	if err != nil {
		return out, fmt.Errorf("salvage store: %w", err)
	}
	i, err := fsck.Inspect(dir)
	if err != nil {
		return out, fmt.Errorf("check what was salvaged: %w", err)
	}
	i.Progress = progress
	out.Check, err = i.Check(func(f fsck.Finding) {
		if !f.Note && len(out.Remaining) < maxRemaining {
			out.Remaining = append(out.Remaining, f)
		}
	})
	return out, errors.Join(err, i.Close())
}

// maxRemaining bounds the findings that are kept.
const maxRemaining = 1000

// keepJournal copies the files of the journal under names that no start looks at: what
// they hold of topics whose names are lost goes with the first start.
func keepJournal(dir string) (names []string, err error) {
	mark := format.SetAsideMark + time.Now().UTC().Format("20060102T150405")
	list, err := os.ReadDir(dir)
	for _, e := range list {
		if !strings.HasSuffix(e.Name(), ".seg") {
			continue
		}
		name := e.Name() + mark
		to := filepath.Join(dir, name)
		if err := backup.CopyFile(filepath.Join(dir, e.Name()), to); err != nil {
			return names, errors.Join(fmt.Errorf("keep a copy of the journal: %w", err), vfs.RemoveIfExists(to))
		}
		names = append(names, name)
	}
	return names, err
}
