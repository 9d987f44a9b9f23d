package boltstore

import (
	"errors"
	"fmt"
	"sync"

	"wayside/edge"
)

// maxOpenVolumes is how many volumes are open at once.
const maxOpenVolumes = 16

// fileSet is the files of a store by number.
type fileSet struct {
	mu    sync.Mutex // guards what follows; never held while a file is opened or closed
	files map[uint64]*file
	main  *file
}

func newFileSet() *fileSet { return &fileSet{files: map[uint64]*file{}} }

func (h *fileSet) put(f *file, main bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.files[f.number] = f
	if main {
		h.main = f
	}
}

func (h *fileSet) mainFile() *file {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.main
}

// get returns a file, or nil.
func (h *fileSet) get(number uint64) *file {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.files[number]
}

// acquire returns a file for reading and closes the idlest of the others when too many
// are open.
func (h *fileSet) acquire(number uint64) (*file, error) {
	f := h.get(number)
	if f == nil {
		return nil, fmt.Errorf("file %d: %w", number, edge.ErrClosed)
	}
	h.evict(f)
	return f, nil
}

func (h *fileSet) evict(but *file) {
	for range maxOpenVolumes {
		idle := h.leastRecentlyUsed(but)
		if idle == nil || !idle.closeIdle() {
			return
		}
	}
}

// leastRecentlyUsed is the file whose last read lies farthest back, if more are open than may be.
func (h *fileSet) leastRecentlyUsed(but *file) (idle *file) {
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

// remove forgets a file; whoever reads it goes on until its handle is closed.
func (h *fileSet) remove(number uint64) *file {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.files[number]
	delete(h.files, number)
	return f
}

// diskBytes is what all files take on disk.
func (h *fileSet) diskBytes() (n int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.files {
		n += f.size.Load()
	}
	return n
}

func (h *fileSet) closeAll() error {
	h.mu.Lock()
	files := make([]*file, 0, len(h.files))
	for _, f := range h.files {
		files = append(files, f)
	}
	h.mu.Unlock()
	var errs []error
	for _, f := range files {
		errs = append(errs, f.close())
	}
	return errors.Join(errs...)
}
