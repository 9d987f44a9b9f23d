package flow

import (
	"sync/atomic"
	"time"
)

// AdaptiveWindow tells how much may be on the way, as a multiple of what may be at first. That is
// little, since on a slow link whatever is ahead of a message delays its receipt; over a fast one,
// or when it packs well, it would leave the link idle. So as long as receipts come as soon as
// those of messages that travelled alone, it grows.
//
// The first of those comes from a cloud that is still loading topics. So before it grows for the first time, a
// while later, the link is let run empty once, and another travels alone.
type AdaptiveWindow struct {
	percent atomic.Int64  // in hundredths, for others too; 0 is as at first
	probe   uint64        // index of the message whose receipt is waited for
	sent    time.Time     // when it left, zero if there is none
	alone   bool          // nothing was ahead of it
	baseRTT time.Duration // the shortest wait of one that was alone, 0 if there was none
	lastRTT time.Duration // the last wait

	firstAckAt time.Time // when the first was answered
	Draining   bool      // nothing is to be sent until all is answered
	remeasured bool      // that has been
}

// MaxGrowth is the largest factor by which a window grows.
const MaxGrowth = 6

const (
	minPercent = 100 // hundredths
	maxPercent = MaxGrowth * minPercent
	// jitter is by how much a receipt may be late without a reason.
	jitter = 10 * time.Millisecond
	// warmup is how long a cloud is given to load topics.
	warmup = time.Second
)

// Scale multiplies what may be on the way at first.
func (b *AdaptiveWindow) Scale(n int) int {
	return int(int64(n) * max(b.percent.Load(), minPercent) / minPercent)
}

// OnSend is told the first of some messages that leave, and whether nothing is ahead of them.
func (b *AdaptiveWindow) OnSend(index uint64, alone bool, now time.Time) {
	if b.sent.IsZero() {
		b.probe, b.alone, b.sent = index, alone || b.Draining, now
		b.Draining = false
	}
}

// OnAck is told of a receipt, and whether about as much was on the way as may be.
func (b *AdaptiveWindow) OnAck(index uint64, crowded bool, now time.Time) {
	if b.sent.IsZero() || index != b.probe {
		return
	}
	took, times := now.Sub(b.sent), max(b.percent.Load(), minPercent)
	slower := max(took, b.lastRTT) // one that is quick may just have found a gap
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
	case b.remeasured || b.baseRTT <= 2*jitter: // on a link that is full the wait grows with it: not up to where it shrinks
		b.percent.Store(min(times*3/2, times*int64(b.baseRTT*7/4+jitter)/int64(max(slower, 1)), maxPercent))
	case now.Sub(b.firstAckAt) >= warmup:
		b.Draining, b.remeasured = true, true
	}
}

// OnDuplicate is told of a receipt whose time says nothing: the cloud had the message already.
func (b *AdaptiveWindow) OnDuplicate(index uint64) {
	if index == b.probe && !b.sent.IsZero() {
		b.sent, b.Draining = time.Time{}, b.Draining || b.alone && b.baseRTT == 0 // another has to travel alone
	}
}

// Reset forgets the link: the next one may be another.
func (b *AdaptiveWindow) Reset() {
	b.percent.Store(minPercent)
	b.sent, b.baseRTT, b.Draining, b.remeasured = time.Time{}, 0, false, false
}
