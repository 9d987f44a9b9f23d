package flow

import "time"

// Watchdog detects a producer that no longer gets receipts. Some errors stall the official client's
// producer without being reported.
type Watchdog struct {
	Timeout  time.Duration
	Since    time.Time // the last receipt, or the first send after an idle period
	timeouts int       // consecutive, without a receipt
}

// maxDoublings bounds how often the timeout doubles.
const maxDoublings = 4

// Start restarts the timer, for a new producer or for a send while nothing was in flight.
func (w *Watchdog) Start(now time.Time) { w.Since = now }

// OnAck reports a receipt.
func (w *Watchdog) OnAck(now time.Time) { w.Since, w.timeouts = now, 0 }

// Deadline returns when the next receipt is due if its send occupies the link for the time transfer. The allowed
// time doubles with each timeout, so that a batch eventually passes even an unexpectedly slow link.
func (w *Watchdog) Deadline(transfer time.Duration) time.Time {
	return w.Since.Add((w.Timeout + min(transfer, w.Timeout<<maxDoublings)) << min(w.timeouts, maxDoublings))
}

// OnTimeout reports that a producer was closed for missing its deadline.
func (w *Watchdog) OnTimeout() { w.timeouts++ }
