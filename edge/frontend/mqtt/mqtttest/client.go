package mqtttest

import (
	"errors"
	"os"
	"slices"
	"testing"
)

// Client is a connection whose methods fail the test on any error. They must be called from the
// goroutine that runs the test.
type Client struct {
	Conn    *Conn
	Connack Packet // set by Connect

	t      testing.TB
	lastID uint16
	early  []Packet // PUBLISH and PUBREL packets that arrived while another type was expected
}

// NewClient returns a Client that uses conn and closes it when the test ends.
func NewClient(t testing.TB, conn *Conn) *Client {
	t.Cleanup(func() { conn.Close() })
	return &Client{Conn: conn, t: t}
}

// Open opens a TCP connection and sends nothing.
func Open(t testing.TB, addr string, v Version) *Client {
	t.Helper()
	conn, err := Dial(addr, v)
	if err != nil {
		t.Fatal(err)
	}

	return NewClient(t, conn)
}

// Connect opens a TCP connection and calls [Client.Connect].
func Connect(t testing.TB, addr string, v Version, connect Packet) *Client {
	t.Helper()
	c := Open(t, addr, v)
	c.Connect(connect)
	return c
}

// Connect sends connect as a CONNECT packet and requires that the server accepts it.
func (c *Client) Connect(connect Packet) {
	c.t.Helper()
	var err error
	if c.Connack, err = c.Conn.Handshake(connect); err != nil {
		c.t.Fatalf("connect: %v", err)
	}
}

// NextID returns the next packet identifier, counting from 1.
func (c *Client) NextID() uint16 {
	c.lastID = c.lastID%65535 + 1
	return c.lastID
}

// Send sends the packets in one write.
func (c *Client) Send(packets ...Packet) {
	c.t.Helper()
	if err := c.Conn.Send(packets...); err != nil {
		c.t.Fatalf("send: %v", err)
	}
}

// Next returns the next packet of any type.
func (c *Client) Next() Packet {
	c.t.Helper()
	if len(c.early) > 0 {
		p := c.early[0]
		c.early = c.early[1:]
		return p
	}

	p, err := c.Conn.Next()
	if err != nil {
		c.t.Fatalf("waiting for a packet: %v", err)
	}

	return p
}

// Expect returns the next packet of the given type. PUBLISH and PUBREL packets that precede it are
// kept for later calls. Any other packet fails the test.
func (c *Client) Expect(want Type) Packet {
	c.t.Helper()
	if i := slices.IndexFunc(c.early, func(p Packet) bool { return p.Type == want }); i >= 0 {
		p := c.early[i]
		c.early = slices.Delete(c.early, i, i+1)
		return p
	}

	for {
		p, err := c.Conn.Next()
		switch {
		case err != nil:
			c.t.Fatalf("waiting for %v: %v", want, err)
		case p.Type == want:
			return p
		case p.Type != PUBLISH && p.Type != PUBREL:
			c.t.Fatalf("got %v, want %v", p, want)
		}

		c.early = append(c.early, p)
	}
}

// ExpectAck is like Expect, and also requires the packet identifier and a successful reason code.
func (c *Client) ExpectAck(want Type, id uint16) Packet {
	c.t.Helper()
	p := c.Expect(want)
	if p.ID != id || p.Reason >= 0x80 {
		c.t.Fatalf("got %v, want a successful %v with id %d", p, want, id)
	}

	return p
}

// Pending returns the number of packets that Expect has kept for later calls.
func (c *Client) Pending() int { return len(c.early) }

// ExpectClosed waits until the server closes the connection, and returns the packets that were
// still unread.
func (c *Client) ExpectClosed() []Packet {
	c.t.Helper()
	packets := c.early
	c.early = nil
	for {
		p, err := c.Conn.Next()
		if errors.Is(err, ErrInvalid) || errors.Is(err, os.ErrDeadlineExceeded) {
			c.t.Fatalf("waiting for the server to close the connection, after %v: %v", packets, err)
		}

		if err != nil {
			return packets
		}

		packets = append(packets, p)
	}
}

// Subscribe subscribes to one filter and returns the granted QoS. options is a QoS, optionally
// combined with subscription options such as [NoLocal].
func (c *Client) Subscribe(filter string, options byte, properties ...Property) byte {
	c.t.Helper()
	id := c.NextID()
	c.Send(Packet{Type: SUBSCRIBE, ID: id, Filters: []Filter{{filter, options}}, Properties: properties})
	p := c.ExpectAck(SUBACK, id)
	if len(p.Reasons) != 1 || p.Reasons[0] > 2 {
		c.t.Fatalf("subscribe to %.80q: got %v", filter, p)
	}

	return p.Reasons[0]
}

// Unsubscribe removes the filters and returns the UNSUBACK.
func (c *Client) Unsubscribe(filters ...string) Packet {
	c.t.Helper()
	p := Packet{Type: UNSUBSCRIBE, ID: c.NextID()}
	for _, f := range filters {
		p.Filters = append(p.Filters, Filter{Topic: f})
	}

	c.Send(p)

	return c.ExpectAck(UNSUBACK, p.ID)
}

// Publish sends p as a PUBLISH packet and completes the exchange that its QoS requires. An ID of 0
// is replaced by NextID.
func (c *Client) Publish(p Packet) {
	c.t.Helper()
	p.Type = PUBLISH
	if p.ID == 0 && p.QoS > 0 {
		p.ID = c.NextID()
	}

	c.Send(p)

	switch p.QoS {
	case 1:
		c.ExpectAck(PUBACK, p.ID)
	case 2:
		c.ExpectAck(PUBREC, p.ID)
		c.Send(Packet{Type: PUBREL, ID: p.ID})
		c.ExpectAck(PUBCOMP, p.ID)
	}
}

// Receive returns the next PUBLISH packet after acknowledging it.
func (c *Client) Receive() Packet {
	c.t.Helper()
	p := c.Expect(PUBLISH)
	c.Acknowledge(p)
	return p
}

// Acknowledge completes the exchange that the QoS of a received PUBLISH packet requires.
func (c *Client) Acknowledge(p Packet) {
	c.t.Helper()

	switch p.QoS {
	case 1:
		c.Send(Packet{Type: PUBACK, ID: p.ID})
	case 2:
		c.Send(Packet{Type: PUBREC, ID: p.ID})
		c.ExpectAck(PUBREL, p.ID)
		c.Send(Packet{Type: PUBCOMP, ID: p.ID})
	}
}

// Ping sends PINGREQ and waits for PINGRESP.
func (c *Client) Ping() {
	c.t.Helper()
	c.Send(Packet{Type: PINGREQ})
	c.Expect(PINGRESP)
}

// Disconnect sends DISCONNECT and waits until the server closes the connection.
func (c *Client) Disconnect(properties ...Property) {
	c.t.Helper()
	c.Send(Packet{Type: DISCONNECT, Properties: properties})
	c.ExpectClosed()
}

// Close closes the connection without DISCONNECT.
func (c *Client) Close() { c.Conn.Close() }
