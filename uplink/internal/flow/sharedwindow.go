package flow

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// SharedWindow bounds the bytes in flight over all topics. The topics share one link, on which each
// byte delays all later ones. The window therefore holds what the link delivers in a round trip plus a
// fixed queue time, and no more than the window of a single topic.
//
// Senders are admitted in FIFO order, those of high priority first. The others keep a tenth of the bytes.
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
	normalSentAt   time.Time     // the last send of a normal sender
	ackedAt        time.Time     // the last receipt, or the first send after an idle period
	lastWait       time.Duration // the wait for the last receipt
	overtaken      uint64        // the last send whose receipt followed that of a later send
	overtakenAt    time.Time     // that receipt
	lastSender     waiter
	lastOtherSend  uint64    // the last send of any sender other than lastSender
	queue          []Request // the waiting senders, at most one per forwarder
	sentBeforeHead uint64    // the value of sent when the last sender left the head of the queue
	size           AdaptiveWindow
	delivery       deliveryRate
	owed           int                  // the bytes that normal senders may send before the next high one
	expected       map[waiter]time.Time // see Expect; the values are deadlines
	congestedAt    time.Time            // the last send or receipt at which the link was overfull
}

// Request describes a send.
type Request struct {
	Sender waiter
	High   bool // the sender has high priority
	Bytes  int
	Held   int // the bytes of earlier sends that the client holds back until this one follows
}

// normalShare is the reciprocal of the share of the link that normal senders keep.
const normalShare = 10

// waiter identifies a sender by its wake-up channel, which has capacity one.
type waiter chan<- struct{}

// Admit reports whether r may be sent now. If not, its sender stays queued until it
// calls OnSend or Leave. It must call Admit again when it is woken, and at least every
// RetryInterval.
func (w *SharedWindow) Admit(r Request, now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	queued := len(w.queue) > 0
	if !queued {
		w.sentBeforeHead = w.sent
	}
	if w.indexLocked(r.Sender) < 0 {
		w.queue = append(w.queue, r)
	}
	if w.queue[w.headLocked()].Sender != r.Sender {
		return false
	}
	admitted := w.hasRoomLocked(r, queued, now)
	if admitted && !queued {
		w.queue = slices.Delete(w.queue, 0, 1)
	}
	return admitted
}

// hasRoomLocked reports whether the window has room for the head of the queue.
func (w *SharedWindow) hasRoomLocked(r Request, queued bool, now time.Time) bool {
	inFlight, byRate, byMemory := int(w.sent-w.acked), w.delivery.window(), w.size.Scale(w.initialBytes)
	maps.DeleteFunc(w.expected, func(_ waiter, deadline time.Time) bool { return now.After(deadline) })
	normalTurn := w.owed >= w.queue[w.headLocked()].Bytes // high senders then wait behind a normal one
	waitedEnough := bytesIn(now.Sub(w.normalSentAt), w.delivery.rate)/normalShare >= r.Bytes
	yieldsToHigh := len(w.expected) > 0 && !r.High && !normalTurn && !waitedEnough
	switch {
	case now.Sub(Later(w.sentAt, w.ackedAt)) >= max(w.timeout, 2*w.lastWait): // receipts have stopped, so one more send tests the link
		return true
	case yieldsToHigh && inFlight+r.Bytes > byRate/normalShare:
		return false
	case queued && w.sentBeforeHead <= w.acked: // sends that bypass the queue must not starve its head
		return true
	case inFlight > r.Held && inFlight-r.Held+min(r.Bytes, byRate)/2 > byRate: // more than half of the send would not fit
		return false
	case w.lastSender == r.Sender && w.lastOtherSend <= w.acked: // a sole sender is bounded by its topic's window
		return true
	}
	return (!w.size.Draining || inFlight == 0) && inFlight+min(r.Bytes, byMemory/2) <= byMemory
}

// headLocked returns the index of the sender whose turn it is. The queue must not be empty.
func (w *SharedWindow) headLocked() int {
	normal := slices.IndexFunc(w.queue, func(r Request) bool { return !r.High })
	if normal >= 0 && w.owed >= w.queue[normal].Bytes {
		return normal
	}
	return max(slices.IndexFunc(w.queue, func(r Request) bool { return r.High }), 0)
}

func (w *SharedWindow) indexLocked(sender waiter) int {
	return slices.IndexFunc(w.queue, func(r Request) bool { return r.Sender == sender })
}

// Expect announces that a high sender is opening its producer. That takes several round trips, each of
// which would wait behind a full window. So normal senders get a tenth of the link until the sender
// calls OnSend or Leave, or for twice the timeout.
func (w *SharedWindow) Expect(sender waiter, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.expected[sender] = now.Add(2 * w.timeout)
}

// BatchBytes returns the size of a send that occupies the link for half the queue time, at least 2 KiB.
// slow reports that the link's rate limits the window rather than memory.
func (w *SharedWindow) BatchBytes() (bytes int, slow bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.delivery.batch(), w.delivery.window() < w.initialBytes
}

