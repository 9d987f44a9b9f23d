package journal

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"wayside/boltstore/internal/vfs"
)

// Log is a journal. Open, Replay, Start, Append, Release and Close are for one
// goroutine, its owner; Pin and Bytes are for all.
type Log struct {
	opts     Options
	prealloc *preallocator

	// the owner's
	current *segment
	offset  int64  // end of what is durable in it
	nextLSN uint64 // of the next group
	failed  error  // why nothing is appended before Start
	linkBuf []byte // scratch
	damage  []string
	newest  segmentID // the newest segment in use, according to the unused ones
	endLost bool
	torn    bool

	mu       sync.Mutex // guards segments, and their pins
	segments []*segment // in use, in order; the last is current once it has started
}

// Offset is where a group lies.
type Offset struct {
	Segment uint64
	Pos     int64 // of its payload
}

// Open takes the files of a directory. What they hold is to be replayed before Start.
func Open(o Options) (*Log, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if o.Read == nil {
		o.Read = (*os.File).ReadAt
	}
	if o.Sync == nil {
		o.Sync = func(f *os.File) error { return syscall.Fdatasync(int(f.Fd())) }
	}
	l := &Log{opts: o, nextLSN: 1}
	recycled, highest, err := l.scanDir()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open journal: %w", err), l.closeSegments())
	}
	if !o.ReadOnly {
		l.prealloc = newPreallocator(o, recycled, highest)
	}
	return l, nil
}

// scanDir sorts the files of the directory into segments and spares. highest is the highest
// number that a segment has.
func (l *Log) scanDir() (recycled []recycledFile, highest uint64, err error) {
	names, err := os.ReadDir(l.opts.Dir)
	if err != nil {
		return nil, 0, err
	}
	for _, e := range names {
		path := filepath.Join(l.opts.Dir, e.Name())
		number, isSegment := parseFileNumber(e.Name(), segmentPrefix)
		_, isRecycled := parseFileNumber(e.Name(), recycledPrefix)
		switch {
		case strings.HasSuffix(e.Name(), tempSuffix) && !l.opts.ReadOnly:
			err = os.Remove(path)
		case isSegment:
			highest = max(highest, number)
			isRecycled, err = l.openFile(path, number)
		}
		if err != nil {
			return nil, 0, err
		}
		if isRecycled {
			info, err := e.Info()
			if err != nil {
				return nil, 0, err
			}
			recycled = append(recycled, recycledFile{path, info.Size()})
		}
	}
	slices.SortFunc(l.segments, func(a, b *segment) int { return cmp.Compare(a.number, b.number) })
	l.checkEnd()
	return recycled, highest, nil
}

// checkEnd notes whether the newest segment is missing or truncated.
func (l *Log) checkEnd() {
	var last segmentID
	if n := len(l.segments); n > 0 {
		last = segmentID{l.segments[n-1].number, l.segments[n-1].size}
	}
	l.endLost = last.number < l.newest.number || last.number == l.newest.number && last.size < l.newest.size
	name := segmentName(l.newest.number)
	if l.endLost && !slices.ContainsFunc(l.damage, func(known string) bool { return strings.HasPrefix(known, name) }) {
		l.damage = append(l.damage, name+" is missing or truncated")
	}
}

// EndLost reports whether Open found that an unknown number of the last commits may be lost.
func (l *Log) EndLost() bool { return l.endLost }

// openFile opens a file as a segment if it is one in use. A spare was made ready and not
// used, or is on its way to its next use.
func (l *Log) openFile(path string, number uint64) (isRecycled bool, err error) {
	s, err := openSegment(path, number, &l.opts)
	switch {
	case errors.Is(err, ErrCorrupt):
		return false, l.setAside(path, err)
	case err != nil:
		return false, err
	}
	if s.number == number && l.inUse(s) {
		l.segments = append(l.segments, s)
		return false, nil
	}
	if s.previous.number > l.newest.number {
		l.newest = s.previous
	}
	return true, errors.Join(s.readErr, s.file.Close())
}

// inUse reports whether a segment holds part of the log. A cut in its first write leaves
// no sound frame at all, since the link and the first head share a sector.
func (l *Log) inUse(s *segment) bool {
	_, _, err := s.readLink()
	if err == nil {
		return true
	}
	at, found := s.findFrame(segmentHeaderSize, s.size)
	if found {
		l.damage = append(l.damage, fmt.Sprintf("%s has lost its beginning, the next group lies at %d", filepath.Base(s.file.Name()), at))
		s.linkLost = true
	}
	return found
}

