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
type source struct {
	conn  net.Conn
	heard atomic.Uint64 // number of reads that returned data
	probe atomic.Pointer[probe]

	crowded func() bool // reports whether others are waiting for publish memory

	// Used only by the reader goroutine.
	pause    time.Duration // longest pause within a frame
	hurry    time.Duration // Options.SlowClientGrace
	limit    time.Duration // time allowed for the rest of the frame; 0 between frames
	begun    time.Time     // first socket read for this frame; zero until then
	last     time.Time     // last time data arrived
	got      int           // bytes since the last call of updateDeadline
	looked   time.Time     // start of the current rate measurement
	seen     int           // bytes since windowStart
	deadline time.Time     // read deadline set on conn

	mu      sync.Mutex // serializes changes of the read deadline
	stopped bool       // reads must not block any more
}

// errStopped ends the reader when the server shuts down.
var errStopped = errors.New("server is stopping")

// Read implements io.Reader. Between frames it blocks without a deadline.
func (r *source) Read(p []byte) (int, error) {
	for {
		if r.limit > 0 && !r.arm() {
			return 0, os.ErrDeadlineExceeded
		}
		n, err := r.conn.Read(p)
		if n > 0 {
			r.got += n
			r.hear()
			return n, nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err
		}
		switch {
		case r.halted():
			return 0, errStopped
		case r.limit > 0: // updateDeadline decides whether the frame has timed out
		case r.deadline.IsZero():
			return 0, err
		default:
			r.set(time.Time{}) // left over from an earlier frame
		}
	}
}

// updateDeadline sets the deadline for the next read within a frame. It returns false if the frame
// has timed out: no data for idleTimeout, the total limit exceeded, or less than minRate for grace
// while memory is contended. An existing deadline at least grace/2 away is kept, which saves a call
// for most reads; it stays set after the frame.
func (r *source) arm() bool {
	now := time.Now()
	if r.begun.IsZero() {
		r.begun, r.last, r.looked, r.got, r.seen = now, now, now, 0, 0
	}
	if r.got > 0 {
		r.last = now
	}
	r.seen += r.got
	r.got = 0
	end := r.begun.Add(r.limit)
	if pause := r.last.Add(r.pause); pause.Before(end) {
		end = pause
	}
	if !now.Before(end) || r.hoards(now) {
		return false
	}
	next := now.Add(r.hurry)
	if next.After(end) {
		next = end
	}
	if r.deadline.Sub(now) < r.hurry/2 || r.deadline.After(end) {
		r.set(next)
	}
	return true
}

// tooSlowForContention measures the rate once per grace period, and reports whether it is below
// minRate while others are waiting for memory.
func (r *source) hoards(now time.Time) bool {
	took := now.Sub(r.looked)
	if took < r.hurry {
		return false
	}
	slow := tooSlow(r.seen, took)
	r.looked, r.seen = now, 0
	return slow && r.crowded()
}

// belowMinRate reports whether transferring bytes in elapsed is slower than minRate.
func tooSlow(bytes int, took time.Duration) bool {
	return time.Duration(bytes)*time.Second/slowestRate < took
}

// beginFrame limits the total time of the reads until endFrame.
func (r *source) begin(limit time.Duration) { r.limit, r.begun = limit, time.Time{} }

func (r *source) finish() { r.limit = 0 }

// setFixedDeadline sets a deadline that incoming data does not extend, for the handshake. The zero
// time clears it.
func (r *source) until(t time.Time) {
	r.set(t)
	r.deadline = time.Time{}
}

func (r *source) set(t time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stopped {
		_ = r.conn.SetReadDeadline(t)
		r.deadline = t
	}
}

// stop interrupts a blocked Read and makes further socket reads fail with errStopped. Frames that
// are already buffered can still be handled.
func (r *source) stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	_ = r.conn.SetReadDeadline(time.Unix(1, 0))
}

func (r *source) halted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopped
}

func (r *source) hear() {
	r.heard.Add(1)
	if p := r.probe.Load(); p != nil {
		p.answer()
	}
}

// livenessProbe is one liveness check, shared by concurrent callers of session.Alive.
type probe struct {
	once sync.Once
	came chan struct{} // closed when data is received
	done chan struct{} // closed when alive is set
	live bool
}

func newProbe() *probe {
	return &probe{came: make(chan struct{}), done: make(chan struct{})}
}

func (p *probe) answer() { p.once.Do(func() { close(p.came) }) }
