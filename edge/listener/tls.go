package listener

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"wayside/edge/clients"
)

// TLSConfig configures a listener created by NewTLS.
type TLSConfig struct {
	// KeyPair returns the certificate chain and private key as concatenated PEM. It is called for
	// every handshake, so a renewed certificate applies immediately and existing connections stay
	// open.
	KeyPair func() ([]byte, error)
	// ClientCAs returns the CAs for client certificates as PEM, also for every handshake. If it is
	// nil, no client certificate is requested.
	ClientCAs func() ([]byte, error)
	// RequireClientCert rejects clients without a certificate. It needs ClientCAs.
	RequireClientCert bool
	// HandshakeTimeout limits the duration of a handshake.
	HandshakeTimeout time.Duration

	// Clock returns the time that log messages compare validity periods with.
	Clock func() time.Time
	// Log receives the reasons for failed handshakes.
	Log *LogLimiter
	// Clients records them too. It may be the zero value.
	Clients clients.FrontEnd
}

// maxHandshakes limits concurrent handshakes, each of which needs about 40 KiB.
const maxHandshakes = 32

// NewTLS wraps inner in a listener for TLS 1.2 or later. Unlike with tls.NewListener, Accept returns
// a *tls.Conn whose handshake is complete. Failed handshakes are logged with an explanation.
//
// The listener limits concurrent handshakes, unless inner returns [Evictable] connections. Those are
// limited by the Admission of inner, and a second one would evict what the first means to keep.
func NewTLS(inner net.Listener, cfg TLSConfig) net.Listener {
	l := &tlsListener{Listener: inner, cfg: cfg, results: make(chan acceptResult), admission: NewAdmission(maxHandshakes, cfg.Log)}
	l.admission.Clients = cfg.Clients
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.base = &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: l.configForClient}
	l.wg.Go(l.acceptLoop)
	return l
}

// tlsListener runs handshakes concurrently and passes the completed connections to Accept.
type tlsListener struct {
	net.Listener
	cfg       TLSConfig
	base      *tls.Config
	results   chan acceptResult
	admission *Admission
	ctx       context.Context // canceled by Close
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	mu          sync.Mutex
	pair, roots []byte // PEM from which cached was built
	cached      *tls.Config
}

type acceptResult struct {
	conn net.Conn
	err  error
}

// Accept returns the next connection that has completed its handshake, or an error of the
// underlying listener.
func (l *tlsListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.results:
		return c.conn, c.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close closes the listener and aborts running handshakes.
func (l *tlsListener) Close() error {
	l.cancel()
	err := l.Listener.Close()
	l.wg.Wait()
	return err
}

func (l *tlsListener) acceptLoop() {
	for l.ctx.Err() == nil {
		conn, err := l.Listener.Accept()
		if err != nil {
			l.deliver(acceptResult{err: err}) // the caller of Accept decides whether to retry
			continue
		}
		if _, admitted := conn.(Evictable); admitted {
			l.wg.Go(func() { l.handshake(conn) })
		} else if leave := l.admission.Enter(l.ctx, conn); leave != nil {
			l.wg.Go(func() {
				defer leave()
				l.handshake(conn)
			})
		}
	}
}

func (l *tlsListener) deliver(result acceptResult) {
	select {
	case l.results <- result:
	case <-l.ctx.Done():
		if result.conn != nil {
			_ = result.conn.Close()
		}
	}
}

func (l *tlsListener) handshake(raw net.Conn) {
	ctx, cancel := context.WithTimeout(l.ctx, l.cfg.HandshakeTimeout)
	defer cancel()
	conn := tls.Server(raw, l.base)
	err := conn.HandshakeContext(ctx)
	if err == nil {
		l.deliver(acceptResult{conn: conn})
		return
	}
	if l.ctx.Err() == nil && !isDisconnect(err) {
		peer, cause := raw.RemoteAddr().String(), l.explain(err, conn.ConnectionState().ServerName)
		l.cfg.Log.Warn(HostOf(raw.RemoteAddr()), "TLS handshake failed", "peer", peer, "listener", l.Addr().String(), "err", cause)
		l.cfg.Clients.Refuse(clients.Peer{Address: peer}, clients.ReasonTLS, "", cause)
	}
	_ = raw.Close()
}

// isDisconnect reports whether the client closed the connection without an alert, as port scanners
// and health checks do.
func isDisconnect(err error) bool {
	var opErr *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &opErr) && opErr.Op == "read"
}

// configForClient returns the configuration for the next handshake. It is rebuilt only when a file
// has changed, which preserves the session ticket keys.
func (l *tlsListener) configForClient(*tls.ClientHelloInfo) (*tls.Config, error) {
	pair, err := l.cfg.KeyPair()
	if err != nil {
		return nil, configError{err}
	}
	var roots []byte
	if l.cfg.ClientCAs != nil {
		if roots, err = l.cfg.ClientCAs(); err != nil {
			return nil, configError{err}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cached != nil && bytes.Equal(pair, l.pair) && bytes.Equal(roots, l.roots) {
		return l.cached, nil
	}
	cert, err := tls.X509KeyPair(pair, pair)
	if err != nil {
		return nil, configError{err}
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{cert}}
	if l.cfg.ClientCAs != nil {
		c.ClientCAs = x509.NewCertPool()
		c.ClientCAs.AppendCertsFromPEM(roots)
		c.ClientAuth = tls.VerifyClientCertIfGiven
		if l.cfg.RequireClientCert {
			c.ClientAuth = tls.RequireAndVerifyClientCert
		}
	}
	l.cached, l.pair, l.roots = c, pair, roots
	return c, nil
}

// configError means that the listener's certificate or CA file is unusable.
type configError struct{ error }

// explain describes why a handshake failed. serverName is the client's SNI, or "".
func (l *tlsListener) explain(err error, serverName string) string {
	var badConfig configError
	var chain *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	var alert *net.OpError
	switch text := err.Error(); {
	case errors.As(err, &badConfig):
		return "the broker has no usable certificate: " + badConfig.Error()
	case errors.As(err, &chain):
		return ExplainVerifyError(chain, l.cfg.Clock(), "tls.client_ca_file")
	case errors.As(err, &record):
		return "the client does not use TLS, which this port requires"
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("the handshake timed out after %v", l.cfg.HandshakeTimeout)
	case strings.Contains(text, "provide a certificate"):
		return "the client sent no certificate, but tls.client_ca_file requires one"
	case strings.Contains(text, "unsupported versions"):
		return "the client does not support TLS 1.2 or later"
	case errors.As(err, &alert) && alert.Op == "remote error":
		return fmt.Sprintf("the client rejected the broker (%v)%s", alert.Err, l.explainOwnCert(serverName))
	default:
		return text
	}
}

// explainOwnCert returns a likely reason why a client rejected the listener's certificate, starting
// with ": ".
func (l *tlsListener) explainOwnCert(serverName string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cached == nil {
		return ""
	}
	c, now := l.cached.Certificates[0].Leaf, l.cfg.Clock()
	what := "the broker's certificate for " + CertificateName(c)
	if text := ExplainValidity(what, c.NotBefore, c.NotAfter, now); text != "" {
		return ": " + text
	}
	if serverName != "" && c.VerifyHostname(serverName) != nil {
		return fmt.Sprintf(": %s does not cover %s, the name that the client uses", what, serverName)
	}
	return fmt.Sprintf(": %s is issued by %s and valid until %s, and the system time is %s; check that the client trusts this CA", what, c.Issuer, FormatTime(c.NotAfter), FormatTime(now))
}
