package remote

import (
	"net"
	"reflect"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"golang.org/x/sys/unix"
)

// clientConn returns the connection of one of the official client's partition producers, or nil.
func clientConn(p pulsar.Producer) net.Conn {
	field := findField(p, "conn") // an atomic.Pointer to an interface of an internal package
	pointer := findField(p, "conn", "v")
	if pointer.Kind() != reflect.UnsafePointer || field.Field(0).Kind() != reflect.Array {
		return nil
	}

	target := field.Field(0).Type().Elem().Elem() // atomic.Pointer[T] begins with a [0]*T
	conn := privateField[net.Conn](reflect.NewAt(target, pointer.UnsafePointer()).Interface(), "cnx")
	if conn == nil {
		return nil
	}

	return *conn
}

// socketOf returns the TCP connection under conn, or nil.
func socketOf(conn net.Conn) *net.TCPConn {
	for {
		wrapper, ok := conn.(interface{ NetConn() net.Conn })
		if !ok {
			socket, _ := conn.(*net.TCPConn)
			return socket
		}

		conn = wrapper.NetConn()
	}
}

// socketState is the kernel's view of a connection.
type socketState struct {
	acked      int64         // bytes that the peer has acknowledged since the connection was opened
	delivered  uint32        // segments, including those that have arrived after a lost one; 0 before Linux 4.18
	queued     int           // bytes that are written, and not yet acknowledged
	packetSize int           // the MTU of the path
	roundTrip  time.Duration // smoothed, including the time in queues
	silence    time.Duration // since data last arrived
}

// readSocketState returns false if the socket is closed.
func readSocketState(socket *net.TCPConn) (s socketState, ok bool) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return s, false
	}

	_ = raw.Control(func(fd uintptr) { // after an error, ok is false
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		s = socketState{acked: int64(info.Bytes_acked), delivered: info.Delivered, packetSize: int(info.Pmtu)}
		s.roundTrip = time.Duration(info.Rtt) * time.Microsecond
		s.silence = time.Duration(info.Last_data_recv) * time.Millisecond
		s.queued, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
		ok = err == nil
	})

	return s, ok
}

func isOpen(socket *net.TCPConn) bool {
	_, open := readSocketState(socket)
	return open
}

// handshakeConn fails a handshake when the peer is silent for timeout, however long the whole takes.
type handshakeConn struct {
	net.Conn
	timeout    time.Duration
	onProgress func() // nil once the handshake has ended
}

// Read implements net.Conn.
func (c *handshakeConn) Read(p []byte) (int, error) {
	if c.onProgress == nil {
		return c.Conn.Read(p)
	}

	if err := c.SetReadDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}

	n, err := c.Conn.Read(p)
	if n > 0 {
		c.onProgress()
	}

	return n, err
}

// NetConn returns the wrapped connection.
func (c *handshakeConn) NetConn() net.Conn { return c.Conn }
