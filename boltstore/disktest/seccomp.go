package disktest

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// call is the kernel's struct seccomp_notif; see seccomp_unotify(2).
type call struct {
	id     uint64
	_      [2]uint32
	number uint32
	_      [3]uint32
	args   [6]uint64
}

// reply is the kernel's struct seccomp_notif_resp.
type reply struct {
	id     uint64
	result int64
	errno  int32
	flags  uint32
}

// ownCall in the sixth argument, which no intercepted call uses, exempts the host's own calls.
const ownCall = 0x6469736b

// callKinds lists the intercepted system calls.
var callKinds = map[uint32]Kind{
	unix.SYS_PWRITE64: Write, unix.SYS_FDATASYNC: Sync, unix.SYS_FSYNC: Sync, fadviseCall: DropCache,
	unix.SYS_FALLOCATE: Truncate, unix.SYS_FTRUNCATE: Truncate, unix.SYS_TRUNCATE: Truncate,
	unix.SYS_OPENAT: Create, unix.SYS_RENAMEAT: Rename, unix.SYS_RENAMEAT2: Rename, unix.SYS_UNLINKAT: Unlink,
}

// fadviseCall is the number of fadvise64, for which 32-bit ARM has no constant. It is 0 on unsupported architectures.
var fadviseCall = map[string]uint32{"amd64": 221, "arm64": 223}[runtime.GOARCH]

// Intercept returns the host of this process. It installs a seccomp filter and starts a goroutine, which both
// last until the process exits, so call it once, in a child process. It fails before Linux 5.19, and on
// architectures other than amd64 and arm64.
func Intercept() (*Host, error) {
	if fadviseCall == 0 {
		return nil, errors.ErrUnsupported
	}

	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		return nil, err
	}

	runtime.LockOSThread() // the two calls below concern one thread
	defer runtime.UnlockOSThread()

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}

	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC |
		unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH |
		unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV // or a signal would repeat a call that has run
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags,
		uintptr(unsafe.Pointer(filter())))
	if errno != 0 {
		return nil, fmt.Errorf("seccomp: %w", errno)
	}

	// This makes calls faster since Linux 6.6.
	_ = unix.IoctlSetInt(int(listener), unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)
	h := &Host{memory: memory}
	go h.listen(listener)

	return h, nil
}

// filter returns the program that selects callKinds, except for own calls and an openat without O_CREAT.
func filter() *unix.SockFprog {
	const (
		load, equal, hasBit = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ,
			unix.BPF_JMP | unix.BPF_JSET
		number, arg2, arg5 = 0, 32, 56 // offsets in struct seccomp_data
	)
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	notify := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF}
	p := []unix.SockFilter{
		{Code: load, K: arg5}, {Code: equal, K: ownCall, Jf: 1}, allow,
		{Code: load, K: number}, {Code: equal, K: unix.SYS_OPENAT, Jf: 4},
		{Code: load, K: arg2}, {Code: hasBit, K: unix.O_CREAT, Jf: 1}, notify, allow,
	}
	for n := range callKinds {
		p = append(p, unix.SockFilter{Code: equal, K: n, Jf: 1}, notify)
	}

	p = append(p, allow)

	return &unix.SockFprog{Len: uint16(len(p)), Filter: &p[0]}
}

// listen answers the intercepted calls, one at a time.
func (h *Host) listen(listener uintptr) {
	for {
		var c call
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV,
			uintptr(unsafe.Pointer(&c)))
		if errno != 0 {
			continue // a signal has interrupted this thread or the caller
		}

		r := reply{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		if result, errno, ok := h.serve(&c); ok {
			r = reply{id: c.id, result: int64(result), errno: -int32(errno)}
		}

		for errno := unix.EINTR; errno == unix.EINTR; {
			_, _, errno = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND,
				uintptr(unsafe.Pointer(&r)))
		}
	}
}

// run makes the call for the blocked thread, with which the host shares memory and descriptors.
func (c *call) run() (uintptr, unix.Errno) {
	a := c.args
	result, _, errno := unix.Syscall6(uintptr(c.number), uintptr(a[0]), uintptr(a[1]), uintptr(a[2]), uintptr(a[3]),
		uintptr(a[4]), ownCall)
	return result, errno
}

// writeDirectly overwrites allocated bytes of f without being intercepted.
func writeDirectly(f *os.File, b []byte, at int64) {
	_, _, errno := unix.Syscall6(unix.SYS_PWRITE64, f.Fd(), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)),
		uintptr(at), 0, ownCall)
	if errno != 0 {
		panic(errno)
	}
}
