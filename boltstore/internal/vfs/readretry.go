package vfs

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"wayside/edge"
)

// ReadRetrier tells a bad sector from a card that is away for a while: after a drop of the voltage, or a reset of
// its bus. Both fail reads alike, but what is damaged is passed over for good. So a read that fails is only
// an error, and whoever wanted it comes again, until its file has failed for some time while the card has
// answered elsewhere. From then on a place in it is damaged that fails twice between such answers.
//
// nil takes every failed read for damage: it is for those who change nothing.
type ReadRetrier struct {
	dir     string
	timeout time.Duration
	read    func(f *os.File, b []byte, at int64) (int, error)

	// Of the opening and of Compact, which have one goroutine and cannot come again.
	blocking   bool
	waited     time.Duration
	offlineErr error // once it is, for all that follows

	mu      sync.Mutex
	failing []failingFile // at most maxFailingFiles
}

const (
	// ioPage is the unit in which unreadable data is skipped, in bytes.
	ioPage = 4096
	// defaultReadTimeout is how long a file fails before it has damage. Who is alone waits a sixth of it, for
	// all places together.
	defaultReadTimeout = 30 * time.Second
	// MinReadFailures is how often it does so at least.
	MinReadFailures = 5
	// probeFiles is how many files are asked whether the card answers.
	probeFiles = 4
	// failingFileTTL is after how long one is forgotten that nobody has failed to read.
	failingFileTTL = 15 * time.Minute
	// maxFailingFiles bounds those that are watched. Others wait for their turn.
	maxFailingFiles = 64
)

// ErrTransientRead says that something cannot be read now, and may be whole.
var ErrTransientRead = errors.New("the disk does not give what it holds, which is not given up yet")

// ReadError is a read that the system has failed. It is damage to whoever does not weigh it.
type ReadError struct {
	Page  uintptr // of a fault in the map, which cannot be tried twice; else 0
	Cause string  // names the file
}

func (m *ReadError) Error() string { return m.Cause }

func (m *ReadError) Unwrap() error { return edge.ErrCorrupt }

// failingFile is a file, or a page of the map, that has failed while the card answered.
type failingFile struct {
	ReadError
	first, last time.Time
	failures    int
}

func (s *failingFile) permanent(patience time.Duration) bool {
	return s.failures >= MinReadFailures && s.last.Sub(s.first) >= patience
}

// NewReadRetrier returns a retrier, in blocking mode, for the files in dir. A timeout of 0 selects the
// default. read replaces (*os.File).ReadAt unless it is nil.
func NewReadRetrier(dir string, timeout time.Duration, read func(*os.File, []byte, int64) (int, error)) *ReadRetrier {
	if read == nil {
		read = (*os.File).ReadAt
	}
	return &ReadRetrier{dir: dir, timeout: cmp.Or(timeout, defaultReadTimeout), read: read, blocking: true}
}

// SetBlocking selects blocking mode, for a single caller that cannot retry by itself.
func (m *ReadRetrier) SetBlocking(alone bool) { m.blocking = alone }

// IsBlocking reports whether m is in blocking mode. A nil retrier is.
func (m *ReadRetrier) IsBlocking() bool { return m == nil || m.blocking }

// Offline returns the error that made m give up on the device in blocking mode, or nil.
func (m *ReadRetrier) Offline() error { return m.offlineErr }

// Reader returns f as an io.ReaderAt that reads through m.
func (m *ReadRetrier) Reader(f *os.File) io.ReaderAt { return retryReader{m, f} }

// Tolerant returns a reader of from for a single traversal.
func (m *ReadRetrier) Tolerant(from io.ReaderAt) *TolerantReader {
	return &TolerantReader{m: m, from: from}
}

// deviceResponds reports whether the card itself, not the system's cache, gives the first page of any of some files,
// or has nothing to give.
func (m *ReadRetrier) deviceResponds() bool {
	names, failed := os.ReadDir(m.dir)
	names = slices.DeleteFunc(names, func(e os.DirEntry) bool {
		return e.Name() == LockFileName || !strings.HasPrefix(e.Name(), "wayside") // keep the data files and the ID file
	})
	for _, e := range names[max(0, len(names)-probeFiles):] {
		n, err := m.probe(e.Name(), syscall.O_DIRECT)
		if errors.Is(err, syscall.EINVAL) { // on such a file system time alone decides
			n, err = m.probe(e.Name(), 0)
		}
		if n > 0 {
			return true
		}
		if readFailed(err) {
			failed = err
		}
	}
	return failed == nil
}

