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
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protowire"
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

	cancel       context.CancelFunc
	keepalive    sync.WaitGroup
	pingTimer    *time.Timer
	sawKeepalive bool // a PING or a PONG has arrived
}

const (
	// smallSegment is the most data in a TCP segment, in bytes, on a path that drops packets of full size. It is the
	// size to which Linux falls back (tcp_base_mss). SmallPacketSize adds the headers of IPv6 and TCP.
	smallSegment    = 1024
	SmallPacketSize = smallSegment + 60
	// paddingSize makes a CONNECT fill a packet. The broker skips paddingField, which the protocol does not define.
	paddingSize  = 1500
	paddingField = 1000
)

// dialOptions describe one attempt to connect.
type dialOptions struct {
	address       string // host:port
	proxyTo       string // if not empty, address is a Pulsar proxy and this is the broker behind it
	authData      []byte
	smallPackets  bool   // use them even if the pool does not
	singleSYN     bool   // fail instead of repeating an unanswered SYN
	fullHandshake bool   // resume no TLS session, so that the cloud sends its certificates in large packets
	onProgress    func() // if not nil, it is called when the peer answers
}

// dialBroker connects and authenticates. The connection is closed when ctx is canceled; the caller must call close in
// any case.
func (p *Pool) dialBroker(ctx context.Context, o dialOptions) (_ *Conn, err error) {
	began := time.Now()
	timeout := p.connects.get()
	defer func() { p.connects.observe(began, timeout, err) }()

	connect := &pulsarpb.CommandConnect{
		ClientVersion:   &p.ClientName,
		ProtocolVersion: proto.Int32(protocolVersion),
		AuthMethodName:  proto.String(p.auth.Name()),
		AuthData:        o.authData,
		FeatureFlags:    &pulsarpb.FeatureFlags{SupportsAuthRefresh: proto.Bool(true)},
	}
	if p.cfg.BrokerMetadata {
		connect.FeatureFlags.SupportsBrokerEntryMetadata = proto.Bool(true)
	}

	if o.proxyTo != "" {
		connect.ProxyToBrokerUrl = &o.proxyTo
	}

	padded := p.testPackets.Load() && !o.smallPackets && !p.smallPackets.Load()
	if padded {
		tag := protowire.AppendTag(nil, paddingField, protowire.BytesType)
		connect.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, make([]byte, paddingSize)))
	}

	conn, err := p.connect(ctx, o)
	if err != nil {
		return nil, err
	}

	c := &Conn{pool: p, conn: conn, pingTimer: time.NewTimer(p.cfg.KeepAlive)}
	c.Reader = wire.NewReader(c, maxCommandSize)
	ctx, c.cancel = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { conn.Close() })
	reply, err := c.roundTrip(connect, pulsarpb.BaseCommand_CONNECTED, timeout)
	if err != nil {
		c.close()
		return nil, err
	}

	if padded {
		p.testPackets.Store(false)
	}

	c.MaxMessageSize = int(reply.GetConnected().GetMaxMessageSize())
	c.isWayside = strings.HasPrefix(reply.GetConnected().GetServerVersion(), "Wayside")
	c.Reader.SetLimit(math.MaxInt32) // Next bounds commands, and its caller bounds entries
	c.keepalive.Go(func() { c.ping(ctx) })

	return c, nil
}

// connect opens a connection, through the HTTP proxy if there is one, and
// completes the TLS handshake if the service URL asks for it. ctx applies only until it returns.
func (p *Pool) connect(ctx context.Context, o dialOptions) (net.Conn, error) {
	files, err := p.auth.loadTLSFiles()
	if err != nil {
		return nil, err
	}

	tlsConfig, err := p.auth.tlsConfig(files)
	if err != nil {
		return nil, err
	}

	timeout := p.connects.get()
	conn, err := p.dialTCP(ctx, o, timeout)
	if err != nil {
		return nil, err
	}

	if o.onProgress == nil {
		o.onProgress = func() {}
	}

	o.onProgress()
	if tlsConfig == nil {
		return conn, nil
	}

	if tlsConfig.ServerName == "" {
		tlsConfig.ServerName, _, _ = net.SplitHostPort(o.address) // Hosts has validated it
	}

	tlsConfig.SessionTicketsDisabled = o.fullHandshake
	tlsConfig.DynamicRecordSizingDisabled = true // it would divide a padded CONNECT into small packets
	watched := &handshakeConn{Conn: conn, timeout: timeout, onProgress: o.onProgress}
	secure := tls.Client(watched, tlsConfig)
	if err = secure.HandshakeContext(ctx); err == nil {
		watched.onProgress = nil
		err = conn.SetReadDeadline(time.Time{})
	}

	if err != nil {
		conn.Close()
		return nil, err
	}

	return secure, nil
}

// singleSYNTimeout expires before the kernel repeats a SYN, which it does after a second (RFC 6298, section 2.1).
const singleSYNTimeout = 900 * time.Millisecond

