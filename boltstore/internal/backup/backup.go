package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// A backup is a data directory of its own: main file, volumes, journal and ids as they
// stood behind one commit. Files are copied, never linked: a start that finds the main
// file lost may serve a volume and write to it, which would reach through a link.
//
// Who starts on it must not be taken for the original, which may have gone on: every
// topic gets a new birth id and ledger at the first start (rebirth), and ids that the
// original cannot have handed out.

// ErrTarget says that a backup cannot go where it was to go.
var ErrTarget = errors.New("backup cannot go there")

// Progress is told how much of how much work is done: of a backup, bytes. It may be nil.
type Progress = func(done, total int64)

// Backup is one that is being made.
type Backup struct {
	dir    string // that is copied
	target string
	temp   string
	copier throttledCopier
	main   uint64
	lease  int64
	parts  []part
}

// part is a file, or its beginning.
type part struct {
	name    string
	from    io.ReaderAt
	bytes   int64
	urgent  func() (bool, error)
	release func() error // once it is copied or given up
}

// UnfinishedSuffix ends the name of a directory that is being filled.
const UnfinishedSuffix = ".unfinished"

// New finds out whether a backup can go somewhere.
func New(ctx context.Context, dir, target string, rate int64, progress Progress) (*Backup, error) {
	refuse := func(why string) (*Backup, error) { return nil, fmt.Errorf("%w: %s: %s", ErrTarget, target, why) }
	if !filepath.IsAbs(target) || rate < 0 {
		return refuse("write an absolute path, and no negative rate")
	}
	real, err := filepath.EvalSymlinks(filepath.Dir(filepath.Clean(target)))
	if err != nil {
		return refuse("its parent directory is missing, make it or mount what belongs there")
	}
	clean := filepath.Join(real, filepath.Base(filepath.Clean(target)))
	source, err := filepath.Abs(dir)
	if err == nil {
		source, err = filepath.EvalSymlinks(source)
	}
	if err != nil {
		return nil, err
	}
	if rel, err := filepath.Rel(source, clean); err == nil && rel != ".." && !strings.HasPrefix(rel, "../") {
		return refuse("it lies in the data directory, name another place")
	}
	if names, err := os.ReadDir(clean); err == nil && len(names) > 0 {
		return refuse("it is not empty, name a new directory")
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return refuse("it is no directory that can be read, name a new one")
	} else if err == nil && vfs.IsMountPoint(clean) {
		return refuse("it is where a file system is mounted, name a directory in it")
	}
	b := &Backup{dir: dir, target: clean, temp: clean + UnfinishedSuffix, copier: throttledCopier{ctx: ctx, rate: rate, progress: progress}}
	if _, err := os.Lstat(b.temp); err == nil {
		return refuse(b.temp + " is left of a backup that did not end, or is still made: remove it")
	}
	return b, nil
}

// checkSpace verifies that the target's disk has the space.
func (b *Backup) checkSpace() error {
	for _, p := range b.parts {
		b.copier.total += p.bytes
	}
	var st syscall.Statfs_t
	parent := filepath.Dir(b.target)
	if err := syscall.Statfs(parent, &st); err != nil {
		return err
	}
	free := int64(st.Bavail) * int64(st.Bsize) //nolint:unconvert // other types elsewhere
	if need := b.copier.total + b.copier.total/64 + spaceMargin; free < need {
		return fmt.Errorf("%w: %s: %d bytes are free there and %d are needed", ErrTarget, b.target, free, need)
	}
	return nil
}

// spaceMargin is left to the target's disk beside what is copied.
const spaceMargin = 4 << 20

// Write copies everything. What it leaves is a whole backup or nothing.
func (b *Backup) Write() (err error) {
	defer func() { err = errors.Join(err, b.Release()) }()
	if err := b.checkSpace(); err != nil {
		return err
	}
	if err := os.Mkdir(b.temp, 0o750); err != nil {
		return fmt.Errorf("%w: %w", ErrTarget, err)
	}
	if err = b.copyParts(); err == nil {
		err = b.finish()
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(b.temp))
	}
	return nil
}

