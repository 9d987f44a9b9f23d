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
func (b *AdaptiveWindow) Scale(n int) int {
	return int(int64(n) * max(b.percent.Load(), minPercent) / minPercent)
}

// OnSend reports a send that starts at index. alone means that nothing else is in flight.
func (b *AdaptiveWindow) OnSend(index uint64, alone bool, now time.Time) {
	if b.sent.IsZero() {
		b.probe, b.alone, b.sent = index, alone || b.Draining, now
		b.Draining = false
	}
}

// OnAck reports a receipt. full means that the window was nearly full.
func (b *AdaptiveWindow) OnAck(index uint64, crowded bool, now time.Time) {
	if b.sent.IsZero() || index != b.probe {
		return
	}
	took, times := now.Sub(b.sent), max(b.percent.Load(), minPercent)
	slower := max(took, b.lastRTT) // a single fast sample may only have hit an idle moment
	b.sent, b.lastRTT = time.Time{}, took
	switch {
	case b.alone:
		if b.baseRTT == 0 {
			b.firstAckAt, b.baseRTT = now, took
		}
		b.baseRTT = min(b.baseRTT, took)
	case took > 2*b.baseRTT+2*jitter:
		b.percent.Store(max(times*2/3, minPercent))
	case !crowded || slower > b.baseRTT*3/2+jitter:
	case b.remeasured || b.baseRTT <= 2*jitter: // on a saturated link the RTT grows with the window; stay below the shrink threshold
		b.percent.Store(min(times*3/2, times*int64(b.baseRTT*7/4+jitter)/int64(max(slower, 1)), maxPercent))
	case now.Sub(b.firstAckAt) >= warmup:
		b.Draining, b.remeasured = true, true
	}
}

// OnDuplicate reports a duplicate receipt, which is not a valid RTT sample.
func (b *AdaptiveWindow) OnDuplicate(index uint64) {
	if index == b.probe && !b.sent.IsZero() {
		b.sent, b.Draining = time.Time{}, b.Draining || b.alone && b.baseRTT == 0 // the base RTT needs another probe
	}
}

// Reset discards all measurements, because the next connection may use another link.
func (b *AdaptiveWindow) Reset() {
	b.percent.Store(minPercent)
	b.sent, b.baseRTT, b.Draining, b.remeasured = time.Time{}, 0, false, false
}
