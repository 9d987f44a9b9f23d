package journal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"wayside/boltstore/internal/vfs"
)

// preallocator has segments ready before they are needed: one with its head written, and some
// files to make others of. It has a goroutine, which ends with close.
type preallocator struct {
	opts Options
	wake chan struct{} // capacity 1
	done chan struct{}
	wg   sync.WaitGroup

	createMu sync.Mutex // held while a segment is made, so that numbers are used in order

	mu           sync.Mutex     // guards what follows; not held while files are written
	recycled     []recycledFile // files that are written through
	lastRecycled uint64         // the highest name that a spare has
	ready        *segment       // whose head is durable
	number       uint64         // the highest that a segment has
	newest       segmentID      // the last segment that has joined the log
	started      bool           // a segment was asked for: there is a log
	closed       bool
}

// recycledFile is a file that can become a segment.
type recycledFile struct {
	path string
	size int64
}

// newPreallocator goes on behind the highest number that a segment has.
func newPreallocator(o Options, recycled []recycledFile, highest uint64) *preallocator {
	p := &preallocator{opts: o, recycled: recycled, number: highest, wake: make(chan struct{}, 1), done: make(chan struct{})}
	for _, f := range recycled {
		if n, ok := parseFileNumber(filepath.Base(f.path), recycledPrefix); ok {
			p.lastRecycled = max(p.lastRecycled, n)
		}
	}
	p.wg.Go(p.run)
	return p
}

// run makes segments ready until it is over.
func (p *preallocator) run() {
	for {
		select {
		case <-p.done:
			return
		case <-p.wake:
		}
		if err := p.prepare(); err != nil {
			p.opts.Logger.Warn("no journal segment could be made ready", "error", err)
		}
	}
}

// onSegmentAdded asks for the segment that is to follow s.
func (p *preallocator) onSegmentAdded(s *segment) {
	p.mu.Lock()
	p.newest = segmentID{s.number, s.size}
	p.mu.Unlock()
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *preallocator) prepare() error {
	p.createMu.Lock()
	defer p.createMu.Unlock()
	p.mu.Lock()
	skip := p.ready != nil || !p.started || p.closed
	p.mu.Unlock()
	if skip {
		return nil
	}
	s, err := p.create(p.opts.SegmentBytes, max(p.opts.SegmentBytes/8, minSegment)) // one that is only for what cannot wait is made then
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ready = s
	return err
}

// get hands out a segment that is not shorter than size.
func (p *preallocator) get(size int64) (*segment, error) {
	p.createMu.Lock()
	defer p.createMu.Unlock()
	p.mu.Lock()
	p.started = true
	s := p.ready
	p.ready = nil
	p.mu.Unlock()
	if s != nil && size > s.size { // numbers are used in order
		if err := p.recycle(s); err != nil {
			return nil, err
		}
		s = nil
	}
	if s == nil {
		return p.create(max(size, p.opts.SegmentBytes), size)
	}
	return s, nil
}

// create makes a segment whose head is durable.
func (p *preallocator) create(size, least int64) (*segment, error) {
	if hook := p.opts.hooks.make; hook != nil {
		if err := hook(); err != nil {
			return nil, err
		}
	}
	path, err := p.blankFile(size, least)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	p.number++
	s := &segment{number: p.number, salt: newSalt(), file: f, readAt: p.opts.Read, previous: p.newest}
	p.mu.Unlock()
	if err := s.activate(p.opts.Dir, path); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return s, nil
}

// activate writes the head and gives the file its name in the log.
func (s *segment) activate(dir, path string) error {
	st, err := s.file.Stat()
	if err != nil {
		return err
	}
	s.size = st.Size() / segmentHeaderSize * segmentHeaderSize
	if _, err := s.file.WriteAt(s.encodeHeader(), 0); err != nil {
		return err
	}
	// What an earlier use left where the link will be is not one: it bears another mark.
	if err := s.file.Sync(); err != nil {
		return err
	}
	name := filepath.Join(dir, segmentName(s.number))
	if err := os.Rename(path, name); err != nil {
		return err
	}
	return vfs.SyncDir(dir)
}

// blankFile is a file of so many bytes, all of them written: a spare, if one is large enough.
// Where the disk is nearly full it may be smaller, but not than least.
func (p *preallocator) blankFile(size, least int64) (path string, err error) {
	if path := p.takeRecycled(size); path != "" {
		return path, nil
	}
	for range 8 {
		if path, err = p.createZeroed(size); !errors.Is(err, syscall.ENOSPC) {
			return path, err
		}
		if short := p.takeRecycled(least); short != "" {
			return short, nil
		}
		if size /= 2; size < least {
			break
		}
	}
	return path, err
}

// takeRecycled takes one that is as large, and not far larger.
func (p *preallocator) takeRecycled(size int64) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, f := range p.recycled {
		if f.size >= size && f.size <= 2*max(size, p.opts.SegmentBytes) {
			p.recycled = append(p.recycled[:i], p.recycled[i+1:]...)
			return f.path
		}
	}
	return ""
}

// createZeroed makes a file of zeros that are on the disk.
func (p *preallocator) createZeroed(size int64) (string, error) {
	size = (size + segmentHeaderSize - 1) / segmentHeaderSize * segmentHeaderSize
	path := filepath.Join(p.opts.Dir, "next"+tempSuffix)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", err
	}
	zeros := make([]byte, min(size, 256<<10))
	for at := int64(0); at < size && err == nil; at += int64(len(zeros)) {
		_, err = f.WriteAt(zeros[:min(size-at, int64(len(zeros)))], at)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(fmt.Errorf("write zeros: %w", err), os.Remove(path))
	}
	return path, nil
}

// recycle makes a spare of a segment that is not needed, or deletes it if there are
// enough, or it is one that a full disk had made short.
func (p *preallocator) recycle(s *segment) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	path := filepath.Join(p.opts.Dir, segmentName(s.number))
	if err := s.file.Close(); err != nil {
		p.opts.Logger.Warn("closing a journal segment", "error", err)
	}
	if len(p.recycled) >= p.opts.MaxRecycled || s.size > 2*p.opts.SegmentBytes || s.size < p.opts.SegmentBytes {
		return os.Remove(path)
	}
	p.lastRecycled++
	name := filepath.Join(p.opts.Dir, fmt.Sprintf("%s%06d%s", recycledPrefix, p.lastRecycled, segmentSuffix))
	if err := os.Rename(path, name); err != nil {
		return err
	}
	p.recycled = append(p.recycled, recycledFile{name, s.size})
	return nil
}

// readyBytes is the size of what the next segment can be without a write of zeros.
func (p *preallocator) readyBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ready != nil {
		return p.ready.size
	}
	for _, f := range p.recycled {
		if f.size >= p.opts.SegmentBytes {
			return f.size
		}
	}
	return 0
}

// diskBytes is what spares and the ready segment take.
func (p *preallocator) diskBytes() (n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ready != nil {
		n = p.ready.size
	}
	for _, f := range p.recycled {
		n += f.size
	}
	return n
}

func (p *preallocator) close() error {
	p.mu.Lock()
	ended := p.closed
	p.closed = true
	p.mu.Unlock()
	if !ended {
		close(p.done)
	}
	p.wg.Wait()
	if p.ready == nil {
		return nil
	}
	err := p.ready.file.Close()
	p.ready = nil
	return err
}