func (m *ReadRetrier) probe(name string, flag int) (int, error) {
	f, err := os.OpenFile(filepath.Join(m.dir, name), flag, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return m.read(f, make([]byte, ioPage), 0) // the heap aligns that size
}

// CheckOffline is ErrTransientRead if the card is away. Who is alone asks before he gives something up for a cause.
func (m *ReadRetrier) CheckOffline(cause error) error {
	if m.offlineErr == nil && !m.deviceResponds() {
		m.offlineErr = fmt.Errorf("%w: %s", ErrTransientRead, cause.Error())
	}
	return m.offlineErr
}

// readFailed reports whether a read has failed by more than the end of its file.
func readFailed(err error) bool { return err != nil && !errors.Is(err, io.EOF) }

// Classify returns an error as it is, unless it is a misread that has not proven to be damage: then ErrTransientRead.
func (m *ReadRetrier) Classify(err error) error {
	if err == nil || m == nil {
		return err
	}
	var r *ReadError
	switch {
	case !errors.As(err, &r):
		return err
	case m.blocking:
		return cmp.Or(m.CheckOffline(r), err)
	case m.recordFailure(*r, m.deviceResponds(), time.Now()):
		return err
	}
	return fmt.Errorf("%w: %s", ErrTransientRead, r.Cause)
}

// recordFailure notes a failure, and reports whether what failed has had its time.
func (m *ReadRetrier) recordFailure(r ReadError, answers bool, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !answers {
		m.failing = nil
		return false
	}
	m.failing = slices.DeleteFunc(m.failing, func(s failingFile) bool { return now.Sub(s.last) > failingFileTTL })
	for i := range m.failing {
		if s := &m.failing[i]; s.ReadError == r {
			s.last, s.failures = now, s.failures+1
			return s.permanent(m.timeout)
		}
	}
	if len(m.failing) == maxFailingFiles {
		m.failing = slices.DeleteFunc(m.failing, func(s failingFile) bool { return s.permanent(m.timeout) })
	}
	if len(m.failing) < maxFailingFiles {
		m.failing = append(m.failing, failingFile{r, now, now, 1})
	}
	return false
}

// ReadAt reads from a file. Who is alone waits for a place that fails, and has ErrTransientRead if the whole
// card does then.
func (m *ReadRetrier) ReadAt(f *os.File, b []byte, at int64) (int, error) {
	if m == nil {
		return f.ReadAt(b, at)
	}
	for m.offlineErr == nil {
		n, err := m.read(f, b, at)
		switch pause := m.timeout / 300; {
		case !readFailed(err) || !m.blocking:
			return n, err
		case m.waited < m.timeout/6:
			m.waited += pause
			time.Sleep(pause)
		case m.CheckOffline(err) == nil:
			return m.read(f, b, at) // it may just have come back
		}
	}
	return 0, m.offlineErr
}

// retryReader is a file that is read so.
type retryReader struct {
	m *ReadRetrier
	f *os.File
}

func (o retryReader) ReadAt(b []byte, at int64) (int, error) { return o.m.ReadAt(o.f, b, at) }

// TolerantReader reads for one walk, which passes over whatever fails. Damage reads as zeros, which checksums show.
type TolerantReader struct {
	m         *ReadRetrier
	from      io.ReaderAt
	transient error // if set, nothing of the walk may be believed
}

// ReadAt goes on behind a bad page. Behind each further one it leaves twice as much out: a read that fails may take seconds.
func (w *TolerantReader) ReadAt(b []byte, at int64) (done int, err error) {
	for skip := int64(ioPage); done < len(b); skip *= 2 {
		n, err := w.readTwice(b[done:], at+int64(done))
		if w.transient != nil {
			return 0, w.transient
		}
		if done += n; !readFailed(err) {
			clear(b[done:]) // a truncated file is damage too; a retry would not bring its end back
			return len(b), nil
		}
		next := int(min((at+int64(done))/ioPage*ioPage+skip-at, int64(len(b))))
		clear(b[done:next])
		done = next
	}
	return done, nil
}

// readTwice reads, and once more if that fails. Unless unread is set then, what it fails at is damage.
func (w *TolerantReader) readTwice(b []byte, at int64) (n int, err error) {
	for try := 0; try < 2 && w.transient == nil; try++ {
		if n, err = w.from.ReadAt(b, at); !readFailed(err) {
			return n, err
		}
		if err := w.m.Classify(&ReadError{Cause: err.Error()}); errors.Is(err, ErrTransientRead) {
			w.transient = err
		}
	}
	return n, err
}

// Result is that of the walk, unless something was not read.
func (w *TolerantReader) Result(walk error) error { return cmp.Or(w.transient, walk) }

// Err returns the transient error that invalidates the traversal, or nil.
func (w *TolerantReader) Err() error { return w.transient }

// Reset makes w read from another source within the same traversal.
func (w *TolerantReader) Reset(from io.ReaderAt) { w.from = from }
