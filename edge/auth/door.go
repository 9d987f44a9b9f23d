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

// Door is what a TLS listener shows, and what it wants to see.
type Door struct {
	// Pair gives certificate, chain and key in PEM, one behind another. It is called for
	// each handshake.
	Pair func() ([]byte, error)
	// Roots gives the authorities of clients' certificates, called as often; nil if no
	// client is asked for one.
	Roots func() ([]byte, error)
	// Must keeps out who shows none.
	Must bool
	// Timeout is how long a client may take until both sides know each other.
	Timeout time.Duration

	Clock      func() time.Time
	Complaints *listener.LogLimiter
}

// handshakes is how many may go on at once; edge.Admission says whose. Each takes some
// 40 KiB.
const handshakes = 32

// Secure makes a listener that lets clients in by TLS 1.2 or later. What it accepts is a
// *tls.Conn whose handshake is done. Why one failed is logged.
func Secure(l net.Listener, d Door) net.Listener {
	h := &hall{Listener: l, door: d, came: make(chan came), lobby: listener.NewAdmission(handshakes, d.Complaints)}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.config = &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: h.current}
	h.wg.Go(h.greet)
	return h
}

// hall is where clients are between accept and handshake.
type hall struct {
	net.Listener
	door   Door
	config *tls.Config
	came   chan came
	lobby  *listener.Admission
	ctx    context.Context // ends with the listener
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu          sync.Mutex
	pair, roots []byte      // what made is made of
	made        *tls.Config // with the last certificates
}

type came struct {
	conn net.Conn
	err  error
}

// Accept returns a client that has come in, or what the plain listener says.
func (h *hall) Accept() (net.Conn, error) {
	select {
	case c := <-h.came:
		return c.conn, c.err
	case <-h.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close ends the handshakes under way too.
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
			h.bring(came{err: err}) // whoever accepts knows how to go on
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
			_ = c.conn.Close() // nobody is told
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
		h.door.Complaints.About(listener.HostOf(raw.RemoteAddr()), "client not let in by TLS", "peer", raw.RemoteAddr(), "listener", h.Addr(),
			"why", h.explain(err, conn.ConnectionState().ServerName))
	}
	_ = raw.Close() // it may be closed already
}

// left reports whether a client has gone without a word, as those do that only look
// whether somebody listens.
func left(err error) bool {
	var broken *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &broken) && broken.Op == "read"
}

// current is what holds for the next client. Made anew only when a file has changed, it
// also keeps the keys by which clients resume sessions.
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

// ownFault is a file of ours that cannot be used.
type ownFault struct{ error }

// explain says in plain words why a handshake has failed. wanted is the host that the
// client asked for, "" if it named none.
func (h *hall) explain(err error, wanted string) string {
	var own ownFault
	var chain *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	var alert *net.OpError
	switch text := err.Error(); {
	case errors.As(err, &own):
		return "the broker has no certificate to show: " + own.Error()
	case errors.As(err, &chain):
		return Chain(chain, h.door.Clock(), "tls.client_ca_file")
	case errors.As(err, &record):
		return "it does not speak TLS, which this port wants"
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("its TLS handshake took longer than %v", h.door.Timeout)
	case strings.Contains(text, "provide a certificate"):
		return "it shows no certificate, which tls.client_ca_file wants"
	case strings.Contains(text, "unsupported versions"):
		return "it has no TLS of 1.2 or later, and what is older is not safe"
	case errors.As(err, &alert) && alert.Op == "remote error":
		return fmt.Sprintf("it does not accept the broker (%v)%s", alert.Err, h.shown(wanted))
	default:
		return text
	}
}

// shown is what there is to say of the broker's own certificate.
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
		return fmt.Sprintf(": %s does not name %s, by which the client calls it", what, wanted)
	}
	return fmt.Sprintf(": %s is from %s and valid until %s, and here it is %s; does the client trust that authority?", what, c.Issuer, Minute(c.NotAfter), Minute(now))
}
