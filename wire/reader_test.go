package wire_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"unsafe"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// sizes returns the start of a frame with arbitrary size fields.
func sizes(total, command uint32, more ...byte) []byte {
	b := binary.BigEndian.AppendUint32(nil, total)
	return append(binary.BigEndian.AppendUint32(b, command), more...)
}

func TestReaderBounds(t *testing.T) {
	const limit = 1 << 20
	for _, c := range []struct {
		name  string
		bytes []byte
		want  error // nil: accepted
	}{
		{"largest", sizes(limit-4, 2, 8, 18), nil},
		{"over the limit", sizes(limit-3, 2, 8, 18), wire.ErrTooLarge},
		{"over the limit, truncated", sizes(limit-3, 0)[:4], wire.ErrTooLarge},
		{"4 GiB", sizes(math.MaxUint32, 2, 8, 18), wire.ErrTooLarge},
		{"total 0", sizes(0, 0), wire.ErrMalformed},
		{"total 3", sizes(3, 0), wire.ErrMalformed},
		{"total 3 with a command", sizes(3, 1, 8), wire.ErrMalformed},
		{"command 0", sizes(4, 0), wire.ErrMalformed},
		{"command 0 with payload", sizes(10, 0, 8, 18, 0, 0, 0, 0), wire.ErrMalformed},
		{"command beyond frame", sizes(10, 7, 8, 18, 0, 0, 0, 0), wire.ErrMalformed},
		{"command 4 GiB", sizes(10, math.MaxUint32, 8, 18), wire.ErrMalformed},
		{"command to the end", sizes(10, 6, 8, 18, 0, 0, 0, 0), nil},
		{"one byte", sizes(5, 1, 8), nil},
	} {
		r := wire.NewReader(bytes.NewReader(c.bytes), limit)
		h, err := r.Next()
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}

		if err == nil && (h.Total != int(binary.BigEndian.Uint32(c.bytes)) ||
			h.Command != int(binary.BigEndian.Uint32(c.bytes[4:]))) {
			t.Errorf("%s: header %+v", c.name, h)
		}
	}
}

func TestReaderSetLimit(t *testing.T) {
	frame := sizes(70<<10, 2, 8, 18)
	r := wire.NewReader(bytes.NewReader(frame), 64<<10)
	if _, err := r.Next(); !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("before SetLimit: %v", err)
	}

	r = wire.NewReader(bytes.NewReader(frame), 64<<10)
	r.SetLimit(wire.MaxFrame(1 << 20))
	if _, err := r.Next(); err != nil {
		t.Errorf("after SetLimit: %v", err)
	}

	// With maxMessageSize of 1 MiB, Pulsar accepts 1058812 and rejects 1058813.
	for total, want := range map[uint32]error{1058812: nil, 1058813: wire.ErrTooLarge} {
		r = wire.NewReader(bytes.NewReader(sizes(total, 2, 8, 18)), wire.MaxFrame(1<<20))
		if _, err := r.Next(); !errors.Is(err, want) {
			t.Errorf("total %d: %v, want %v", total, err, want)
		}
	}
}

func TestReaderType(t *testing.T) {
	for _, c := range []struct {
		command []byte
		want    pulsarpb.BaseCommand_Type
	}{
		{[]byte{8, 6}, pulsarpb.BaseCommand_SEND},
		{[]byte{8, 127}, 127},
		{[]byte{8, 0x80, 1}, 128},
		{[]byte{8, 0x80, 0x80, 1}, 0},
		{[]byte{8}, 0},
		{[]byte{8, 0x80}, 0},
		{[]byte{0x32, 0, 8, 6}, 0}, // the type is not first
	} {
		r := wire.NewReader(bytes.NewReader(append(sizes(uint32(4+len(c.command)), uint32(len(c.command))),
			c.command...)), 100)
		h, err := r.Next()
		if err != nil || h.Type != c.want {
			t.Errorf("%x: type %d, %v, want %d", c.command, h.Type, err, c.want)
		}
	}
}

