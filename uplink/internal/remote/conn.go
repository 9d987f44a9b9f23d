package remote

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	protocolVersion = 20
	// maxCommandSize bounds a command from the cloud, in bytes. Only a schema or a list of topics
	// may be larger, up to maxSchemaResponseSize.
	maxCommandSize        = 64 << 10
	maxSchemaResponseSize = 1 << 20
)

// Conn is an authenticated connection to one cloud broker that uses package wire instead of the
// official client. It sends and answers keepalives and answers authentication challenges. One
// goroutine at a time may read (Next, Request, Reader); any may send.
type Conn struct {
	pool   *Pool
	conn   net.Conn
	Reader *wire.Reader
	host   int // index in Pool.hosts; set by handshake

	deadline       time.Time // the deadline of the current request, or zero
	lastRequestID  uint64
	MaxMessageSize int  // announced by the broker, in bytes; 0 if it did not
	isWayside      bool // the broker is a Wayside, and has its extensions

	writeMu sync.Mutex

	cancel    context.CancelFunc
	keepalive sync.WaitGroup
}

// dialBroker connects to address (host:port) and authenticates. If proxyTo is not empty,
// address is a Pulsar proxy and proxyTo is the broker behind it. The connection is closed
// when ctx is canceled; the caller must call close in any case.
func (p *Pool) dialBroker(ctx context.Context, address, proxyTo string) (*Conn, error) {
	connect := &pulsarpb.CommandConnect{
		ClientVersion: proto.String("wayside"), ProtocolVersion: proto.Int32(protocolVersion), AuthMethodName: proto.String(p.auth.Name()),
		FeatureFlags: &pulsarpb.FeatureFlags{SupportsAuthRefresh: proto.Bool(true)},
	}
	if proxyTo != "" {
		connect.ProxyToBrokerUrl = &proxyTo
	}
	var err error
	if connect.AuthData, err = p.auth.GetData(); err != nil {
		return nil, err
	}
	conn, err := p.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	c := &Conn{pool: p, conn: conn}
	c.Reader = wire.NewReader(c, maxCommandSize)
	ctx, c.cancel = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { conn.Close() })
	reply, err := c.Request(connect, pulsarpb.BaseCommand_CONNECTED)
	if err != nil {
		c.close()
		return nil, err
	}
	c.MaxMessageSize = int(reply.GetConnected().GetMaxMessageSize())
	c.isWayside = strings.HasPrefix(reply.GetConnected().GetServerVersion(), "Wayside")
	c.Reader.SetLimit(math.MaxInt32) // Next bounds commands, and its caller bounds entries
	c.keepalive.Go(func() { c.ping(ctx) })
	return c, nil
}

// connect opens a connection to address (host:port), through the HTTP proxy if there is one, and
// completes the TLS handshake if the service URL asks for it. ctx applies only until it returns.
func (p *Pool) connect(ctx context.Context, address string) (net.Conn, error) {
	roots, err := p.auth.roots()
	if err != nil {
		return nil, err
	}
	tlsConfig, err := p.auth.tlsConfig(roots)
	if err != nil {
		return nil, err
	}
	dialer := &net.Dialer{Timeout: p.cfg.ConnectTimeout, Control: p.meter.Track}
	switch {
	case p.cfg.Auth.Proxy != nil:
		return p.connectThroughProxy(ctx, dialer, address, tlsConfig)
	case tlsConfig != nil:
		return (&tls.Dialer{NetDialer: dialer, Config: tlsConfig}).DialContext(ctx, "tcp", address)
	}
	return dialer.DialContext(ctx, "tcp", address)
}

// connectThroughProxy allows the tunnel and the TLS handshake Config.ConnectTimeout each. It
// modifies tlsConfig, which may be nil.
func (p *Pool) connectThroughProxy(ctx context.Context, dialer *net.Dialer, address string, tlsConfig *tls.Config) (net.Conn, error) {
	tunnelCtx, cancel := context.WithTimeout(ctx, p.cfg.ConnectTimeout)
	defer cancel()
	conn, err := p.cfg.Auth.Proxy.dial(tunnelCtx, dialer, address)
	if refusal, ok := errors.AsType[*ProxyError](err); ok {
		return nil, &connectError{refusal.Error(), refusal.refused()}
	}
	if err != nil || tlsConfig == nil {
		return conn, err
	}
	if tlsConfig.ServerName == "" {
		tlsConfig.ServerName, _, _ = net.SplitHostPort(address) // Hosts has validated it
	}
	ctx, cancel = context.WithTimeout(ctx, p.cfg.ConnectTimeout)
	defer cancel()
	secure := tls.Client(conn, tlsConfig)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}

// close closes the connection, which unblocks its reader. It may be called more than once.
func (c *Conn) close() {
	c.cancel()
	_ = c.conn.Close() // it may be closed already
	c.keepalive.Wait()
}

