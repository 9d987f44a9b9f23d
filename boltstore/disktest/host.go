package disktest

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// Fault is the injected outcome of a system call.
type Fault int

// The kinds of faults.
const (
	None Fault = iota
	Fail       // the call returns EIO; a sync of a file also loses pages that stay readable
	Kill       // this call and all later ones return EIO and have no effect, until Restart
)

// Host applies the system calls of this process to a [Disk] as they happen, and injects faults. The
// files in the real directory stand for the page cache. Its methods are safe for concurrent use.
type Host struct {
	memory *os.File // of this process, for the arguments of calls

	mu     sync.Mutex
	dir    string // "" while calls are not followed
	disk   *Disk
	rand   *rand.Rand
	fault  func(Event) Fault
	killed bool
}

// Boot starts to follow the files directly in dir, whose present content is durable. The host owns r.
func (h *Host) Boot(dir string, r *rand.Rand) error {
	disk, err := LoadDisk(dir)
	if err != nil {
		return err
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	h.dir = dir
	h.disk = disk
	h.rand = r
	h.fault = nil
	h.killed = false

	return nil
}

// Inject lets fault decide on each call, unless it is nil. fault runs on the host's goroutine, and must
// not call the host or change files.
func (h *Host) Inject(fault func(Event) Fault) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.fault = fault
}

// Restart lets calls take effect again after a kill. Unsynced data stays unsynced.
func (h *Host) Restart() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.killed = false
}

// Kill has the effect of the fault Kill. The caller then closes the files of the dead program.
func (h *Host) Kill() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.killed = true
}

// Shutdown stops following the directory.
func (h *Host) Shutdown() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.dir = ""
}

// Cut replaces the directory with a state that a power cut could leave, and boots from it. No file may be open.
func (h *Host) Cut() error {
	dir := h.dir
	h.Shutdown()
	if err := h.disk.Cut(h.rand, dir); err != nil {
		return err
	}

	return h.Boot(dir, h.rand)
}

// serve runs or fails a call. It returns ok false for a call that does not concern the directory.
func (h *Host) serve(c *call) (result uintptr, errno unix.Errno, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	ev, path := h.decode(c)
	switch {
	case h.dir == "":
		return 0, 0, false
	case path == h.dir && ev.Kind == Sync:
		ev.Kind = SyncDir
	case filepath.Dir(path) != h.dir:
		return 0, 0, false
	}

	ev.Name = filepath.Base(path)
	fault := None
	if h.fault != nil && !h.killed {
		fault = h.fault(ev)
	}

	switch {
	case h.killed || fault == Kill:
		h.killed = true
		return 0, unix.EIO, true
	case fault == Fail && ev.Kind == Sync:
		h.disk.failSync(h.rand, ev.Name)
		return 0, unix.EIO, true
	case fault == Fail && ev.Kind != DropCache: // which does not reach the device
		return 0, unix.EIO, true
	}

	if result, errno = c.run(); errno == 0 {
		h.record(c, ev, path, result)
	}

	return result, errno, true
}

// decode returns the event that a call asks for, without its name and data, and the path that it concerns.
// Paths in arguments must be absolute.
func (h *Host) decode(c *call) (ev Event, path string) {
	ev.Kind = callKinds[c.number]
	switch {
	case ev.Kind == Rename:
		ev.To = filepath.Base(h.text(c.args[3]))
		return ev, h.text(c.args[1])
	case ev.Kind == Create || ev.Kind == Unlink:
		return ev, h.text(c.args[1])
	case c.number == unix.SYS_TRUNCATE:
		return ev, h.text(c.args[0])
	case ev.Kind == Write:
		ev.Offset = int64(c.args[3])
	}

	path, _ = os.Readlink(fmt.Sprint("/proc/self/fd/", c.args[0])) // an invalid descriptor is left to the kernel

	return ev, path
}

// record applies a call that has succeeded to the disk.
func (h *Host) record(c *call, ev Event, path string, result uintptr) {
	switch ev.Kind {
	case Write:
		ev.Data = make([]byte, result)
		_, _ = h.memory.ReadAt(ev.Data, int64(c.args[1])) // the kernel has just read it
	case Truncate:
		if st, err := os.Stat(path); err == nil {
			ev.Offset = st.Size()
		}
	case DropCache:
		if c.args[3] == unix.FADV_DONTNEED {
			from := int64(c.args[1])
			h.dropCache(path, from, from+cmp.Or(int64(c.args[2]), 1<<50))
		}

		return
	}

	h.disk.Apply(ev)
	if ev.Kind == Create && c.args[2]&unix.O_TRUNC != 0 {
		h.disk.Apply(Event{Kind: Truncate, Name: ev.Name})
	}
}

// text returns the string that ends with a zero byte at an address.
func (h *Host) text(address uint64) string {
	b := make([]byte, 512)
	_, _ = h.memory.ReadAt(b, int64(address)) // the read may end early, after the string
	b, _, _ = bytes.Cut(b, []byte{0})
	return string(b)
}

// dropCache replaces the stale pages between two offsets of a file with the data on the device.
func (h *Host) dropCache(path string, from, to int64) {
	f := h.disk.visible[filepath.Base(path)]
	if f == nil || len(f.stale) == 0 {
		return
	}

	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		panic(err)
	}
	defer file.Close()

	for at, page := range f.stale {
		if at >= from && at+pageSize <= to {
			writeDirectly(file, f.synced[at:at+int64(len(page))], at)
			delete(f.stale, at)
		}
	}
}
