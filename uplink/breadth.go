package uplink

import (
	"sync/atomic"
	"time"
)

// breadth tells how much may be on the way, as a multiple of what may be at first. That is
// little, since on a slow link whatever is ahead of a message delays its receipt; over a fast one,
// or when it packs well, it would leave the link idle. So as long as receipts come as soon as
// those of messages that travelled alone, it grows.
//
// The first of those comes from a cloud that is still loading topics. So before it grows for the first time, a
// while later, the link is let run empty once, and another travels alone.
type breadth struct {
	times atomic.Int64  // in hundredths, for others too; 0 is as at first
	probe uint64        // index of the message whose receipt is waited for
	sent  time.Time     // when it left, zero if there is none
	alone bool          // nothing was ahead of it
	quick time.Duration // the shortest wait of one that was alone, 0 if there was none
	took  time.Duration // the last wait

	began    time.Time // when the first was answered
	emptying bool      // nothing is to be sent until all is answered
	checked  bool      // that has been
}

// maxGrowth is the largest factor by which a window grows.
const maxGrowth = 6

const (
	narrow = 100 // hundredths
	widest = maxGrowth * narrow
	// jitter is by how much a receipt may be late without a reason.
	jitter = 10 * time.Millisecond
	// warming is how long a cloud is given to load topics.
	warming = time.Second
)

// of multiplies what may be on the way at first.
func (b *breadth) of(n int) int { return int(int64(n) * max(b.times.Load(), narrow) / narrow) }

// send is told the first of some messages that leave, and whether nothing is ahead of them.
func (b *breadth) send(index uint64, alone bool, now time.Time) {
	if b.sent.IsZero() {
		b.probe, b.alone, b.sent = index, alone || b.emptying, now
		b.emptying = false
	}
}

// answer is told of a receipt, and whether about as much was on the way as may be.
func (b *breadth) answer(index uint64, crowded bool, now time.Time) {
	if b.sent.IsZero() || index != b.probe {
		return
	}
	took, times := now.Sub(b.sent), max(b.times.Load(), narrow)
	slower := max(took, b.took) // one that is quick may just have found a gap
	b.sent, b.took = time.Time{}, took
	switch {
	case b.alone:
		if b.quick == 0 {
			b.began, b.quick = now, took
		}
		b.quick = min(b.quick, took)
	case took > 2*b.quick+2*jitter:
		b.times.Store(max(times*2/3, narrow))
	case !crowded || slower > b.quick*3/2+jitter:
	case b.checked || b.quick <= 2*jitter: // on a link that is full the wait grows with it: not up to where it shrinks
		b.times.Store(min(times*3/2, times*int64(b.quick*7/4+jitter)/int64(max(slower, 1)), widest))
	case now.Sub(b.began) >= warming:
		b.emptying, b.checked = true, true
	}
}

// skip is told of a receipt whose time says nothing: the cloud had the message already.
func (b *breadth) skip(index uint64) {
	if index == b.probe && !b.sent.IsZero() {
		b.sent, b.emptying = time.Time{}, b.emptying || b.alone && b.quick == 0 // another has to travel alone
	}
}

// lost forgets the link: the next one may be another.
func (b *breadth) lost() {
	b.times.Store(narrow)
	b.sent, b.quick, b.emptying, b.checked = time.Time{}, 0, false, false
}
