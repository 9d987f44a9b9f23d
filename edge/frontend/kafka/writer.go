package kafka

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/memory"
)

const (
	// smallResponse is the size in bytes of a response that connectionBytes covers.
	smallResponse = 4 << 10
	// writeChunk is the unit in which the progress of a write is observed, in bytes.
	writeChunk = 64 << 10
	// stallCheckInterval is how often a blocked write is checked.
	stallCheckInterval = 200 * time.Millisecond
)

// leaseResponse waits for the memory to build and encode a response of about size bytes. A small one
// needs no lease, and so does not wait for consumers. It fails only if ctx ends.
func (c *conn) leaseResponse(ctx context.Context, size int) (memory.Lease, error) {
	if size <= smallResponse {
		return memory.Lease{}, nil
	}
	return c.srv.broker.Memory().Acquire(ctx, memory.PoolRead, 2*int64(size))
}

// writeResponse writes r's response, if it has one, and releases its lease.
func (c *conn) writeResponse(x *exchange, r *reply) error {
	defer func() { r.lease.Release() }()
	if r.stream != nil {
		return r.stream(x.correlationID)
	}
	if r.response == nil || c.ctx.Err() != nil {
		return nil
	}
	frame := encode(x.header, r.response)
	size := int64(cap(frame))
	switch limiter := c.srv.broker.Memory(); {
	case r.lease.Bytes() > size:
		r.lease.Split(r.lease.Bytes() - size).Release()
	case r.lease.Bytes() > 0:
		r.lease.GrowTo(size)
	case size > smallResponse+x.lease.Bytes()+x.charge.Bytes(): // for example, a description of large groups
		var ok bool
		if r.lease, ok = limiter.TryAcquire(memory.PoolRead, size); !ok {
			var err error // frame is not kept during the wait
			if r.lease, err = limiter.Acquire(c.ctx, memory.PoolRead, size); err != nil {
				return err
			}
			frame = encode(x.header, r.response)
		}
	}
	r.response = nil // the lease now covers only frame
	return c.write(frame, r.lease.Bytes())
}

// encode returns the frame of the response to the request with header h.
func encode(h header, resp kmsg.Response) []byte {
	if h.key == bareTokenKey {
		return make([]byte, 4) // an empty token
	}
	resp.SetVersion(h.version)
	frame := binary.BigEndian.AppendUint32(make([]byte, 4, 128), uint32(h.correlationID))
	if resp.IsFlexible() && h.key != kmsg.ApiVersions { // clients read that header before they know the version
		frame = append(frame, 0) // no tagged fields
	}
	frame = resp.AppendTo(frame)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	return frame
}

// stallWatch is the state of a connection's current write. A timer observes it instead of a write
// deadline, because a TLS connection cannot continue after one has passed.
type stallWatch struct {
	mu       sync.Mutex
	timer    *time.Timer
	progress time.Time // when the current chunk began; zero between writes
}

// write writes a frame, for which leased bytes of read memory are held. checkStall closes the
// connection if the client does not read it.
func (c *conn) write(frame []byte, leased int64) error {
	w := &c.writing
	w.mu.Lock()
	defer w.mu.Unlock()
	c.sending.Hold(leased)
	defer c.sending.Hold(0)
	defer c.answering.Hold(0)
	if w.timer == nil {
		w.timer = time.AfterFunc(stallCheckInterval, c.checkStall)
	} else {
		w.timer.Reset(stallCheckInterval)
	}
	var err error
	for len(frame) > 0 && err == nil {
		n := min(len(frame), writeChunk)
		w.progress = time.Now()
		w.mu.Unlock()
		_, err = c.nc.Write(frame[:n])
		c.sending.Advance(n)
		w.mu.Lock()
		frame = frame[n:]
	}
	w.progress = time.Time{}
	w.timer.Stop()
	return err
}

// checkStall closes the connection if its write has made no progress for WriteTimeout.
func (c *conn) checkStall() {
	w, o := &c.writing, &c.srv.opts
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.progress.IsZero() {
		return
	}
	c.answering.Hold(c.pipelinedBytes.Load())
	switch stalled := time.Since(w.progress); {
	case stalled > o.WriteTimeout:
		c.cancel(closeErrorf(clients.ReasonTimeout, "the client has not read its response for %s", o.WriteTimeout))
	case c.requestCtx.Err() != nil && stalled > o.SlowClientGrace:
		c.cancel(listener.ErrServerClosed)
	default:
		w.timer.Reset(stallCheckInterval)
	}
}
