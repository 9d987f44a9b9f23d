package datacap

import (
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"wayside/uplink/internal/netlink/netnstest"
	"wayside/wire/wiretest"
)

// overheadOf returns what a connection has sent and received beyond its payload: headers and
// retransmissions. Both depend on the load, even on loopback.
func overheadOf(t *testing.T, c net.Conn) int64 {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	var info *unix.TCPInfo
	closed := raw.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	if closed != nil || err != nil {
		t.Fatal(closed, err)
	}

	return int64(info.Bytes_retrans) + headers4*int64(info.Segs_in+info.Segs_out)
}

// The meter counts tracked connections only, including traffic between the last poll and the
// close.
func TestMeter(t *testing.T) {
	m := newMeter()
	d := net.Dialer{Control: m.Track}
	if err := m.start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(m.close)
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	total := func() int64 {
		m.Poll()
		m.mu.Lock()
		defer m.mu.Unlock()

		return m.total
	}
	before := total()
	var overhead int64 // of the closed connections
	awaitTotal := func(to int64, open net.Conn, what string) {
		t.Helper()
		to += before
		for end := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
			// for the handshakes and the closing segments
			now := total()
			most := to + overhead + 2000
			if open != nil {
				most += overheadOf(t, open)
			}

			if now >= to && now <= most {
				return
			}

			if time.Now().After(end) {
				t.Fatalf("%s: %d bytes counted, want %d to %d", what, now, to, most)
			}
		}
	}
	const chunk = 300_000
	send := func(d *net.Dialer, up, down int) (client, accepted net.Conn) {
		t.Helper()
		client, err := d.Dial("tcp", server.Addr().String())
		if err != nil {
			t.Fatal(err)
		}

		if accepted, err = server.Accept(); err != nil {
			t.Fatal(err)
		}

		go client.Write(make([]byte, up))
		if _, err := io.ReadFull(accepted, make([]byte, up)); err != nil {
			t.Fatal(err)
		}

		go accepted.Write(make([]byte, down))
		if _, err := io.ReadFull(client, make([]byte, down)); err != nil {
			t.Fatal(err)
		}

		return client, accepted
	}
	// The peer's FIN acknowledges all that the client has sent, so nothing is retransmitted afterwards.
	hangUp := func(client, accepted net.Conn) {
		t.Helper()
		accepted.Close()
		if _, err := client.Read(make([]byte, 1)); err != io.EOF {
			t.Fatalf("read after the peer closed: %v", err)
		}

		overhead += overheadOf(t, client)
		client.Close()
	}
	other, otherAccepted := send(new(net.Dialer), chunk, chunk) // it has the same peer, and is not the uplink's
	defer otherAccepted.Close()

	client, accepted := send(&d, chunk, chunk)
	awaitTotal(2*chunk, client, "both directions")
	go client.Write(make([]byte, chunk))
	if _, err := io.ReadFull(accepted, make([]byte, chunk)); err != nil {
		t.Fatal(err)
	}

	other.Close()
	hangUp(client, accepted)
	awaitTotal(3*chunk, nil, "closed before the next poll")
	client, accepted = send(&d, chunk, 0)
	hangUp(client, accepted)
	awaitTotal(4*chunk, nil, "opened and closed between two polls")

	refused := total()
	if c, err := d.Dial("tcp", wiretest.ReservedAddr(t)); err == nil {
		c.Close()
		t.Fatal("dialing a closed port succeeded")
	}

	for end := time.Now().Add(10 * time.Second); total() < refused+100; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("a refused connection was not counted")
		}
	}
}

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

// The receiver drops one packet in ten.
func TestRetransmissionsAreCounted(t *testing.T) {
	const payload, random = 300_000, 0xfffff000 + 56 // SKF_AD_OFF + SKF_AD_RANDOM
	link := netnstest.New(t)
	var near, far net.Conn
	link.Do(func() error {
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
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(lossy)), Filter: &lossy[0]})
	})
	go near.Write(make([]byte, payload))
	_ = far.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.CopyN(io.Discard, far, payload); err != nil {
		t.Fatal(err)
	}

	var info *unix.TCPInfo
	onSocket(t, near, func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	counted := wireBytes(info, headers4)
	carried := link.Transferred()
	t.Logf("%d bytes counted, %d transferred, %d retransmitted", counted, carried, info.Bytes_retrans)
	if info.Bytes_retrans < payload/50 || max(counted-carried, carried-counted) > carried/100 {
		t.Error("want over 2 percent retransmitted, and a count within 1 percent")
	}
}

func TestUnansweredConnectCostsOnlyItsSYNs(t *testing.T) {
	info := &unix.TCPInfo{Segs_out: 7, Unacked: 1, Total_retrans: 6, Snd_mss: 524}
	if got := wireBytes(info, headers4); got != 7*60 {
		t.Errorf("7 SYNs of 60 bytes count as %d bytes", got)
	}
}

func TestResetConnectionStaysCounted(t *testing.T) {
	m := newMeter()
	if err := m.start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(m.close)
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	d := net.Dialer{Control: m.Track}
	c, err := d.Dial("tcp", server.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	const size = 10_000
	m.Reserve(size)
	if _, err := c.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}

	_ = c.(*net.TCPConn).SetLinger(0)
	c.Close()

	for range 50 { // the kernel reports the closed socket a moment later
		time.Sleep(2 * time.Millisecond)
		if m.Poll(); m.counted() < size {
			t.Fatalf("the meter has counted %d of %d bytes", m.counted(), size)
		}
	}
}
