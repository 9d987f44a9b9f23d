package mqtttest

import (
	"bufio"
	"fmt"
	"net"
	"time"
)

// DefaultTimeout is the initial value of [Conn.Timeout]. It is long because it only ends a test
// that has already failed.
const DefaultTimeout = time.Minute

// Conn sends and receives packets. One goroutine may receive while any number of others send.
type Conn struct {
	net.Conn
	Version Version
	Timeout time.Duration // limit of each Send and Next; 0 leaves the deadlines to the caller

	reader *bufio.Reader
}

// NewConn returns a Conn that uses nc, which may be a TCP, TLS or WebSocket stream. It sends nothing.
func NewConn(nc net.Conn, v Version) *Conn {
	return &Conn{Conn: nc, Version: v, Timeout: DefaultTimeout, reader: bufio.NewReader(nc)}
}

// Dial opens a TCP connection. It sends nothing.
func Dial(addr string, v Version) (*Conn, error) {
	nc, err := net.DialTimeout("tcp", addr, DefaultTimeout)
	if err != nil {
		return nil, err
	}

	return NewConn(nc, v), nil
}

// Handshake sends connect as a CONNECT packet and returns the CONNACK. A refusal is returned
// together with an error.
func (c *Conn) Handshake(connect Packet) (Packet, error) {
	connect.Type = CONNECT
	if err := c.Send(connect); err != nil {
		return Packet{}, err
	}

	p, err := c.Next()
	if err == nil && (p.Type != CONNACK || p.Reason != 0) {
		err = fmt.Errorf("CONNECT of client %.40q was answered with %v", connect.ClientID, p)
	}

	return p, err
}

// Send sends the packets in one write.
func (c *Conn) Send(packets ...Packet) error {
	var b []byte
	for _, p := range packets {
		b = append(b, p.Encode(c.Version)...)
	}

	if c.Timeout > 0 {
		c.SetWriteDeadline(time.Now().Add(c.Timeout))
	}

	_, err := c.Write(b)

	return err
}

// Next blocks until a packet arrives. Its errors are those of [Decode].
func (c *Conn) Next() (Packet, error) {
	if c.Timeout > 0 {
		c.SetReadDeadline(time.Now().Add(c.Timeout))
	}

	return Decode(c.reader, c.Version)
}
