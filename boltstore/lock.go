package boltstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

const lockFileName = "wayside.lock"

// lockDir takes the directory for this store, or fails at once with errLocked. The
// lock ends with the process, however it ends.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, lockFileName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		return f, nil
	}
	f.Close()
	if err == syscall.EWOULDBLOCK {
		return nil, fmt.Errorf("%s: %w", dir, errLocked)
	}
	return nil, fmt.Errorf("lock %s: %w", dir, err)
}

// errLocked reports a directory that is locked by another process or another store.
var errLocked = errors.New("data directory is in use")

// syncDir makes the names in a directory durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}

// isUnlinked reports whether an open file has no name any more: what is written to it is gone
// with the process. It asks for nothing else: who asks for the times of a file has the
// kernel note the next write's exactly (since 6.13), and a file system without a journal
// then writes that note with every sync, which is a page and a wait more for each commit.
func isUnlinked(f *os.File) (bool, error) {
	var st unix.Statx_t
	err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_NLINK, &st)
	if err == nil && st.Mask&unix.STATX_NLINK != 0 {
		return st.Nlink == 0, nil
	}
	var old unix.Stat_t // a kernel before 4.11
	if err := unix.Fstat(int(f.Fd()), &old); err != nil {
		return false, fmt.Errorf("look at %s: %w", f.Name(), err)
	}
	return old.Nlink == 0, nil
}
