package flow

import (
	"slices"
	"sync"
	"time"
)

// SharedWindow is what all topics together have on the way. They share one link, on which each byte delays all
// behind it: so together they have no more there than one alone may, and take turns.
//
// Sends are numbered by the bytes up to their end, and a receipt tells that the link has carried all before:
// a topic that the cloud does not answer takes no room once another is answered.
type SharedWindow struct {
	initialBytes int           // bytes on the way at first
	timeout      time.Duration // without a receipt, after which one more send may go

	mu             sync.Mutex
	sent, acked    uint64
	sentAt         time.Time
	ackedAt        time.Time     // or when something left while nothing was on the way
	lastWait       time.Duration // that the last receipt was waited for
	lastSender     waiter        // who has sent last
	lastOtherSend  uint64        // the last send of anybody else
	queue          []waiter      // at most one for each forwarder
	sentBeforeHead uint64        // the last send when the first in line became that
	size           AdaptiveWindow
}

// waiter is somebody who sends, by the channel that wakes him; its capacity is one.
type waiter chan<- struct{}

// Admit reports whether so many bytes may be sent now. If not, who asks is in line until he sends or leaves.
// He is woken when it is worth asking again, and asks by himself within the patience.
func (a *SharedWindow) Admit(who waiter, bytes int, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	limit := a.size.Scale(a.initialBytes)
	switch {
	case len(a.queue) > 0 && a.queue[0] != who:
	case a.lastSender == who && a.lastOtherSend <= a.acked, // alone, its own window bounds it
		len(a.queue) > 0 && a.sentBeforeHead <= a.acked, // however much has passed the line since
		(!a.size.Draining || a.sent == a.acked) && a.sent-a.acked+uint64(min(bytes, limit/2)) <= uint64(limit),
		now.Sub(Later(a.sentAt, a.ackedAt)) >= max(a.timeout, 2*a.lastWait):
		return true
	}
	if len(a.queue) == 0 {
		a.sentBeforeHead = a.sent
	}
	if !slices.Contains(a.queue, who) {
		a.queue = append(a.queue, who)
	}
	return false
}

// Saturated reports whether those in line fill the link without the first, at so many bytes each.
func (a *SharedWindow) Saturated(bytes int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return (len(a.queue)-1)*bytes >= a.size.Scale(a.initialBytes)
}

// OnSend counts bytes that are sent, and returns how many there were before.
func (a *SharedWindow) OnSend(who waiter, bytes int, now time.Time) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.sent
	if before == a.acked {
		a.ackedAt = now
	}
	if a.lastSender != who {
		a.lastSender, a.lastOtherSend = who, before
	}
	a.sent, a.sentAt = before+uint64(bytes), now
	if !a.size.Draining || before == a.acked || len(a.queue) > 0 && a.queue[0] == who { // else it has not waited for that
		a.size.OnSend(before+1, before == a.acked, now)
	}
	a.leaveLocked(who)
	return before
}

// OnAck is told of the receipt of a send.
func (a *SharedWindow) OnAck(send uint64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send <= a.acked {
		return
	}
	a.acked, a.ackedAt, a.lastWait = send, now, min(now.Sub(a.ackedAt), 4*a.timeout)
	a.size.OnAck(min(send, a.size.probe), len(a.queue) > 0, now)
	a.wakeLocked()
}

// OnLoss is told of a send whose connection has ended. That of a producer which has ended alone still takes the link.
func (a *SharedWindow) OnLoss(send uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send > a.acked {
		a.acked, a.lastWait = send, 0
		a.size.Reset()
		a.wakeLocked()
	}
}

// LastAckBefore is when the link last brought a receipt, if all that it has brought were of sends before this one.
// Else it is zero.
func (a *SharedWindow) LastAckBefore(send uint64) time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send <= a.acked {
		return time.Time{}
	}
	return a.ackedAt
}

// Leave takes somebody out of the line.
func (a *SharedWindow) Leave(who waiter) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.leaveLocked(who)
}

func (a *SharedWindow) leaveLocked(who waiter) {
	if i := slices.Index(a.queue, who); i >= 0 {
		a.queue = slices.Delete(a.queue, i, i+1)
		if i == 0 {
			a.sentBeforeHead = a.sent
		}
		a.wakeLocked()
	}
}

func (a *SharedWindow) wakeLocked() {
	if len(a.queue) > 0 {
		select {
		case a.queue[0] <- struct{}{}:
		default:
		}
	}
}

// NewSharedWindow returns a window that initially allows the given bytes in flight. After patience
// without a receipt it allows one more send.
func NewSharedWindow(bytes int, patience time.Duration) *SharedWindow {
	return &SharedWindow{initialBytes: bytes, timeout: patience}
}

// RetryInterval is how often a queued sender must ask again even if it is not woken.
func (a *SharedWindow) RetryInterval() time.Duration { return a.timeout / 4 }
