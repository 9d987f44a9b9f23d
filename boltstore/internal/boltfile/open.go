package boltfile

import (
	"errors"
	"fmt"
	"runtime/debug"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

const (
	// AllocSize is bbolt's growth increment. The store grows files itself, but bbolt stays this
	// many bytes below its size limit.
	AllocSize = 1 << 20

	// flockWait is the timeout for bbolt's file lock. The caller already holds the directory lock.
	flockWait = 5 * time.Second
)

// CatchFaults runs fn and turns a panic, or a fault in the mapped file, into an error.
func CatchFaults(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			err = &vfs.ReadError{Page: p.Addr() / PageSize, Cause: "cannot read a page of the main file"}
		default:
			err = fmt.Errorf("%w: %v", edge.ErrCorrupt, p)
		}
	}()

	if err = fn(); errors.Is(err, berrors.ErrIncompatibleValue) { // a value in place of a bucket, or vice versa
		err = fmt.Errorf("%w: %w", edge.ErrCorrupt, err)
	}

	return err
}

// CatchTxFaults is like CatchFaults, for use within tx. A fault outside the transaction's pages is
// caused by a corrupt page reference, not by the device, and is reported as edge.ErrCorrupt.
// Afterwards it calls ReleasePages, so fn must leave tx open.
func CatchTxFaults(tx *bbolt.Tx, fn func() error) error {
	err := CatchFaults(fn)
	ReleasePages(tx)
	if err == nil {
		return nil
	}

	r, ok := errors.AsType[*vfs.ReadError](err)
	if ok && r.Page-tx.DB().Info().Data/PageSize >= uintptr(tx.Size()/PageSize) {
		return fmt.Errorf("a page reference points outside the main file: %w", edge.ErrCorrupt)
	}

	return err
}

// ReleasePages removes the file's mapped pages from the resident set of the process, in which they would otherwise
// stay. They remain in the page cache, and data that any transaction has read remains valid. tx must be open, which
// keeps the mapping in place. The first MiB is kept: it has the meta pages, which may be locked in memory, and all of
// a small file.
func ReleasePages(tx *bbolt.Tx) {
	const kept = 1 << 20
	if size := tx.Size() - kept; size > 0 {
		_, _, _ = syscall.RawSyscall(syscall.SYS_MADVISE, tx.DB().Info().Data+kept, uintptr(size),
			syscall.MADV_DONTNEED)
	}
}

// OpenWritable opens a verified file with bbolt. mapSize should be the file's maximum size, so that
// bbolt never has to wait for readers to remap it. If address space is short, a smaller mapping is
// used.
func OpenWritable(path string, mapSize int64) (*bbolt.DB, error) {
	return OpenWritableWith(vfs.OpenFile, path, mapSize)
}

// OpenWritableWith is like OpenWritable, but lets open resolve the path.
func OpenWritableWith(open vfs.OpenFunc, path string, mapSize int64) (*bbolt.DB, error) {
	for {
		var db *bbolt.DB
		err := CatchFaults(func() (err error) {
			db, err = bbolt.Open(path, 0o600, &bbolt.Options{
				Timeout:         flockWait,
				NoFreelistSync:  true,
				FreelistType:    bbolt.FreelistMapType,
				PageSize:        PageSize,
				InitialMmapSize: int(mapSize),
				OpenFile:        open,
			})

			return err
		})
		if err == nil {
			db.AllocSize = AllocSize
			return db, nil
		}

		if !errors.Is(err, syscall.ENOMEM) || mapSize == 0 {
			return nil, err
		}

		mapSize /= 2
		if mapSize < 1<<20 {
			mapSize = 0
		}
	}
}
