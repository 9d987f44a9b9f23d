package flow

import (
	"sync/atomic"
	"time"
)

// AdaptiveWindow scales a send window to the link. The window starts small, because on a slow link
// every byte in flight delays later receipts. A small window would leave a fast link idle, so it
// grows while the round-trip time (RTT) stays near the base RTT, which is measured with nothing
// else in flight.
//
// The first sample may be too high because the cloud is still loading topics. Before the window
// first grows, the link is therefore drained once and the base RTT is measured again.
type AdaptiveWindow struct {
	percent atomic.Int64  // current scale, readable concurrently; 0 means minPercent
	probe   uint64        // index of the message being timed
	sent    time.Time     // when the probe was sent; zero if there is none
	alone   bool          // nothing was in flight ahead of the probe
	baseRTT time.Duration // minimum RTT of a probe that was alone; 0 if unknown
	lastRTT time.Duration // the latest sample

	firstAckAt time.Time // when the base RTT was first measured
	Draining   bool      // the caller must not send until nothing is in flight
	remeasured bool      // the link has been drained once
}

// MaxGrowth is the largest factor by which a window grows.
const MaxGrowth = 6

const (
	minPercent = 100
	maxPercent = MaxGrowth * minPercent
	// jitter is the RTT variation that is not attributed to queuing.
	jitter = 10 * time.Millisecond
	// warmup is the time allowed for the cloud to load topics.
	warmup = time.Second
)

// Scale returns the current size of a window whose initial size is n.
func (w *AdaptiveWindow) Scale(n int) int {
	return int(int64(n) * max(w.percent.Load(), minPercent) / minPercent)
}

// OnSend reports a send that starts at index. alone means that nothing else is in flight.
func (w *AdaptiveWindow) OnSend(index uint64, alone bool, now time.Time) {
	if w.sent.IsZero() {
		w.probe, w.alone, w.sent = index, alone || w.Draining, now
		w.Draining = false
	}
}

// OnAck reports a receipt. full means that the window was nearly full.
func (w *AdaptiveWindow) OnAck(index uint64, full bool, now time.Time) {
	if w.sent.IsZero() || index != w.probe {
		return
	}
	rtt, percent := now.Sub(w.sent), max(w.percent.Load(), minPercent)
	slower := max(rtt, w.lastRTT) // a single fast sample may only have hit an idle moment
	w.sent, w.lastRTT = time.Time{}, rtt
	switch {
	case w.alone:
		if w.baseRTT == 0 {
			w.firstAckAt, w.baseRTT = now, rtt
		}
		w.baseRTT = min(w.baseRTT, rtt)
	case rtt > 2*w.baseRTT+2*jitter:
		w.percent.Store(max(percent*2/3, minPercent))
	case !full || slower > w.baseRTT*3/2+jitter:
	case w.remeasured || w.baseRTT <= 2*jitter: // The RTT of a saturated link grows with the window, and must stay below the shrink threshold.
		w.percent.Store(min(percent*3/2, percent*int64(w.baseRTT*7/4+jitter)/int64(max(slower, 1)), maxPercent))
	case now.Sub(w.firstAckAt) >= warmup:
		w.Draining, w.remeasured = true, true
	}
}

// OnDuplicate reports a duplicate receipt, which is not a valid RTT sample.
func (w *AdaptiveWindow) OnDuplicate(index uint64) {
	if index == w.probe && !w.sent.IsZero() {
		w.sent, w.Draining = time.Time{}, w.Draining || w.alone && w.baseRTT == 0 // the base RTT needs another probe
	}
}

// Reset discards all measurements, because the next connection may use another link.
func (w *AdaptiveWindow) Reset() {
	w.percent.Store(minPercent)
	w.sent, w.baseRTT, w.Draining, w.remeasured = time.Time{}, 0, false, false
}