// setAside keeps a file under another name that cannot be read: something of it may be
// saved by hand.
func (l *Log) setAside(path string, cause error) error {
	if l.opts.ReadOnly {
		l.damage = append(l.damage, cause.Error())
		return nil
	}
	l.damage = append(l.damage, fmt.Sprintf("%v; it is set aside as %s", cause, filepath.Base(path)+".damaged"))
	return os.Rename(path, path+".damaged")
}

// Damage is what Open has found wrong with files. What that costs, as far as it shows, are
// the gaps that Replay returns.
func (l *Log) Damage() []string { return l.damage }

// Start goes on in a new segment, behind where the replay has ended. It returns when
// that is durable. On a full disk it goes on in the last one; if that is full too the next
// Append tries again. After other errors, and after a failed Append, Start has to be called again.
func (l *Log) Start() error {
	err := l.switchSegment(frameSize(0))
	if errors.Is(err, syscall.ENOSPC) && l.resume() {
		return nil
	}
	if err == nil {
		l.linkBuf = appendLink(l.linkBuf[:0], l.current.salt, l.nextLSN, l.endOfLog())
		err = l.writeAndSync(l.linkBuf)
	}
	if err != nil {
		err = fmt.Errorf("start journal: %w", err)
		if l.current != nil {
			l.failed = err
		}
		return err
	}
	l.addSegment(l.current)
	l.failed = nil
	return nil
}

// resume takes the last segment that was replayed as the current one, if it has room. Nothing
// behind its end can count later: a group is one frame, and at most the last is torn.
func (l *Log) resume() bool {
	if l.current != nil || len(l.segments) == 0 {
		return false
	}
	s := l.segments[len(l.segments)-1]
	if s.linkLost || s.size-s.end < 2*pageSize || l.opts.Sync(s.file) != nil {
		return false
	}
	l.current, l.offset = s, s.end
	return true
}

// endOfLog names the end of the log before the current segment.
func (l *Log) endOfLog() link {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.segments); n > 0 {
		last := l.segments[n-1]
		return link{last.number, last.end}
	}
	return link{}
}

// Append writes a group and returns where it lies when it is durable. The payload is
// what stands in buf behind FrameHeaderSize bytes, which the log fills in; buf is the caller's
// again, and is not copied if it has Padding bytes of capacity to spare. After an error
// nothing of the group counts; if Failed says so nothing can be appended before Start.
// Number is that of the commit.
func (l *Log) Append(buf []byte) (at Offset, number uint64, err error) {
	if l.failed != nil {
		return Offset{}, 0, l.failed
	}
	if l.current == nil {
		if err := l.Start(); err != nil {
			return Offset{}, 0, err
		}
	}
	if len(buf)-FrameHeaderSize > MaxRecord {
		return Offset{}, 0, fmt.Errorf("journal: group of %d bytes", len(buf)-FrameHeaderSize)
	}
	if at, err = l.append(buf); err != nil {
		err = fmt.Errorf("append to journal: %w", err)
		if !errors.Is(err, errNoSegment) {
			l.failed = err
		}
		return Offset{}, 0, err
	}
	l.nextLSN++
	return at, l.nextLSN - 1, nil
}

func (l *Log) append(buf []byte) (Offset, error) {
	need := frameSize(len(buf) - FrameHeaderSize)
	if at := frameOffset(l.offset, need, l.current.size); at+need <= l.current.size {
		l.offset = at
		finishFrame(buf, l.current.salt, l.nextLSN, kindRecord)
		return Offset{l.current.number, at + FrameHeaderSize}, l.writeAndSync(buf)
	}
	end := link{l.current.number, l.offset}
	if err := l.switchSegment(need); err != nil {
		return Offset{}, err
	}
	// Link and group are one write: a crash leaves both, or the log ends before them.
	s := l.current
	finishFrame(buf, s.salt, l.nextLSN, kindRecord)
	l.linkBuf = appendLink(l.linkBuf[:0], s.salt, l.nextLSN, end)
	at := Offset{s.number, l.offset + frameSize(linkSize) + FrameHeaderSize}
	both := slices.Insert(buf, 0, l.linkBuf...) // in place if there is room: a group can be several MiB
	err := l.writeAndSync(both)
	copy(buf, both[len(l.linkBuf):])
	if err != nil {
		return Offset{}, err
	}
	l.addSegment(s)
	return at, nil
}

