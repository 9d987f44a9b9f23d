package websocket

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
)

// coalescer lies between the WebSocket library and the socket. The library writes each message by itself, but one sync
// or read makes many messages due. While more is set, their frames are gathered and leave with the next write.
type coalescer struct {
	more atomic.Bool // another message follows the current one at once

	// The library serializes the calls of Write.
	socket  io.Writer
	buffers *sync.Pool          // of *[fragmentSize]byte
	buf     *[fragmentSize]byte // nil while nothing is gathered
	used    int
}

// controlFrame is set in the first byte of a ping, a pong and a close frame (RFC 6455, section 5.5).
const controlFrame = 0x08

// Write gathers p, or writes it after the gathered bytes. A control frame never waits: the socket may be closed next.
func (c *coalescer) Write(p []byte) (int, error) {
	mayWait := c.more.Load() && len(p) > 0 && p[0]&controlFrame == 0
	if c.used+len(p) > fragmentSize {
		if err := c.flush(); err != nil {
			return 0, err
		}
	}

	if c.buf == nil && (!mayWait || len(p) > fragmentSize) {
		return c.socket.Write(p)
	}

	if c.buf == nil {
		if c.buf, _ = c.buffers.Get().(*[fragmentSize]byte); c.buf == nil {
			c.buf = new([fragmentSize]byte)
		}
	}

	c.used += copy(c.buf[c.used:], p)
	if mayWait {
		return len(p), nil
	}

	return len(p), c.flush()
}

func (c *coalescer) flush() error {
	if c.buf == nil {
		return nil
	}

	_, err := c.socket.Write(c.buf[:c.used])
	c.buffers.Put(c.buf)
	c.buf = nil
	c.used = 0

	return err
}

// coalescingResponse is a response whose hijacked connection is written through a coalescer.
type coalescingResponse struct {
	http.ResponseWriter
	to *coalescer
}

// Hijack implements http.Hijacker.
func (r coalescingResponse) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	socket, buffered, err := http.NewResponseController(r.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}

	r.to.socket = socket
	buffered.Writer.Reset(r.to) // net/http has flushed it

	return socket, buffered, nil
}
