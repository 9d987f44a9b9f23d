package mqtt

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/frontend/mqtt/internal/packet"
	"wayside/edge/frontend/tap"
	"wayside/edge/memory"
)

const (
	readBufferSize = 1 << 10
	// lingerTimeout is how long a closed connection may take to write its last packets and to read the
	// client's. Closing a socket with unread data would discard them.
	lingerTimeout = 500 * time.Millisecond
	// longLinger replaces it for a write that begins after the connection was closed, because on a busy
	// machine lingerTimeout can pass before the writer runs.
	longLinger = 5 * time.Second
	// maxControlBytes and maxPendingReplies limit the responses that are unwritten, and those that wait
	// for a sync. The reader pauses at either limit.
	maxControlBytes   = 4 << 10
	maxPendingReplies = 1024
	// decodedPerByte is the memory that one byte of SUBSCRIBE or UNSUBSCRIBE can need when decoded.
	decodedPerByte = 8
)

var (
	errNotDurable = packet.Errorf(packet.ServerUnavailable, "the session cannot be stored")
	errShutdown   = packet.Errorf(packet.ServerShuttingDown, "the broker is stopping")
)

// conn is a network connection.
type conn struct {
	srv    *Server
	nc     *listener.Conn
	host   string
	ctx    context.Context // canceled when it is closed
	cancel context.CancelFunc
	holder *memory.Client
	tap    *tap.Conn     // set by serve
	freed  chan struct{} // closed when serve returns

	// receiving holds the packet that is arriving, sending the payload that is being written, and
	// holding the publishes that wait for a log beyond its allowance. They are set by serve.
	receiving, sending, holding *memory.Transfer

	// Owned by the reader.
	body    memory.Body
	reader  *bufio.Reader
	memory  memory.Charge
	aliases map[uint16]string // inbound topic aliases

	// Times are durations since the server started.
	lastRead     atomic.Int64
	lastProgress atomic.Int64 // when writing messages last began or made progress
	throttled    atomic.Bool  // the server keeps the reader waiting, so the client cannot time out

	// Set before CONNACK, and constant afterwards.
	version       packet.Version
	identity      edge.Identity
	owner         *memory.Owner // of holder
	session       *session      // nil until CONNECT is accepted
	bridge        bool
	keepAlive     time.Duration // including the grace of half an interval; 0 for none
	window        int           // limit of inflight
	maxPacketSize int64         // 0 for none
	recordSize    int           // limit of a write, or 0

	// Guarded by Server.mu.
	changed      sync.Cond // the reader waits for it
	acknowledged bool      // CONNACK is sent
	closed       bool
	closeReason  error // makes the timer close the connection
	timer        *time.Timer
	listing      listing

	control        []byte     // encoded packets that go ahead of all messages
	answers        []*publish // QoS 1 and 2 publishes that await their answer, in order
	releases       []uint16   // PUBREL packet IDs that wait for the next sync
	releasing      bool       // such a sync is in progress
	pendingReplies int
	pendingSubacks int

	inflight     map[uint16]*slot // sent and not finished, by packet ID
	inflightPeak int              // for memory.ShrinkMap
	lastPacketID uint16           // of those that are not derived from a queue index
	assigned     []*slot          // from shared subscriptions, not sent yet
	sharedTurn   int              // index in session.shared of the one that was last offered room

	writing    bool     // the writer's goroutine exists
	writeBytes int64    // memory of the write in progress
	writeTail  *message // whose payload that write includes, or nil
	heldBytes  int64    // in holding
}

func newConn(s *Server, nc *listener.Conn) *conn {
	c := &conn{srv: s, nc: nc, host: nc.Host(), holder: nc.Client(), freed: make(chan struct{})}
	c.ctx, c.cancel = context.WithCancel(nc.Context())
	c.reader, c.changed.L = bufio.NewReaderSize(c, readBufferSize), &s.mu
	return c
}

// Read reads from the network and records the time.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.nc.Read(b)
	if n > 0 {
		c.lastRead.Store(int64(c.srv.uptime()))
	}
	return n, err
}

func (c *conn) silence() time.Duration { return c.srv.uptime() - time.Duration(c.lastRead.Load()) }

// lastSeen returns when the client last sent anything, in Unix milliseconds.
func (c *conn) lastSeen() int64 { return c.srv.broker.Clock().Now().Wall - c.silence().Milliseconds() }

// serve reads packets until the connection ends.
func (c *conn) serve() {
	defer c.begin()()
	c.finish(c.readPackets())
}

