package wiretest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// peerLimit is the largest frame that a Peer reads. It fits the default maximum message size.
const peerLimit = wire.DefaultMaxMessageSize + 64<<10

// Peer is one end of a connection, client or broker, that sends and receives individual frames.
// Every blocking call has a timeout. One goroutine may send while another receives.
type Peer struct {
	conn    net.Conn
	reader  *wire.Reader
	timeout time.Duration
	// IgnorePings stops Expect and ExpectQuiet from answering PINGs.
	IgnorePings bool

	writing sync.Mutex // held while writing a frame

	mu    sync.Mutex // guards lines
	lines []string
}

// Received is a frame received by a Peer.
type Received struct {
	*pulsarpb.BaseCommand
	Entry []byte // the bytes after the command
	Frame []byte // the whole frame, for wire.Dump
}

// Dial connects to a broker.
func Dial(addr string, timeout time.Duration) (*Peer, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}

	return NewPeer(conn, timeout), nil
}

// NewPeer returns a Peer that takes ownership of conn, which may be a TLS connection.
func NewPeer(conn net.Conn, timeout time.Duration) *Peer {
	return &Peer{conn: conn, reader: wire.NewReader(conn, peerLimit), timeout: timeout}
}

// Conn returns the underlying connection.
func (p *Peer) Conn() net.Conn { return p.conn }

// Close closes the connection.
func (p *Peer) Close() error { return p.conn.Close() }

// Reset closes the connection with a TCP reset.
func (p *Peer) Reset() error { return reset(p.conn) }

// Send sends one of the Command messages.
func (p *Peer) Send(sub proto.Message) error {
	return p.SendEntry(sub, nil)
}

// SendEntry sends a SEND or MESSAGE with its entry.
func (p *Peer) SendEntry(sub proto.Message, entry []byte) error {
	frame, err := wire.AppendPayloadCommand(nil, wire.Wrap(sub), entry)
	if err != nil {
		return err
	}

	return p.SendFrame(frame)
}

// SendFrame sends b unchanged. It need not be a valid frame.
func (p *Peer) SendFrame(b []byte) error {
	p.writing.Lock()
	defer p.writing.Unlock()

	p.record("> ", b)
	if err := p.conn.SetWriteDeadline(time.Now().Add(p.timeout)); err != nil {
		return err
	}

	_, err := p.conn.Write(b)

	return err
}

// Next returns the next frame of any type.
func (p *Peer) Next() (*Received, error) { return p.next(p.timeout) }

// Expect returns the next frame, or an error if its type is not typ. It answers PINGs and skips
// PONGs unless they are expected.
func (p *Peer) Expect(typ pulsarpb.BaseCommand_Type) (*Received, error) {
	for {
		got, err := p.next(p.timeout)
		if err != nil {
			return nil, fmt.Errorf("expect %s: %w", typ, err)
		}

		if got.GetType() == typ {
			return got, nil
		}

		switch got.GetType() {
		case pulsarpb.BaseCommand_PING:
			if err := p.pong(); err != nil {
				return nil, fmt.Errorf("expect %s: %w", typ, err)
			}
		case pulsarpb.BaseCommand_PONG:
		default:
			return got, fmt.Errorf("expect %s: got %s", typ, wire.Dump(got.Frame))
		}
	}
}

// ExpectQuiet returns an error if anything other than PING or PONG arrives within wait.
func (p *Peer) ExpectQuiet(wait time.Duration) error {
	end := time.Now().Add(wait)
	for {
		got, err := p.next(time.Until(end))
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}

		if err != nil {
			return fmt.Errorf("expect nothing: %w", err)
		}

		switch got.GetType() {
		case pulsarpb.BaseCommand_PING:
			if err := p.pong(); err != nil {
				return fmt.Errorf("expect nothing: %w", err)
			}
		case pulsarpb.BaseCommand_PONG:
		default:
			return fmt.Errorf("expect nothing: got %s", wire.Dump(got.Frame))
		}
	}
}

// ExpectClose returns an error unless the connection is closed or reset without another frame.
func (p *Peer) ExpectClose() error {
	got, err := p.next(p.timeout)
	if err == nil {
		return fmt.Errorf("expect close: got %s", wire.Dump(got.Frame))
	}

	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("expect close: %w", err)
	}

	return nil
}

