package auth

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

	"wayside/edge/listener"
)

// TLSConfig configures a listener created by NewTLS.
type Door struct {
	// KeyPair returns the certificate chain and private key as concatenated PEM. It is called for
	// every handshake, so a renewed certificate applies immediately and existing connections stay
	// open.
	Pair func() ([]byte, error)
	// ClientCAs returns the CAs for client certificates as PEM, also for every handshake. If it is
	// nil, no client certificate is requested.
	Roots func() ([]byte, error)
	// RequireClientCert rejects clients without a certificate. It needs ClientCAs.
	Must bool
	// HandshakeTimeout limits the duration of a handshake.
	Timeout time.Duration

	// Clock returns the time that log messages compare validity periods with.
	Clock func() time.Time
	// Log receives the reasons for failed handshakes.
	Complaints *listener.LogLimiter
}

// maxHandshakes limits concurrent handshakes, each of which needs about 40 KiB.
const handshakes = 32

// NewTLS wraps l in a listener for TLS 1.2 or later. Unlike with tls.NewListener, Accept returns a
// *tls.Conn whose handshake is complete. Failed handshakes are logged with an explanation.
func Secure(l net.Listener, d Door) net.Listener {
	h := &hall{Listener: l, door: d, came: make(chan came), lobby: listener.NewAdmission(handshakes, d.Complaints)}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.config = &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: h.current}
	h.wg.Go(h.greet)
	return h
}

// tlsListener runs handshakes concurrently and passes the completed connections to Accept.
type hall struct {
	net.Listener
	door   Door
	config *tls.Config
	came   chan came
	lobby  *listener.Admission
	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu          sync.Mutex
	pair, roots []byte // PEM from which cached was built
	made        *tls.Config
}

type came struct {
	conn net.Conn
	err  error
}

// Accept returns the next connection that has completed its handshake, or an error of the
// underlying listener.
func (h *hall) Accept() (net.Conn, error) {
	select {
	case c := <-h.came:
		return c.conn, c.err
	case <-h.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close closes the listener and aborts running handshakes.
func (h *hall) Close() error {
	h.cancel()
	err := h.Listener.Close()
	h.wg.Wait()
	return err
}

func (h *hall) greet() {
	for h.ctx.Err() == nil {
		conn, err := h.Listener.Accept()
		if err != nil {
			h.bring(came{err: err}) // the caller of Accept decides whether to retry
			continue
		}
		if leave := h.lobby.Enter(h.ctx, conn); leave != nil {
			h.wg.Go(func() {
				defer leave()
				h.shake(conn)
			})
		}
	}
}

func (h *hall) bring(c came) {
	select {
	case h.came <- c:
	case <-h.ctx.Done():
		if c.conn != nil {
			_ = c.conn.Close()
		}
	}
}

func (h *hall) shake(raw net.Conn) {
	ctx, cancel := context.WithTimeout(h.ctx, h.door.Timeout)
	defer cancel()
	conn := tls.Server(raw, h.config)
	err := conn.HandshakeContext(ctx)
	if err == nil {
		h.bring(came{conn: conn})
		return
	}
	if h.ctx.Err() == nil && !left(err) {
		h.door.Complaints.About(listener.HostOf(raw.RemoteAddr()), "TLS handshake failed", "peer", raw.RemoteAddr(), "listener", h.Addr(),
			"err", h.explain(err, conn.ConnectionState().ServerName))
	}
	_ = raw.Close()
}

// isDisconnect reports whether the client closed the connection without an alert, as port scanners
// and health checks do.
func left(err error) bool {
	var broken *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &broken) && broken.Op == "read"
}

// configForClient returns the configuration for the next handshake. It is rebuilt only when a file
// has changed, which preserves the session ticket keys.
func (h *hall) current(*tls.ClientHelloInfo) (*tls.Config, error) {
	pair, err := h.door.Pair()
	if err != nil {
		return nil, ownFault{err}
	}
	var roots []byte
	if h.door.Roots != nil {
		if roots, err = h.door.Roots(); err != nil {
			return nil, ownFault{err}
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.made != nil && bytes.Equal(pair, h.pair) && bytes.Equal(roots, h.roots) {
		return h.made, nil
	}
	own, err := tls.X509KeyPair(pair, pair)
	if err != nil {
		return nil, ownFault{err}
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{own}}
	if h.door.Roots != nil {
		c.ClientCAs = x509.NewCertPool()
		c.ClientCAs.AppendCertsFromPEM(roots)
		c.ClientAuth = tls.VerifyClientCertIfGiven
		if h.door.Must {
			c.ClientAuth = tls.RequireAndVerifyClientCert
		}
	}
	h.made, h.pair, h.roots = c, pair, roots
	return c, nil
}

// configError means that the listener's certificate or CA file is unusable.
type ownFault struct{ error }

// explain describes why a handshake failed. serverName is the client's SNI, or "".
func (h *hall) explain(err error, wanted string) string {
	var own ownFault
	var chain *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	var alert *net.OpError
	switch text := err.Error(); {
	case errors.As(err, &own):
		return "the broker has no usable certificate: " + own.Error()
	case errors.As(err, &chain):
		return Chain(chain, h.door.Clock(), "tls.client_ca_file")
	case errors.As(err, &record):
		return "the client does not use TLS, which this port requires"
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("the handshake timed out after %v", h.door.Timeout)
	case strings.Contains(text, "provide a certificate"):
		return "the client sent no certificate, but tls.client_ca_file requires one"
	case strings.Contains(text, "unsupported versions"):
		return "the client does not support TLS 1.2 or later"
	case errors.As(err, &alert) && alert.Op == "remote error":
		return fmt.Sprintf("the client rejected the broker (%v)%s", alert.Err, h.shown(wanted))
	default:
		return text
	}
}

// explainOwnCert returns a likely reason why a client rejected the listener's certificate, starting
// with ": ".
func (h *hall) shown(wanted string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.made == nil {
		return ""
	}
	c, now := h.made.Certificates[0].Leaf, h.door.Clock()
	what := "the broker's certificate for " + Holder(c)
	if text := Dates(what, c.NotBefore, c.NotAfter, now); text != "" {
		return ": " + text
	}
	if wanted != "" && c.VerifyHostname(wanted) != nil {
		return fmt.Sprintf(": %s does not cover %s, the name that the client uses", what, wanted)
	}
	return fmt.Sprintf(": %s is issued by %s and valid until %s, and the system time is %s; check that the client trusts this CA", what, c.Issuer, Minute(c.NotAfter), Minute(now))
}
