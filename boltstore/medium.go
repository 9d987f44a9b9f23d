package boltstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// medium tells a bad sector from a card that is away for a while: after a drop of the voltage, or a reset of
// its bus. Both fail reads alike, but what is damaged is passed over for good. So a read that fails is only
// an error, and whoever wanted it comes again, until its place has failed for some time while the card has
// answered elsewhere.
//
// nil takes every failed read for damage: it is for those who change nothing.
type medium struct {
	probe    *os.File // the id file, whose two pages are clean
	patience time.Duration
	read     func(f *os.File, b []byte, at int64) (int, error)

	// Of the opening, which has one goroutine and cannot come again.
	opening bool
	waited  time.Duration
	away    error // once it is, for all that follows

	mu       sync.Mutex
	suspects []suspect // at most maxSuspects
}

const (
	// mediumPatience is how long a place fails before it is damaged. An opening waits a sixth of it, for
	// all places together.
	mediumPatience = 30 * time.Second
	// suspectLife is after how long a place is forgotten that nobody has failed to read.
	suspectLife = 15 * time.Minute
	// maxSuspects bounds the places that are watched. Others wait for their turn.
	maxSuspects = 64
)

// errUnread says that something cannot be read now, and may be whole.
var errUnread = errors.New("the disk does not give what it holds, which is not given up yet")

// misread is a read that the system has failed. It is damage to whoever does not weigh it.
type misread struct {
	at    int64  // offset in the file, or page of the address space
	cause string // names the file
}

func (m *misread) Error() string { return m.cause }
func (m *misread) Unwrap() error { return errDamaged }

// suspect is a place that has failed while the card answered.
type suspect struct {
	misread
	first, last time.Time
}

func newMedium(h hooks) *medium {
	m := &medium{patience: cmp.Or(h.patience, mediumPatience), read: h.read, opening: true}
	if m.read == nil {
		m.read = (*os.File).ReadAt
	}
	return m
}

// answers reports whether the card itself, not the system's cache, gives a page.
func (m *medium) answers() bool {
	_ = unix.Fadvise(int(m.probe.Fd()), 0, 0, unix.FADV_DONTNEED) // where that is refused, time alone decides
	for slot := range int64(2) {
		if _, err := m.read(m.probe, make([]byte, 1), slot*idSlot); !refused(err) {
			return true
		}
	}
	return false
}

// refused reports whether a read has failed by more than the end of its file.
func refused(err error) bool { return err != nil && !errors.Is(err, io.EOF) }

// weigh returns an error as it is, unless it is a misread that has not proven to be damage: then errUnread.
func (m *medium) weigh(err error) error {
	if err == nil || m == nil {
		return err
	}
	var r *misread
	if !errors.As(err, &r) || m.opening && m.away == nil || m.lasts(*r, m.answers(), time.Now()) {
		return err
	}
	return fmt.Errorf("%w: %s", errUnread, r.cause)
}

// lasts notes a failure, and reports whether its place has had its time.
func (m *medium) lasts(r misread, answers bool, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !answers {
		m.suspects = nil
		return false
	}
	full := len(m.suspects) == maxSuspects
	m.suspects = slices.DeleteFunc(m.suspects, func(s suspect) bool {
		return now.Sub(s.last) > suspectLife || full && s.misread != r && s.last.Sub(s.first) >= m.patience
	})
	for i := range m.suspects {
		if s := &m.suspects[i]; s.misread == r {
			s.last = now
			return now.Sub(s.first) >= m.patience
		}
	}
	if len(m.suspects) < maxSuspects {
		m.suspects = append(m.suspects, suspect{r, now, now})
	}
	return false
}

// readAt reads from a file. At the opening it waits for a place that fails, and is errUnread if the whole
// card does then.
func (m *medium) readAt(f *os.File, b []byte, at int64) (int, error) {
	if m == nil {
		return f.ReadAt(b, at)
	}
	for m.away == nil {
		n, err := m.read(f, b, at)
		switch pause := m.patience / 300; {
		case !refused(err) || !m.opening:
			return n, err
		case m.waited < m.patience/6:
			m.waited += pause
			time.Sleep(pause)
		case m.answers():
			return m.read(f, b, at) // it may just have come back
		default:
			m.away = fmt.Errorf("%w: %s", errUnread, err.Error())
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

// witness reads for one walk, which passes over damage. What fails reads as zeros, which checksums show, and the
// first such place is weighed at the end.
type witness struct {
	from  io.ReaderAt
	first error
}

func (w *witness) ReadAt(b []byte, at int64) (int, error) {
	n, err := w.from.ReadAt(b, at)
	if !refused(err) {
		return n, err
	}
	if w.first == nil {
		w.first = &misread{at + int64(n), err.Error()}
	}
	clear(b[n:])
	return len(b), nil
}

// outcome is that of the walk, or errUnread if nothing of it may be believed.
func (w *witness) outcome(m *medium, walk error) error {
	if err := m.weigh(w.first); errors.Is(err, errUnread) {
		return err
	}
	return walk
}