// TransferTime returns how long the link takes for the given bytes at its current rate.
func (w *SharedWindow) TransferTime(bytes int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	rate := max(w.delivery.rate, 1)
	if rate >= initialRate { // it may be only a lower bound, which would delay the detection of an outage
		rate = max(rate, 2*initialRate)
	}
	return time.Duration(float64(bytes) / rate * float64(time.Second))
}

// Unconfirmed returns the bytes without a receipt up to the end of a send.
func (w *SharedWindow) Unconfirmed(send uint64) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return int(min(max(send, w.acked), w.sent) - w.acked)
}

// OnRoundTrip reports an upper bound of the link's round-trip time.
func (w *SharedWindow) OnRoundTrip(rtt time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.delivery.onRoundTrip(rtt)
}

// CongestedSince reports whether the link held far more than its window after t, as it does when it has
// slowed down, or carries a batch that was planned before that.
func (w *SharedWindow) CongestedSince(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.congestedAt.After(t)
}

// Saturated reports whether the queued senders other than the first would fill the window, at the
// given bytes each.
func (w *SharedWindow) Saturated(bytes int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return (len(w.queue)-1)*bytes >= min(w.size.Scale(w.initialBytes), w.delivery.window())
}

// OnSend records a send and returns the offset of its start.
func (w *SharedWindow) OnSend(r Request, now time.Time) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	sender, before := r.Sender, w.sent
	if before == w.acked {
		w.ackedAt = now
	}
	if w.lastSender != sender {
		w.lastSender, w.lastOtherSend = sender, before
	}
	w.sent, w.sentAt = before+uint64(r.Bytes), now
	w.delivery.onSend(w.acked, w.sent, now)
	w.checkCongestionLocked(now)
	headsQueue := len(w.queue) > 0 && w.queue[w.headLocked()].Sender == sender
	if !w.size.Draining || before == w.acked || headsQueue { // a send that ignored the drain is not a valid probe
		w.size.OnSend(before+1, before == w.acked, now)
	}
	w.leaveLocked(sender)
	switch {
	case !r.High:
		w.owed, w.normalSentAt = max(w.owed-r.Bytes, 0), now
	case slices.ContainsFunc(w.queue, func(other Request) bool { return !other.High }):
		w.owed += max(r.Bytes/(normalShare-1), 1)
	}
	w.wakeLocked()
	return before
}

// OnAck reports the receipt of a send.
func (w *SharedWindow) OnAck(send uint64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if send <= w.acked {
		w.overtaken, w.overtakenAt, w.ackedAt = send, now, now
		return
	}
	w.acked, w.ackedAt, w.lastWait = send, now, min(now.Sub(w.ackedAt), 4*w.timeout)
	w.delivery.onAck(send, now)
	w.checkCongestionLocked(now)
	w.size.OnAck(min(send, w.size.probe), len(w.queue) > 0, now)
	w.wakeLocked()
}

func (w *SharedWindow) checkCongestionLocked(now time.Time) {
	if int(w.sent-w.acked)/2 > w.delivery.window() {
		w.congestedAt = now
	}
}

// OnLoss reports that the connection of a send has ended. It must not be called if only the
// producer has ended, because the send then still occupies the link.
func (w *SharedWindow) OnLoss(send uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if send > w.acked {
		w.acked, w.lastWait = send, 0
		w.size.Reset()
		w.delivery.reset()
		w.wakeLocked()
	}
}

// LastAckBefore returns the time of the last receipt for a send that may be ahead of send on the link, or the zero time.
// The client's producers write concurrently, so the sends within one window can leave in any order.
func (w *SharedWindow) LastAckBefore(send uint64) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case send > w.acked:
		return w.ackedAt
	case w.overtaken < send+uint64(w.size.Scale(w.initialBytes)):
		return w.overtakenAt
	}
	return time.Time{}
}

// Leave removes sender from the queue.
func (w *SharedWindow) Leave(sender waiter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaveLocked(sender)
}

func (w *SharedWindow) leaveLocked(sender waiter) {
	delete(w.expected, sender)
	if i := w.indexLocked(sender); i >= 0 {
		if i == w.headLocked() {
			w.sentBeforeHead = w.sent
		}
		w.queue = slices.Delete(w.queue, i, i+1)
	}
	w.wakeLocked()
}

func (w *SharedWindow) wakeLocked() {
	if len(w.queue) > 0 {
		select {
		case w.queue[w.headLocked()].Sender <- struct{}{}:
		default:
		}
	}
}

// NewSharedWindow returns a window that aims for a queuing delay of queueTime. On a fast link it allows
// the given bytes in flight, or up to MaxGrowth times as many. After timeout without a receipt it allows one more send.
func NewSharedWindow(bytes int, queueTime, timeout time.Duration) *SharedWindow {
	return &SharedWindow{
		initialBytes: bytes, timeout: timeout, expected: map[waiter]time.Time{},
		delivery: deliveryRate{queueTime: queueTime, rate: initialRate, batchRate: initialRate},
	}
}

// RetryInterval returns how often a queued sender must call Admit even if it is not woken.
func (w *SharedWindow) RetryInterval() time.Duration { return w.timeout / 4 }