// writeAndSync writes frames behind what is durable, and syncs them.
func (l *Log) writeAndSync(b []byte) error {
	s := l.current
	end := l.offset + frameSize(len(b)-FrameHeaderSize)
	b = padToPage(b, l.offset)
	if err := l.checkNotUnlinked(); err != nil {
		return err
	}
	if hook := l.opts.hooks.write; hook != nil {
		if err := hook(s.file, b, l.offset); err != nil {
			return err
		}
	}
	if _, err := s.file.WriteAt(b, l.offset); err != nil {
		return err
	}
	if err := l.opts.Sync(s.file); err != nil {
		return fmt.Errorf("sync %s: %w", filepath.Base(s.file.Name()), err)
	}
	l.offset = end
	l.mu.Lock()
	s.end = l.offset
	l.mu.Unlock()
	return nil
}

// checkNotUnlinked makes sure that the segment still has a name.
func (l *Log) checkNotUnlinked() error {
	removed, err := vfs.IsUnlinked(l.current.file)
	if removed {
		err = fmt.Errorf("%s was removed while it was in use", filepath.Base(l.current.file.Name()))
	}
	return err
}

// switchSegment makes a new segment with so much room the current one.
func (l *Log) switchSegment(need int64) error {
	need += segmentHeaderSize + frameSize(linkSize)
	s, err := l.prealloc.get(need)
	if err != nil {
		return fmt.Errorf("%w: %w", errNoSegment, err)
	}
	failed := l.current
	l.current, l.offset = s, segmentHeaderSize
	if failed != nil && failed.end == 0 { // it was never joined, and tries on a bad disk are many
		return l.prealloc.recycle(failed)
	}
	return nil
}

// addSegment takes the current segment into the log.
func (l *Log) addSegment(s *segment) {
	l.mu.Lock()
	l.segments = append(l.segments, s)
	l.mu.Unlock()
	l.prealloc.onSegmentAdded(s)
}

// errNoSegment says that no further segment could be made. Nothing was written.
var errNoSegment = errors.New("no new segment")

// Failed says why nothing is appended before Start, nil if there is nothing.
func (l *Log) Failed() error { return l.failed }

// Available is how much more fits into what is ready: the current segment and the one that is
// to follow.
func (l *Log) Available() int64 {
	if l.current == nil {
		return 0
	}
	return l.current.size - l.offset + l.prealloc.readyBytes()
}

// SegmentAvailable is how much more fits into the current segment.
func (l *Log) SegmentAvailable() int64 {
	if l.current == nil {
		return 0
	}
	return l.current.size - l.offset
}

// NextLSN is the number of the next commit.
func (l *Log) NextLSN() uint64 { return l.nextLSN }

// Close closes all files. Nothing is pinned any more.
func (l *Log) Close() error {
	if l.prealloc == nil {
		return l.closeSegments()
	}
	err := errors.Join(l.prealloc.close(), l.closeSegments())
	if s := l.current; s != nil && s.end == 0 {
		err = errors.Join(err, s.file.Close())
	}
	return err
}

func (l *Log) closeSegments() (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segments {
		err = errors.Join(err, s.file.Close())
	}
	l.segments = nil
	return err
}

// Prepare makes the segment ready that is to follow, if it is not.
func (l *Log) Prepare() error { return l.prealloc.prepare() }

// Exists reports whether a directory holds a journal.
func Exists(dir string) (bool, error) {
	names, err := os.ReadDir(dir)
	if err != nil {
		return false, err
	}
	for _, e := range names {
		if _, ok := parseFileNumber(e.Name(), segmentPrefix); ok {
			return true, nil
		}
	}
	return false, nil
}

// Remove closes the journal and deletes its files. It ends the log as Close does.
func (l *Log) Remove() error {
	err := l.Close() // first: until then segments are made ready
	names, listed := os.ReadDir(l.opts.Dir)
	err = errors.Join(err, listed)
	for _, e := range names {
		_, isSegment := parseFileNumber(e.Name(), segmentPrefix)
		_, isRecycled := parseFileNumber(e.Name(), recycledPrefix)
		if isSegment || isRecycled {
			err = errors.Join(err, os.Remove(filepath.Join(l.opts.Dir, e.Name())))
		}
	}
	return err
}