// begin registers the connection, and returns the function to call after finish. Both are kept out of serve,
// because the runtime shrinks the stack of a waiting reader only if its frames are small.
func (c *conn) begin() (end func()) {
	s := c.srv
	c.tap = s.opts.Tap.Open(tap.MQTT, c.nc.RemoteAddr().String(), nil)
	c.receiving, c.holding = c.holder.NewTransfer(memory.PoolPublish), c.holder.NewTransfer(memory.PoolPublish)
	c.sending = c.holder.NewTransfer(memory.PoolRead)
	c.body = memory.Body{From: c.reader, Pause: c.pauseForMemory}
	s.mu.Lock()
	s.conns[c] = struct{}{}
	if s.closing {
		c.closeLocked(errShutdown)
	}
	s.mu.Unlock()
	unwatch := context.AfterFunc(c.nc.Context(), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		c.closeLocked(nil)
		if e, ok := errors.AsType[*listener.Error](c.nc.Err()); ok && e.Reason == clients.ReasonLimit {
			_ = c.nc.SetReadDeadline(time.Now()) // the reader must release its memory now
		}
	})
	return func() {
		unwatch()
		c.tap.Close()
	}
}

// finish ends the connection after the reader has returned err.
func (c *conn) finish(err error) {
	s := c.srv
	s.mu.Lock()
	c.closeLocked(err)
	s.mu.Unlock()
	_, _ = io.Copy(io.Discard, c.reader) // until the client closes, or the deadline
	s.mu.Lock()
	for c.writing {
		c.changed.Wait()
	}
	delete(s.conns, c)
	s.mu.Unlock()
	_ = c.nc.Close()
	c.memory.Release()
	close(c.freed)
}

// withReasonCode adds a reason code to an error of the listener.
func withReasonCode(err error) error {
	code := packet.ServerUnavailable
	if e, ok := errors.AsType[*listener.Error](err); ok && e.Reason == clients.ReasonLimit {
		code = packet.QuotaExceeded
	} else if ok && e.Reason == clients.ReasonAuthentication {
		code = packet.NotAuthorized
	}
	return errors.Join(packet.Errorf(code, "%v", err), err)
}

func (c *conn) readPackets() (err error) {
	defer func() {
		if r := recover(); r != nil {
			c.srv.opts.Logger.Error("panic while serving an MQTT client", "peer", c.nc.RemoteAddr().String(), "panic", r, "stack", string(debug.Stack()))
			err = packet.Errorf(packet.UnspecifiedError, "internal error")
		}
	}()
	err = c.connect()
	for err == nil {
		var h packet.Header
		if h, err = packet.ReadHeader(c.reader); err == nil {
			err = c.readPacket(h)
		}
	}
	return err
}

// readPacket reads and handles the packet that begins with h.
func (c *conn) readPacket(h packet.Header) error {
	limit := maxControlPacket
	if h.Type == packet.TypePublish {
		limit = c.srv.opts.MaxMessageSize
	}
	if h.Size() > limit {
		return packet.Errorf(packet.PacketTooLarge, "%v has %d bytes, but the limit is %d", h.Type, h.Size(), limit)
	}
	if h.Type == packet.TypePublish {
		return c.readPublish(h)
	}
	if h.Length <= readBufferSize {
		body, err := c.reader.Peek(h.Length)
		if err != nil {
			return err
		}
		err = c.handle(h, body)
		_, _ = c.reader.Discard(h.Length) // it is buffered
		return err
	}
	body, lease, err := c.readBody(h, 0, 0)
	if err != nil {
		return err
	}
	c.pauseForMemory(true)
	err = c.srv.broker.Memory().Extend(c.ctx, memory.PoolPublish, &lease, int64(h.Length)*decodedPerByte)
	c.pauseForMemory(false)
	defer lease.Release()
	if err != nil {
		return net.ErrClosed
	}
	return c.handle(h, body)
}

// readBody returns headroom unused bytes and the rest of a packet, with a lease for those and overhead.
func (c *conn) readBody(h packet.Header, headroom, overhead int) ([]byte, memory.Lease, error) {
	c.body.Size, c.body.Buffered, c.body.Headroom, c.body.Overhead = h.Length, c.reader.Buffered(), headroom, overhead
	return c.receiving.Receive(c.ctx, &c.body)
}

