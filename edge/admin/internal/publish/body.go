package publish

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge/admin/rest"
	"wayside/edge/memory"
)

const (
	// smallBody is how many bytes of a body are read without a lease. The memory that is charged for
	// the connection covers them.
	smallBody = 4 << 10
	// maxUploads is the number of larger bodies that are received at once.
	maxUploads = 2
	// An upload must average minRate bytes per second, or contendedRate while others wait for it.
	minRate, contendedRate = 1 << 10, 256 << 10
)

// bodyReader reads request bodies within the memory limit, in such a way that slow clients cannot
// starve others:
//
//   - A small body is read completely before it takes anything that others could need.
//   - A larger one is an upload. It needs one of a few slots and a lease for its whole size. Each
//     host competes with only one upload at a time.
//   - An upload is aborted if it stalls, or if it is slow while others wait.
type bodyReader struct {
	memory         *memory.Limiter
	timeout, stall time.Duration
	// maxCopied is the size limit, in bytes, of a body that has to be copied in memory: JSON, and
	// a body of unknown length.
	maxCopied int64

	slots   chan struct{} // semaphore of uploads
	waiting atomic.Int64  // uploads without a slot

	mu    sync.Mutex
	hosts map[string]*hostQueue
}

// hostQueue serializes the uploads of one host.
type hostQueue struct {
	turn  chan struct{} // semaphore of one
	users int           // guarded by bodyReader.mu
}

func newBodyReader(o Options) *bodyReader {
	limiter := o.Broker.Memory()
	return &bodyReader{
		memory: limiter, timeout: o.Timeout, stall: o.StallTimeout, maxCopied: limiter.Limit() / 32,
		slots: make(chan struct{}, maxUploads), hosts: map[string]*hostQueue{},
	}
}

// read returns prefix followed by the body of r, whose declared length the caller has checked, and
// a lease of cost(data) bytes of publish memory. The caller must release the lease.
func (b *bodyReader) read(r *request, prefix []byte, cost func(data []byte) int64) (data []byte, lease memory.Lease, err error) {
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, lease, rest.Errorf(http.StatusUnsupportedMediaType, "Content-Encoding %.20q is not supported: send the body unencoded", encoding)
	}
	size := r.ContentLength
	if size < 0 {
		size = b.maxCopied + 1 // the extra byte reveals a longer body
	}
	data, complete, err := fill(r.Body, extend(prefix, min(size, smallBody)))
	if err == nil && !complete && size > smallBody {
		var leave func()
		if leave, err = b.enter(r); err != nil {
			return nil, lease, err
		}
		defer leave() // until then, the slot bounds the memory that no lease covers
		data, lease, err = b.upload(r, data, size-smallBody)
	}
	if r.ContentLength < 0 {
		data = bytes.Clone(data) // drop the spare capacity, which the topic's cache would retain
	}
	if err != nil {
		return nil, lease, err
	}
	n := cost(data)
	if n > lease.Bytes() {
		lease.Release()
		lease, err = b.acquire(r, n)
		return data, lease, err
	}
	kept := lease.Split(n) // a body of unknown length has leased the maximum
	lease.Release()
	return data, kept, nil
}

// upload appends up to n more bytes of the body to start. After an error, the lease is empty.
func (b *bodyReader) upload(r *request, start []byte, n int64) ([]byte, memory.Lease, error) {
	lease, err := b.acquire(r, int64(len(start))+n+entryOverhead)
	if err != nil {
		return nil, lease, err
	}
	memory.MakeRoom(int(n))
	data, complete, err := fill(&pacedReader{bodies: b, request: r, began: time.Now()}, extend(start, n))
	if err == nil && r.ContentLength < 0 && !complete {
		err = rest.Errorf(http.StatusRequestEntityTooLarge, "A body without Content-Length may have at most %d bytes", b.maxCopied)
	}
	if err != nil {
		lease.Release()
		return nil, memory.Lease{}, err
	}
	return data, lease, nil
}

// extend returns a copy of data with capacity for exactly n more bytes.
func extend(data []byte, n int64) []byte {
	return append(make([]byte, 0, int64(len(data))+n), data...)
}

// fill appends to data until its capacity is used or the body ends, which it reports.
func fill(body io.Reader, data []byte) (filled []byte, complete bool, err error) {
	for len(data) < cap(data) {
		n, err := body.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		switch {
		case err == io.EOF:
			return data, true, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, false, rest.Errorf(http.StatusRequestTimeout, "The body arrived too slowly, and nothing was stored")
		case err != nil:
			return nil, false, &rest.Error{Status: http.StatusBadRequest, Reason: "The body is incomplete, and nothing was stored", Cause: err}
		}
	}
	return data, false, nil
}

var errBusy = rest.Errorf(http.StatusServiceUnavailable, "No memory became free for the body, and nothing was stored: retry later")

func (b *bodyReader) acquire(r *request, n int64) (memory.Lease, error) {
	ctx, cancel := context.WithTimeout(r.ctx, b.timeout)
	defer cancel()
	lease, err := b.memory.Acquire(ctx, memory.PoolPublish, n)
	if err != nil {
		return lease, errBusy
	}
	return lease, nil
}

// enter waits for the turn of the client's host, and then for a slot.
func (b *bodyReader) enter(r *request) (leave func(), err error) {
	ctx, cancel := context.WithTimeout(r.ctx, b.timeout)
	defer cancel()
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	host, _ := rest.SplitHostPort(r.RemoteAddr)
	queue := b.join(host)
	if take(ctx, queue.turn) {
		if take(ctx, b.slots) {
			return func() {
				<-b.slots
				<-queue.turn
				b.part(host)
			}, nil
		}
		<-queue.turn
	}
	b.part(host)
	return nil, errBusy
}

func (b *bodyReader) join(host string) *hostQueue {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.hosts[host] == nil {
		b.hosts[host] = &hostQueue{turn: make(chan struct{}, 1)}
	}
	b.hosts[host].users++
	return b.hosts[host]
}

func (b *bodyReader) part(host string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.hosts[host].users--; b.hosts[host].users == 0 {
		delete(b.hosts, host)
	}
}

// take acquires a semaphore, or returns false when ctx ends.
func take(ctx context.Context, semaphore chan struct{}) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// pacedReader reads an upload, and fails with os.ErrDeadlineExceeded if that stalls or is too slow.
type pacedReader struct {
	bodies  *bodyReader
	request *request
	began   time.Time
	bytes   int64
}

func (p *pacedReader) Read(buf []byte) (int, error) {
	b, rate := p.bodies, float64(minRate)
	if b.waiting.Load() > 0 || b.memory.Contended(memory.PoolPublish) {
		rate = contendedRate
	}
	if float64(p.bytes) < rate*(time.Since(p.began)-b.stall).Seconds() {
		return 0, os.ErrDeadlineExceeded
	}
	_ = p.request.conn.SetReadDeadline(time.Now().Add(b.stall)) // fails only if the Read does
	n, err := p.request.Body.Read(buf)
	p.bytes += int64(n)
	return n, err
}