func (b *Backup) Release() (err error) {
	for _, p := range b.parts {
		if p.release != nil {
			err = errors.Join(err, p.release())
		}
	}
	b.parts = nil
	return err
}

func (b *Backup) copyParts() error {
	for i := range b.parts {
		p := &b.parts[i]
		err := b.copier.copy(filepath.Join(b.temp, p.name), p.from, p.bytes, p.urgent)
		if p.release != nil {
			err = errors.Join(err, p.release())
			p.release = nil
		}
		if err != nil {
			return err
		}
	}
	return b.assignIdentity()
}

// assignIdentity makes the copy a store of its own.
func (b *Backup) assignIdentity() error {
	lease := b.lease + identity.RandomIDGap()
	path := filepath.Join(b.temp, format.FileName(b.main))
	if err := verifyMain(path); err != nil {
		return fmt.Errorf("the copy of the main file is not sound: %w", err)
	}
	db, err := boltfile.OpenWritable(path, 0)
	if err != nil {
		return err
	}
	high := int64(0)
	err = db.Update(func(tx *bbolt.Tx) error {
		meta := tx.Bucket(format.BucketMeta)
		return errors.Join(format.PutNumber(meta, format.KeyRenewIncarnations, 1), format.PutNumber(meta, format.KeyLease, lease))
	})
	if err == nil {
		err = db.View(func(tx *bbolt.Tx) error {
			high = tx.Size()
			return nil
		})
	}
	if err = errors.Join(err, db.Close()); err != nil {
		return err
	}
	if err := vfs.TruncateAndSync(path, high); err != nil {
		return err
	}
	return identity.InitCopy(b.temp, lease, b.main)
}

// verifyMain verifies that the newest state of a main file can be served.
func verifyMain(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	metas, i, err := volume.NewestIntactState(f, nil)
	if err == nil && metas[i].TxID != metas[0].TxID {
		err = edge.ErrCorrupt
	}
	return err
}

// finish gives the backup its name.
func (b *Backup) finish() error {
	if err := vfs.SyncDir(b.temp); err != nil {
		return err
	}
	if err := context.Cause(b.copier.ctx); err != nil {
		return err
	}
	// A directory takes the place of an empty one.
	if err := syscall.Rename(b.temp, b.target); err != nil {
		return fmt.Errorf("rename %s: %w", b.temp, err)
	}
	return vfs.SyncDir(filepath.Dir(b.target))
}

// AddMain adds the first size bytes of the main file. Ledger IDs below lease may have been used.
// release, unless nil, is called when from is no longer needed.
func (b *Backup) AddMain(number uint64, lease int64, from io.ReaderAt, size int64, release func() error) {
	b.main, b.lease = number, lease
	b.parts = append(b.parts, part{name: format.FileName(number), from: from, bytes: size, release: release})
}

// AddJournal adds the journal's segments and unpins them when they are copied. hurry, unless nil,
// is called before each write: it reports whether to ignore the rate limit, or why to stop.
func (b *Backup) AddJournal(pieces []journal.SegmentSnapshot, hurry func() (bool, error)) {
	for _, p := range pieces {
		b.parts = append(b.parts, part{name: p.Name, from: p, bytes: p.Bytes, urgent: hurry, release: func() error {
			p.Unpin()
			return nil
		}})
	}
}

// maxBackupVolumes bounds the files that are open for a backup.
const maxBackupVolumes = 1024

// AddVolumes opens the listed volumes: whatever happens to their names, they can be read
// until they are let go.
func (b *Backup) AddVolumes(volumes map[uint64]*format.VolumeMeta) error {
	if len(volumes) > maxBackupVolumes {
		return fmt.Errorf("back up store: %d volumes, at most %d: compact it first", len(volumes), maxBackupVolumes)
	}
	for _, v := range volumes {
		f, err := os.Open(filepath.Join(b.dir, v.Name))
		if errors.Is(err, os.ErrNotExist) {
			continue // lost before
		}
		if err != nil {
			return err
		}
		st, err := f.Stat()
		if err != nil {
			return errors.Join(err, f.Close())
		}
		b.parts = append(b.parts, part{name: v.Name, from: f, bytes: st.Size(), release: f.Close})
	}
	return nil
}
