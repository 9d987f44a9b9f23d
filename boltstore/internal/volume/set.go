package volume

import (
	"errors"
	"fmt"
	"sync"

	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// maxOpenVolumes limits the number of volumes that are open at the same time.
const maxOpenVolumes = 16

// Set holds the files of a store by number. It is safe for concurrent use.
type Set struct {
	mu    sync.Mutex // guards the fields below; never held while a file is opened or closed
	files map[uint64]*File
	main  *File
}

// NewSet returns an empty set.
func NewSet() *Set { return &Set{files: map[uint64]*File{}} }

// Put adds or replaces a file, and makes it the main file if main is true.
func (h *Set) Put(f *File, main bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.files[f.Number] = f
	if main {
		h.main = f
	}
}

// MainFile returns the current main file.
func (h *Set) MainFile() *File {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.main
}

// Get returns a file, or nil.
func (h *Set) Get(number uint64) *File {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.files[number]
}

// acquire returns a file for reading, and closes the least recently used volumes if too many are
// open.
func (h *Set) acquire(number uint64) (*File, error) {
	f := h.Get(number)
	if f == nil {
		return nil, fmt.Errorf("file %d: %w", number, edge.ErrClosed)
	}
	h.evict(f)
	return f, nil
}

func (h *Set) evict(except *File) {
	for range maxOpenVolumes {
		idle := h.leastRecentlyUsed(except)
		if idle == nil || !idle.closeIdle() {
			return
		}
	}
}

// leastRecentlyUsed returns the volume to evict, or nil if the limit has not been reached.
func (h *Set) leastRecentlyUsed(except *File) (idle *File) {
	h.mu.Lock()
	defer h.mu.Unlock()
	open := 0
	for _, f := range h.files {
		if f == h.main || f == except || !f.isOpen.Load() {
			continue
		}
		open++
		if idle == nil || f.lastRead.Load() < idle.lastRead.Load() {
			idle = f
		}
	}
	if open < maxOpenVolumes {
		return nil
	}
	return idle
}

// Remove removes a file from the set and returns it. Readers can use it until it is closed.
func (h *Set) Remove(number uint64) *File {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.files[number]
	delete(h.files, number)
	return f
}

// DiskBytes returns the total size of all files.
func (h *Set) DiskBytes() (n int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.files {
		n += f.Size.Load()
	}
	return n
}

// CloseAll closes all files. They remain in the set.
func (h *Set) CloseAll() error {
	h.mu.Lock()
	files := make([]*File, 0, len(h.files))
	for _, f := range h.files {
		files = append(files, f)
	}
	h.mu.Unlock()
	var errs []error
	for _, f := range files {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

// ViewLedger runs fn on the blocks of a ledger in the file with the given number. It returns
// edge.ErrClosed if the ledger no longer exists, and vfs.ErrTransientRead if the results of fn must
// be discarded.
func (h *Set) ViewLedger(m *vfs.ReadRetrier, number, topic uint64, id int64, fn func(src BlockIter) error) error {
	f, err := h.acquire(number)
	if err != nil {
		return err
	}
	for {
		if err := f.viewLedger(m, topic, id, fn); !errors.Is(err, ErrRoleChanged) {
			return m.Classify(err)
		}
	}
}
