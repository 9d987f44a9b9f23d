package wiretest

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"wayside/wire"
)

const (
	dialTimeout = 10 * time.Second
	// writesPerSecond is the granularity of rate limiting.
	writesPerSecond = 50
	// rawRead is the read size in raw mode.
	rawRead = 32 << 10
)

// link is one proxied connection. Each direction has a goroutine, and the link exists until both
// have ended.
type link struct {
	proxy  *Proxy
	client net.Conn
	ctx    context.Context // canceled when the link ends
	cancel context.CancelFunc

	writing [2]sync.Mutex // by direction; keeps an injected SEND_ERROR from splitting a frame

	mu       sync.Mutex // guards the following fields
	server   net.Conn   // nil until connected
	severed  bool       // the server side was closed without notifying the client
	dropping [2]bool    // by direction: data was lost, so everything after it is dropped too
	ended    bool
}

func newLink(p *Proxy, client net.Conn) *link {
	l := &link{proxy: p, client: client}
	l.ctx, l.cancel = context.WithCancel(p.ctx)
	return l
}

func (l *link) run() {
	defer l.proxy.remove(l)
	defer l.close()

	mode := l.waitWhile(func(m Mode) bool { return m == Stall })
	if mode == Blackhole || mode == HalfOpen {
		l.sever() // never connects to the server
	}

	server, err := l.dial()
	if l.ctx.Err() != nil {
		return
	}

	if err != nil {
		l.proxy.countUnreachable()
		return
	}

	var both sync.WaitGroup
	both.Go(func() { l.pump(Up, l.client, server) })
	if server != nil {
		both.Go(func() { l.pump(Down, server, l.client) })
	}

	both.Wait()
}

// dial connects to the server. It returns nil if the link is severed.
func (l *link) dial() (net.Conn, error) {
	if severed, _ := l.state(Up); severed {
		return nil, nil
	}

	d := net.Dialer{Timeout: dialTimeout}
	conn, err := d.DialContext(l.ctx, "tcp", l.proxy.options.Target)
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if l.ended {
		conn.Close()
		return nil, net.ErrClosed
	}

	if l.severed {
		conn.Close()
		return nil, nil
	}

	l.server = conn

	return conn, nil
}

// pump forwards one direction until it ends, and then propagates the close.
func (l *link) pump(d Direction, from, to net.Conn) {
	next := l.source(from)
	for {
		frame, err := next()
		if len(frame) > 0 && !l.forward(d, frame, to) {
			l.close()
			return
		}

		if err != nil {
			l.propagateClose(d, err, to)
			return
		}
	}
}

// source returns a function that reads the next frame or, in raw mode, the available bytes. Its
// result is valid until the next call.
func (l *link) source(from net.Conn) func() ([]byte, error) {
	if l.proxy.options.Raw {
		buf := make([]byte, rawRead)

		return func() ([]byte, error) {
			n, err := from.Read(buf)
			return buf[:n], err
		}
	}

	var buf []byte
	r := wire.NewReader(from, peerLimit)

	return func() ([]byte, error) {
		h, err := r.Next()
		if err != nil {
			return nil, err
		}

		buf, err = readFrame(r, h, buf)
		if err != nil {
			return nil, err
		}

		return buf, nil
	}
}

// forward forwards or drops a frame. It returns false if the link has failed.
func (l *link) forward(d Direction, frame []byte, to net.Conn) bool {
	mode := l.waitWhile(func(m Mode) bool { return m == Stall })
	severed, dropping := l.state(d)
	cut := mode.drops(d) || severed || dropping
	discarded := cut || l.proxy.filtered(d, frame)
	if discarded || (d == Up && l.refuses(frame)) {
		l.proxy.countFrame(d, len(frame), true)
		if o := &l.proxy.options; cut && (o.Raw || o.DropRest) {
			l.dropRest(d)
		}

		return true
	}

	l.writing[d].Lock()
	err := l.write(to, frame)
	l.writing[d].Unlock()
	if err != nil {
		// A write error is hidden if the link was just severed, or if the reverse direction is
		// dropped and could not report it.
		severed, reverseDropped := l.state(1 - d)
		return severed || reverseDropped
	}

	l.proxy.countFrame(d, len(frame), false)
	if watch := l.proxy.options.OnFrame; watch != nil && !l.proxy.options.Raw {
		watch(d, frame)
	}

	return true
}

// propagateClose passes the end of one direction on, once the mode allows it. EOF half-closes the
// other connection; any other error resets both.
func (l *link) propagateClose(d Direction, err error, to net.Conn) {
	severed, dropping := l.state(d)
	if !severed && !dropping {
		l.waitWhile(func(m Mode) bool { return m == Stall || m.drops(d) })
		severed, dropping = l.state(d)
	}

	switch {
	case severed && d == Up:
		l.close()
	case severed || dropping:
	case !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF):
		l.reset()
	default:
		if half, ok := to.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
			l.close()
		}
	}
}

// waitWhile waits while blocks is true for the proxy's mode, and returns the mode.
func (l *link) waitWhile(blocks func(Mode) bool) Mode {
	for {
		mode, changed := l.proxy.state()
		if !blocks(mode) {
			return mode
		}

		select {
		case <-changed:
		case <-l.ctx.Done():
			return mode
		}
	}
}

// write writes b at the proxy's rate, which may change during the call.
func (l *link) write(to net.Conn, b []byte) error {
	for len(b) > 0 {
		l.proxy.mu.Lock()
		rate := l.proxy.rate
		l.proxy.mu.Unlock()
		n := len(b)
		if rate > 0 {
			n = min(n, max(rate/writesPerSecond, 1))
		}

		if _, err := to.Write(b[:n]); err != nil {
			return err
		}

		b = b[n:]
		if rate > 0 {
			select {
			case <-time.After(time.Duration(n) * time.Second / time.Duration(rate)):
			case <-l.ctx.Done():
				return net.ErrClosed
			}
		}
	}

	return nil
}

// applyMode applies a mode change to an existing link. The caller holds proxy.mu.
func (l *link) applyMode(m Mode) {
	switch m {
	case Reset:
		l.reset()
	case HalfOpen:
		l.sever()
	}
}

// sever closes the server side and drops the client's data from now on.
func (l *link) sever() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.severed = true
	if l.server != nil {
		l.server.Close()
	}
}

// dropRest drops all further data in one direction and keeps the connections open.
func (l *link) dropRest(d Direction) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.dropping[d] = true
}

func (l *link) state(d Direction) (severed, dropping bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.severed, l.dropping[d]
}

func (l *link) close() { l.end(net.Conn.Close) }

func (l *link) reset() { l.end(reset) }

func (l *link) end(how func(net.Conn) error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.cancel()
	if l.ended {
		return
	}

	l.ended = true
	how(l.client)
	if l.server != nil && !l.severed {
		how(l.server)
	}
}