// ping sends keepalives. They also keep the broker from closing the connection while the
// reader is blocked by backpressure and does not see the broker's own PINGs.
func (c *Conn) ping(ctx context.Context) {
	t := time.NewTicker(c.pool.cfg.KeepAlive)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			if c.write([]byte(wire.PingFrame)) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// Read implements io.Reader for c.Reader. It fails at the deadline of the current request, or
// otherwise after two keepalive intervals without data.
func (c *Conn) Read(p []byte) (int, error) {
	deadline := c.deadline
	if deadline.IsZero() {
		deadline = time.Now().Add(2 * c.pool.cfg.KeepAlive)
	}
	if err := c.conn.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	return c.conn.Read(p)
}

// Send writes one command. It blocks for at most Config.OperationTimeout.
func (c *Conn) Send(cmd proto.Message) error {
	frame, err := wire.AppendCommand(nil, wire.Wrap(cmd))
	if err != nil {
		return err
	}
	return c.write(frame)
}

func (c *Conn) write(frame []byte) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	err := c.conn.SetWriteDeadline(time.Now().Add(c.pool.cfg.OperationTimeout))
	if err == nil {
		_, err = c.conn.Write(frame)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		_ = c.conn.Close() // a part of the frame may have been written
	}
	return err
}

// RequestID returns a new request ID. It must not be called concurrently.
func (c *Conn) RequestID() *uint64 {
	c.lastRequestID++
	return proto.Uint64(c.lastRequestID)
}

// Next returns the next command that the connection does not handle itself. An ERROR is returned as
// a *BrokerError. After a MESSAGE the caller may read the entry from c.Reader; the next call skips
// any unread part.
func (c *Conn) Next() (*pulsarpb.BaseCommand, error) {
	for {
		h, err := c.Reader.Next()
		if err != nil {
			return nil, err
		}
		if _, known := pulsarpb.BaseCommand_Type_name[int32(h.Type)]; !known && h.Type != 0 {
			continue // a command of a later protocol version
		}
		cmd, err := readCommand(c.Reader, h)
		if err != nil {
			return nil, err
		}
		switch cmd.GetType() {
		case pulsarpb.BaseCommand_PONG, pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE, pulsarpb.BaseCommand_REACHED_END_OF_TOPIC:
		case pulsarpb.BaseCommand_PING:
			err = c.write([]byte(wire.PongFrame))
		case pulsarpb.BaseCommand_AUTH_CHALLENGE:
			err = c.reauthenticate()
		case pulsarpb.BaseCommand_ERROR:
			err = c.newError(cmd.GetError().GetError(), cmd.GetError().GetMessage())
		default:
			return cmd, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

// readCommand reads and decodes the command of the frame that h describes.
func readCommand(frames *wire.Reader, h wire.Header) (*pulsarpb.BaseCommand, error) {
	mayBeLarge := h.Type == pulsarpb.BaseCommand_GET_SCHEMA_RESPONSE || h.Type == pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE_RESPONSE
	if h.Command > maxSchemaResponseSize || h.Command > maxCommandSize && !mayBeLarge {
		return nil, fmt.Errorf("%v command of %d bytes: %w", h.Type, h.Command, wire.ErrTooLarge)
	}
	raw := make([]byte, h.Command)
	if err := frames.ReadBody(raw); err != nil {
		return nil, err
	}
	return wire.Decode(raw)
}

// reauthenticate answers an authentication challenge with the current credentials.
func (c *Conn) reauthenticate() error {
	data, err := c.pool.auth.GetData()
	if err != nil {
		return err
	}
	return c.Send(&pulsarpb.CommandAuthResponse{
		ClientVersion: proto.String("wayside"), ProtocolVersion: proto.Int32(protocolVersion),
		Response: &pulsarpb.AuthData{AuthMethodName: proto.String(c.pool.auth.Name()), AuthData: append([]byte{}, data...)},
	})
}

// Request sends cmd and waits up to Config.OperationTimeout for a reply of type want. No consumer
// on the connection may have permits, because a MESSAGE would be mistaken for the reply.
func (c *Conn) Request(cmd proto.Message, want pulsarpb.BaseCommand_Type) (*pulsarpb.BaseCommand, error) {
	c.deadline = time.Now().Add(c.pool.cfg.OperationTimeout)
	defer func() { c.deadline = time.Time{} }()
	sendErr := c.Send(cmd) // a broker that has closed the connection may have sent the reason first
	reply, err := c.Next()
	switch {
	case err != nil:
		return nil, errors.Join(err, sendErr)
	case reply.GetType() != want:
		return nil, fmt.Errorf("received %v, expected %v", reply.GetType(), want)
	}
	return reply, nil
}

// BrokerError is an error reply from a cloud broker.
type BrokerError struct {
	code    pulsarpb.ServerError
	message string
}

// Error uses the format of the official client, which Classify parses.
func (e *BrokerError) Error() string { return fmt.Sprintf("server error: %v: %s", e.code, e.message) }

// newError returns an error reply as an error of one short line without credentials.
func (c *Conn) newError(code pulsarpb.ServerError, message string) error {
	return &BrokerError{code, fmt.Sprintf("%.500s", FirstLine(c.pool.auth.redact(message)))}
}
