package wsapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"unicode/utf8"

	"github.com/coder/websocket"

	"wayside/edge/admin/rest"
)

const (
	// maxText is the largest message from a producer, in bytes of JSON. It is Pulsar's
	// webSocketMaxTextFrameSize.
	maxText = 1 << 20
	// smallText is the size of the read buffer, and the largest message from a consumer.
	smallText = 2 << 10
	// fragmentSize is the most bytes in one read or write. Larger messages are sent in fragments.
	fragmentSize = 16 << 10
)

// input reads messages from a client. I/O has no context, because conn closes the socket to
// interrupt it.
type input struct {
	conn     *conn
	watchdog watchdog
	small    [smallText + 2]byte
}

// next waits for the start of a message of at most limit bytes.
func (in *input) next(limit int) (io.Reader, error) {
	in.conn.ws.SetReadLimit(int64(limit))
	typ, r, err := in.conn.ws.Reader(context.Background())
	in.conn.active.Store(true)
	switch {
	case err != nil:
		return nil, readError(err)
	case typ != websocket.MessageText:
		return nil, closef(websocket.StatusUnsupportedData, "Binary messages are not supported: send JSON as text")
	}
	return r, nil
}

// readError gives an invalid frame the status of a protocol error. For most of them, the library has
// already sent a close frame.
func readError(err error) error {
	if isDisconnect(err) {
		return err
	}
	return closef(websocket.StatusProtocolError, "%v", err)
}

// read reads the message from next. The result is valid until the next call. If it exceeds
// smallText, its buffer is charged to mem before it is allocated.
func (in *input) read(r io.Reader, mem *reservation) ([]byte, error) {
	defer in.watchdog.stop()
	in.watchdog.start()
	for text := in.small[:0]; ; {
		if len(text) == cap(text) {
			size := min(8*smallText*(len(text)/smallText), maxText+2) // r fails after one byte too many
			if err := in.grow(mem, size); err != nil {
				return nil, err
			}
			text = append(make([]byte, 0, size), text...)
			in.watchdog.start()
		}
		n, err := r.Read(text[len(text):min(len(text)+fragmentSize, cap(text))])
		text = text[:len(text)+n]
		in.watchdog.progress(n)
		switch {
		case errors.Is(err, io.EOF) && !utf8.Valid(text):
			return nil, closef(websocket.StatusInvalidFramePayloadData, "The message is not valid UTF-8")
		case errors.Is(err, io.EOF):
			return text, nil
		case err != nil:
			return nil, readError(err)
		}
	}
}

// grow waits for memory. That time does not count against the client.
func (in *input) grow(mem *reservation, n int) error {
	in.watchdog.stop()
	in.conn.paused.Store(true)
	defer in.conn.paused.Store(false)
	return mem.growTo(in.conn.ctx, n)
}

// output writes one message at a time to a client, with a buffer of at most fragmentSize.
type output struct {
	conn     *conn
	watchdog watchdog

	buf       []byte
	fragments io.WriteCloser // set once the message has outgrown buf
	err       error          // the first write error
}

// Write appends p to the current message. After an error it does nothing, and end reports the error.
func (out *output) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0 && out.err == nil; {
		if len(out.buf) == fragmentSize {
			out.flush()
		}
		n := min(len(rest), fragmentSize-len(out.buf))
		out.buf, rest = append(out.buf, rest[:n]...), rest[n:]
	}
	return len(p), nil
}

func (out *output) flush() {
	out.watchdog.start()
	if out.fragments == nil && out.err == nil {
		out.fragments, out.err = out.conn.ws.Writer(context.Background(), websocket.MessageText)
	}
	if out.err == nil {
		_, out.err = out.fragments.Write(out.buf)
	}
	out.watchdog.progress(len(out.buf))
	out.buf = out.buf[:0]
}

// end completes the current message.
func (out *output) end() error {
	out.watchdog.start()
	defer out.watchdog.stop()
	switch {
	case out.err != nil:
	case out.fragments == nil:
		out.err = out.conn.ws.Write(context.Background(), websocket.MessageText, out.buf)
	default:
		out.flush()
		out.err = cmp.Or(out.err, out.fragments.Close())
	}
	if out.buf, out.fragments = out.buf[:0], nil; cap(out.buf) > smallText {
		out.buf = nil
	}
	return out.err
}

// send writes v as a JSON message.
func (out *output) send(v any) error {
	text, err := rest.Marshal(v)
	if err != nil {
		return err
	}
	_, _ = out.Write(text)
	return out.end()
}
