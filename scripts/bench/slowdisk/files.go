package main

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// uncached is a FUSE file that bypasses the page cache, so that it sees every request.
type uncached struct{ fs.Inode }

func (*uncached) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, fs.OK
}

// A disk is the FUSE file that serves the image.
type disk struct {
	uncached
	image *os.File

	mu        sync.Mutex // held for the duration of a request
	model     model
	suspended bool
}

// begin starts a request and returns a function that blocks until the request is complete. The I/O
// on the image happens in between, so that its time is not added. The caller must hold d.mu.
func (d *disk) begin(cost time.Duration) (finish func()) {
	if d.suspended {
		return func() {}
	}

	end := d.model.schedule(time.Now(), cost)

	return func() {
		// time.Sleep can be a millisecond late, which is more than a small write takes.
		for left := time.Until(end); left > 0; left = time.Until(end) {
			interval := syscall.NsecToTimespec(int64(left))
			_ = syscall.Nanosleep(&interval, nil) // the loop resumes after a signal
		}
	}
}

func (d *disk) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	info, err := d.image.Stat()
	if err != nil {
		return fs.ToErrno(err)
	}

	out.Mode = 0o600
	out.Size = uint64(info.Size())

	return fs.OK
}

func (d *disk) Read(_ context.Context, _ fs.FileHandle, buf []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	d.mu.Lock()
	defer d.mu.Unlock()

	finish := d.begin(d.model.readCost(len(buf)))
	defer finish()

	n, err := d.image.ReadAt(buf, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fs.ToErrno(err)
	}

	return fuse.ReadResultData(buf[:n]), fs.OK
}

func (d *disk) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	d.mu.Lock()
	defer d.mu.Unlock()

	finish := d.begin(d.model.writeCost(offset, len(data)))
	defer finish()

	n, err := d.image.WriteAt(data, offset)

	return uint32(n), fs.ToErrno(err)
}

// Fsync takes the time of a flush. It does not sync the image, which is temporary.
func (d *disk) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()

	finish := d.begin(d.model.flush)
	finish()

	return fs.OK
}

// A control is the FUSE file that describes, suspends and resumes the timing of a disk.
type control struct {
	uncached
	disk *disk
}

// Setattr accepts the truncation that precedes a write from a shell.
func (*control) Setattr(context.Context, fs.FileHandle, *fuse.SetAttrIn, *fuse.AttrOut) syscall.Errno {
	return fs.OK
}

func (c *control) Read(_ context.Context, _ fs.FileHandle, buf []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	c.disk.mu.Lock()
	defer c.disk.mu.Unlock()

	text := c.disk.model.String() + "\n"
	if c.disk.suspended {
		text = "off\n"
	}

	n, _ := strings.NewReader(text).ReadAt(buf, offset) // a short read marks the end

	return fuse.ReadResultData(buf[:n]), fs.OK
}

func (c *control) Write(_ context.Context, _ fs.FileHandle, data []byte, _ int64) (uint32, syscall.Errno) {
	word := strings.TrimSpace(string(data))
	if word != "on" && word != "off" {
		return 0, syscall.EINVAL
	}

	c.disk.mu.Lock()
	defer c.disk.mu.Unlock()

	c.disk.suspended = word == "off"

	return uint32(len(data)), fs.OK
}
