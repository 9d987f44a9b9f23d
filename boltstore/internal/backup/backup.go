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

// ErrBadTarget reports that a backup cannot be written to the requested directory.
var ErrBadTarget = errors.New("cannot use backup target")

// Progress receives the completed and the total amount of work. For a backup, the unit is bytes.
type Progress = func(done, total int64)

// Backup is a backup in progress.
type Backup struct {
	dir    string // the source directory
	target string
	temp   string
	copier throttledCopier
	main   uint64
	lease  int64
	parts  []part
}

// part is a file, or a prefix of one, to be copied.
type part struct {
	name    string
	from    io.ReaderAt
	bytes   int64
	urgent  func() (bool, error)
	release func() error // called when the part has been copied or abandoned
}

// UnfinishedSuffix is appended to the target's name while the backup is being written.
const UnfinishedSuffix = ".unfinished"

// New validates target and returns an empty backup of dir. rate is in bytes per second; 0 means no
// limit. progress may be nil. New returns ErrBadTarget if target is unusable.
func New(ctx context.Context, dir, target string, rate int64, progress Progress) (*Backup, error) {
	reject := func(reason string) (*Backup, error) {
		return nil, fmt.Errorf("%w: %s: %s", ErrBadTarget, target, reason)
	}
	if !filepath.IsAbs(target) || rate < 0 {
		return reject("the path must be absolute and the rate must not be negative")
	}
	parent, err := filepath.EvalSymlinks(filepath.Dir(filepath.Clean(target)))
	if err != nil {
		return reject("the parent directory does not exist; create or mount it")
	}
	clean := filepath.Join(parent, filepath.Base(filepath.Clean(target)))
	source, err := filepath.Abs(dir)
	if err == nil {
		source, err = filepath.EvalSymlinks(source)
	}
	if err != nil {
		return nil, err
	}
	if rel, err := filepath.Rel(source, clean); err == nil && rel != ".." && !strings.HasPrefix(rel, "../") {
		return reject("it is inside the data directory; choose another location")
	}
	if names, err := os.ReadDir(clean); err == nil && len(names) > 0 {
		return reject("it is not empty; choose a new directory")
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return reject("it is not a readable directory; choose a new one")
	} else if err == nil && vfs.IsMountPoint(clean) {
		return reject("it is a mount point; choose a directory inside it")
	}
	b := &Backup{dir: dir, target: clean, temp: clean + UnfinishedSuffix, copier: newCopier(ctx, rate, progress)}
	if _, err := os.Lstat(b.temp); err == nil {
		return reject(b.temp + " belongs to a running or interrupted backup; remove it if no backup is running")
	}
	return b, nil
}

// checkSpace verifies that the target's file system has enough free space.
func (b *Backup) checkSpace() error {
	for _, p := range b.parts {
		b.copier.total += p.bytes
	}
	free := vfs.DiskFree(filepath.Dir(b.target))
	if need := b.copier.total + b.copier.total/64 + spaceMargin; free < need {
		return fmt.Errorf("%w: %s: %d bytes are free, but %d are needed", ErrBadTarget, b.target, free, need)
	}
	return nil
}

// spaceMargin is the number of bytes that must remain free on the target's file system.
const spaceMargin = 4 << 20

// Write copies all added files and releases them. The target is either complete or not created.
func (b *Backup) Write() (err error) {
	defer func() { err = errors.Join(err, b.Release()) }()
	if err := b.checkSpace(); err != nil {
		return err
	}
	if err := os.Mkdir(b.temp, 0o750); err != nil {
		return fmt.Errorf("%w: %w", ErrBadTarget, err)
	}
	if err = b.copyParts(); err == nil {
		err = b.finish()
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(b.temp))
	}
	return nil
}

// Release releases the files that have been added. Call it to abandon a backup without Write.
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

// assignIdentity gives the copy a separate range of ledger IDs and marks it as needing new
// incarnation IDs, so that it cannot be mistaken for the original, which may have kept running.
func (b *Backup) assignIdentity() error {
	lease := b.lease + identity.RandomIDGap()
	path := filepath.Join(b.temp, format.FileName(b.main))
	if err := verifyMain(path); err != nil {
		return fmt.Errorf("verify the copy of the main file: %w", err)
	}
	db, err := boltfile.OpenWritable(path, 0)
	if err != nil {
		return err
	}
	high := int64(0)
	err = db.Update(func(tx *bbolt.Tx) error {
		meta := tx.Bucket(format.BucketMeta)
		return errors.Join(format.RequestRenewal(tx), format.PutNumber(meta, format.KeyLease, lease))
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

// verifyMain verifies that the newest state of a main file is intact.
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

// finish durably renames the temporary directory to the target.
func (b *Backup) finish() error {
	if err := vfs.SyncDir(b.temp); err != nil {
		return err
	}
	if err := context.Cause(b.copier.ctx); err != nil {
		return err
	}
	// Unlike os.Rename, rename(2) replaces an empty directory.
	if err := syscall.Rename(b.temp, b.target); err != nil {
		return fmt.Errorf("rename %s: %w", b.temp, err)
	}
	return vfs.SyncDir(filepath.Dir(b.target))
}

// AddMain adds the first size bytes of the main file. Ledger IDs below lease may have been used.
// release, unless nil, is called when from is no longer needed. See AddJournal for urgent.
func (b *Backup) AddMain(number uint64, lease int64, from io.ReaderAt, size int64, urgent func() (bool, error), release func() error) {
	b.main, b.lease = number, lease
	b.parts = append(b.parts, part{name: format.FileName(number), from: from, bytes: size, urgent: urgent, release: release})
}

// AddJournal adds the journal's segments and unpins them when they are copied. urgent, unless nil,
// is called before each write. It reports whether to ignore the rate limit, or returns an error to
// abort.
func (b *Backup) AddJournal(segments []journal.SegmentSnapshot, urgent func() (bool, error)) {
	for _, snap := range segments {
		b.parts = append(b.parts, part{name: snap.Name, from: snap, bytes: snap.Bytes, urgent: urgent, release: func() error {
			snap.Unpin()
			return nil
		}})
	}
}

// maxBackupVolumes limits the number of files that a backup keeps open.
const maxBackupVolumes = 1024

// AddVolumes opens and adds the listed volumes. They remain readable even if the store deletes or
// renames them during the backup.
func (b *Backup) AddVolumes(volumes map[uint64]*format.VolumeMeta) error {
	if len(volumes) > maxBackupVolumes {
		return fmt.Errorf("back up store: %d volumes exceed the limit of %d; compact the store first", len(volumes), maxBackupVolumes)
	}
	for _, v := range volumes {
		f, err := os.Open(filepath.Join(b.dir, v.Name))
		if errors.Is(err, os.ErrNotExist) {
			continue // the volume was already lost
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
