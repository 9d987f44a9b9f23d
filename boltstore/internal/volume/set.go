package volume

import (
	"errors"
	"fmt"
	"sync"

	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// maxOpenVolumes is how many volumes are open at once.
const maxOpenVolumes = 16

// Set is the files of a store by number.
type Set struct {
	mu    sync.Mutex // guards what follows; never held while a file is opened or closed
	files map[uint64]*File
	main  *File
}

func NewSet() *Set { return &Set{files: map[uint64]*File{}} }

func (h *Set) Put(f *File, main bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.files[f.Number] = f
	if main {
		h.main = f
	}
}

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

// acquire returns a file for reading and closes the idlest of the others when too many
// are open.
func (h *Set) acquire(number uint64) (*File, error) {
	f := h.Get(number)
	if f == nil {
		return nil, fmt.Errorf("file %d: %w", number, edge.ErrClosed)
	}
	h.evict(f)
	return f, nil
}

func (h *Set) evict(but *File) {
	for range maxOpenVolumes {
		idle := h.leastRecentlyUsed(but)
		if idle == nil || !idle.closeIdle() {
			return
		}
	}
}

// leastRecentlyUsed is the file whose last read lies farthest back, if more are open than may be.
func (h *Set) leastRecentlyUsed(but *File) (idle *File) {
	h.mu.Lock()
	defer h.mu.Unlock()
	open := 0
	for _, f := range h.files {
		if f == h.main || f == but || !f.isOpen.Load() {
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

// Remove forgets a file; whoever reads it goes on until its handle is closed.
func (h *Set) Remove(number uint64) *File {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.files[number]
	delete(h.files, number)
	return f
}

// DiskBytes is what all files take on disk.
func (h *Set) DiskBytes() (n int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.files {
		n += f.Size.Load()
	}
	return n
}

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

// ViewLedger reads the chunks of a ledger in the file that holds it. It is
// edge.ErrClosed when the ledger is not there any more, and ErrTransientRead when what fn has seen is void.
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