func TestReaderEOF(t *testing.T) {
	frame := []byte(wire.PingFrame)
	for cut := range len(frame) {
		r := wire.NewReader(iotest.OneByteReader(bytes.NewReader(frame[:cut])), 100)
		h, err := r.Next()
		if err == nil {
			err = r.ReadBody(make([]byte, h.Body()))
		}

		want := io.ErrUnexpectedEOF
		if cut == 0 {
			want = io.EOF
		}

		if err != want {
			t.Errorf("cut at %d: %v, want %v", cut, err, want)
		}
	}
}

func TestNextSkipsRestOfFrame(t *testing.T) {
	long := append(sizes(4+3000, 2, 8, 6), make([]byte, 2998)...)
	stream := append(bytes.Repeat(long, 3), wire.PingFrame...)
	r := wire.NewReader(bytes.NewReader(stream), 1<<16)

	for i := range 3 {
		if _, err := r.Next(); err != nil {
			t.Fatal(err)
		}

		if err := r.ReadBody(make([]byte, 1000*i)); err != nil {
			t.Fatal(err)
		}

		if want := 3000 - 1000*i; r.Left() != want {
			t.Errorf("left %d, want %d", r.Left(), want)
		}
	}

	if h, err := r.Next(); err != nil || h.Type != pulsarpb.BaseCommand_PING {
		t.Errorf("%+v, %v, want PING", h, err)
	}

	if err := r.ReadBody(make([]byte, 6)); err == nil {
		t.Error("ReadBody read past the end of the frame")
	}
}

func TestReaderResumesAfterTimeout(t *testing.T) {
	var parts []io.Reader
	for _, b := range []byte(wire.PingFrame + wire.PongFrame) {
		parts = append(parts, iotest.ErrReader(os.ErrDeadlineExceeded), bytes.NewReader([]byte{b}))
	}

	r := wire.NewReader(&sequence{parts}, 100)
	var types []pulsarpb.BaseCommand_Type
	for range 2 * (len(wire.PingFrame) + len(wire.PongFrame)) {
		h, err := r.Next()
		if err == io.EOF {
			break
		}

		if err == nil {
			types = append(types, h.Type)
		} else if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal(err)
		}
	}

	if fmt.Sprint(types) != "[PING PONG]" {
		t.Errorf("got %v", types)
	}
}

// sequence reads once from each part in turn.
type sequence struct{ parts []io.Reader }

func (s *sequence) Read(p []byte) (int, error) {
	if len(s.parts) == 0 {
		return 0, io.EOF
	}

	part := s.parts[0]
	if g, ok := part.(*dataErrReader); !ok || len(g.b) <= len(p) {
		s.parts = s.parts[1:]
	}

	return part.Read(p)
}

