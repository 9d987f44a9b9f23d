package uplink

import (
	"slices"
	"sync"
	"time"
)

// flight is what all topics together have on the way. They share one link, on which each byte delays all
// behind it: so together they have no more there than one alone may, and take turns.
//
// Sends are numbered by the bytes up to their end, and a receipt tells that the link has carried all before:
// a topic that the cloud does not answer takes no room once another is answered.
type flight struct {
	window   int           // bytes on the way at first
	patience time.Duration // without a receipt, after which one more send may go

	mu             sync.Mutex
	handed, landed uint64
	handedAt       time.Time
	landedAt       time.Time     // or when something left while nothing was on the way
	gap            time.Duration // that the last receipt was waited for
	last           turn          // who has sent last
	others         uint64        // the last send of anybody else
	line           []turn        // at most one for each forwarder
	ahead          uint64        // the last send when the first in line became that
	breadth        breadth
}

// turn is somebody who sends, by the channel that wakes him; its capacity is one.
type turn chan<- struct{}

// admit reports whether so many bytes may be sent now. If not, who asks is in line until he sends or leaves.
// He is woken when it is worth asking again, and asks by himself within the patience.
func (a *flight) admit(who turn, bytes int, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	limit := a.breadth.of(a.window)
	switch {
	case len(a.line) > 0 && a.line[0] != who:
	case a.last == who && a.others <= a.landed, // alone, its own window bounds it
		len(a.line) > 0 && a.ahead <= a.landed, // however much has passed the line since
		(!a.breadth.emptying || a.handed == a.landed) && a.handed-a.landed+uint64(min(bytes, limit/2)) <= uint64(limit),
		now.Sub(later(a.handedAt, a.landedAt)) >= max(a.patience, 2*a.gap):
		return true
	}
	if len(a.line) == 0 {
		a.ahead = a.handed
	}
	if !slices.Contains(a.line, who) {
		a.line = append(a.line, who)
	}
	return false
}

// thronged reports whether those in line fill the link without the first, at so many bytes each.
func (a *flight) thronged(bytes int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return (len(a.line)-1)*bytes >= a.breadth.of(a.window)
}

// hand counts bytes that are sent, and returns how many there were before.
func (a *flight) hand(who turn, bytes int, now time.Time) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.handed
	if before == a.landed {
		a.landedAt = now
	}
	if a.last != who {
		a.last, a.others = who, before
	}
	a.handed, a.handedAt = before+uint64(bytes), now
	if !a.breadth.emptying || before == a.landed || len(a.line) > 0 && a.line[0] == who { // else it has not waited for that
		a.breadth.send(before+1, before == a.landed, now)
	}
	a.leaveLocked(who)
	return before
}

// land is told of the receipt of a send.
func (a *flight) land(send uint64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send <= a.landed {
		return
	}
	a.landed, a.landedAt, a.gap = send, now, min(now.Sub(a.landedAt), 4*a.patience)
	a.breadth.answer(min(send, a.breadth.probe), len(a.line) > 0, now)
	a.wakeLocked()
}

// lose is told of a send whose connection has ended. That of a producer which has ended alone still takes the link.
func (a *flight) lose(send uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send > a.landed {
		a.landed, a.gap = send, 0
		a.breadth.lost()
		a.wakeLocked()
	}
}

// nearing is when the link last brought a receipt, if all that it has brought were of sends before this one.
// Else it is zero.
func (a *flight) nearing(send uint64) time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send <= a.landed {
		return time.Time{}
	}
	return a.landedAt
}

// leave takes somebody out of the line.
func (a *flight) leave(who turn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.leaveLocked(who)
}

func (a *flight) leaveLocked(who turn) {
	if i := slices.Index(a.line, who); i >= 0 {
		a.line = slices.Delete(a.line, i, i+1)
		if i == 0 {
			a.ahead = a.handed
		}
		a.wakeLocked()
	}
}

func (a *flight) wakeLocked() {
	if len(a.line) > 0 {
		select {
		case a.line[0] <- struct{}{}:
		default:
		}
	}
}

// trickle is up to how many bytes in its window a topic waits for no turn, if that is all it has. The end of a
// backlog does wait: many may end together.
const trickle = 4 << 10

// fitsWindow reports whether the topic's own window has room for a send. A large one may pass its end: else
// each would travel alone, and nothing would show that the link has room for more.
func (f *forwarder) fitsWindow(bytes, frames int) bool {
	w, window := &f.line.window, f.windowBytes()
	if f.breadth.emptying && w.unanswered > 0 {
		f.line.patient = true // no next batch comes that would close an open one
		return false
	}
	if frames == 1 && (w.unanswered <= f.line.open || bytes > window/4 && w.away < window) {
		return true
	}
	return w.away+bytes <= window
}

// maySend reports whether window, link and budget have room for a send.
func (f *forwarder) maySend(bytes, frames int) bool {
	if !f.fitsWindow(bytes, frames) {
		return false
	}
	f.draining = f.draining || f.line.window.bytes > trickle || f.full.Load()
	if f.queued || f.draining && !f.up.flight.admit(f.inbox.wake, bytes, f.looked) {
		f.queued, f.line.patient = true, true // no next batch comes soon that would close an open one
		return false
	}
	f.line.thronged = f.up.flight.thronged(bytes)
	return f.afford(bytes, frames)
}

// newFlight returns a window that initially allows the given bytes in flight. After patience
// without a receipt it allows one more send.
func newFlight(bytes int, patience time.Duration) *flight {
	return &flight{window: bytes, patience: patience}
}

// retryInterval is how often a queued sender must ask again even if it is not woken.
func (a *flight) retryInterval() time.Duration { return a.patience / 4 }
