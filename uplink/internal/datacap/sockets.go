package datacap

import (
	"encoding/binary"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"wayside/uplink/internal/netlink"
)

// headers4 and headers6 are the sizes of the IP and TCP headers of a segment, with timestamps.
// connOverhead covers the handshake options and the final segment in each direction, which the
// kernel does not count. synOptions is what a SYN has in addition to the headers.
const (
	headers4     = 20 + 32
	headers6     = 40 + 32
	connOverhead = 128
	synOptions   = 8
)

// wireBytes returns the traffic of a connection in both directions, including headers and
// retransmissions.
func wireBytes(i *unix.TCPInfo, headers int64) int64 {
	segments := int64(i.Segs_out) + int64(i.Segs_in)
	if neverConnected := i.Bytes_sent+i.Bytes_acked+i.Bytes_received == 0; neverConnected {
		return segments * (headers + synOptions)
	}

	sent := i.Bytes_sent
	if sent == 0 { // not reported before Linux 4.19
		sent = i.Bytes_acked + uint64(i.Unacked+i.Total_retrans)*uint64(i.Snd_mss)
	}

	return connOverhead + int64(sent+i.Bytes_received) + headers*segments
}

// listenClosedConns subscribes to the destruction of all TCP sockets on the host. It needs no
// privileges.
func listenClosedConns() (*os.File, error) {
	return netlink.Listen(unix.NETLINK_SOCK_DIAG,
		1<<(unix.SKNLGRP_INET_TCP_DESTROY-1)|1<<(unix.SKNLGRP_INET6_TCP_DESTROY-1))
}

// closedConn holds the final counters of a connection.
type closedConn struct {
	cookie uint64
	bytes  int64 // the traffic on the wire
}

// Offsets in a sock_diag message, which consists of struct nlmsghdr, struct inet_diag_msg and
// attributes.
const (
	diagFamily = 16
	diagCookie = diagFamily + 44
	diagAttrs  = diagFamily + 72
	diagInfo   = 2 // attribute: struct tcp_info
)

// parseClosedConn parses a sock_diag message. ok is false if the message has no TCP counters. The kernel clears
// them when a close resets the connection; only the MTU then shows that the socket had a route.
func parseClosedConn(b []byte) (c closedConn, ok bool) {
	if len(b) < diagAttrs {
		return c, false
	}

	c.cookie = binary.NativeEndian.Uint64(b[diagCookie:])
	headers := int64(headers4)
	if b[diagFamily] == unix.AF_INET6 {
		headers = headers6
	}

	for b = b[diagAttrs:]; len(b) >= 4; {
		n := int(binary.NativeEndian.Uint16(b))
		kind := binary.NativeEndian.Uint16(b[2:])
		if n < 4 || n > len(b) {
			break
		}

		if kind == diagInfo {
			var info unix.TCPInfo // its size depends on the kernel version
			copy(unsafe.Slice((*byte)(unsafe.Pointer(&info)), unsafe.Sizeof(info)), b[4:n])
			c.bytes = wireBytes(&info, headers)
			isCleared := c.bytes == 0 && info.Pmtu != 0

			return c, !isCleared
		}

		b = b[min((n+3)&^3, len(b)):]
	}

	return c, false
}
