package remote

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/async"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// maxUnauthenticated bounds the connections to a relay that have not sent their CONNECT yet.
	maxUnauthenticated = 32
	// relayBufferSize is the size of each buffer of a relayed connection: one TLS record.
	relayBufferSize = 16 << 10
	// acceptRetryDelay is the pause after a failed accept, as for lack of file descriptors.
	acceptRetryDelay = 100 * time.Millisecond
	// relayFailed is the error that the client receives when the relay cannot connect. The relay
	// reports the cause to the pool itself.
	relayFailed = "the relay failed to connect"
	// The domains of broker aliases. They never resolve (RFC 6761, section 6.4).
	directDomain, proxiedDomain = ".direct.invalid", ".proxied.invalid"
)

// A relay takes the connections of one official client through the HTTP proxy, or over sockets with small
// packets, because the client has no dial hook.
// To the client it is a Pulsar proxy on a loopback port, without TLS:
//
//  1. The relay replaces the broker in each lookup response with an alias, and sets
//     proxy_through_service_url. The client therefore never dials any other address.
//  2. The client names the alias in its CONNECT. The relay connects to that broker with
//     Pool.connect, as a Conn does, so TLS is verified against the broker's real name.
//
// Any local user can reach the port, and the relay holds the credentials for the proxy and the
// client certificate. It therefore serves only connections whose CONNECT carries a random secret.
type relay struct {
	pool     *Pool
	host     string // the host:port of the service URL
	secret   string // ends the client's version string; never sent to the cloud
	listener net.Listener

	include func() // ends the meter's exclusion of the loopback traffic
	cancel  context.CancelFunc
	running sync.WaitGroup

	upstream sync.Map // the net.Conn to the cloud, by the address of the client's end

	mu              sync.Mutex
	unauthenticated []net.Conn // oldest first
}

// startRelay starts a relay to one host of the service URL. The caller must close it.
func (p *Pool) startRelay(host string) (*relay, error) {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, &connectError{"the uplink needs a loopback port: " + err.Error(), false}
	}

	ctx, cancel := context.WithCancel(context.Background())
	r := &relay{
		pool: p, host: host, secret: rand.Text(), listener: l, cancel: cancel,
		include: p.meter.Exclude(l.Addr().(*net.TCPAddr).AddrPort()),
	}
	r.running.Go(func() { r.accept(ctx) })

	return r, nil
}

// url returns the service URL for the client.
func (r *relay) url() string { return "pulsar://" + r.listener.Addr().String() }

// close closes all connections and waits for their goroutines. r may be nil.
func (r *relay) close() {
	if r == nil {
		return
	}

	r.cancel()
	r.listener.Close()
	r.running.Wait()
	r.include()
}

// socketFor returns the socket that carries a connection of the client over the link, or nil if that has ended. r may
// be nil.
func (r *relay) socketFor(client net.Conn) *net.TCPConn {
	if r == nil {
		return socketOf(client)
	}

	cloud, _ := r.upstream.Load(client.LocalAddr().String())
	conn, _ := cloud.(net.Conn)

	return socketOf(conn)
}

func (r *relay) accept(ctx context.Context) {
	for ctx.Err() == nil {
		conn, err := r.listener.Accept()
		if err != nil {
			async.Sleep(ctx, acceptRetryDelay)
			continue
		}

		r.addUnauthenticated(conn)
		r.running.Go(func() { r.serve(ctx, conn) })
	}
}

// addUnauthenticated records a new connection. At the limit it closes the oldest, so that idle
// connections of other users cannot keep the client out.
func (r *relay) addUnauthenticated(conn net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.unauthenticated) == maxUnauthenticated {
		r.unauthenticated[0].Close()
		r.unauthenticated = slices.Delete(r.unauthenticated, 0, 1)
	}

	r.unauthenticated = append(r.unauthenticated, conn)
}

func (r *relay) removeUnauthenticated(conn net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.unauthenticated = slices.DeleteFunc(r.unauthenticated, func(c net.Conn) bool { return c == conn })
}

