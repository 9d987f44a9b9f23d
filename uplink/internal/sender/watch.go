package sender

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"wayside/uplink/internal/datacap"
)

const (
	// checksPerTimeout is how often a send checks its socket within Config.ReceiptTimeout.
	checksPerTimeout = 20
	// smallestBatches is more than the bytes that are in flight when the batches are as small as they get.
	smallestBatches = 4 << 10
	// lossRoundTrips is how many round trips TCP may need to recover from a lost packet.
	lossRoundTrips = 3
	// slowestRate is the rate in bytes per second that a send allows for after a proxy may have buffered it.
	slowestRate = 1 << 10
)

// LargeMessage is the size in bytes above which one message can occupy a working link for longer than the cloud waits.
const LargeMessage = 64 << 10

// TooSlowError means that the link was steadily carrying a single message when the time for it ran out.
// The send is in doubt. A link that falls silent or loses its connections early causes other errors.
type TooSlowError struct {
	Size, Carried int64 // bytes
	Took          time.Duration
}

func (e *TooSlowError) Error() string {
	return fmt.Sprintf("a message of about %d bytes is too large for the link, which had carried %d bytes "+
		"when the connection was closed after %v", e.Size, e.Carried, e.Took.Round(time.Second))
}

// sendWatch follows one send on its socket, to tell a slow link from a dead one and from a cloud topic that does not
// answer.
type sendWatch struct {
	pr    *Producer
	began time.Time
	size  int64 // of the frame, in bytes
	lone  bool  // the frame has one message, so it cannot be made smaller

	mu          sync.Mutex // guards the rest until the watch is stopped
	timer       *time.Timer
	first, last socketState
	end         int64     // once this many bytes are acknowledged, so is the frame; 0 before the first check
	progressAt  time.Time // when the frame last came closer to the peer
	stalled     bool      // the link has been silent for longer than a lost packet explains
}

// start checks the send at intervals until it fails or stop is called. A prompt send costs only a timer.
func (w *sendWatch) start() (stop func()) {
	interval := w.pr.client.pool.cfg.ReceiptTimeout / checksPerTimeout
	w.pr.sending.Store(w)
	w.mu.Lock()
	defer w.mu.Unlock()

	w.timer = time.AfterFunc(interval, func() {
		w.mu.Lock()
		defer w.mu.Unlock()

		if w.pr.sending.Load() == w && w.check() {
			w.timer.Reset(interval)
		}
	})

	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()

		w.timer.Stop()
		w.pr.sending.Store(nil)
	}
}

// inTransit reports whether the peer had not acknowledged the frame at the last check.
func (w *sendWatch) inTransit() bool { return w.last.queued > 0 && w.last.acked < w.end }

// check reports whether the send may go on.
func (w *sendWatch) check() bool {
	pr := w.pr
	pool := w.pr.client.pool
	now := time.Now()
	state, open := readSocketState(pr.socket)
	if !open { // the client reports that
		state = w.last
	}

	if w.end == 0 {
		total, _ := pr.bytesInFlight()
		w.first = state
		w.end = state.acked + total
	}

	if w.inTransit() && (state.acked > w.last.acked || state.delivered != w.last.delivered) {
		w.progressAt = now
		pool.Breaker.onProgress(now)
	}

	w.last = state
	timeout := pool.cfg.ReceiptTimeout
	silence := now.Sub(w.progressAt)
	if silence >= max(timeout/2, lossRoundTrips*state.roundTrip) {
		w.stalled = true
	}

	if now.Sub(w.began) < timeout {
		return true
	}

	_, reducible := pr.bytesInFlight()
	switch {
	case w.inTransit() && silence < timeout/2 && reducible > smallestBatches:
		pool.AllowForQueue(timeout) // the next connection waits behind what a modem has queued
		pr.resetSocket(ErrTooMuchInFlight)
	case w.inTransit() && (silence >= timeout || reducible > smallestBatches):
		// TCP may be in a long backoff after losses; the preflight shows whether the link is down
		cause := ErrTooMuchInFlight
		if w.progressAt.Equal(w.began) {
			cause = fmt.Errorf(
				"%w, and the link has carried nothing for %v; if the cloud is reachable, the path may drop packets of %d bytes",
				ErrNoReceipt, timeout, state.packetSize)
		}

		pool.TestPackets()
		pool.doubt.raise()
		pr.resetSocket(cause)
	case w.inTransit(), silence < timeout:
		return true
	case reducible > smallestBatches && pool.Breaker.SilentSince(w.progressAt): // a proxy may have buffered the batches
		pool.doubt.raise()
		pr.resetSocket(ErrTooMuchInFlight)
	case silence < timeout+min(time.Duration(w.size/slowestRate)*time.Second, timeout):
		return true
	default: // the cause may be this cloud topic, so the others keep their connection
		pr.cancel(fmt.Errorf("%w for %v", ErrNoReceipt, silence.Round(time.Second)))
		pool.onTimeout(w.progressAt)
	}

	return false
}

