package pulsar

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"wayside/edge/memory"
	"wayside/wire"
)

// frameReader reads a session's frames and passes them to their handlers. It applies backpressure:
// whenever a request needs a reply slot, memory or a goroutine that is not available, it pauses
// reading. Its methods run on the reader goroutine.
type frameReader struct {
	s       *session
	src     connReader
	in      *wire.Reader // reads from src
	paused  atomic.Bool  // set during pause; read by other goroutines
	lease   memory.Lease // memory for the current frame
	scratch [512]byte    // holds the current command if it is small
}

func (r *frameReader) init(s *session) {
	r.s = s
	r.src = connReader{
		conn: s.conn, idleTimeout: s.srv.opts.FrameTimeout, grace: s.srv.opts.SlowClientGrace,
		contended: func() bool { return s.srv.broker.Memory().Contended(memory.PoolPublish) },
	}
	r.in = wire.NewReader(&r.src, maxPreAuthFrame)
	r.in.SetBuffers(s.srv.readBuffers)
}

// errReadTimeout ends a session whose handshake or current frame did not arrive in time.
var errReadTimeout = errors.New("read timed out")

// run handles frames until the connection ends, and returns the reason.
func (r *frameReader) run() (err error) {
	defer func() {
		if p := recover(); p != nil {
			func() {
				defer r.s.recoverPanic()
				panic(p)
			}()
			err = errPanic
		}
	}()
	for {
		h, err := r.in.Next()
		if err == nil {
			err = r.handleFrame(h)
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("%w: %w", errReadTimeout, err)
		}
		if err != nil {
			return err
		}
	}
}

func (r *frameReader) handleFrame(h wire.Header) error {
	c := r.s.commandFor(h.Type)
	switch {
	case c.refusal == refusalUnknown: // keep the client's number out of the log message, which is the rate limiter's key
		return fmt.Errorf("%s %s: %w", h.Type, c.refusal, wire.ErrMalformed)
	case c.refusal != "":
		return protocolError(fmt.Sprintf("%s %s", h.Type, c.refusal))
	case r.s.stage.Load() != stageServing && !c.preAuth:
		return protocolError(fmt.Sprintf("%s before CONNECT", h.Type))
	case h.Command > maxCommand:
		return fmt.Errorf("%s of %d bytes, limit %d: %w", h.Type, h.Command, maxCommand, wire.ErrTooLarge)
	}
	if c.hasPayload {
		return r.s.producerCmds.handleSend(h)
	}
	if c.hasResponse {
		if err := r.acquireReplySlot(); err != nil {
			return err
		}
	}
	cmd, err := r.readCommand(h.Command)
	switch {
	case err != nil && c.hasResponse:
		r.s.slots.release(1) // no response will be sent
	case err != nil:
	case c.scan != nil:
		err = c.scan(&r.s.consumerCmds, cmd)
	default:
		err = r.decodeAndHandle(h, cmd, c)
	}
	r.lease.Release()
	r.lease = memory.Lease{}
	return err
}

// decodeAndHandle decodes a command with the generated protobuf code and calls its handler.
func (r *frameReader) decodeAndHandle(h wire.Header, cmd []byte, c commandSpec) error {
	elements, err := wire.CountElements(cmd)
	if err != nil {
		return err
	}
	if elements > maxCommandElements {
		return fmt.Errorf("%s with %d elements, limit %d: %w", h.Type, elements, maxCommandElements, wire.ErrTooLarge)
	}
	if excess := r.lease.Bytes() - int64(2*len(cmd)+elements*elementBytes); excess > 0 {
		r.lease.Split(excess).Release()
	}
	m, err := wire.Decode(cmd)
	if err != nil {
		return err
	}
	if m.GetType() != h.Type { // the type field is repeated with different values
		return fmt.Errorf("%s has a second type %s: %w", h.Type, m.GetType(), wire.ErrMalformed)
	}
	return c.handle(m)
}

// readCommand reads the command of the current frame. The result is valid until the next frame.
func (r *frameReader) readCommand(size int) ([]byte, error) {
	switch {
	case size <= len(r.scratch):
		buf := r.scratch[:size]
		return buf, r.fill(buf)
	case r.s.stage.Load() != stageServing:
		return r.readPreAuth(size)
	}
	if err := r.acquireFrameMemory(commandBytes(size)); err != nil {
		return nil, err
	}
	buf := make([]byte, size)
	return buf, r.fill(buf)
}

// smallPreAuthCommand is the size in bytes up to which an unauthenticated client's command is not
// charged to preAuthMemory.
const smallPreAuthCommand = 4 << 10

// readPreAuth reads a command from an unauthenticated client. The buffer grows only as data
// arrives, and the publish memory pool is not used.
func (r *frameReader) readPreAuth(size int) ([]byte, error) {
	if size > smallPreAuthCommand {
		if !r.s.srv.preAuthMemory.add(2 * int64(size)) { // doubled because the buffer grows
			return nil, protocolError("too many concurrent large CONNECT commands")
		}
		defer r.s.srv.preAuthMemory.add(-2 * int64(size))
	}
	buf := make([]byte, 0, len(r.scratch))
	for len(buf) < size {
		n := min(size-len(buf), max(len(buf), len(r.scratch)))
		buf = append(buf, make([]byte, n)...)
		if err := r.in.ReadBody(buf[len(buf)-n:]); err != nil {
			return nil, err
		}
	}
	return buf, nil
}

// fill reads len(buf) bytes of the current frame. FrameTimeout applies after authentication,
// HandshakeTimeout before it.
func (r *frameReader) fill(buf []byte) error {
	if r.s.stage.Load() != stageServing {
		return r.in.ReadBody(buf)
	}
	r.src.beginFrame(r.s.srv.opts.FrameTimeout + time.Duration(len(buf))*time.Second/minRate)
	defer r.src.endFrame()
	return r.in.ReadBody(buf)
}

// acquireFrameMemory leases n bytes of publish memory for the current frame. Reading pauses until
// they are available, which applies backpressure to the client.
func (r *frameReader) acquireFrameMemory(n int) error {
	limiter := r.s.srv.broker.Memory()
	lease, ok := limiter.TryAcquire(memory.PoolPublish, int64(n))
	if ok {
		r.lease = lease
		return nil
	}
	return r.pause(func() (err error) {
		r.lease, err = limiter.Acquire(r.s.ctx, memory.PoolPublish, int64(n))
		return err
	})
}

// acquireReplyMemory leases n bytes of read memory for a large response. Reading pauses until they
// are available.
func (r *frameReader) acquireReplyMemory(n int) (lease memory.Lease, err error) {
	err = r.pause(func() (err error) {
		lease, err = r.s.srv.broker.Memory().Acquire(r.s.ctx, memory.PoolRead, int64(n))
		return err
	})
	return lease, err
}

// acquireReplySlot takes a reply slot. Reading pauses until one is free. It fails once the session has
// ended, so that buffered commands are not processed.
func (r *frameReader) acquireReplySlot() error {
	if r.s.ctx.Err() != nil {
		return context.Cause(r.s.ctx)
	}
	if r.s.slots.tryAcquire() {
		return nil
	}
	return r.pause(func() error { return r.s.slots.acquire(r.s.ctx) })
}
