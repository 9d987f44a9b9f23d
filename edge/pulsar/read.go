package pulsar

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"wayside/edge/memory"
	"wayside/wire"
)

// errReadTimeout ends a session whose handshake or current frame did not arrive in time.
var errReadTimeout = errors.New("read timed out")

// run handles frames until the connection ends, and returns the reason.
func (s *session) read() (err error) {
	defer func() {
		if p := recover(); p != nil {
			func() {
				defer s.recoverPanic()
				panic(p)
			}()
			err = errPanic
		}
	}()
	for {
		h, err := s.in.Next()
		if err == nil {
			err = s.handleFrame(h)
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("%w: %w", errReadTimeout, err)
		}
		if err != nil {
			return err
		}
	}
}

func (s *session) handleFrame(h wire.Header) error {
	c := commandFor(h.Type)
	switch {
	case c.refusal == refusalUnknown: // keep the client's number out of the log message, which is the rate limiter's key
		return fmt.Errorf("%s %s: %w", h.Type, c.refusal, wire.ErrMalformed)
	case c.refusal != "":
		return protocolError(fmt.Sprintf("%s %s", h.Type, c.refusal))
	case s.stage.Load() != stageServing && !c.preAuth:
		return protocolError(fmt.Sprintf("%s before CONNECT", h.Type))
	case h.Command > maxCommand:
		return fmt.Errorf("%s of %d bytes, limit %d: %w", h.Type, h.Command, maxCommand, wire.ErrTooLarge)
	}
	if c.hasPayload {
		return s.handleSend(h)
	}
	if c.hasResponse {
		if err := s.acquireSlot(); err != nil {
			return err
		}
	}
	cmd, err := s.readCommand(h.Command)
	switch {
	case err != nil && c.hasResponse:
		s.slots.release(1) // no response will be sent
	case err != nil:
	case c.scan != nil:
		err = c.scan(s, cmd)
	default:
		err = s.decodeAndHandle(h, cmd, c)
	}
	s.lease.Release()
	s.lease = memory.Lease{}
	return err
}

// decodeAndHandle decodes a command with the generated protobuf code and calls its handler.
func (s *session) decodeAndHandle(h wire.Header, cmd []byte, c commandSpec) error {
	elements, err := wire.CountElements(cmd)
	if err != nil {
		return err
	}
	if elements > maxCommandElements {
		return fmt.Errorf("%s with %d elements, limit %d: %w", h.Type, elements, maxCommandElements, wire.ErrTooLarge)
	}
	if excess := s.lease.Bytes() - int64(2*len(cmd)+elements*elementBytes); excess > 0 {
		s.lease.Split(excess).Release()
	}
	m, err := wire.Decode(cmd)
	if err != nil {
		return err
	}
	if m.GetType() != h.Type { // the type field is repeated with different values
		return fmt.Errorf("%s has a second type %s: %w", h.Type, m.GetType(), wire.ErrMalformed)
	}
	return c.handle(s, m)
}

// readCommand reads the command of the current frame. The result is valid until the next frame.
func (s *session) readCommand(size int) ([]byte, error) {
	switch {
	case size <= len(s.scratch):
		buf := s.scratch[:size]
		return buf, s.fill(buf)
	case s.stage.Load() != stageServing:
		return s.readPreAuth(size)
	}
	if err := s.acquireFrameMemory(commandBytes(size)); err != nil {
		return nil, err
	}
	buf := make([]byte, size)
	return buf, s.fill(buf)
}

// smallPreAuthCommand is the size in bytes up to which an unauthenticated client's command is not
// charged to preAuthMemory.
const smallPreAuthCommand = 4 << 10

// readPreAuth reads a command from an unauthenticated client. The buffer grows only as data
// arrives, and the publish memory pool is not used.
func (s *session) readPreAuth(size int) ([]byte, error) {
	if size > smallPreAuthCommand {
		if !s.srv.preAuthMemory.add(2 * int64(size)) { // doubled because the buffer grows
			return nil, protocolError("too many concurrent large CONNECT commands")
		}
		defer s.srv.preAuthMemory.add(-2 * int64(size))
	}
	buf := make([]byte, 0, len(s.scratch))
	for len(buf) < size {
		n := min(size-len(buf), max(len(buf), len(s.scratch)))
		buf = append(buf, make([]byte, n)...)
		if err := s.in.ReadBody(buf[len(buf)-n:]); err != nil {
			return nil, err
		}
	}
	return buf, nil
}

// fill reads len(buf) bytes of the current frame. FrameTimeout applies after authentication,
// HandshakeTimeout before it.
func (s *session) fill(buf []byte) error {
	if s.stage.Load() != stageServing {
		return s.in.ReadBody(buf)
	}
	s.src.beginFrame(s.srv.opts.FrameTimeout + time.Duration(len(buf))*time.Second/minRate)
	defer s.src.endFrame()
	return s.in.ReadBody(buf)
}

// acquireFrameMemory leases n bytes of publish memory for the current frame. Reading pauses until
// they are available, which applies backpressure to the client.
func (s *session) acquireFrameMemory(n int) error {
	limiter := s.srv.broker.Memory()
	lease, ok := limiter.TryAcquire(memory.PoolPublish, int64(n))
	if ok {
		s.lease = lease
		return nil
	}
	return s.pause(func() (err error) {
		s.lease, err = limiter.Acquire(s.ctx, memory.PoolPublish, int64(n))
		return err
	})
}

// acquireReplyMemory leases n bytes of read memory for a large response. Reading pauses until they
// are available.
func (s *session) acquireReplyMemory(n int) (lease memory.Lease, err error) {
	err = s.pause(func() (err error) {
		lease, err = s.srv.broker.Memory().Acquire(s.ctx, memory.PoolRead, int64(n))
		return err
	})
	return lease, err
}

// acquireSlot takes a reply slot. Reading pauses until one is free. It fails once the session has
// ended, so that buffered commands are not processed.
func (s *session) acquireSlot() error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	if s.slots.tryAcquire() {
		return nil
	}
	return s.pause(func() error { return s.slots.acquire(s.ctx) })
}