// serve relays one connection until either side closes it or ctx ends.
func (r *relay) serve(ctx context.Context, client net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer client.Close()

	context.AfterFunc(ctx, func() { client.Close() })
	connect, err := r.authenticate(client)
	r.removeUnauthenticated(client)
	if err != nil {
		return
	}

	host, proxyTo, err := r.resolve(connect.GetProxyToBrokerUrl())
	if err != nil {
		return
	}

	connect.ProxyToBrokerUrl = nil
	if proxyTo != "" {
		connect.ProxyToBrokerUrl = &proxyTo
	}

	cloud, err := r.pool.connect(ctx, dialOptions{address: host})
	if err != nil {
		r.refuse(ctx, client, host, err)
		return
	}
	defer cloud.Close()

	r.upstream.Store(client.RemoteAddr().String(), cloud)
	defer r.upstream.CompareAndDelete(client.RemoteAddr().String(), cloud)

	context.AfterFunc(ctx, func() { cloud.Close() })

	r.running.Go(func() {
		defer cancel()

		up := newFramePipe(cloud, client, 0)
		err := up.write(wire.Wrap(connect))
		for err == nil {
			err = up.copyFrame(r.rewrite)
		}
	})
	// A silent connection of a producer is closed sooner; see socketWatch. The timeout covers
	// the case that the other goroutine is blocked in a write and does not notice.
	down := newFramePipe(client, cloud, 3*r.pool.cfg.KeepAlive)
	if err = down.copyFrame(r.rewrite); err != nil { // TLS 1.3 rejects a client certificate at this point.
		r.refuse(ctx, client, host, err)
	}

	for err == nil {
		err = down.copyFrame(r.rewrite)
	}

	if unsupported, ok := errors.AsType[*connectError](err); ok {
		r.pool.setHint(unsupported.text, unsupported.refused)
	}
}

// authenticate reads the client's CONNECT and checks the secret. The client sends nothing more
// before it has an answer.
func (r *relay) authenticate(client net.Conn) (*pulsarpb.CommandConnect, error) {
	// The client obtains its credentials first, which takes up to two requests to an OAuth2 issuer.
	if err := client.SetReadDeadline(time.Now().Add(3 * maxTimeoutFactor * r.pool.cfg.OperationTimeout)); err != nil {
		return nil, err
	}

	frames := wire.NewReader(client, maxCommandSize)
	h, err := frames.Next()
	if err != nil {
		return nil, err
	}

	cmd, err := readCommand(frames, h)
	if err != nil {
		return nil, err
	}

	version := cmd.GetConnect().GetClientVersion()
	if subtle.ConstantTimeCompare([]byte(version[max(0, len(version)-len(r.secret)):]), []byte(r.secret)) != 1 {
		return nil, errors.New("wrong secret")
	}

	cmd.Connect.ClientVersion = proto.String(strings.TrimSuffix(version, r.secret))

	return cmd.Connect, client.SetReadDeadline(time.Time{})
}

// refuse fails the client's handshake, and reports the cause to the pool.
func (r *relay) refuse(ctx context.Context, client net.Conn, host string, cause error) {
	if ctx.Err() != nil {
		return // the client has gone
	}

	why := r.pool.explain(cause, host)
	r.pool.setHint(strings.TrimPrefix(why.text, "the cloud cannot be reached: "), why.refused)
	reply := &pulsarpb.CommandError{
		RequestId: proto.Uint64(0),
		Error:     pulsarpb.ServerError_ServiceNotReady.Enum(),
		Message:   proto.String(relayFailed),
	}
	if frame, err := wire.AppendCommand(nil, wire.Wrap(reply)); err == nil {
		_, _ = client.Write(frame) // the connection is closed next
	}
}

// alias returns the URL by which the client knows a broker. It encodes the address, so that the
// relay needs no table of brokers.
func (r *relay) alias(a brokerAddress) string {
	switch {
	case a.host == r.host:
		return r.url() // the client reuses the connection of its lookups
	case a.proxied:
		return "pulsar://" + hex.EncodeToString([]byte(a.host)) + proxiedDomain
	}

	return "pulsar://" + hex.EncodeToString([]byte(a.host)) + directDomain
}

// resolve returns the arguments of Pool.dialBroker for the host of an alias, or for "", which
// stands for the service URL.
func (r *relay) resolve(alias string) (host, proxyTo string, err error) {
	if alias == "" {
		return r.host, "", nil
	}

	encoded, _, _ := strings.Cut(alias, ".")
	broker, err := hex.DecodeString(encoded)
	if strings.HasSuffix(alias, proxiedDomain) {
		return r.host, string(broker), err
	}

	return string(broker), "", err
}

// rewrite returns the function that edits a command of the given type, or nil if the command passes
// unchanged. It covers every command that can give the client an address.
func (r *relay) rewrite(t pulsarpb.BaseCommand_Type) func(*pulsarpb.BaseCommand) error {
	switch t {
	case pulsarpb.BaseCommand_LOOKUP_RESPONSE:
		return r.rewriteLookup
	case pulsarpb.BaseCommand_CLOSE_PRODUCER, pulsarpb.BaseCommand_CLOSE_CONSUMER:
		return removeAssignedBroker
	case pulsarpb.BaseCommand_TOPIC_MIGRATED:
		return refuseMigration
	case pulsarpb.BaseCommand_AUTH_RESPONSE:
		return r.removeSecret
	case pulsarpb.BaseCommand_ERROR:
		return detectOwnBroker
	}

	return nil
}

