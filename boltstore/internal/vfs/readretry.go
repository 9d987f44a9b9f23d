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

// ReadRetrier distinguishes a bad sector from a device that is temporarily offline, such as an SD
// card after a voltage drop or a bus reset. Both fail reads, but corrupt data is skipped
// permanently. A failed read is therefore transient, and the caller retries, until its file has
// kept failing for the timeout while the device answered other reads. After that, a location that
// fails twice while the device responds is corrupt.
//
// A nil ReadRetrier treats every failed read as corruption. It is for read-only tools.
type ReadRetrier struct {
	dir     string
	timeout time.Duration
	read    func(f *os.File, b []byte, at int64) (int, error)

	// State of blocking mode, which is used at startup and by Defragment. These run on one goroutine
	// and cannot retry.
	blocking   bool
	waited     time.Duration
	offlineErr error // once set, all further reads return it

	mu      sync.Mutex
	failing []failingFile // the list has at most maxFailingFiles
}

const (
	// ioPage is the unit in which unreadable data is skipped, in bytes.
	ioPage = 4096
	// defaultReadTimeout is how long a file must keep failing to count as corrupt. Blocking mode
	// waits a sixth of it in total, across all reads.
	defaultReadTimeout = 30 * time.Second
	// MinReadFailures is the number of times that a file must fail to count as corrupt.
	MinReadFailures = 5
	// probeFiles is the number of files that deviceResponds tries to read.
	probeFiles = 4
	// failingFileTTL is how long a file is tracked after its last failure.
	failingFileTTL = 15 * time.Minute
	// maxFailingFiles limits the tracked files. Failures of others stay transient until a slot is
	// free.
	maxFailingFiles = 64
)

// ErrTransientRead reports data that cannot be read now but may be intact. The caller should retry.
var ErrTransientRead = errors.New("temporary read error on the storage device")

// ReadError is a read that the operating system failed. It wraps edge.ErrCorrupt, so it counts as
// corruption unless it is passed through Classify.
type ReadError struct {
	Page  uintptr // page of a memory map fault, which cannot be retried in place; otherwise 0
	Cause string  // includes the file name
}

func (e *ReadError) Error() string { return e.Cause }

func (e *ReadError) Unwrap() error { return edge.ErrCorrupt }

// failingFile tracks a file or a mapped page that has failed while the device was responding.
type failingFile struct {
	ReadError
	first, last time.Time
	failures    int
}