// Connect performs the client side of the handshake with protocol version 21.
func (p *Peer) Connect() (*pulsarpb.CommandConnected, error) {
	err := p.Send(&pulsarpb.CommandConnect{
		ClientVersion:   proto.String("wiretest"),
		ProtocolVersion: proto.Int32(21),
		FeatureFlags:    &pulsarpb.FeatureFlags{SupportsAuthRefresh: proto.Bool(true)},
	})
	if err != nil {
		return nil, err
	}

	got, err := p.Expect(pulsarpb.BaseCommand_CONNECTED)
	if err != nil {
		return nil, err
	}

	return got.GetConnected(), nil
}

// Accept performs the broker side of the handshake and returns the client's CONNECT.
func (p *Peer) Accept() (*pulsarpb.CommandConnect, error) {
	got, err := p.Expect(pulsarpb.BaseCommand_CONNECT)
	if err != nil {
		return nil, err
	}

	return got.GetConnect(), p.Send(&pulsarpb.CommandConnected{
		ServerVersion:   proto.String("wiretest"),
		ProtocolVersion: proto.Int32(min(21, got.GetConnect().GetProtocolVersion())),
		MaxMessageSize:  proto.Int32(wire.DefaultMaxMessageSize),
		FeatureFlags:    &pulsarpb.FeatureFlags{},
	})
}

// Transcript returns the most recent frames, one per line: "> " for sent, "< " for received.
func (p *Peer) Transcript() string {
	p.mu.Lock()
	defer p.mu.Unlock()

	return strings.Join(p.lines, "\n")
}

// maxTranscriptLines limits the length of a transcript.
const maxTranscriptLines = 200

func (p *Peer) record(direction string, frame []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.lines) >= maxTranscriptLines {
		p.lines = append(p.lines[:0], p.lines[maxTranscriptLines/2:]...)
	}

	p.lines = append(p.lines, direction+wire.Dump(frame))
}

func (p *Peer) pong() error {
	if p.IgnorePings {
		return nil
	}

	return p.SendFrame([]byte(wire.PongFrame))
}

func (p *Peer) next(wait time.Duration) (*Received, error) {
	if err := p.conn.SetReadDeadline(time.Now().Add(wait)); err != nil {
		return nil, err
	}

	h, err := p.reader.Next()
	if err != nil {
		return nil, err
	}

	frame, err := readFrame(p.reader, h, nil)
	if err != nil {
		return nil, err
	}

	f, err := wire.SplitFrame(frame)
	if err != nil {
		return nil, err
	}

	p.record("< ", frame)
	c, err := wire.Decode(f.CommandBytes)
	if err != nil {
		return nil, err
	}

	return &Received{BaseCommand: c, Entry: f.Entry, Frame: frame}, nil
}

// readFrame reads the rest of the frame with header h and returns the whole frame, reusing buf if
// it is large enough.
func readFrame(r *wire.Reader, h wire.Header, buf []byte) ([]byte, error) {
	buf = h.AppendTo(buf[:0])
	from := len(buf)
	buf = append(buf, make([]byte, h.Body())...)
	return buf, r.ReadBody(buf[from:])
}

// reset closes c so that the other side gets a TCP reset.
func reset(c net.Conn) error {
	if tcp, ok := c.(*net.TCPConn); ok {
		if err := tcp.SetLinger(0); err != nil {
			return err
		}
	}

	return c.Close()
}

// Listener returns a Peer for each incoming connection.
type Listener struct {
	ln      net.Listener
	timeout time.Duration
}

// Listen listens on a free loopback port. timeout applies to Accept and to the returned Peers.
func Listen(timeout time.Duration) (*Listener, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	return &Listener{ln: ln, timeout: timeout}, nil
}

// Addr returns the listener's host:port.
func (l *Listener) Addr() string { return l.ln.Addr().String() }

// Accept waits for the next client.
func (l *Listener) Accept() (*Peer, error) {
	if err := l.ln.(*net.TCPListener).SetDeadline(time.Now().Add(l.timeout)); err != nil {
		return nil, err
	}

	conn, err := l.ln.Accept()
	if err != nil {
		return nil, err
	}

	return NewPeer(conn, l.timeout), nil
}

// Close stops listening. Accepted Peers stay open.
func (l *Listener) Close() error { return l.ln.Close() }
