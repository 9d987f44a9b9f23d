package journal

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
)

// Pin prevents a segment from being released until Unpin is called. It returns nil if the segment
// is no longer in use. It is safe for concurrent use.
func (l *Log) Pin(number uint64) *SegmentRef {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.segments {
		if s.number == number {
			s.pins++
			return &SegmentRef{l, s}
		}
	}

	return nil
}

// SegmentRef is a pinned segment.
type SegmentRef struct {
	log *Log
	seg *segment
}

// ReadAt reads durable data from the segment. Bytes past the end of a truncated file read as zeros.
func (r *SegmentRef) ReadAt(b []byte, at int64) (int, error) {
	n, err := r.seg.readAt(r.seg.file, b, at)
	if errors.Is(err, io.EOF) {
		clear(b[n:])
		return len(b), nil
	}

	return n, err
}

// Map maps n durable bytes at offset at into memory, read-only. It reads them first and fails
// if any is unreadable, because a failed read through a mapping is a fault. The caller must
// keep the segment pinned while it uses data, and then call unmap once.
func (r *SegmentRef) Map(at int64, n int) (data []byte, unmap func() error, err error) {
	piece := make([]byte, 64<<10)
	for done := 0; done < n; done += len(piece) {
		if _, err := r.seg.readAt(r.seg.file, piece[:min(len(piece), n-done)], at+int64(done)); err != nil {
			return nil, nil, fmt.Errorf("map segment %d: %w", r.seg.number, err)
		}
	}

	skip := int(at % int64(os.Getpagesize()))
	pages, err := syscall.Mmap(int(r.seg.file.Fd()), at-int64(skip), skip+n, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil, nil, fmt.Errorf("map segment %d: %w", r.seg.number, err)
	}

	return pages[skip:], func() error { return syscall.Munmap(pages) }, nil
}

// Unpin releases the pin. It must be called exactly once.
func (r *SegmentRef) Unpin() {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()

	r.seg.pins--
}

// Release recycles the segments whose numbers are below before. It stops at the first pinned
// segment, and never releases the current one. A segment that cannot be recycled stays in use.
//
// A segment must not be released while the file of an earlier one remains. That file may end with a failed record,
// which only the next link excludes. Replay would visit it in place of the confirmed record with the same LSN.
func (l *Log) Release(before uint64) error {
	for s := l.takeOldest(before); s != nil; s = l.takeOldest(before) {
		if err := l.prealloc.recycle(s); err != nil {
			l.mu.Lock()
			l.segments = slices.Insert(l.segments, 0, s)
			l.mu.Unlock()

			return err
		}
	}

	return nil
}

// takeOldest removes the oldest segment from those in use and returns it. It returns nil if Release must keep it.
func (l *Log) takeOldest(before uint64) *segment {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.segments) < 2 || l.segments[0].number >= before || l.segments[0].pins > 0 {
		return nil
	}

	s := l.segments[0]
	l.segments = l.segments[1:]

	return s
}

// Segments returns the numbers of the segments in use, in order. It is safe for concurrent use.
func (l *Log) Segments() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()

	list := make([]uint64, len(l.segments))
	for i, s := range l.segments {
		list[i] = s.number
	}

	return list
}

// UsedBytes returns the total size of the segments in use. A segment from a backup lacks its unused end, and counts
// with its content if that is larger. It is safe for concurrent use.
func (l *Log) UsedBytes() (n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.segments {
		n += max(s.size, s.content)
	}

	return n
}

// DiskBytes returns the total size of all journal files. It is safe for concurrent use.
func (l *Log) DiskBytes() int64 {
	l.mu.Lock() // held throughout, or a segment that is being recycled could count twice
	defer l.mu.Unlock()

	n := l.prealloc.diskBytes()
	for _, s := range l.segments {
		n += s.size
	}

	return n
}

// read reads from the segment during Open and Replay. Data from a bad sector on, and past the end
// of a truncated file, reads as zeros, which the checksums then detect.
func (s *segment) read(p []byte, at int64) error {
	n, err := s.readAt(s.file, p, at)
	if err == nil {
		return nil
	}

	clear(p[n:])
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.EIO) {
		return nil
	}

	s.readErr = err

	return err
}

// SegmentSnapshot is a pinned segment whose first Bytes bytes were valid when Snapshot was called.
type SegmentSnapshot struct {
	*SegmentRef
	Name  string // file name
	Bytes int64
}

// Snapshot pins all segments in use. It must not run concurrently with Append. The caller must
// unpin each segment.
func (l *Log) Snapshot() (list []SegmentSnapshot) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.segments {
		s.pins++
		list = append(list, SegmentSnapshot{&SegmentRef{l, s}, segmentName(s.number), min(s.end, s.size)})
	}

	return list
}
