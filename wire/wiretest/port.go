package wiretest

import (
	"fmt"
	"runtime"
	"sync"
	"syscall"
)

// Reserve returns a loopback host:port that stays reserved until release is called or the process exits.
// Connections to it are refused, except while a server listens on it. That server may be in any process, and
// may restart. It must set SO_REUSEADDR, as Go, Java, Node.js and Mosquitto do. release may be called twice.
//
// The reservation is a socket that is bound but does not listen. Linux then gives the port neither to a listener
// on port 0 nor to an outgoing connection in the same network namespace. Other systems only get an unused port.
func Reserve() (addr string, release func(), err error) {
	syscall.ForkLock.RLock() // so that no child process inherits the socket
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fd)
	}

	syscall.ForkLock.RUnlock()

	if err != nil {
		return "", nil, fmt.Errorf("reserve a port: %w", err)
	}

	release = sync.OnceFunc(func() { _ = syscall.Close(fd) })

	var bound syscall.Sockaddr
	err = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	if err == nil {
		err = syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	}

	if err == nil {
		bound, err = syscall.Getsockname(fd)
	}

	if err != nil {
		release()
		return "", nil, fmt.Errorf("reserve a port: %w", err)
	}

	if runtime.GOOS != "linux" {
		release() // the socket would keep the server from listening
	}

	return fmt.Sprint("127.0.0.1:", bound.(*syscall.SockaddrInet4).Port), release, nil
}

// TB is the part of testing.TB that ReservedAddr uses.
type TB interface {
	Helper()
	Fatal(args ...any)
	Cleanup(f func())
}

// ReservedAddr is like [Reserve], but keeps the address until the test ends, and fails the test on an error.
func ReservedAddr(t TB) string {
	t.Helper()
	addr, release, err := Reserve()
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(release)

	return addr
}
