package volume

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// File is one bbolt file of the store: either the main file, which is open through bbolt, or a
// volume, which is read with pread. Readers hold mu for reading; opening and closing hold it for
// writing.
type File struct {
	Number   uint64
	Path     string
	Size     atomic.Int64 // bytes on disk
	lastRead atomic.Int64 // Unix nanoseconds, for LRU eviction
	isOpen   atomic.Bool  // whether tree is set
	removed  atomic.Bool  // see Set.Remove
	// faulted is set once a mapped page was unreadable. Entries are then read with pread, which can
	// continue after a bad sector, whereas a fault aborts the traversal.
	faulted atomic.Bool

	mu      sync.RWMutex
	DB      *bbolt.DB      // set in the main file
	tree    *boltfile.File // set in an open volume
	f       *os.File       // the file that tree reads
	orphans *orphanIndex   // set with tree
}

// Name returns the base name of the file.
func (f *File) Name() string { return filepath.Base(f.Path) }

// SetAside reports whether recovery has found the file to be corrupt and renamed it.
func (f *File) SetAside() bool { return strings.Contains(f.Name(), format.SetAsideMark) }

// isMapped reports whether the file is open through bbolt.
func (f *File) isMapped() bool {
	f.mu.RLock()
	defer f.mu.RUnlock()

	return f.DB != nil
}

// View runs fn in a read transaction of the main file. Data that fn reads is valid only during the
// call. View returns ErrRoleChanged if the file is not open through bbolt.
func (f *File) View(fn func(tx *bbolt.Tx) error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()

	if f.DB == nil {
		return ErrRoleChanged
	}

	return boltfile.CatchFaults(func() error {
		return f.DB.View(func(tx *bbolt.Tx) error { return boltfile.CatchTxFaults(tx, func() error { return fn(tx) }) })
	})
}

// Pread runs fn on a volume, opening it if necessary. It returns ErrRoleChanged if the file is open
// through bbolt.
func (f *File) Pread(rr *vfs.ReadRetrier, fn func(bf *boltfile.File, tr *vfs.TolerantReader) error) error {
	f.lastRead.Store(time.Now().UnixNano())

	for {
		f.mu.RLock()
		if f.DB != nil {
			f.mu.RUnlock()
			return ErrRoleChanged
		}

		if f.tree != nil {
			defer f.mu.RUnlock()

			tr := rr.Tolerant(rr.Reader(f.f))
			return tr.Result(fn(f.tree.WithReader(tr), tr))
		}

		f.mu.RUnlock()
		if err := f.openPread(rr); err != nil {
			return err
		}
	}
}

// preadTx runs fn on the main file using pread. tx prevents the pages from being reused.
func (f *File) preadTx(rr *vfs.ReadRetrier, tx *bbolt.Tx, fn func(bf *boltfile.File) error) error {
	h, err := vfs.Open(f.Path)
	if err != nil {
		return fmt.Errorf("open %s: %w", f.Name(), err)
	}
	defer h.Close()

	tr := rr.Tolerant(rr.Reader(h))
	root := uint64(tx.Cursor().Bucket().Root())

	return tr.Result(fn(boltfile.NewFile(tr, root, uint64(tx.Size()/boltfile.PageSize))))
}

// LockMetaPages locks the two mapped meta pages in memory, if permitted. bbolt reads them while it
// holds its locks, so a fault there would leave the locks held forever.
func (f *File) LockMetaPages() {
	_, _, _ = syscall.Syscall(syscall.SYS_MLOCK, f.DB.Info().Data, 2*boltfile.PageSize, 0)
}

func (f *File) openPread(rr *vfs.ReadRetrier) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.DB != nil || f.tree != nil {
		return nil
	}

	if f.removed.Load() {
		return fmt.Errorf("%s: %w", f.Name(), edge.ErrClosed)
	}

	h, err := vfs.Open(f.Path)
	if err != nil {
		return fmt.Errorf("open %s: %w", f.Name(), err)
	}

	tr := rr.Tolerant(rr.Reader(h))
	bf, err := boltfile.Open(tr)
	if errors.Is(err, edge.ErrCorrupt) {
		// all blocks are orphans
		bf = boltfile.Pages(tr, 0)
		err = nil
	}

	if err = tr.Result(err); err != nil {
		return fmt.Errorf("open %s: %w", f.Name(), errors.Join(err, h.Close()))
	}

	f.Adopt(h, bf)

	return nil
}

// Close waits for active readers and closes the file.
func (f *File) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.closeLocked()
}

// closeIdle closes the file unless it is in use, and reports whether it did.
func (f *File) closeIdle() bool {
	if !f.mu.TryLock() {
		return false
	}

	defer f.mu.Unlock()

	return f.closeLocked() == nil
}

func (f *File) closeLocked() (err error) {
	if f.DB != nil {
		err = f.DB.Close()
		f.DB = nil
	}

	if f.f != nil {
		err = errors.Join(err, f.f.Close())
		f.f = nil
		f.tree = nil
		f.orphans = nil
		f.isOpen.Store(false)
	}

	return err
}

// SetDB closes any open handle and transfers ownership of db to f.
func (f *File) SetDB(db *bbolt.DB) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	err := f.closeLocked()
	f.DB = db

	return err
}

// Revert discards all transactions after txid and closes the file. If that fails, the file stays
// open for readers.
func (f *File) Revert(txid uint64, logger *slog.Logger) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err := boltfile.RevertTo(f.Path, txid); err != nil {
		return err
	}

	if err := f.closeLocked(); err != nil {
		logger.Warn("failed to close the main file after reverting it", "err", err)
	}

	return nil
}

// NewFile returns a closed file that takes size bytes on disk.
func NewFile(number uint64, path string, size int64) *File {
	f := &File{Number: number, Path: path}
	f.Size.Store(size)
	return f
}

// Adopt makes f read the state bf of the open file h. f takes ownership of h.
func (f *File) Adopt(h *os.File, bf *boltfile.File) {
	f.f = h
	f.tree = bf
	f.orphans = &orphanIndex{size: f.Size.Load()}
	f.isOpen.Store(true)
}
