package flow

import "time"

// Watchdog notices a producer that has gone silent: some errors leave the official
// client's producer dead without a word.
type Watchdog struct {
	Timeout  time.Duration
	Since    time.Time // last receipt, or the first send behind a pause
	rate     float64   // bytes per second that receipts came for, 0 unknown
	timeouts int       // in a row without a receipt
}

const (
	// assumedRate is the rate in bytes per second that is assumed before one is known.
	assumedRate = 8 << 10
	// minRateSample is from how many bytes on a receipt tells the link's rate, not its delay.
	minRateSample = 4 << 10
	// maxDoublings bounds how often the patience doubles.
	maxDoublings = 4
)

// Start begins to wait: there is a new producer, or something was sent while nothing
// was unanswered.
func (w *Watchdog) Start(now time.Time) { w.Since = now }

// OnAck is told of receipts for so many bytes.
func (w *Watchdog) OnAck(now time.Time, bytes int) {
	if passed := now.Sub(w.Since).Seconds(); passed > 0 && bytes >= minRateSample {
		w.rate = max(float64(bytes)/passed, w.rate*7/8)
	}
	w.Since, w.timeouts = now, 0
}

// Deadline is when the next receipt has to be there, if so many bytes go with it. The
// patience doubles with each alarm, or a link slower than anybody thought would never
// get a batch through.
func (w *Watchdog) Deadline(bytes int) time.Time {
	rate := w.rate
	if rate == 0 {
		rate = assumedRate
	}
	most := w.Timeout << maxDoublings
	sending := min(time.Duration(float64(bytes)/rate*float64(time.Second)), most)
	return w.Since.Add((w.Timeout + sending) << min(w.timeouts, maxDoublings))
}

// OnTimeout counts a producer given up for silence.
func (w *Watchdog) OnTimeout() { w.timeouts++ }
