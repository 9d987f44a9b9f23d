package netnstest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Namespace is a network namespace with only a loopback interface, which is configured to count
// packets like an Ethernet link.
type Namespace struct {
	t  *testing.T
	ns int
}

// New creates a namespace. It skips the test with -short, without root privileges or without the ip
// command.
func New(t *testing.T) *Namespace {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("needs root to create a network namespace, and does not run with -short")
	}

	if _, err := exec.LookPath("ip"); err != nil {
		t.Skip(err)
	}

	i := &Namespace{t: t}
	err := onThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}

		if i.ns, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
			return err
		}

		out, err := exec.Command("ip",
			strings.Fields("link set dev lo up mtu 1500 gso_max_segs 1 gso_max_size 1500")...).CombinedOutput()
		if err != nil {
			return fmt.Errorf("ip: %w: %s", err, out)
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { unix.Close(i.ns) })

	return i
}

// onThread runs f on an OS thread that is discarded afterward.
func onThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		done <- f()
	}()

	return <-done
}

// Do runs f in the namespace. Sockets and processes that f creates belong to it.
func (n *Namespace) Do(f func() error) {
	n.t.Helper()
	if err := onThread(func() error { return errors.Join(unix.Setns(n.ns, unix.CLONE_NEWNET), f()) }); err != nil {
		n.t.Fatal(err)
	}
}

// Transferred returns the bytes that the interface has carried, in whole IP packets.
func (n *Namespace) Transferred() (bytes int64) {
	n.Do(func() error {
		text, err := os.ReadFile("/proc/thread-self/net/dev")
		if err != nil {
			return err
		}

		_, line, _ := strings.Cut(string(text), "lo:")
		_, err = fmt.Sscan(line, &bytes)

		return err
	})

	return bytes
}

// IP runs the ip command in the namespace, with space-separated arguments.
func (n *Namespace) IP(args string) {
	n.t.Helper()
	n.Do(func() error {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", args, err, out)
		}

		return nil
	})
}
