package websocket

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"wayside/edge/clients"
	"wayside/edge/listener"
)

// Options configures a listener. The zero value is valid.
type Options struct {
	// Origins lists the origins of web pages that may connect, such as "https://example.com:8443", in
	// addition to pages on the listener's own host. "*" allows every page.
	Origins []string
	// KnownHost reports whether a DNS name, in lower case, is one of this broker's. Without TLS, a
	// page counts as being on the listener's own host only under such a name, an IP address or
	// localhost. It may be nil.
	KnownHost func(host string) bool
	// HandshakeTimeout limits the duration of an opening handshake. The default is 10 seconds.
	HandshakeTimeout time.Duration
	// Log receives the reasons for failed handshakes and for protocol violations. It may be nil.
	Log *listener.LogLimiter
	// Clients records them too.
	Clients clients.FrontEnd
}

const (
	defaultHandshakeTimeout = 10 * time.Second
	// maxHandshakes limits the connections that Accept has not returned yet.
	maxHandshakes = 32
)

// NewListener wraps inner, which may be a listener from [listener.NewTLS]. Accept returns a [*Conn]
// whose opening handshake is complete, or an error of inner. Close closes inner, aborts the running
// handshakes and waits for them. It does not close the connections that Accept has returned.
func NewListener(inner net.Listener, o Options) net.Listener {
	if o.HandshakeTimeout <= 0 {
		o.HandshakeTimeout = defaultHandshakeTimeout
	}
	if o.Log == nil {
		o.Log = &listener.LogLimiter{Log: slog.New(slog.DiscardHandler)}
	}
	l := &upgradeListener{
		Listener:  inner,
		opts:      o,
		results:   make(chan acceptResult),
		admission: listener.NewAdmission(maxHandshakes, o.Log),
	}
	l.admission.Clients = o.Clients
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(l.acceptLoop)
	return l
}

// upgradeListener runs handshakes concurrently and passes the completed connections to Accept.
type upgradeListener struct {
	net.Listener
	opts      Options
	results   chan acceptResult
	admission *listener.Admission
	ctx       context.Context // canceled by Close
	cancel    context.CancelFunc
	wg        sync.WaitGroup
}

type acceptResult struct {
	conn net.Conn
	err  error
}

func (l *upgradeListener) Accept() (net.Conn, error) {
	select {
	case r := <-l.results:
		return r.conn, r.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l *upgradeListener) Close() error {
	l.cancel()
	err := l.Listener.Close()
	l.wg.Wait()
	return err
}

func (l *upgradeListener) acceptLoop() {
	for l.ctx.Err() == nil {
		conn, err := l.Listener.Accept()
		if err != nil {
			l.deliver(acceptResult{err: err}) // the caller of Accept decides whether to retry
			continue
		}
		t := transport{conn}
		if leave := l.admission.Enter(l.ctx, t); leave != nil {
			l.wg.Go(func() {
				defer leave()
				l.handshake(t)
			})
		}
	}
}

func (l *upgradeListener) deliver(r acceptResult) {
	select {
	case l.results <- r:
	case <-l.ctx.Done():
		if r.conn != nil {
			_ = r.conn.Close()
		}
	}
}

func (l *upgradeListener) handshake(t transport) {
	stop := context.AfterFunc(l.ctx, func() { _ = t.Close() })
	conn, err := upgrade(t, &l.opts)
	stop()
	if err == nil {
		l.deliver(acceptResult{conn: conn})
		return
	}
	// Port scanners and health checks close without a request.
	if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
		l.opts.Log.Warn(listener.HostOf(t.RemoteAddr()), "WebSocket handshake failed",
			"peer", t.RemoteAddr().String(), "listener", l.Addr().String(), "err", err)
		l.opts.Clients.Refuse(clients.Peer{Address: t.RemoteAddr().String()}, clients.ReasonProtocol, "", "WebSocket handshake failed: "+err.Error())
	}
	_ = t.Close()
}