func TestReaderRecognizesOtherProtocols(t *testing.T) {
	tls := append([]byte{0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3}, make([]byte, 200)...)
	for _, c := range []struct {
		name, bytes, want string
	}{
		{"TLS 1.2 hello", string(tls), "TLS"},
		{"HTTP GET", "GET / HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP"},
		{"HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP"},
		{"HTTP POST, truncated", "POST", "HTTP"},
		{"MQTT 3.1.1", "\x10\x0c\x00\x04MQTT\x04\x02\x00\x3c\x00\x00", "MQTT"},
		{"MQTT, long", "\x10\xff\x01\x00\x04MQTT\x05\x02\x00\x3c", "MQTT"},
		{"MQTT 3.1", "\x10\x0e\x00\x06MQIsdp\x03\x02\x00\x3c\x00\x00", "MQTT"},
		{"PROXY v1", "PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", "PROXY"},
		{"PROXY v2", "\r\n\r\n\x00\r\nQUIT\n", "PROXY"},
		{"SSH", "SSH-2.0-x\r\n", "SSH"},
		{"AMQP", "AMQP\x00\x00\x09\x01", "AMQP"},
		{"garbage", "\xff\xff\xff\xff\xff\xff\xff\xff", ""},
		{"first byte of MQTT only", "\x10\x80\x80\x80\x80", ""},
	} {
		r := wire.NewReader(strings.NewReader(c.bytes), wire.MaxFrame(wire.DefaultMaxMessageSize))
		_, err := r.Next()
		var wrongProtocol *wire.WrongProtocolError
		if found := errors.As(err, &wrongProtocol); found != (c.want != "") {
			t.Errorf("%s: %v", c.name, err)
		} else if found && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %q does not name %s", c.name, err, c.want)
		}

		if !errors.Is(err, wire.ErrTooLarge) {
			t.Errorf("%s: %v, want it to wrap ErrTooLarge", c.name, err)
		}
	}

	// Only the first frame is sniffed.
	r := wire.NewReader(strings.NewReader(wire.PingFrame+"GET / HTTP/1.1"), 1000)
	r.Next()
	_, err := r.Next()
	wrongProtocol := (*wire.WrongProtocolError)(nil)
	if errors.As(err, &wrongProtocol) || !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("HTTP after PING: %v", err)
	}
}

// The estimate of memory per connection depends on this size.
func TestReaderIdleSize(t *testing.T) {
	if size := unsafe.Sizeof(wire.Reader{}); size > 1024 {
		t.Errorf("an idle reader has %d bytes", size)
	}
}

func TestDeclaredSizeAllocatesNothing(t *testing.T) {
	frame := sizes(5<<20, 4<<20, 8, 6)
	src := &endless{frame: frame}
	r := wire.NewReader(src, wire.MaxFrame(5<<20))
	r.SetBufferPool(wire.NewBufferPool(1, 32<<10))
	allocated := testing.AllocsPerRun(10, func() {
		if _, err := r.Next(); err != nil {
			t.Fatal(err)
		}
	})
	if allocated != 0 {
		t.Errorf("%v allocations for a frame's header and skipping its body", allocated)
	}
}

// endless repeats a frame that consists of the given prefix followed by zeros.
type endless struct {
	frame []byte
	at    int
}

func (e *endless) Read(p []byte) (int, error) {
	total := int(binary.BigEndian.Uint32(e.frame)) + 4
	n := min(len(p), total-e.at)
	clear(p[:n])
	if e.at < len(e.frame) {
		copy(p[:n], e.frame[e.at:])
	}

	e.at = (e.at + n) % total

	return n, nil
}

// An error returned together with data is reported after the data, even if the source would not
// repeat it.
func TestReaderKeepsErrors(t *testing.T) {
	broken := errors.New("broken")
	large := append(sizes(4+3000, 2, 8, 6), make([]byte, 2998)...)
	for name, frame := range map[string][]byte{"buffered": []byte(wire.PingFrame), "straight": large} {
		r := wire.NewReader(&sequence{
			[]io.Reader{&dataErrReader{frame, broken}, strings.NewReader(wire.PingFrame)},
		}, 1<<20)
		h, err := r.Next()
		if err == nil {
			err = r.ReadBody(make([]byte, h.Body()))
		}

		if err == nil {
			_, err = r.Next()
		}

		if err != broken {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// dataErrReader returns err together with the last bytes of b.
type dataErrReader struct {
	b   []byte
	err error
}

func (r *dataErrReader) Read(p []byte) (int, error) {
	n := copy(p, r.b)
	if r.b = r.b[n:]; len(r.b) > 0 {
		return n, nil
	}

	return n, r.err
}

func TestReaderFailsWithoutProgress(t *testing.T) {
	r := wire.NewReader(emptyReader{}, 100)
	if _, err := r.Next(); err != io.ErrNoProgress {
		t.Errorf("%v, want ErrNoProgress", err)
	}
}

type emptyReader struct{}

func (emptyReader) Read([]byte) (int, error) { return 0, nil }
