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
	queue          []waiter // the waiting senders, at most one per forwarder
	sentBeforeHead uint64   // the value of sent when queue[0] reached the head
	size           AdaptiveWindow
}

// waiter identifies a sender by its wake-up channel, which has capacity one.
type waiter chan<- struct{}

// Admit reports whether sender may send the given bytes now. If not, sender stays queued until it
// calls OnSend or Leave. It must call Admit again when it is woken, and at least every
// RetryInterval.
func (w *SharedWindow) Admit(sender waiter, bytes int, now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	limit := w.size.Scale(w.initialBytes)
	switch {
	case len(w.queue) > 0 && w.queue[0] != sender:
	case w.lastSender == sender && w.lastOtherSend <= w.acked, // a sole sender is bounded by its topic's window
		len(w.queue) > 0 && w.sentBeforeHead <= w.acked, // sends that bypass the queue must not starve its head
		(!w.size.Draining || w.sent == w.acked) && w.sent-w.acked+uint64(min(bytes, limit/2)) <= uint64(limit),
		now.Sub(Later(w.sentAt, w.ackedAt)) >= max(w.timeout, 2*w.lastWait):
		return true
	}
	if len(w.queue) == 0 {
		w.sentBeforeHead = w.sent
	}
	if !slices.Contains(w.queue, sender) {
		w.queue = append(w.queue, sender)
	}
	return false
}

// Saturated reports whether the queued senders other than the first would fill the window, at the
// given bytes each.
func (w *SharedWindow) Saturated(bytes int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return (len(w.queue)-1)*bytes >= w.size.Scale(w.initialBytes)
}

// OnSend records a send and returns the offset of its start.
func (w *SharedWindow) OnSend(sender waiter, bytes int, now time.Time) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.sent
	if before == w.acked {
		w.ackedAt = now
	}
	if w.lastSender != sender {
		w.lastSender, w.lastOtherSend = sender, before
	}
	w.sent, w.sentAt = before+uint64(bytes), now
	headsQueue := len(w.queue) > 0 && w.queue[0] == sender
	if !w.size.Draining || before == w.acked || headsQueue { // a send that ignored the drain is not a valid probe
		w.size.OnSend(before+1, before == w.acked, now)
	}
	w.leaveLocked(sender)
	return before
}

// OnAck reports the receipt of a send.
func (w *SharedWindow) OnAck(send uint64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if send <= w.acked {
		return
	}
	w.acked, w.ackedAt, w.lastWait = send, now, min(now.Sub(w.ackedAt), 4*w.timeout)
	w.size.OnAck(min(send, w.size.probe), len(w.queue) > 0, now)
	w.wakeLocked()
}

// OnLoss reports that the connection of a send has ended. It must not be called if only the
// producer has ended, because the send then still occupies the link.
func (w *SharedWindow) OnLoss(send uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if send > w.acked {
		w.acked, w.lastWait = send, 0
		w.size.Reset()
		w.wakeLocked()
	}
}

// LastAckBefore returns the time of the last receipt if all receipts so far were for earlier sends,
// and the zero time otherwise.
func (w *SharedWindow) LastAckBefore(send uint64) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if send <= w.acked {
		return time.Time{}
	}
	return w.ackedAt
}

// Leave removes sender from the queue.
func (w *SharedWindow) Leave(sender waiter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaveLocked(sender)
}

func (w *SharedWindow) leaveLocked(sender waiter) {
	if i := slices.Index(w.queue, sender); i >= 0 {
		w.queue = slices.Delete(w.queue, i, i+1)
		if i == 0 {
			w.sentBeforeHead = w.sent
		}
		w.wakeLocked()
	}
}

func (w *SharedWindow) wakeLocked() {
	if len(w.queue) > 0 {
		select {
		case w.queue[0] <- struct{}{}:
		default:
		}
	}
}

// NewSharedWindow returns a window that initially allows the given bytes in flight. After timeout
// without a receipt it allows one more send.
func NewSharedWindow(bytes int, timeout time.Duration) *SharedWindow {
	return &SharedWindow{initialBytes: bytes, timeout: timeout}
}

// RetryInterval returns how often a queued sender must call Admit even if it is not woken.
func (w *SharedWindow) RetryInterval() time.Duration { return w.timeout / 4 }
