package uplink

import (
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// onSocket calls f with the descriptor of a connection.
func onSocket(t *testing.T, c net.Conn, f func(fd int) error) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) { err = f(int(fd)) }) // it is open
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A provider counts what TCP sends again too. Here the far end loses every tenth packet.
func TestWhatIsSentAgainCounts(t *testing.T) {
	const payload, random = 300_000, 0xfffff000 + 56 // where a filter reads a random number
	link := newIsland(t)
	var near, far net.Conn
	link.on(func() error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer l.Close()
		if near, err = net.Dial("tcp", l.Addr().String()); err == nil {
			far, err = l.Accept()
		}
		return err
	})
	defer near.Close()
	defer far.Close()
	lossy := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: random},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: 1 << 32 / 10, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 20},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	onSocket(t, far, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(lossy)), Filter: &lossy[0]})
	})
	go near.Write(make([]byte, payload)) //nolint:errcheck // what fails does not arrive
	_ = far.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.CopyN(io.Discard, far, payload); err != nil {
		t.Fatal(err)
	}
	var info *unix.TCPInfo
	onSocket(t, near, func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	counted, carried := onWire(info, headers4), link.carried()
	t.Logf("%d bytes counted, %d carried, %d sent again", counted, carried, info.Bytes_retrans)
	if info.Bytes_retrans < payload/50 || max(counted-carried, carried-counted) > carried/100 {
		t.Error("want more than 2 % sent again, and the count within 1 %")
	}
}
