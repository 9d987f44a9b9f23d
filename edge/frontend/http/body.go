package http

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"os"
	"time"

	"wayside/edge/admin/rest"
	"wayside/edge/memory"
)

// minRate is the rate in bytes per second that a body must average even if nobody needs its memory.
const minRate = 1 << 10

// bodyReader reads request bodies within the memory limit.
type bodyReader struct {
	memory         *memory.Limiter
	timeout, stall time.Duration
	// maxCopied is the size limit, in bytes, of a body that has to be copied in memory: JSON, and
	// a body of unknown length.
	maxCopied int64
}

func newBodyReader(o rest.Host) *bodyReader {
	limiter := o.Broker.Memory()

	return &bodyReader{
		memory:    limiter,
		timeout:   o.Timeout,
		stall:     o.StallTimeout,
		maxCopied: limiter.Budget().HTTPCopiedBody,
	}
}

// read returns prefix followed by the body of r, whose declared length the caller has checked, and
// a lease of cost(data) bytes of publish memory. The caller must release the lease.
func (b *bodyReader) read(
	r *request, prefix []byte, cost func(data []byte) int64,
) (data []byte, lease memory.Lease, err error) {
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, lease, rest.Errorf(http.StatusUnsupportedMediaType,
			"Content-Encoding %.20q is not supported: send the body unencoded", encoding)
	}

	u := &upload{bodies: b, request: r, began: time.Now()}
	u.ctx, u.cancel = context.WithCancelCause(r.ctx)
	defer u.cancel(nil)

	host, _ := rest.SplitHostPort(r.RemoteAddr)
	client := b.memory.NewClientAs(rest.Role(r.Request), host, u.abort)
	defer client.Close()

	body := memory.Body{
		From:     u,
		Size:     int(r.ContentLength),
		Headroom: len(prefix),
		Overhead: entryOverhead,
		Pause:    u.pause,
	}
	if r.ContentLength < 0 {
		// the extra byte reveals a longer body
		body.Size = int(b.maxCopied) + 1
		body.Unsized = true
	}

	if data, lease, err = client.NewTransfer(memory.PoolPublish).Receive(u.ctx, &body); err != nil {
		return nil, lease, u.explain(err)
	}

	if body.Unsized && len(data)-len(prefix) == body.Size {
		lease.Release()
		return nil, memory.Lease{}, rest.Errorf(http.StatusRequestEntityTooLarge,
			"A body without Content-Length may have at most %d bytes", b.maxCopied)
	}

	if body.Unsized {
		data = bytes.Clone(data) // drop the spare capacity, which the topic's cache would retain
	}

	copy(data, prefix)
	if b.resize(r.ctx, &lease, cost(data)) != nil {
		lease.Release()
		return nil, memory.Lease{}, errBusy
	}

	return data, lease, nil
}

// resize makes a lease n bytes large. It fails if the memory does not become free in time.
func (b *bodyReader) resize(ctx context.Context, lease *memory.Lease, n int64) error {
	if n <= lease.Bytes() {
		lease.ShrinkTo(n)
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()

	return b.memory.Extend(ctx, memory.PoolPublish, lease, n)
}

var errBusy = rest.Errorf(http.StatusServiceUnavailable,
	"No memory became free for the body, and nothing was stored: retry later")

// upload is a body that is arriving.
type upload struct {
	bodies  *bodyReader
	request *request
	ctx     context.Context // ends if the client is evicted, or has waited too long for memory
	cancel  context.CancelCauseFunc
	waiting *time.Timer // limits the current wait for memory
	began   time.Time   // when the body began, or the last such wait ended
	bytes   int64       // bytes read since then
}

// Read fails with os.ErrDeadlineExceeded if the body stalls or is slower than minRate.
func (u *upload) Read(buf []byte) (int, error) {
	stall := u.bodies.stall
	_ = u.request.conn.SetReadDeadline(time.Now().Add(stall)) // fails only if the Read does
	if u.ctx.Err() != nil || float64(u.bytes) < minRate*(time.Since(u.began)-stall).Seconds() {
		return 0, os.ErrDeadlineExceeded
	}

	n, err := u.request.Body.Read(buf)
	u.bytes += int64(n)

	return n, err
}

func (u *upload) pause(paused bool) {
	if paused {
		u.waiting = time.AfterFunc(u.bodies.timeout, func() { u.cancel(errBusy) })
		return
	}

	u.waiting.Stop()
	u.began = time.Now()
	u.bytes = 0
}

// abort interrupts Read.
func (u *upload) abort(cause error) {
	u.cancel(cause)
	_ = u.request.conn.SetReadDeadline(time.Now())
}

// explain returns the response for an error of memory.Transfer.Receive.
func (u *upload) explain(err error) error {
	switch cause := context.Cause(u.ctx); {
	case errors.Is(cause, memory.ErrEvicted):
		return rest.Errorf(http.StatusRequestTimeout,
			"The body arrived too slowly while others needed its memory, and nothing was stored")
	case cause != nil:
		return errBusy
	case errors.Is(err, os.ErrDeadlineExceeded):
		return rest.Errorf(http.StatusRequestTimeout, "The body arrived too slowly, and nothing was stored")
	}

	return &rest.Error{
		Status: http.StatusBadRequest,
		Reason: "The body is incomplete, and nothing was stored",
		Cause:  err,
	}
}