// onDisconnect returns the error of a send whose connection has ended. Pulsar closes a connection on which no whole
// frame arrives for one to two of its keepalive intervals.
func (w *sendWatch) onDisconnect() error {
	pool := w.pr.client.pool
	took := time.Since(w.began)
	if w.inTransit() && took > pool.cfg.ReceiptTimeout {
		pool.AllowForQueue(pool.cfg.ReceiptTimeout) // the next connection waits behind what a modem has queued
	}

	if took < pool.cfg.KeepAlive {
		return ErrDisconnected
	}

	return cmp.Or(w.tooSlow(), ErrDisconnected)
}

// onCancel returns the error of a send whose caller has stopped waiting. It discards the rest of a large message,
// which would hold up the other producers of the socket.
func (w *sendWatch) onCancel(cause error) error {
	if !w.isLarge() || !w.inTransit() {
		return cause
	}

	w.pr.resetSocket(ErrTooMuchInFlight)
	if errors.Is(cause, context.DeadlineExceeded) {
		return cmp.Or(w.tooSlow(), cause)
	}

	return cause
}

// tooSlow returns a *TooSlowError if the speed of the link alone explains why the send is unfinished, or else nil.
func (w *sendWatch) tooSlow() error {
	carried := w.last.acked - w.first.acked
	indivisible := w.lone && w.size > smallestBatches
	unfinished := w.inTransit() && carried < w.size // if the link has carried more, it has waited behind another frame
	steady := carried > 0 && !w.stalled

	if indivisible && unfinished && steady {
		return &TooSlowError{Size: w.size - datacap.FrameCost, Carried: carried, Took: time.Since(w.began)}
	}

	return nil
}

func (w *sendWatch) isLarge() bool { return w.lone && w.size > LargeMessage }

// bytesInFlight returns the size of the frames that await a receipt on the producer's socket, and the part of it that
// justifies starting again with smaller batches. That excludes the largest single message. It also excludes the frames
// behind a large message, which would otherwise cut every attempt at that message short.
func (pr *Producer) bytesInFlight() (total, reducible int64) {
	var sends []*sendWatch
	for _, other := range pr.client.openProducers() {
		if w := other.sending.Load(); w != nil && other.socket == pr.socket {
			sends = append(sends, w)
			total += w.size
		}
	}

	slices.SortFunc(sends, func(a, b *sendWatch) int { return a.began.Compare(b.began) })

	var largest int64
	for _, w := range sends {
		reducible += w.size
		if w.lone {
			largest = max(largest, w.size)
		}

		if w.isLarge() {
			break
		}
	}

	return total, reducible - largest
}

// isHeldUp reports whether one of the client's sends has been in transit for more than d. Its watch then decides
// whether the link is down.
func (c *client) isHeldUp(d time.Duration) bool {
	return slices.ContainsFunc(c.openProducers(), func(pr *Producer) bool {
		w := pr.sending.Load()
		if w == nil {
			return false
		}

		w.mu.Lock()
		defer w.mu.Unlock()

		return w.inTransit() && time.Since(w.began) > d
	})
}

// resetSocket closes the producer's socket, discards what it has not sent, and fails all its producers with cause.
func (pr *Producer) resetSocket(cause error) {
	pr.client.resetCause.Store(&cause)
	pr.client.retire()

	for _, other := range pr.client.openProducers() {
		if other.socket == pr.socket {
			other.lost.Store(true) // see closeGrace
			other.cancel(cause)
		}
	}

	_ = pr.socket.SetLinger(0) // it may be closed already
	_ = pr.socket.Close()
}
