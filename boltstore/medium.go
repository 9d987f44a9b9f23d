package boltstore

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

// medium tells a bad sector from a card that is away for a while: after a drop of the voltage, or a reset of
// its bus. Both fail reads alike, but what is damaged is passed over for good. So a read that fails is only
// an error, and whoever wanted it comes again, until its file has failed for some time while the card has
// answered elsewhere. From then on a place in it is damaged that fails twice between such answers.
//
// nil takes every failed read for damage: it is for those who change nothing.
type medium struct {
	dir      string
	patience time.Duration
	read     func(f *os.File, b []byte, at int64) (int, error)

	// Of the opening and of Compact, which have one goroutine and cannot come again.
	alone  bool
	waited time.Duration
	away   error // once it is, for all that follows

	mu       sync.Mutex
	suspects []suspect // at most maxSuspects
}

const (
	// ioPage is the unit in which unreadable data is skipped, in bytes.
	ioPage = 4096
	// mediumPatience is how long a file fails before it has damage. Who is alone waits a sixth of it, for
	// all places together.
	mediumPatience = 30 * time.Second
	// mediumFailures is how often it does so at least.
	mediumFailures = 5
	// mediumProbes is how many files are asked whether the card answers.
	mediumProbes = 4
	// suspectLife is after how long one is forgotten that nobody has failed to read.
	suspectLife = 15 * time.Minute
	// maxSuspects bounds those that are watched. Others wait for their turn.
	maxSuspects = 64
)

// errUnread says that something cannot be read now, and may be whole.
var errUnread = errors.New("the disk does not give what it holds, which is not given up yet")

// misread is a read that the system has failed. It is damage to whoever does not weigh it.
type misread struct {
	page  uintptr // of a fault in the map, which cannot be tried twice; else 0
	cause string  // names the file
}

func (m *misread) Error() string { return m.cause }
func (m *misread) Unwrap() error { return edge.ErrCorrupt }

// suspect is a file, or a page of the map, that has failed while the card answered.
type suspect struct {
	misread
	first, last time.Time
	failures    int
}

func (s *suspect) proven(patience time.Duration) bool {
	return s.failures >= mediumFailures && s.last.Sub(s.first) >= patience
}

// newMedium returns a retrier, in blocking mode, for the files in dir. A timeout of 0 selects the
// default. read replaces (*os.File).ReadAt unless it is nil.
func newMedium(dir string, timeout time.Duration, read func(*os.File, []byte, int64) (int, error)) *medium {
	if read == nil {
		read = (*os.File).ReadAt
	}
	return &medium{dir: dir, patience: cmp.Or(timeout, mediumPatience), read: read, alone: true}
}

// setAlone selects blocking mode, for a single caller that cannot retry by itself.
func (m *medium) setAlone(alone bool) { m.alone = alone }

// isAlone reports whether m is in blocking mode. A nil retrier is.
func (m *medium) isAlone() bool { return m == nil || m.alone }

// awayErr returns the error that made m give up on the device in blocking mode, or nil.
func (m *medium) awayErr() error { return m.away }

// reader returns f as an io.ReaderAt that reads through m.
func (m *medium) reader(f *os.File) io.ReaderAt { return onMedium{m, f} }

// witness returns a reader of from for a single traversal.
func (m *medium) witness(from io.ReaderAt) *witness { return &witness{m: m, from: from} }

// answers reports whether the card itself, not the system's cache, gives the first page of any of some files,
// or has nothing to give.
func (m *medium) answers() bool {
	names, failed := os.ReadDir(m.dir)
	names = slices.DeleteFunc(names, func(e os.DirEntry) bool {
		return e.Name() == lockName || !strings.HasPrefix(e.Name(), "wayside") // keep the data files and the ID file
	})
	for _, e := range names[max(0, len(names)-mediumProbes):] {
		n, err := m.probe(e.Name(), syscall.O_DIRECT)
		if errors.Is(err, syscall.EINVAL) { // on such a file system time alone decides
			n, err = m.probe(e.Name(), 0)
		}
		if n > 0 {
			return true
		}
		if refused(err) {
			failed = err
		}
	}
	return failed == nil
}