// pauseForMemory marks the beginning and the end of a wait for publish memory.
func (c *conn) pauseForMemory(paused bool) {
	if !paused {
		c.endThrottle()
		return
	}
	c.throttled.Store(true)
	if c.srv.broker.Memory().Contended(memory.PoolPublish) {
		c.srv.commitLazyAppends() // frees their memory
	}
}

// handle handles a packet other than the first CONNECT and PUBLISH.
func (c *conn) handle(h packet.Header, body []byte) error {
	c.tracePacket(tap.KindClient, h, body, nil)
	switch h.Type {
	case packet.TypePuback, packet.TypePubrec, packet.TypePubrel, packet.TypePubcomp:
		p, err := packet.ParseAck(c.version, h, body)
		return c.apply(err, func() { c.acknowledgeLocked(p) })
	case packet.TypeSubscribe:
		p, err := packet.ParseSubscribe(c.version, h, body)
		if err == nil {
			err = c.checkAnswerFits(h.Type, len(p.Subscriptions))
		}
		return c.apply(err, func() { c.subscribeLocked(&p) })
	case packet.TypeUnsubscribe:
		p, err := packet.ParseUnsubscribe(c.version, h, body)
		if err == nil {
			err = c.checkAnswerFits(h.Type, len(p.Filters))
		}
		return c.apply(err, func() { c.unsubscribeLocked(&p) })
	case packet.TypePingreq:
		return c.apply(packet.ParsePingreq(c.version, h), func() { c.sendLocked(packet.AppendPingresp(c.control)) })
	case packet.TypeDisconnect:
		p, err := packet.ParseDisconnect(c.version, h, body)
		return c.apply(err, func() { c.disconnectLocked(p) })
	default:
		if c.version < packet.V5 && h.Type == packet.TypeAuth {
			return packet.Errorf(packet.MalformedPacket, "reserved packet type %d", h.Type)
		}
		return packet.Errorf(packet.ProtocolError, "unexpected %v packet", h.Type)
	}
}

// fits reports whether the client accepts a packet of size bytes (MQTT-3.1.2-24).
func (c *conn) fits(size int) bool { return c.maxPacketSize == 0 || int64(size) <= c.maxPacketSize }

// checkAnswerFits returns an error if the client would not accept the answer to a SUBSCRIBE or
// UNSUBSCRIBE with that many filters.
func (c *conn) checkAnswerFits(request packet.Type, filters int) error {
	if c.fits(packet.Header{Length: 3 + filters}.Size()) { // after the packet ID and the property length
		return nil
	}
	return packet.Errorf(packet.PacketTooLarge, "the answer to %v with %d filters would exceed the client's Maximum Packet Size of %d", request, filters, c.maxPacketSize)
}

// apply returns parseErr if it is set. Otherwise it calls handler with Server.mu held, and waits until
// there is room for more responses. It returns net.ErrClosed once the connection is closed.
func (c *conn) apply(parseErr error, handler func()) error {
	if parseErr != nil {
		return parseErr
	}
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	if !c.closed {
		handler()
	}
	c.throttleLocked(func() bool { return c.pendingReplies < maxPendingReplies })
	for !c.closed && len(c.control) > maxControlBytes { // the client's own fault, so it can time out
		c.changed.Wait()
	}
	if c.closed {
		return net.ErrClosed
	}
	return nil
}

// throttleLocked pauses the reader until ready returns true. It returns false if the connection is closed.
func (c *conn) throttleLocked(ready func() bool) bool {
	if !c.closed && !ready() {
		c.throttled.Store(true)
		for !c.closed && !ready() {
			c.changed.Wait()
		}
		c.endThrottle()
	}
	return !c.closed
}

func (c *conn) endThrottle() {
	c.lastRead.Store(int64(c.srv.uptime()))
	c.throttled.Store(false)
}

// disconnectLocked handles DISCONNECT.
func (c *conn) disconnectLocked(p packet.Disconnect) {
	sess := c.session
	if p.SessionExpiry != nil {
		if sess.expiry == 0 && *p.SessionExpiry != 0 {
			c.closeLocked(packet.Errorf(packet.ProtocolError, "DISCONNECT sets a Session Expiry Interval, but CONNECT had none"))
			return
		}
		sess.expiry = min(time.Duration(*p.SessionExpiry)*time.Second, c.srv.opts.SessionExpiry)
	}
	if p.Reason == packet.Success {
		sess.discardWillLocked() // MQTT-3.14.4-3
	}
	c.closeLocked(nil)
}

