package boltstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"wayside/boltstore/internal/backup"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// A running store is backed up as it stands behind one commit. The committer holds it
// still for one bounded step, in which it copies a small main file beside itself, opens
// the volumes and pins the journal; a large main file becomes a volume first, so that
// only what is not entries is left. All else is copied by whoever asked.

// snapshotRequest is asked of the committer.
type snapshotRequest struct {
	b    *backup.Backup
	done chan error // capacity 1
}

const (
	// maxSnapshotMain is the largest main file, bytes in use, that one step copies, but for what
	// its topics take.
	maxSnapshotMain = 8 << 20
	// snapshotFileName is the copy of the main file in the directory, which a start removes.
	snapshotFileName = format.FilePrefix + "frozen" + format.TempSuffix
)

// snapshotter pins a consistent set of files for a backup of a running store.
type snapshotter struct {
	store *Store

	request atomic.Pointer[snapshotRequest] // asked for, and not yet answered
	mu      sync.Mutex                      // held as long as a backup is made
}

// Backup copies the store as it stands to target, as Inspection.Backup does. ErrBackupBusy
// says that another one is under way.
func (s *Store) Backup(ctx context.Context, target string, rate int64, progress backup.Progress) error {
	if !s.snapshotter.mu.TryLock() {
		return ErrBackupBusy
	}
	defer s.snapshotter.mu.Unlock()
	select {
	case <-s.closing:
		return edge.ErrClosing
	default:
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		select {
		case <-s.closing:
			cancel(edge.ErrClosing)
		case <-ctx.Done():
		}
	}()
	defer func() {
		cancel(nil)
		<-watched
	}()
	b, err := backup.New(ctx, s.opts.Path, target, rate, progress)
	if err != nil {
		return err
	}
	err = s.snapshotter.take(ctx, b)
	if err == nil {
		err = b.Write()
	}
	err = errors.Join(err, b.Release())
	s.queue.signal() // the journal's segments can go
	if err != nil {
		return fmt.Errorf("back up store: %w", err)
	}
	return nil
}

// take has the committer note what belongs to the backup.
func (s *snapshotter) take(ctx context.Context, b *backup.Backup) error {
	f := &snapshotRequest{b: b, done: make(chan error, 1)}
	s.request.Store(f)
	s.store.queue.signal()
	select {
	case err := <-f.done:
		return err
	case <-ctx.Done():
	case <-s.store.done:
	}
	if s.request.CompareAndSwap(f, nil) {
		return errors.Join(context.Cause(ctx), edge.ErrClosing)
	}
	return errors.Join(<-f.done, context.Cause(ctx)) // it is being answered
}

// step does one step towards what is asked, and reports whether there was one.
func (s *snapshotter) step() bool {
	f := s.request.Load()
	if f == nil {
		return false
	}
	ready, err := s.shrinkMain()
	if err == nil && !ready {
		return true
	}
	if !s.request.CompareAndSwap(f, nil) {
		return true // given up meanwhile
	}
	if err == nil {
		err = s.pinFiles(f.b)
	}
	f.done <- err
	return true
}

// maxMainBytes is what the main file may have in use for one step.
func (s *snapshotter) maxMainBytes() int64 {
	return cmp.Or(s.store.opts.hooks.maxSnapshotMain, maxSnapshotMain) + int64(len(s.store.table.Topics))*bytesPerTopic
}

// shrinkMain makes a main file that is too large a volume, after what belongs to its
// ledgers has come in from the journal.
func (s *snapshotter) shrinkMain() (ready bool, err error) {
	if s.store.allocator.space.used <= s.maxMainBytes() {
		return true, nil
	}
	if c := s.store.reclaimer.pass; c != nil && c.relocation != nil && c.relocation.nextEntry > 0 {
		s.store.reclaimer.step() // the ledger that is being moved comes in first
		return false, nil
	}
	if s.store.table.PartlyFlushed() != nil {
		s.store.checkpointer.rotationPending = true
		_, err := s.store.checkpointer.flushPartialStep()
		return false, err
	}
	was := s.store.main.Number
	if err := s.store.allocator.rotate(); err != nil {
		return false, err
	}
	if s.store.main.Number == was || s.store.allocator.space.used > s.maxMainBytes() {
		return false, fmt.Errorf("%w: the main file cannot be made small enough to be held still", edge.ErrStoreFull)
	}
	return true, nil
}

// pinFiles notes the files of a backup as they stand.
func (s *snapshotter) pinFiles(b *backup.Backup) (err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, b.Release())
		}
	}()
	b.AddJournal(s.store.table.Journal.Snapshot(), s.journalUrgent) // first: it is wanted again
	if err := s.copyMain(b); err != nil {
		return err
	}
	return b.AddVolumes(s.store.volumes)
}

// copyMain copies the main file in the directory: the target's disk may be slow.
func (s *snapshotter) copyMain(b *backup.Backup) error {
	path := filepath.Join(s.store.opts.Path, snapshotFileName)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	b.AddMain(s.store.main.Number, s.store.ids.LeaseEnd, f, s.store.allocator.space.used, func() error { return errors.Join(f.Close(), os.Remove(path)) })
	_, err = io.CopyBuffer(struct{ io.Writer }{f}, io.NewSectionReader(s.store.allocator.space.handle, 0, s.store.allocator.space.used), make([]byte, 256<<10))
	return err
}

// journalUrgent lets a backup copy the journal without regard to its rate while segments
// have to go, and fails it before appends find no room: it is what holds them.
func (s *snapshotter) journalUrgent() (now bool, err error) {
	used := s.store.table.Journal.UsedBytes()
	if used > s.store.opts.JournalBytes+s.store.opts.JournalSegment {
		return true, errors.New("the journal was needed again before it was copied: the target is slower than what is published, name another")
	}
	return used > s.store.opts.JournalBytes, nil
}
