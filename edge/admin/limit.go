package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"wayside/edge/clients"
	"wayside/edge/listener"
)

// newLimitListener returns a listener that has at most n open connections. HTTP authenticates each
// request and never a connection, so every connection stays subject to eviction. At the limit, the
// oldest one without a complete request is evicted first.
func newLimitListener(l net.Listener, n int, logLimiter *listener.LogLimiter) *limitListener {
	ctx, cancel := context.WithCancel(context.Background())
	return &limitListener{
		Listener: l, admission: listener.NewAdmission(n, logLimiter), ctx: ctx, cancel: cancel,
		unreleased: make(chan struct{}, unreleasedFactor*max(n, 1)),
	}
}

// unreleasedFactor bounds the connections that net/http still holds, as a multiple of the limit. It
// can keep an evicted connection's goroutine and buffers for half a second.
const unreleasedFactor = 3

type limitListener struct {
	net.Listener
	admission *listener.Admission
	ctx       context.Context // canceled by Close, which unblocks Accept
	cancel    context.CancelFunc
	plain     bool // it does not use TLS

	unreleased chan struct{} // semaphore of accepted connections that the server has not closed
}

// Accept blocks until a connection is admitted.
func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case l.unreleased <- struct{}{}:
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			<-l.unreleased
			return nil, err
		}
		conn := &httpConn{Conn: c}
		if l.plain {
			conn.sniff.Store(&l.admission.Clients)
		}
		conn.closed, conn.markClosed = context.WithCancel(context.Background())
		if release := l.admission.Enter(l.ctx, conn); release != nil {
			return &limitConn{httpConn: conn, admission: l.admission, slots: l.unreleased, release: func() {
				release()
				<-l.unreleased
			}}, nil
		}
	}
}

// Close closes the listener and unblocks Accept.
func (l *limitListener) Close() error {
	defer l.cancel()
	return l.Listener.Close()
}

// limitConn releases its slot when it is closed.
type limitConn struct {
	*httpConn
	admission *listener.Admission
	slots     chan struct{} // limitListener.unreleased
	data      atomic.Bool   // counted by dataConns instead of the listener

	mu      sync.Mutex
	release func() // nil after Close
}

// promote frees the connection's slot in its listener, and arranges for Close to call release.
func (c *limitConn) promote(release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.data.Store(true)
	if c.release == nil {
		release()
		return
	}
	c.release()
	c.release = release
}

// Close may be called more than once, and concurrently.
func (c *limitConn) Close() error {
	err := c.httpConn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.release != nil {
		c.release()
		c.release = nil
	}
	return err
}

// httpConn is a connection that knows whether its current request has arrived in full.
type httpConn struct {
	net.Conn
	busy       atomic.Bool
	closed     context.Context // done after Close
	markClosed context.CancelFunc
	sniff      atomic.Pointer[clients.FrontEnd] // nil after the first byte, and with TLS
}

// Read records a client whose first byte cannot begin an HTTP request. net/http does not report those.
func (c *httpConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && c.sniff.Load() != nil {
		if frontEnd := c.sniff.Swap(nil); frontEnd != nil && (p[0] < 'A' || p[0] > 'z') {
			frontEnd.Refuse(clients.Peer{Address: c.RemoteAddr().String()}, clients.ReasonProtocol, "",
				"the client does not use plain HTTP, which "+c.LocalAddr().String()+" serves; check its port and its TLS setting")
		}
	}
	return n, err
}

// Busy implements listener.Evictable.
func (c *httpConn) Busy() bool { return c.busy.Load() }

// Close closes the connection and cancels its request.
func (c *httpConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

// connKey is the context key of a request's *limitConn.
type connKey struct{}

// connContext implements http.Server.ConnContext. The context ends when the connection is evicted:
// net/http does not notice that before the body is read, and waiting handlers would accumulate.
func connContext(ctx context.Context, conn net.Conn) context.Context {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	c, ok := conn.(*limitConn)
	if !ok {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(c.closed, cancel)
	return context.WithValue(ctx, connKey{}, c)
}

// trustHost protects the other connections from the host of the authorized request r against eviction.
func trustHost(r *http.Request) {
	if c, ok := r.Context().Value(connKey{}).(*limitConn); ok {
		c.admission.Trust(listener.HostOf(c.RemoteAddr()))
	}
}

// trackRequest marks the connection of r as busy from the end of r's body until done is called.
// If the connection was evicted, done aborts the handler, so that net/http releases it at once.
func trackRequest(r *http.Request) (done func()) {
	c, ok := r.Context().Value(connKey{}).(*limitConn)
	if !ok {
		return func() {}
	}
	if r.ContentLength == 0 {
		c.busy.Store(true)
	} else {
		r.Body = trackedBody{r.Body, c.httpConn}
	}
	return func() {
		c.busy.Store(false)
		if c.closed.Err() != nil {
			panic(http.ErrAbortHandler)
		}
	}
}

// trackedBody marks a connection as busy at the end of a request body.
type trackedBody struct {
	io.ReadCloser
	conn *httpConn
}

func (b trackedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		b.conn.busy.Store(true)
	}
	return n, err
}

// browserConnections is the number of connections that a browser keeps open to one host.
const browserConnections = 6

// isCrowded reports whether more than half of the slots in the listener of r are in use.
func isCrowded(r *http.Request) bool {
	c, ok := r.Context().Value(connKey{}).(*limitConn)
	return ok && len(c.slots) > max(cap(c.slots)/unreleasedFactor/2, browserConnections)
}