func (r *relay) rewriteLookup(cmd *pulsarpb.BaseCommand) error {
	response := cmd.GetLookupTopicResponse()
	if response == nil || response.GetResponse() == pulsarpb.CommandLookupTopicResponse_Failed {
		return nil
	}

	address, err := r.pool.advertisedAddress(response, r.host)
	if err != nil {
		return &connectError{err.Error(), false}
	}

	response.BrokerServiceUrl = proto.String(r.alias(address))
	response.BrokerServiceUrlTls = nil
	response.ProxyThroughServiceUrl = proto.Bool(true)

	return nil
}

// removeAssignedBroker removes the topic's next owner (PIP-307), so that the client looks it up.
func removeAssignedBroker(cmd *pulsarpb.BaseCommand) error {
	if c := cmd.CloseProducer; c != nil {
		c.AssignedBrokerServiceUrl = nil
		c.AssignedBrokerServiceUrlTls = nil
	}

	if c := cmd.CloseConsumer; c != nil {
		c.AssignedBrokerServiceUrl = nil
		c.AssignedBrokerServiceUrlTls = nil
	}

	return nil
}

// refuseMigration ends the connection, because the client would dial the new cluster (PIP-188) directly.
func refuseMigration(*pulsarpb.BaseCommand) error {
	return &connectError{
		"a topic has migrated to another cluster, which is not followed through uplink.proxy or with small packets; set uplink.url to the new cluster",
		false,
	}
}

// detectOwnBroker makes the relay report a refusal by the local broker, because the client does not know the address.
func detectOwnBroker(cmd *pulsarpb.BaseCommand) error {
	if cmd.GetError().GetMessage() == wire.OwnUplink {
		return errors.New(wire.OwnUplink)
	}

	return nil
}

func (r *relay) removeSecret(cmd *pulsarpb.BaseCommand) error {
	if c := cmd.AuthResponse; c != nil {
		c.ClientVersion = proto.String(strings.TrimSuffix(c.GetClientVersion(), r.secret))
	}

	return nil
}

// A framePipe copies frames in one direction, in constant memory. It flushes only before it reads
// from the source, so frames that arrive together leave together.
type framePipe struct {
	src     net.Conn
	timeout time.Duration // the timeout of each read, or 0
	frames  *wire.Reader
	dst     *bufio.Writer
	chunk   [4 << 10]byte
}

func newFramePipe(dst io.Writer, src net.Conn, timeout time.Duration) *framePipe {
	p := &framePipe{src: src, timeout: timeout, dst: bufio.NewWriterSize(dst, relayBufferSize)}
	p.frames = wire.NewReader(bufio.NewReaderSize(p, relayBufferSize), math.MaxInt32)
	return p
}

// Read implements io.Reader for p.frames.
func (p *framePipe) Read(b []byte) (int, error) {
	if err := p.dst.Flush(); err != nil {
		return 0, err
	}

	if p.timeout > 0 {
		if err := p.src.SetReadDeadline(time.Now().Add(p.timeout)); err != nil {
			return 0, err
		}
	}

	return p.src.Read(b)
}

func (p *framePipe) write(cmd *pulsarpb.BaseCommand) error {
	frame, err := wire.AppendCommand(p.chunk[:0], cmd)
	if err == nil {
		_, err = p.dst.Write(frame)
	}

	return err
}

// copyFrame copies the next frame. See relay.rewrite for its argument.
func (p *framePipe) copyFrame(rewrite func(pulsarpb.BaseCommand_Type) func(*pulsarpb.BaseCommand) error) error {
	h, err := p.frames.Next()
	if err != nil {
		return err
	}

	if h.Type == 0 { // it could be a command that must be rewritten
		return fmt.Errorf("command does not begin with its type: %w", wire.ErrMalformed)
	}

	if edit := rewrite(h.Type); edit != nil {
		cmd, err := readCommand(p.frames, h)
		if err != nil {
			return err
		}

		if err := edit(cmd); err != nil {
			return errors.Join(err, p.dst.Flush())
		}

		return p.write(cmd)
	}

	next := h.AppendTo(p.chunk[:0])
	for {
		if _, err := p.dst.Write(next); err != nil || p.frames.Left() == 0 {
			return err
		}

		next = p.chunk[:min(len(p.chunk), p.frames.Left())]
		if err := p.frames.ReadBody(next); err != nil {
			return err
		}
	}
}