// dialTCP looks up the name and opens a TCP connection, or a tunnel through the HTTP proxy.
func (p *Pool) dialTCP(ctx context.Context, o dialOptions, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	dialer := &net.Dialer{Control: func(network, address string, socket syscall.RawConn) error {
		if o.smallPackets || p.smallPackets.Load() {
			// The option also limits what the peer sends. Without it, the attempt is an ordinary one.
			_ = socket.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, smallSegment)
			})
		}

		if o.singleSYN && p.cfg.Auth.Proxy == nil { // a tunnel takes several round trips
			time.AfterFunc(singleSYNTimeout, cancel) // it starts here to exclude the name lookup
		}

		return p.meter.Track(network, address, socket)
	}}
	dialer.KeepAlive = -1 // PINGs detect a dead link, so TCP keepalives would only add traffic

	if p.cfg.Auth.Proxy == nil {
		return dialer.DialContext(ctx, "tcp", o.address)
	}

	conn, err := p.cfg.Auth.Proxy.dial(ctx, dialer, o.address)
	if refusal, ok := errors.AsType[*ProxyError](err); ok {
		return nil, &connectError{refusal.Error(), refusal.refused()}
	}

	return conn, err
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
	for {
		select {
		case <-c.pingTimer.C:
			c.pingTimer.Reset(c.pool.cfg.KeepAlive)
			if c.write([]byte(wire.PingFrame)) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// answerPing answers a PING of the broker. That exchange serves both sides, so the connection's own PING waits until
// the broker's next one is overdue. waited is how long Next has been reading. A PING that was already
// buffered does not show when the next is due.
func (c *Conn) answerPing(waited time.Duration) error {
	interval := c.pool.cfg.KeepAlive
	if waited > interval/100 {
		c.pingTimer.Reset(interval + interval/10)
	}

	return c.write([]byte(wire.PongFrame))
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

	n, err := c.conn.Read(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.onStall()
	}

	return n, err
}

// onStall makes the next handshake test whether the path drops large packets.
func (c *Conn) onStall() {
	if c.deadline.IsZero() {
		c.pool.testPackets.Store(true)
	}

	// Only a full TLS handshake tests the direction from the cloud. A path that drops large packets stalls a
	// connection before its first keepalive. A later stall is usually an outage, which need not cost the sessions.
	if !c.sawKeepalive {
		c.pool.auth.sessions.clear()
	}
}

// Send writes one command. It blocks for at most the timeout of a request.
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

	err := c.conn.SetWriteDeadline(time.Now().Add(c.pool.timeout()))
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
	began := time.Now()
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
		case pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE, pulsarpb.BaseCommand_REACHED_END_OF_TOPIC:
		case pulsarpb.BaseCommand_PONG:
			c.sawKeepalive = true
		case pulsarpb.BaseCommand_PING:
			c.sawKeepalive = true
			err = c.answerPing(time.Since(began))
		case pulsarpb.BaseCommand_AUTH_CHALLENGE:
			err = c.reauthenticate()
		case pulsarpb.BaseCommand_ERROR:
			err = c.pool.newError(cmd.GetError().GetError(), cmd.GetError().GetMessage())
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
	mayBeLarge := h.Type == pulsarpb.BaseCommand_GET_SCHEMA_RESPONSE ||
		h.Type == pulsarpb.BaseCommand_GET_TOPICS_OF_NAMESPACE_RESPONSE
	if h.Command > maxSchemaResponseSize || (h.Command > maxCommandSize && !mayBeLarge) {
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
		Response: &pulsarpb.AuthData{
			AuthMethodName: proto.String(c.pool.auth.Name()),
			AuthData:       append([]byte{}, data...),
		},
	})
}

// Request sends cmd and waits up to the current timeout for a reply of type want. No consumer
// on the connection may have permits, because a MESSAGE would be mistaken for the reply.
func (c *Conn) Request(cmd proto.Message, want pulsarpb.BaseCommand_Type) (*pulsarpb.BaseCommand, error) {
	began := time.Now()
	timeout := c.pool.timeout()
	reply, err := c.roundTrip(cmd, want, timeout)
	// A quick lookup must not shrink the timeout of the request that loads the topic.
	if err != nil || want == pulsarpb.BaseCommand_SUCCESS || want == pulsarpb.BaseCommand_PRODUCER_SUCCESS {
		c.pool.requests.observe(began, timeout, err)
	}

	return reply, err
}

func (c *Conn) roundTrip(
	cmd proto.Message, want pulsarpb.BaseCommand_Type, timeout time.Duration,
) (*pulsarpb.BaseCommand, error) {
	c.deadline = time.Now().Add(timeout)
	defer func() { c.deadline = time.Time{} }()

	sendErr := c.Send(cmd) // a broker that has closed the connection may have sent the reason first
	reply, err := c.Next()

	lookup := reply.GetLookupTopicResponse()
	switch {
	case err != nil:
		return nil, errors.Join(err, sendErr)
	case reply.GetType() != want && lookup.GetResponse() == pulsarpb.CommandLookupTopicResponse_Failed:
		// This is how a Pulsar proxy reports a failed PARTITIONED_METADATA request.
		return nil, c.pool.newError(lookup.GetError(), lookup.GetMessage())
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
func (p *Pool) newError(code pulsarpb.ServerError, message string) *BrokerError {
	return &BrokerError{code, fmt.Sprintf("%.500s", FirstLine(p.auth.redact(message)))}
}