// checkAliveLocked runs on the connection's timer. It enforces the keep-alive (MQTT-3.1.2-22).
func (c *conn) checkAliveLocked() {
	switch left := c.keepAlive - c.silence(); {
	case c.closed:
	case c.closeReason != nil:
		c.closeLocked(c.closeReason)
	case c.keepAlive == 0:
	case c.throttled.Load():
		c.timer.Reset(c.keepAlive)
	case left > 0:
		c.timer.Reset(left)
	default:
		c.closeLocked(packet.Errorf(packet.KeepAliveTimeout, "the client has sent nothing for %v", c.keepAlive))
	}
}

// closeSoonLocked closes the connection from another goroutine. Routing must not change the sessions.
func (c *conn) closeSoonLocked(reason error) {
	if c.closeReason == nil {
		c.closeReason = reason
		c.timer.Reset(0)
	}
}

// closeLocked ends the connection and detaches its session. If reason has a reason code, it is
// logged, and sent to a 5.0 client. reason is nil after DISCONNECT. If the listener has ended the
// connection, its reason takes precedence.
func (c *conn) closeLocked(reason error) {
	if c.closed {
		return
	}
	s := c.srv
	if cause, ok := errors.AsType[*listener.Error](c.nc.Err()); ok {
		reason = withReasonCode(cause)
	}
	code, coded := errors.AsType[*packet.Error](reason)
	if coded && c.acknowledged && c.version == packet.V5 {
		c.control = packet.AppendDisconnect(c.control, code.Reason)
	}
	c.logCloseLocked(code, reason)
	c.listing.entry.Remove()
	c.closed = true
	c.cancel()
	c.nc.Leave()
	c.changed.Signal()
	_ = c.nc.SetDeadline(time.Now().Add(lingerTimeout)) // fails only if it is closed already
	if coded && code.Reason == packet.ReceiveMaximumExceeded {
		// The client answers many PUBRECs before it sees DISCONNECT.
		_ = c.nc.SetReadDeadline(time.Now().Add(longLinger))
	}
	if c.session != nil {
		c.timer.Stop()
		s.connected--
		for _, l := range s.logs {
			l.releaseHeldLocked(func(p *publish) bool { return p.conn == c }, func(p *publish) { l.failLocked(p, packet.ServerUnavailable, edge.ErrClosed) })
		}
		c.renewWillLocked()
		c.session.detachLocked()
		s.inflight -= int64(len(c.inflight))
		c.inflight, c.assigned, c.answers = nil, nil, nil
	}
	c.wakeWriterLocked()
}

func (c *conn) logCloseLocked(code *packet.Error, reason error) {
	s := c.srv
	if code == nil || code.Reason == packet.ServerShuttingDown || code.Reason == packet.SessionTakenOver {
		if c.session != nil && s.opts.Logger.Enabled(c.ctx, slog.LevelDebug) {
			s.opts.Logger.Debug("MQTT client disconnected", "peer", c.nc.RemoteAddr().String(), "client", abbreviate(c.session.clientID), "err", reason)
		}
		return
	}
	if isViolation(code.Reason) {
		s.counters.ProtocolErrors++
	}
	if !c.acknowledged {
		s.counters.Refused++
	}
	if errors.As(reason, new(*listener.Error)) { // the listener reports it
		return
	}
	c.recordCloseLocked(code, reason)
	if !c.acknowledged {
		c.warnAbout("MQTT connection refused", code.Error(), "err", reason)
		return
	}
	c.warnAbout("MQTT connection closed", code.Reason.String(), "err", reason)
}

// isViolation reports whether a reason code blames the client for breaking the protocol.
func isViolation(r packet.Reason) bool {
	switch r {
	case packet.MalformedPacket, packet.ProtocolError, packet.TopicAliasInvalid,
		packet.ReceiveMaximumExceeded, packet.PacketTooLarge, packet.UnsupportedProtocolVersion:
		return true
	default:
		return false
	}
}

// warn logs a warning about the client, at a limited rate. It needs Server.mu.
func (c *conn) warn(message string, args ...any) { c.warnAbout(message, "", args...) }

// warnAbout is like warn, but logs each kind of a message separately.
func (c *conn) warnAbout(message, kind string, args ...any) {
	attrs := []any{"peer", c.nc.RemoteAddr().String()}
	if name := c.listing.name; name != "" {
		kind += name
		attrs = append(attrs, "client", name)
	}
	c.srv.logLimiter.WarnObject(c.host, message, kind, append(attrs, args...)...)
}

// abbreviate shortens a string from a client for the log, and removes tokens from it.
func abbreviate(s string) string { return clients.Clean(s, 200) }
