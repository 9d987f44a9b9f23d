package main

import (
	"fmt"
	"net"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

const (
	// frameLimit is the largest frame that a client accepts: the default message size plus headers.
	frameLimit = wire.DefaultMaxMessageSize + 64<<10
	// ioTimeout bounds a dial, a handshake or the write of one frame.
	ioTimeout = 5 * time.Second
)

// A client is one connection of a session, through a proxy that records the transcript.
type client struct {
	session *session
	name    string
	proxy   *wiretest.Proxy
	conn    net.Conn
	ended   chan struct{} // closed when the connection has ended
	ready   chan struct{} // closed when the handshake is complete

	// Used only by the goroutine that runs the session's step.
	requests     uint64
	nextSequence map[uint64]int64 // next sequence ID, by producer

	// Guarded by session.mu.
	owners       map[uint64]string         // the stream of the response, by request ID
	outstanding  map[uint64]bool           // request IDs without a response
	pendingSends map[uint64][]*pendingSend // SENDs without a response, by producer
	txnNames     map[uint64]string         // names of requested transactions, by request ID
	mute         bool                      // do not answer PINGs
	pings        int                       // unanswered PINGs of the scenario
	probes       int                       // unanswered PINGs sent by probe
	framed       bool                      // sends only valid frames
	dropped      bool                      // closed by the scenario
}

// pendingSend is a SEND without a response.
type pendingSend struct {
	label             string
	sequence, highest int64
}

// dial connects a client. A raw client may send invalid frames, and its frames are not recorded in
// the transcript.
func (sess *session) dial(name string, raw bool) (*client, error) {
	c := &client{
		session:      sess,
		name:         name,
		ended:        make(chan struct{}),
		ready:        make(chan struct{}),
		nextSequence: map[uint64]int64{},
		owners:       map[uint64]string{},
		outstanding:  map[uint64]bool{},
		pendingSends: map[uint64][]*pendingSend{},
		txnNames:     map[uint64]string{},
		framed:       !raw,
	}
	var err error
	c.proxy, err = wiretest.StartProxy(wiretest.ProxyOptions{Target: sess.broker.Addr(), Raw: raw, OnFrame: c.watch})
	if err != nil {
		return nil, err
	}

	if c.conn, err = net.DialTimeout("tcp", c.proxy.Addr(), ioTimeout); err != nil {
		return nil, err
	}

	sess.clients[name] = c
	go c.readLoop()

	return c, nil
}

// close closes the connection and waits for its reader and proxy.
func (c *client) close() {
	c.session.mu.Lock()
	c.dropped = true
	c.session.mu.Unlock()
	c.conn.Close()
	<-c.ended
	c.proxy.Close()
}

// watch adds a frame to the transcript.
func (c *client) watch(d wiretest.Direction, frame []byte) {
	arrow := ">"
	if d == wiretest.Down {
		arrow = "<"
	}

	c.session.note(c.name + arrow + " " + wire.Dump(frame))
}

// readLoop handles the broker's frames until the connection ends.
func (c *client) readLoop() {
	defer close(c.ended)

	r := wire.NewReader(c.conn, frameLimit)
	for {
		h, err := r.Next()
		if err != nil {
			c.session.closed(c)
			return
		}

		frame := h.AppendTo(nil)
		at := len(frame)
		frame = append(frame, make([]byte, h.Body())...)
		if r.ReadBody(frame[at:]) != nil {
			c.session.closed(c)
			return
		}

		c.handleFrame(frame)
	}
}

func (c *client) handleFrame(frame []byte) {
	f, err := wire.SplitFrame(frame)
	if err != nil {
		c.session.addEvent(&event{client: c, stream: "connection", text: "broken frame: " + wire.Dump(frame)})
		return
	}

	cmd, err := wire.Decode(f.CommandBytes)
	if err != nil {
		c.session.addEvent(&event{client: c, stream: "connection", text: "broken command: " + wire.Dump(frame)})
		return
	}

	if cmd.GetType() == pulsarpb.BaseCommand_PING {
		c.session.mu.Lock()
		mute := c.mute
		c.session.mu.Unlock()
		if !mute {
			c.write([]byte(wire.PongFrame)) // a failure shows as a closed connection
		}

		return
	}

	if cmd.GetType() == pulsarpb.BaseCommand_PONG && c.answersProbe() {
		return
	}

	c.session.addEvent(&event{client: c, cmd: cmd, entry: f.Entry})
	if cmd.GetType() == pulsarpb.BaseCommand_CONNECTED {
		select {
		case <-c.ready:
		default:
			close(c.ready)
		}
	}
}

// answersProbe reports whether a PONG answers a probe. PONGs arrive in order, and the scenario's
// PINGs precede the probe.
func (c *client) answersProbe() bool {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()

	if c.pings > 0 {
		c.pings--
		return false
	}

	c.probes = max(c.probes-1, 0)

	return true
}

// probe sends a PING whose PONG proves that the broker has read all earlier frames. It is not
// compared.
func (c *client) probe() {
	select {
	case <-c.ready:
	default:
		return
	}

	c.session.mu.Lock()
	ask := c.framed && !c.dropped && !c.mute
	if ask {
		c.probes++
	}

	c.session.mu.Unlock()
	if ask {
		c.conn.SetWriteDeadline(time.Now().Add(ioTimeout))
		c.conn.Write([]byte(wire.PingFrame)) // readLoop reports a closed connection
	}
}

// connect performs the handshake of a current client.
func (c *client) connect() error {
	if err := c.sendCommand("CONNECT", handshake); err != nil {
		return err
	}

	select {
	case <-c.ready:
		return nil
	case <-c.ended:
		return fmt.Errorf("%s: the broker closed the connection during the handshake", c.name)
	case <-time.After(ioTimeout):
		return fmt.Errorf("%s: no CONNECTED", c.name)
	}
}

func (c *client) write(b []byte) error {
	c.conn.SetWriteDeadline(time.Now().Add(ioTimeout))
	if _, err := c.conn.Write(b); err != nil {
		select {
		case <-c.ended: // the broker closed the connection, which readLoop has recorded
			return nil
		case <-time.After(ioTimeout):
			return err
		}
	}

	return nil
}

// command parses a protocol command from its type name and prototext.
func command(name, text string) (proto.Message, error) {
	typ, ok := pulsarpb.BaseCommand_Type_value[name]
	if !ok {
		return nil, fmt.Errorf("unknown command %s", name)
	}

	var base pulsarpb.BaseCommand
	field := base.ProtoReflect().Descriptor().Fields().ByNumber(protoreflect.FieldNumber(typ))
	m := base.ProtoReflect().NewField(field).Message().Interface()
	if err := (prototext.UnmarshalOptions{AllowPartial: true}).Unmarshal([]byte(text), m); err != nil {
		return nil, fmt.Errorf("%s {%s}: %w", name, text, err)
	}

	return m, nil
}

// trackRequest assigns the next request ID to a command that lacks one, and records that a response
// is due.
func (c *client) trackRequest(m proto.Message) {
	r := m.ProtoReflect()
	field := r.Descriptor().Fields().ByName("request_id")
	if field == nil {
		return
	}

	_, isAck := m.(*pulsarpb.CommandAck)
	if !r.Has(field) {
		if isAck {
			return
		}

		c.requests++
		r.Set(field, protoreflect.ValueOfUint64(c.requests))
	}

	id := r.Get(field).Uint()
	c.requests = max(c.requests, id)
	c.session.mu.Lock()
	defer c.session.mu.Unlock()

	c.outstanding[id] = true
	c.owners[id] = owner(m, id)
}

// owner returns the stream of a request's response. A response that changes a consumer, producer or
// watcher belongs to that stream, because its order there is guaranteed. Other responses may arrive
// in any order.
func owner(m proto.Message, id uint64) string {
	switch m := m.(type) {
	case *pulsarpb.CommandSubscribe:
		return consumerStream(m.GetConsumerId())
	case *pulsarpb.CommandSeek:
		return consumerStream(m.GetConsumerId())
	case *pulsarpb.CommandUnsubscribe:
		return consumerStream(m.GetConsumerId())
	case *pulsarpb.CommandCloseConsumer:
		return consumerStream(m.GetConsumerId())
	case *pulsarpb.CommandProducer:
		return producerStream(m.GetProducerId())
	case *pulsarpb.CommandCloseProducer:
		return producerStream(m.GetProducerId())
	case *pulsarpb.CommandWatchTopicList:
		return watcherStream(m.GetWatcherId())
	case *pulsarpb.CommandWatchTopicListClose:
		return watcherStream(m.GetWatcherId())
	}

	return fmt.Sprintf("request %d", id)
}

func consumerStream(id uint64) string { return fmt.Sprintf("consumer %d", id) }
func producerStream(id uint64) string { return fmt.Sprintf("producer %d", id) }
func watcherStream(id uint64) string  { return fmt.Sprintf("watcher %d", id) }

// sendCommand sends a command that is given in prototext.
func (c *client) sendCommand(name, text string) error {
	m, err := command(name, text)
	if err != nil {
		return err
	}

	c.trackRequest(m)
	if _, ok := m.(*pulsarpb.CommandPing); ok {
		c.session.mu.Lock()
		c.pings++
		c.session.mu.Unlock()
	}

	frame, err := wire.AppendCommand(nil, wire.Wrap(m))
	if err != nil {
		return err
	}

	return c.write(frame)
}

// send sends a SEND command and registers its entry under label.
func (c *client) send(label string, s *pulsarpb.CommandSend, entry []byte) error {
	frame, err := wire.AppendPayloadCommand(nil, wire.Wrap(s), entry)
	if err != nil {
		return err
	}

	c.session.mu.Lock()
	c.session.entries[string(entry)] = append(c.session.entries[string(entry)], label)
	c.pendingSends[s.GetProducerId()] = append(c.pendingSends[s.GetProducerId()], &pendingSend{
		label: label, sequence: int64(s.GetSequenceId()), highest: int64(s.GetHighestSequenceId()),
	})
	c.session.mu.Unlock()

	return c.write(frame)
}