func (f *failingFile) permanent(timeout time.Duration) bool {
	return f.failures >= MinReadFailures && f.last.Sub(f.first) >= timeout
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
func (rr *ReadRetrier) SetBlocking(blocking bool) { rr.blocking = blocking }

// IsBlocking reports whether rr is nil or in blocking mode.
func (rr *ReadRetrier) IsBlocking() bool { return rr == nil || rr.blocking }

// Offline returns the error that made rr give up on the device in blocking mode, or nil.
func (rr *ReadRetrier) Offline() error { return rr.offlineErr }

// Reader returns f as an io.ReaderAt that reads through rr.
func (rr *ReadRetrier) Reader(f *os.File) io.ReaderAt { return retryReader{rr, f} }

// Tolerant returns a reader of from for a single traversal.
func (rr *ReadRetrier) Tolerant(from io.ReaderAt) *TolerantReader {
	return &TolerantReader{retrier: rr, from: from}
}

// deviceResponds reports whether the first page of any probed file can be read from the device,
// bypassing the page cache. It also returns true if there is nothing to read.
func (rr *ReadRetrier) deviceResponds() bool {
	names, failed := os.ReadDir(rr.dir)
	names = slices.DeleteFunc(names, func(e os.DirEntry) bool {
		// keep the data files and the ID file
		return e.Name() == LockFileName || !strings.HasPrefix(e.Name(), "wayside")
	})
	for _, e := range names[max(0, len(names)-probeFiles):] {
		n, err := rr.probe(e.Name(), syscall.O_DIRECT)
		if errors.Is(err, syscall.EINVAL) { // without O_DIRECT, only the timeout decides
			n, err = rr.probe(e.Name(), 0)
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

func (rr *ReadRetrier) probe(name string, flag int) (int, error) {
	f, err := OpenFile(filepath.Join(rr.dir, name), flag, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	return rr.read(f, make([]byte, ioPage), 0) // the allocator aligns this size, as O_DIRECT requires
}

// CheckOffline returns ErrTransientRead if the device is offline. In blocking mode, call it before
// discarding data because of cause.
func (rr *ReadRetrier) CheckOffline(cause error) error {
	if rr.offlineErr == nil && !rr.deviceResponds() {
		rr.offlineErr = fmt.Errorf("%w: %s", ErrTransientRead, cause.Error())
	}

	return rr.offlineErr
}

// readFailed reports whether err is an error other than io.EOF.
func readFailed(err error) bool { return err != nil && !errors.Is(err, io.EOF) }

// Classify returns ErrTransientRead if err is a ReadError that has not yet proven permanent.
// Otherwise it returns err.
func (rr *ReadRetrier) Classify(err error) error {
	if err == nil || rr == nil {
		return err
	}

	var r *ReadError
	switch {
	case !errors.As(err, &r):
		return err
	case rr.blocking:
		return cmp.Or(rr.CheckOffline(r), err)
	case rr.recordFailure(*r, rr.deviceResponds(), time.Now()):
		return err
	}

	return fmt.Errorf("%w: %s", ErrTransientRead, r.Cause)
}

// recordFailure records a failed read and reports whether the failure is now permanent.
func (rr *ReadRetrier) recordFailure(r ReadError, deviceOnline bool, now time.Time) bool {
	rr.mu.Lock()
	defer rr.mu.Unlock()

	if !deviceOnline {
		rr.failing = nil
		return false
	}

	rr.failing = slices.DeleteFunc(rr.failing, func(f failingFile) bool { return now.Sub(f.last) > failingFileTTL })
	for i := range rr.failing {
		if f := &rr.failing[i]; f.ReadError == r {
			f.last = now
			f.failures = f.failures + 1
			return f.permanent(rr.timeout)
		}
	}

	if len(rr.failing) == maxFailingFiles {
		rr.failing = slices.DeleteFunc(rr.failing, func(f failingFile) bool { return f.permanent(rr.timeout) })
	}

	if len(rr.failing) < maxFailingFiles {
		rr.failing = append(rr.failing, failingFile{r, now, now, 1})
	}

	return false
}

// ReadAt reads from f. In blocking mode it retries failed reads for a limited time, and then
// returns ErrTransientRead if the whole device is offline.
func (rr *ReadRetrier) ReadAt(f *os.File, b []byte, at int64) (int, error) {
	if rr == nil {
		return f.ReadAt(b, at)
	}

	for rr.offlineErr == nil {
		n, err := rr.read(f, b, at)
		switch backoff := rr.timeout / 300; {
		case !readFailed(err) || !rr.blocking:
			return n, err
		case rr.waited < rr.timeout/6:
			rr.waited += backoff
			time.Sleep(backoff)
		case rr.CheckOffline(err) == nil:
			return rr.read(f, b, at) // the device may have just recovered
		}
	}

	return 0, rr.offlineErr
}

// retryReader reads a file through a ReadRetrier.
type retryReader struct {
	retrier *ReadRetrier
	f       *os.File
}

func (r retryReader) ReadAt(b []byte, at int64) (int, error) { return r.retrier.ReadAt(r.f, b, at) }

// TolerantReader is the reader for one traversal. It returns zeros for permanently unreadable data,
// which checksums then detect.
type TolerantReader struct {
	retrier   *ReadRetrier
	from      io.ReaderAt
	transient error // if set, the results of the traversal are invalid
}

// ReadAt implements io.ReaderAt. It continues after an unreadable page, and doubles the skipped
// distance after each further failure, because a failing read can take seconds.
func (tr *TolerantReader) ReadAt(b []byte, at int64) (done int, err error) {
	for skip := int64(ioPage); done < len(b); skip *= 2 {
		n, err := tr.readTwice(b[done:], at+int64(done))
		if tr.transient != nil {
			return 0, tr.transient
		}

		done += n
		if !readFailed(err) {
			clear(b[done:]) // truncation is corruption, so a retry would not help
			return len(b), nil
		}

		next := int(min((at+int64(done))/ioPage*ioPage+skip-at, int64(len(b))))
		clear(b[done:next])
		done = next
	}

	return done, nil
}

// readTwice retries a failed read once. A failure is permanent unless it sets tr.transient.
func (tr *TolerantReader) readTwice(b []byte, at int64) (n int, err error) {
	for attempt := 0; attempt < 2 && tr.transient == nil; attempt++ {
		if n, err = tr.from.ReadAt(b, at); !readFailed(err) {
			return n, err
		}

		if err := tr.retrier.Classify(&ReadError{Cause: err.Error()}); errors.Is(err, ErrTransientRead) {
			tr.transient = err
		}
	}

	return n, err
}

// Result returns the transient error if there was one, and otherwise err, the traversal's result.
func (tr *TolerantReader) Result(err error) error { return cmp.Or(tr.transient, err) }

// Err returns the transient error that invalidates the traversal, or nil.
func (tr *TolerantReader) Err() error { return tr.transient }

// Reset makes tr read from another source within the same traversal.
func (tr *TolerantReader) Reset(from io.ReaderAt) { tr.from = from }
