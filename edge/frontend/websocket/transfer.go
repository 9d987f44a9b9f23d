package websocket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"

	"wayside/edge/memory"
)

const (
	// maxText is the largest message from a producer, in bytes of JSON. It is Pulsar's
	// webSocketMaxTextFrameSize.
	maxText = 1 << 20
	// smallText is the largest message from a consumer.
	smallText = 2 << 10
	// fragmentSize is the most bytes in one write. Larger messages are sent in fragments.
	fragmentSize = 16 << 10
	// stallTimeout is how long a message that is being sent or received may make no progress.
	stallTimeout = 30 * time.Second
)

var errStalled = errors.New("client has stopped reading, or stopped sending in the middle of a message")

// watchdog aborts a connection whose read or write makes no progress for stallTimeout.
type watchdog struct {
	conn  *conn
	timer *time.Timer
}

// start begins or restarts the timeout.
func (w *watchdog) start() {
	if w.timer == nil {
		w.timer = time.AfterFunc(stallTimeout, func() { w.conn.abort(errStalled) })
		return
	}

	w.timer.Reset(stallTimeout)
}

func (w *watchdog) stop() { w.timer.Stop() }

// input reads messages from a client. I/O has no context, because conn closes the socket to
// interrupt it.
type input struct {
	conn     *conn
	watchdog watchdog
	transfer *memory.Transfer
	message  io.Reader    // the current one
	small    bytes.Buffer // the result of readSmall
}

// next waits for the start of a message of at most limit bytes.
func (in *input) next(limit int) error {
	in.conn.ws.SetReadLimit(int64(limit))
	typ, r, err := in.conn.ws.Reader(context.Background())
	in.conn.active.Store(true)

	switch {
	case err != nil:
		return readError(err)
	case typ != websocket.MessageText:
		return closef(websocket.StatusUnsupportedData, "Binary messages are not supported: send JSON as text")
	}

	in.message = r

	return nil
}

// readError gives an invalid frame the status of a protocol error. For most of them, the library has
// already sent a close frame.
func readError(err error) error {
	if isDisconnect(err) {
		return err
	}

	return closef(websocket.StatusProtocolError, "%v", err)
}

// Read reads from the current message.
func (in *input) Read(p []byte) (int, error) {
	in.watchdog.start()
	defer in.watchdog.stop()

	return in.message.Read(p)
}

// readSmall reads the message from next(smallText), which needs no lease. The next call overwrites the result.
func (in *input) readSmall() ([]byte, error) {
	in.small.Reset()
	_, err := in.small.ReadFrom(in)
	return in.small.Bytes(), checkText(in.small.Bytes(), err)
}

// receive reads the message from next(maxText), and returns it with a lease of publish memory that also
// covers its decoding. The caller must release the lease, also after an error.
func (in *input) receive() ([]byte, memory.Lease, error) {
	c := in.conn
	// Read fails after one byte too many
	body := memory.Body{From: in, Size: maxText + 2, Unsized: true, Pause: c.paused.Store}
	text, lease, err := in.transfer.Receive(c.ctx, &body)
	if err = checkText(text, err); err != nil {
		return nil, lease, err
	}

	c.paused.Store(true)
	defer c.paused.Store(false)

	err = c.srv.broker.Memory().Extend(c.ctx, memory.PoolPublish, &lease, lease.Bytes()+int64(decodingBytes(len(text))))

	return text, lease, err
}

// checkText returns the error that ends the connection after text was read with the result err.
func checkText(text []byte, err error) error {
	switch {
	case err != nil:
		return readError(err)
	case !utf8.Valid(text):
		return closef(websocket.StatusInvalidFramePayloadData, "The message is not valid UTF-8")
	}

	return nil
}

// output writes one message at a time to a client, with a buffer of at most fragmentSize.
type output struct {
	conn     *conn
	watchdog watchdog
	// transfer holds the memory that a blocked write retains: held bytes.
	transfer *memory.Transfer
	held     func() int64

	buf       []byte
	borrowed  *[fragmentSize]byte // backs buf while the message exceeds smallText
	fragments io.WriteCloser      // set once the message has outgrown buf
	err       error               // the first write error
}

// write appends p to the current message. After an error it does nothing, and end reports the error.
func (out *output) write(p []byte) {
	if out.borrowed == nil && len(out.buf)+len(p) > smallText {
		if out.borrowed, _ = out.conn.srv.fragmentBuffers.Get().(*[fragmentSize]byte); out.borrowed == nil {
			out.borrowed = new([fragmentSize]byte)
		}

		out.buf = append(out.borrowed[:0], out.buf...)
	}

	for rest := p; len(rest) > 0 && out.err == nil; {
		if len(out.buf) == fragmentSize {
			out.flush()
		}

		n := min(len(rest), fragmentSize-len(out.buf))
		out.buf = append(out.buf, rest[:n]...)
		rest = rest[n:]
	}
}

// isSmall reports whether the current message has at most smallText bytes. None of it has then been sent.
func (out *output) isSmall() bool { return out.borrowed == nil }

func (out *output) flush() {
	out.watchdog.start()
	out.transfer.Hold(out.held())
	if out.fragments == nil && out.err == nil {
		out.fragments, out.err = out.conn.ws.Writer(context.Background(), websocket.MessageText)
	}

	if out.err == nil {
		_, out.err = out.fragments.Write(out.buf)
	}

	out.transfer.Advance(len(out.buf))
	out.buf = out.buf[:0]
}

// end completes the current message.
func (out *output) end() error {
	out.watchdog.start()
	defer out.watchdog.stop()

	out.transfer.Hold(out.held())
	defer out.transfer.Hold(0)

	switch {
	case out.err != nil:
	case out.fragments == nil:
		out.err = out.conn.ws.Write(context.Background(), websocket.MessageText, out.buf)
	default:
		out.flush()
		out.err = cmp.Or(out.err, out.fragments.Close())
	}

	out.buf = out.buf[:0]
	out.fragments = nil
	if out.borrowed != nil {
		out.conn.srv.fragmentBuffers.Put(out.borrowed)
		out.buf = nil
		out.borrowed = nil
	}

	return out.err
}
