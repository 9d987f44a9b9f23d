package flow

import "time"

// Watchdog detects a producer that no longer gets receipts. Some errors stall the official client's
// producer without being reported.
type Watchdog struct {
	Timeout  time.Duration
	Since    time.Time // the last receipt, or the first send after an idle period
	rate     float64   // measured bytes per second; 0 if unknown
	timeouts int       // consecutive, without a receipt
}

const (
	// assumedRate is the rate in bytes per second until one is measured.
	assumedRate = 8 << 10
	// minRateSample is the smallest send, in bytes, that measures throughput rather than latency.
	minRateSample = 4 << 10
	// maxDoublings bounds how often the timeout doubles.
	maxDoublings = 4
)

// Start restarts the timer, for a new producer or for a send while nothing was in flight.
func (w *Watchdog) Start(now time.Time) { w.Since = now }

// OnAck reports receipts for the given bytes.
func (w *Watchdog) OnAck(now time.Time, bytes int) {
	if passed := now.Sub(w.Since).Seconds(); passed > 0 && bytes >= minRateSample {
		w.rate = max(float64(bytes)/passed, w.rate*7/8)
	}
	w.Since, w.timeouts = now, 0
}

// Deadline returns when the next receipt is due if it covers the given bytes. The allowed time
// doubles with each timeout, so that a batch eventually passes even an unexpectedly slow link.
func (w *Watchdog) Deadline(bytes int) time.Time {
	rate := w.rate
	if rate == 0 {
		rate = assumedRate
	}
	limit := w.Timeout << maxDoublings
	sending := min(time.Duration(float64(bytes)/rate*float64(time.Second)), limit)
	return w.Since.Add((w.Timeout + sending) << min(w.timeouts, maxDoublings))
}

// OnTimeout reports that a producer was closed for missing its deadline.
func (w *Watchdog) OnTimeout() { w.timeouts++ }
