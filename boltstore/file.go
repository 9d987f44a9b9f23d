package boltstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/edge"
)

const (
	filePrefix   = "wayside-"
	fileSuffix   = ".db"
	tempSuffix   = ".tmp"
	setAsideMark = ".damaged-" // in the names of files that were set aside, before the time
)

const (
	// allocSize is bbolt's own step of growth. It never grows a file here, but keeps
	// that much distance from its size limit.
	allocSize = 1 << 20

	// flockWait bounds the wait for bbolt's lock on a file: the directory is ours.
	flockWait = 5 * time.Second
)

// file is one bbolt file of the store: the main file, open through bbolt, or a
// volume, open for plain reads. Readers hold mu shared while they read; opening and
// closing takes it alone.
type file struct {
	number   uint64
	path     string
	size     atomic.Int64 // bytes on disk
	lastRead atomic.Int64 // time of the last read, for closing the idlest
	isOpen   atomic.Bool  // whether tree is set
	// faulted says that a page of the map could not be read. That ends a walk, whereas plain reads go on
	// behind a bad sector: entries are read by these from then on.
	faulted atomic.Bool

	mu      sync.RWMutex
	db      *bbolt.DB    // set in the main file
	tree    *treeFile    // set in a volume that is open
	f       *os.File     // under tree
	orphans *orphanIndex // set with tree
}

func fileName(number uint64) string {
	return fmt.Sprintf("%s%06d%s", filePrefix, number, fileSuffix)
}

// parseFileName reads the number in a store file's name, and whether the file was set
// aside.
func parseFileName(name string) (number uint64, aside, ok bool) {
	digits, ok := strings.CutPrefix(name, filePrefix)
	if !ok {
		return 0, false, false
	}
	if digits, ok = strings.CutSuffix(digits, fileSuffix); !ok {
		return 0, false, false
	}
	digits, _, aside = strings.Cut(digits, setAsideMark)
	n, err := strconv.ParseUint(digits, 10, 63)
	return n, aside, err == nil && n > 0
}

func (f *file) name() string { return filepath.Base(f.path) }

// catchFaults runs fn and turns a panic, or a fault in the mapped file, into an error.
func catchFaults(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			err = &readError{page: p.Addr() / pageSize, cause: "a page of the main file cannot be read"}
		default:
			err = fmt.Errorf("%w: %v", edge.ErrCorrupt, p)
		}
	}()
	if err = fn(); errors.Is(err, berrors.ErrIncompatibleValue) { // a value where a bucket was, or the other way round
		err = fmt.Errorf("%w: %w", edge.ErrCorrupt, err)
	}
	return err
}

// catchTxFaults is protect within a transaction. A fault outside of its pages is none of the disk: a damaged page
// has pointed there.
func catchTxFaults(tx *bbolt.Tx, fn func() error) error {
	err := catchFaults(fn)
	if err == nil {
		return nil
	}
	var r *readError
	if errors.As(err, &r) && r.page-tx.DB().Info().Data/pageSize >= uintptr(tx.Size()/pageSize) {
		return fmt.Errorf("a page points out of the main file: %w", edge.ErrCorrupt)
	}
	return err
}

// isMapped reports whether the file is open through bbolt.
func (f *file) isMapped() bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.db != nil
}

// view runs fn in a read transaction of the main file. What fn reads is valid only
// inside it.
func (f *file) view(fn func(tx *bbolt.Tx) error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.db == nil {
		return errRoleChanged
	}
	return catchFaults(func() error {
		return f.db.View(func(tx *bbolt.Tx) error { return catchTxFaults(tx, func() error { return fn(tx) }) })
	})
}

// pread runs fn on a file that is not mapped, and opens it if need be.
func (f *file) pread(m *readRetrier, fn func(t *treeFile, w *tolerantReader) error) error {
	f.lastRead.Store(time.Now().UnixNano())
	for {
		f.mu.RLock()
		if f.db != nil {
			f.mu.RUnlock()
			return errRoleChanged
		}
		if f.tree != nil {
			defer f.mu.RUnlock()
			w := m.tolerant(m.reader(f.f))
			return w.result(fn(f.tree.withReader(w), w))
		}
		f.mu.RUnlock()
		if err := f.openPread(m); err != nil {
			return err
		}
	}
}