func (m *medium) probe(name string, flag int) (int, error) {
	f, err := os.OpenFile(filepath.Join(m.dir, name), flag, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return m.read(f, make([]byte, ioPage), 0) // the heap aligns that size
}

// absent is errUnread if the card is away. Who is alone asks before he gives something up for a cause.
func (m *medium) absent(cause error) error {
	if m.away == nil && !m.answers() {
		m.away = fmt.Errorf("%w: %s", errUnread, cause.Error())
	}
	return m.away
}

// refused reports whether a read has failed by more than the end of its file.
func refused(err error) bool { return err != nil && !errors.Is(err, io.EOF) }

// weigh returns an error as it is, unless it is a misread that has not proven to be damage: then errUnread.
func (m *medium) weigh(err error) error {
	if err == nil || m == nil {
		return err
	}
	var r *misread
	switch {
	case !errors.As(err, &r):
		return err
	case m.alone:
		return cmp.Or(m.absent(r), err)
	case m.lasts(*r, m.answers(), time.Now()):
		return err
	}
	return fmt.Errorf("%w: %s", errUnread, r.cause)
}

// lasts notes a failure, and reports whether what failed has had its time.
func (m *medium) lasts(r misread, answers bool, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !answers {
		m.suspects = nil
		return false
	}
	m.suspects = slices.DeleteFunc(m.suspects, func(s suspect) bool { return now.Sub(s.last) > suspectLife })
	for i := range m.suspects {
		if s := &m.suspects[i]; s.misread == r {
			s.last, s.failures = now, s.failures+1
			return s.proven(m.patience)
		}
	}
	if len(m.suspects) == maxSuspects {
		m.suspects = slices.DeleteFunc(m.suspects, func(s suspect) bool { return s.proven(m.patience) })
	}
	if len(m.suspects) < maxSuspects {
		m.suspects = append(m.suspects, suspect{r, now, now, 1})
	}
	return false
}

// readAt reads from a file. Who is alone waits for a place that fails, and has errUnread if the whole
// card does then.
func (m *medium) readAt(f *os.File, b []byte, at int64) (int, error) {
	if m == nil {
		return f.ReadAt(b, at)
	}
	for m.away == nil {
		n, err := m.read(f, b, at)
		switch pause := m.patience / 300; {
		case !refused(err) || !m.alone:
			return n, err
		case m.waited < m.patience/6:
			m.waited += pause
			time.Sleep(pause)
		case m.absent(err) == nil:
			return m.read(f, b, at) // it may just have come back
		}
	}
	return 0, m.away
}

// onMedium is a file that is read so.
type onMedium struct {
	m *medium
	f *os.File
}

func (o onMedium) ReadAt(b []byte, at int64) (int, error) { return o.m.readAt(o.f, b, at) }

// witness reads for one walk, which passes over whatever fails. Damage reads as zeros, which checksums show.
type witness struct {
	m      *medium
	from   io.ReaderAt
	unread error // if set, nothing of the walk may be believed
}

// ReadAt goes on behind a bad page. Behind each further one it leaves twice as much out: a read that fails may take seconds.
func (w *witness) ReadAt(b []byte, at int64) (done int, err error) {
	for skip := int64(ioPage); done < len(b); skip *= 2 {
		n, err := w.twice(b[done:], at+int64(done))
		if w.unread != nil {
			return 0, w.unread
		}
		if done += n; !refused(err) {
			clear(b[done:]) // a truncated file is damage too; a retry would not bring its end back
			return len(b), nil
		}
		next := int(min((at+int64(done))/ioPage*ioPage+skip-at, int64(len(b))))
		clear(b[done:next])
		done = next
	}
	return done, nil
}

// twice reads, and once more if that fails. Unless unread is set then, what it fails at is damage.
func (w *witness) twice(b []byte, at int64) (n int, err error) {
	for try := 0; try < 2 && w.unread == nil; try++ {
		if n, err = w.from.ReadAt(b, at); !refused(err) {
			return n, err
		}
		if err := w.m.weigh(&misread{cause: err.Error()}); errors.Is(err, errUnread) {
			w.unread = err
		}
	}
	return n, err
}

// outcome is that of the walk, unless something was not read.
func (w *witness) outcome(walk error) error { return cmp.Or(w.unread, walk) }

// err returns the transient error that invalidates the traversal, or nil.
func (w *witness) err() error { return w.unread }

// reset makes w read from another source within the same traversal.
func (w *witness) reset(from io.ReaderAt) { w.from = from }
