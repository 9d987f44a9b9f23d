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
	// AllocSize is bbolt's own step of growth. It never grows a file here, but keeps
	// that much distance from its size limit.
	AllocSize = 1 << 20

	// flockWait bounds the wait for bbolt's lock on a file: the directory is ours.
	flockWait = 5 * time.Second
)

// CatchFaults runs fn and turns a panic, or a fault in the mapped file, into an error.
func CatchFaults(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			err = &vfs.ReadError{Page: p.Addr() / PageSize, Cause: "a page of the main file cannot be read"}
		default:
			err = fmt.Errorf("%w: %v", edge.ErrCorrupt, p)
		}
	}()
	if err = fn(); errors.Is(err, berrors.ErrIncompatibleValue) { // a value where a bucket was, or the other way round
		err = fmt.Errorf("%w: %w", edge.ErrCorrupt, err)
	}
	return err
}

// CatchTxFaults is protect within a transaction. A fault outside of its pages is none of the disk: a damaged page
// has pointed there.
func CatchTxFaults(tx *bbolt.Tx, fn func() error) error {
	err := CatchFaults(fn)
	if err == nil {
		return nil
	}
	var r *vfs.ReadError
	if errors.As(err, &r) && r.Page-tx.DB().Info().Data/PageSize >= uintptr(tx.Size()/PageSize) {
		return fmt.Errorf("a page points out of the main file: %w", edge.ErrCorrupt)
	}
	return err
}

// OpenWritable opens a checked file for writing. Maps are made as large as the file
// may become, so that bbolt never has to wait for readers to map it anew; where the
// address space is short, as large as it gives.
func OpenWritable(path string, mapSize int64) (*bbolt.DB, error) {
	for {
		var db *bbolt.DB
		err := CatchFaults(func() (err error) {
			db, err = bbolt.Open(path, 0o600, &bbolt.Options{
				Timeout:         flockWait,
				NoFreelistSync:  true,
				FreelistType:    bbolt.FreelistMapType,
				PageSize:        PageSize,
				InitialMmapSize: int(mapSize),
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
		if mapSize /= 2; mapSize < 1<<20 {
			mapSize = 0
		}
	}
}
