package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"wayside/boltstore/internal/vfs"
)

// throttledCopier copies files at a limited rate. It syncs in steps that follow the speed of the
// target, because a large sync would stall a broker that writes to the same device.
type throttledCopier struct {
	ctx         context.Context
	rate        int64 // bytes per second; 0 means no limit
	progress    func(done, total int64)
	total       int64
	done        int64
	start       time.Time
	unthrottled int64        // bytes that were exempt from the limit
	step        vfs.StepSize // bytes between syncs
}

func newCopier(ctx context.Context, rate int64, progress Progress) throttledCopier {
	return throttledCopier{ctx: ctx, rate: rate, progress: progress, step: vfs.StepSize{Min: copyBufferSize, Max: maxSyncBytes}}
}

const (
	copyBufferSize = 256 << 10
	maxSyncBytes   = 4 << 20
)

// copy writes the first n bytes of from to a new file and syncs it. See AddJournal for urgent.
func (c *throttledCopier) copy(to string, from io.ReaderAt, n int64, urgent func() (bool, error)) (err error) {
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	buf := make([]byte, min(copyBufferSize, max(n, 1)))
	unsynced := 0
	for at := int64(0); at < n; {
		unthrottled := false
		if urgent != nil {
			if unthrottled, err = urgent(); err != nil {
				return err
			}
		}
		piece := buf[:min(int64(len(buf)), n-at)]
		if err := c.wait(int64(len(piece)), unthrottled); err != nil {
			return err
		}
		if _, err := from.ReadAt(piece, at); err != nil {
			return fmt.Errorf("read for %s: %w", to, err)
		}
		if _, err := f.WriteAt(piece, at); err != nil {
			return err
		}
		at += int64(len(piece))
		unsynced += len(piece)
		if unsynced+len(buf) > c.step.Get() && at < n {
			began := time.Now()
			if err := f.Sync(); err != nil {
				return err
			}
			c.step.Observe(unsynced, time.Since(began), vfs.StepTime)
			unsynced = 0
		}
	}
	return f.Sync()
}

// wait reports progress and, unless urgent is true, blocks until the rate limit allows n more
// bytes.
func (c *throttledCopier) wait(n int64, urgent bool) error {
	if err := c.ctx.Err(); err != nil {
		return context.Cause(c.ctx)
	}
	if c.start.IsZero() {
		c.start = time.Now()
	}
	c.done += n
	if c.progress != nil {
		c.progress(c.done, c.total)
	}
	if urgent {
		c.unthrottled += n
	}
	if c.rate <= 0 || urgent {
		return nil
	}
	due := time.Duration(float64(c.done-c.unthrottled) / float64(c.rate) * float64(time.Second))
	select {
	case <-time.After(due - time.Since(c.start)):
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// CopyFile copies a file and syncs the copy, which must not exist yet.
func CopyFile(from, to string) error {
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	c := newCopier(context.Background(), 0, nil)
	return c.copy(to, f, st.Size(), nil)
}
