package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// SocketPath returns the path of the Unix socket of the broker that has the data directory dir.
func SocketPath(dir string) string { return filepath.Join(dir, "admin.sock") }

// ListenSocket creates a Unix socket that only this user and root can connect to. It replaces the socket of a process
// that was killed, so the caller must hold the lock of the directory. The caller also removes the file.
func ListenSocket(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		_ = os.Remove(path) // After a failure, Listen fails too.
	}

	// Linux gives the file the mode that the socket has before it is bound.
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(controlErr, err)
	}}
	l, err := withShortPath(path, func(short string) (net.Listener, error) {
		return config.Listen(context.Background(), "unix", short)
	})
	if err == nil {
		l.(*net.UnixListener).SetUnlinkOnClose(false) // The short path is no longer valid.
	}

	return l, err
}

// DialSocket connects to a Unix socket. If this user may not, the error is fs.ErrPermission.
// Root follows no symbolic link at path, with which the broker's user could direct it to another service's socket.
// That protection requires /proc.
func DialSocket(ctx context.Context, path string) (net.Conn, error) {
	hasProc := unix.Access("/proc/self/fd", unix.F_OK) == nil // a chroot may lack it
	if os.Geteuid() == 0 && hasProc {
		// The descriptor keeps naming this file if path is replaced. If it names a link, the connection is refused.
		f, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: "unix", Err: err}
		}
		defer f.Close()

		path = fmt.Sprintf("/proc/self/fd/%d", f.Fd())
	}

	return withShortPath(path, func(short string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", short)
	})
}

// withShortPath calls use with a name for path that fits in a socket address.
func withShortPath[T any](path string, use func(string) (T, error)) (result T, err error) {
	path, err = filepath.Abs(path)
	if err != nil { // A name that starts with @ would be an abstract socket, without permissions.
		return result, err
	}

	if len(path) < len(unix.RawSockaddrUnix{}.Path) {
		return use(path)
	}

	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return result, err
	}
	defer dir.Close()

	return use(fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path)))
}