// preadTx runs fn on the main file by plain reads. The transaction keeps its pages from being used again.
func (f *file) preadTx(m *readRetrier, tx *bbolt.Tx, fn func(t *treeFile) error) error {
	h, err := os.Open(f.path)
	if err != nil {
		return fmt.Errorf("open %s: %w", f.name(), err)
	}
	defer h.Close()
	w := m.tolerant(m.reader(h))
	root := uint64(tx.Cursor().Bucket().Root())
	return w.result(fn(newTree(w, root, uint64(tx.Size()/pageSize))))
}

// lockMetaPages keeps the two meta pages of the map in memory. bbolt reads them under its locks, which a card
// that does not give them back would leave locked for ever. Where that is not allowed it goes without.
func (f *file) lockMetaPages() {
	_, _, _ = syscall.Syscall(syscall.SYS_MLOCK, f.db.Info().Data, 2*pageSize, 0)
}

func (f *file) openPread(m *readRetrier) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.db != nil || f.tree != nil {
		return nil
	}
	h, err := os.Open(f.path)
	if err != nil {
		return fmt.Errorf("open %s: %w", f.name(), err)
	}
	w := m.tolerant(m.reader(h))
	t, err := openTree(w)
	if err = w.result(err); err != nil {
		return fmt.Errorf("open %s: %w", f.name(), errors.Join(err, h.Close()))
	}
	f.adopt(h, t)
	return nil
}

// close closes the file once no reader is left.
func (f *file) close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.closeLocked()
}

// closeIdle closes the file unless somebody reads.
func (f *file) closeIdle() bool {
	if !f.mu.TryLock() {
		return false
	}
	defer f.mu.Unlock()
	return f.closeLocked() == nil
}

func (f *file) closeLocked() (err error) {
	if f.db != nil {
		err = f.db.Close()
		f.db = nil
	}
	if f.f != nil {
		err = errors.Join(err, f.f.Close())
		f.f, f.tree, f.orphans = nil, nil, nil
		f.isOpen.Store(false)
	}
	return err
}

// setDB makes a bbolt handle the file's own. A plain one is closed.
func (f *file) setDB(db *bbolt.DB) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.closeLocked()
	f.db = db
	return err
}

// openWritable opens a checked file for writing. Maps are made as large as the file
// may become, so that bbolt never has to wait for readers to map it anew; where the
// address space is short, as large as it gives.
func openWritable(path string, mapSize int64) (*bbolt.DB, error) {
	for {
		var db *bbolt.DB
		err := catchFaults(func() (err error) {
			db, err = bbolt.Open(path, 0o600, &bbolt.Options{
				Timeout:         flockWait,
				NoFreelistSync:  true,
				FreelistType:    bbolt.FreelistMapType,
				PageSize:        pageSize,
				InitialMmapSize: int(mapSize),
			})
			return err
		})
		if err == nil {
			db.AllocSize = allocSize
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

// revert discards all transactions after txid and closes the file. If that fails, the file stays
// open for readers.
func (f *file) revert(txid uint64, logger *slog.Logger) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := revertTo(f.path, txid); err != nil {
		return err
	}
	if err := f.closeLocked(); err != nil {
		logger.Warn("closing the failed main file", "error", err)
	}
	return nil
}

// newFile returns a closed file that takes size bytes on disk.
func newFile(number uint64, path string, size int64) *file {
	f := &file{number: number, path: path}
	f.size.Store(size)
	return f
}

// adopt makes f read the state t of the open file h, and close h in the end.
func (f *file) adopt(h *os.File, t *treeFile) {
	f.f, f.tree, f.orphans = h, t, new(orphanIndex)
	f.isOpen.Store(true)
}
