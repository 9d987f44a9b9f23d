package pulsar

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// connReader wraps the read side of a connection. It counts reads for liveness checks and enforces
// deadlines within frames, which hold memory.
type connReader struct {
	conn  net.Conn
	reads atomic.Uint64 // number of reads that returned data
	probe atomic.Pointer[livenessProbe]

	contended func() bool // reports whether others are waiting for publish memory

	// Used only by the reader goroutine.
	idleTimeout time.Duration // longest pause within a frame
	grace       time.Duration // Options.SlowClientGrace
	limit       time.Duration // time allowed for the rest of the frame; 0 between frames
	frameStart  time.Time     // first socket read for this frame; zero until then
	lastData    time.Time     // last time data arrived
	newBytes    int           // bytes since the last call of updateDeadline
	windowStart time.Time     // start of the current rate measurement
	windowBytes int           // bytes since windowStart
	deadline    time.Time     // read deadline set on conn

	mu      sync.Mutex // serializes changes of the read deadline
	stopped bool       // reads must not block any more
}

// errStopped ends the reader when the server shuts down.
var errStopped = errors.New("server is stopping")

// Read implements io.Reader. Between frames it blocks without a deadline.
func (r *connReader) Read(p []byte) (int, error) {
	for {
		if r.limit > 0 && !r.updateDeadline() {
			return 0, os.ErrDeadlineExceeded
		}
		n, err := r.conn.Read(p)
		if n > 0 {
			r.newBytes += n
			r.noteRead()
			return n, nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err
		}
		switch {
		case r.isStopped():
			return 0, errStopped
		case r.limit > 0: // updateDeadline decides whether the frame has timed out
		case r.deadline.IsZero():
			return 0, err
		default:
			r.setDeadline(time.Time{}) // left over from an earlier frame
		}
	}
}

// updateDeadline sets the deadline for the next read within a frame. It returns false if the frame
// has timed out: no data for idleTimeout, the total limit exceeded, or less than minRate for grace
// while memory is contended. An existing deadline at least grace/2 away is kept, which saves a call
// for most reads; it stays set after the frame.
func (r *connReader) updateDeadline() bool {
	now := time.Now()
	if r.frameStart.IsZero() {
		r.frameStart, r.lastData, r.windowStart, r.newBytes, r.windowBytes = now, now, now, 0, 0
	}
	if r.newBytes > 0 {
		r.lastData = now
	}
	r.windowBytes += r.newBytes
	r.newBytes = 0
	end := r.frameStart.Add(r.limit)
	if idle := r.lastData.Add(r.idleTimeout); idle.Before(end) {
		end = idle
	}
	if !now.Before(end) || r.tooSlowForContention(now) {
		return false
	}
	next := now.Add(r.grace)
	if next.After(end) {
		next = end
	}
	if r.deadline.Sub(now) < r.grace/2 || r.deadline.After(end) {
		r.setDeadline(next)
	}
	return true
}

// tooSlowForContention measures the rate once per grace period, and reports whether it is below
// minRate while others are waiting for memory.
func (r *connReader) tooSlowForContention(now time.Time) bool {
	elapsed := now.Sub(r.windowStart)
	if elapsed < r.grace {
		return false
	}
	slow := belowMinRate(r.windowBytes, elapsed)
	r.windowStart, r.windowBytes = now, 0
	return slow && r.contended()
}

// belowMinRate reports whether transferring bytes in elapsed is slower than minRate.
func belowMinRate(bytes int, elapsed time.Duration) bool {
	return time.Duration(bytes)*time.Second/minRate < elapsed
}

// beginFrame limits the total time of the reads until endFrame.
func (r *connReader) beginFrame(limit time.Duration) { r.limit, r.frameStart = limit, time.Time{} }

func (r *connReader) endFrame() { r.limit = 0 }

// setFixedDeadline sets a deadline that incoming data does not extend, for the handshake. The zero
// time clears it.
func (r *connReader) setFixedDeadline(t time.Time) {
	r.setDeadline(t)
	r.deadline = time.Time{}
}

func (r *connReader) setDeadline(t time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stopped {
		_ = r.conn.SetReadDeadline(t)
		r.deadline = t
	}
}

// stop interrupts a blocked Read and makes further socket reads fail with errStopped. Frames that
// are already buffered can still be handled.
func (r *connReader) stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	_ = r.conn.SetReadDeadline(time.Unix(1, 0))
}

func (r *connReader) isStopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopped
}

func (r *connReader) noteRead() {
	r.reads.Add(1)
	if p := r.probe.Load(); p != nil {
		p.signal()
	}
}

// livenessProbe is one liveness check, shared by concurrent callers of session.Alive.
type livenessProbe struct {
	once     sync.Once
	received chan struct{} // closed when data is received
	done     chan struct{} // closed when alive is set
	alive    bool
}

func newLivenessProbe() *livenessProbe {
	return &livenessProbe{received: make(chan struct{}), done: make(chan struct{})}
}

func (p *livenessProbe) signal() { p.once.Do(func() { close(p.received) }) }
