package flow

import (
	"slices"
	"sync"
	"time"
)

// SharedWindow bounds the bytes in flight over all topics, and admits senders in FIFO order. The
// topics share one link, on which each byte delays all later ones, so together they get the window
// of a single topic.
//
// A send is identified by the cumulative byte offset of its end. A receipt implies that the link
// has carried all earlier sends. A topic without receipts therefore stops occupying the window as
// soon as a later send is confirmed.
type SharedWindow struct {
	initialBytes int           // the window size before scaling
	timeout      time.Duration // without a receipt, after which one more send is admitted

	mu             sync.Mutex
	sent, acked    uint64
	sentAt         time.Time
	ackedAt        time.Time     // the last receipt, or the first send after an idle period
	lastWait       time.Duration // the wait for the last receipt
	lastSender     waiter
	lastOtherSend  uint64   // the last send of any sender other than lastSender
	queue          []waiter // at most one per forwarder
	sentBeforeHead uint64   // the value of sent when queue[0] reached the head
	size           AdaptiveWindow
}

// waiter identifies a sender by its wake-up channel, which has capacity one.
type waiter chan<- struct{}

// Admit reports whether sender may send the given bytes now. If not, sender stays queued until it
// calls OnSend or Leave. It must call Admit again when it is woken, and at least every
// RetryInterval.
func (a *SharedWindow) Admit(who waiter, bytes int, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	limit := a.size.Scale(a.initialBytes)
	switch {
	case len(a.queue) > 0 && a.queue[0] != who:
	case a.lastSender == who && a.lastOtherSend <= a.acked, // a sole sender is bounded by its topic's window
		len(a.queue) > 0 && a.sentBeforeHead <= a.acked, // sends that bypass the queue must not starve its head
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

// Saturated reports whether the queued senders other than the first would fill the window, at the
// given bytes each.
func (a *SharedWindow) Saturated(bytes int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return (len(a.queue)-1)*bytes >= a.size.Scale(a.initialBytes)
}

// OnSend records a send and returns the offset of its start.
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
	if !a.size.Draining || before == a.acked || len(a.queue) > 0 && a.queue[0] == who { // a send that ignored the drain is not a valid probe
		a.size.OnSend(before+1, before == a.acked, now)
	}
	a.leaveLocked(who)
	return before
}

// OnAck reports the receipt of a send.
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

// OnLoss reports that the connection of a send has ended. It must not be called if only the
// producer has ended, because the send then still occupies the link.
func (a *SharedWindow) OnLoss(send uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send > a.acked {
		a.acked, a.lastWait = send, 0
		a.size.Reset()
		a.wakeLocked()
	}
}

// LastAckBefore returns the time of the last receipt if all receipts so far were for earlier sends,
// and the zero time otherwise.
func (a *SharedWindow) LastAckBefore(send uint64) time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if send <= a.acked {
		return time.Time{}
	}
	return a.ackedAt
}

// Leave removes sender from the queue.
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

// NewSharedWindow returns a window that initially allows the given bytes in flight. After timeout
// without a receipt it allows one more send.
func NewSharedWindow(bytes int, patience time.Duration) *SharedWindow {
	return &SharedWindow{initialBytes: bytes, timeout: patience}
}

// RetryInterval returns how often a queued sender must call Admit even if it is not woken.
func (a *SharedWindow) RetryInterval() time.Duration { return a.timeout / 4 }
