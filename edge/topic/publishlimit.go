package topic

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/ratelimit"
)

// publishLimiter holds sends back that come faster than a topic's publish rate (protocol 3.11):
// one second's worth goes at once, whatever is beyond goes in the order in which it came,
// as soon as the rate has room again. An entry that is larger than what is left goes too,
// and what it took too much is missing afterwards. The reference stops to read from the
// connection; here its acknowledgements, PINGs and other topics go on.
//
// What is held is bounded by throttleQuota. The topic's lock guards all but count.
type publishLimiter struct {
	t            *Topic
	bucket       *ratelimit.PublishBucket
	queue        []throttledSend
	queued       atomic.Int64 // of line
	timesLimited int64        // how often it began to hold back
	timer        *time.Timer  // armed while something is held
}

// throttledSend is what has to wait: a message, the answer to a refused one, or the producer's end.
type throttledSend struct {
	p        *Producer
	m        edge.Message
	done     func(edge.Receipt, error)
	refusal  error
	onClosed func() // of Close, instead of done
}

const (
	// minThrottleDelay is the least pause between two looks at what is held: at high rates
	// many go together.
	minThrottleDelay = 10 * time.Millisecond
	// throttledSendOverhead is what a held send takes in memory beside its bytes.
	throttledSendOverhead = 512
)

// throttle puts a message in line if it may not go now. The topic is locked, as for all below.
func (h *publishLimiter) throttle(p *Producer, m edge.Message, done func(edge.Receipt, error)) bool {
	if h.t.env.stopping.Load() {
		h.release(true) // what came before goes before
		return false
	}
	switch {
	case p.closed:
		return false
	case p.closing: // its client said so, and sends all the same
		m.Lease.Release()
		h.t.log.Barrier(func(error) { done(edge.Receipt{}, edge.ErrClosed) })
		return true
	}
	if len(h.queue) == 0 {
		if h.bucket.Refill(time.Now()); h.bucket.Delay() == 0 {
			h.bucket.Consume(&m)
			return false
		}
		h.timesLimited++
	}
	h.enqueue(throttledSend{p: p, m: m, done: done})
	return true
}

// enqueue adds to the line, behind what the producer has there.
func (h *publishLimiter) enqueue(x throttledSend) {
	h.queue = append(h.queue, x)
	h.queued.Store(int64(len(h.queue)))
	x.p.throttled++
	h.t.env.throttleQuota.add(x.cost())
	if h.timer == nil {
		h.resetTimer()
	}
}

func (x *throttledSend) cost() int64 { return int64(len(x.m.Data)) + throttledSendOverhead }

// resetTimer looks again when something may go.
func (h *publishLimiter) resetTimer() {
	if h.timer != nil {
		h.timer.Stop()
		h.timer = nil
	}
	if len(h.queue) > 0 {
		h.timer = time.AfterFunc(max(h.bucket.Delay(), minThrottleDelay), h.onTimer)
	}
}

func (h *publishLimiter) onTimer() {
	h.t.mu.Lock()
	defer h.t.mu.Unlock()
	h.release(false)
}

// release lets go what may go now, or all of it.
func (h *publishLimiter) release(all bool) {
	h.bucket.Refill(time.Now())
	n := 0
	for ; len(h.queue) > 0 && (all || !h.queue[0].isMessage() || h.bucket.Delay() == 0); n++ {
		x := h.queue[0]
		h.queue[0] = throttledSend{}
		h.queue = h.queue[1:]
		h.uncount(&x)
		if x.isMessage() {
			h.bucket.Consume(&x.m)
		}
		x.resume()
	}
	h.afterDequeue(n)
}

// isMessage reports whether it takes of the rate.
func (x *throttledSend) isMessage() bool { return x.refusal == nil && x.onClosed == nil }

// resume does what was put off.
func (x *throttledSend) resume() {
	switch {
	case x.onClosed != nil:
		x.p.closeLocked(x.onClosed)
	case x.refusal != nil:
		x.p.topic.log.Barrier(func(error) { x.done(edge.Receipt{}, x.refusal) })
	default:
		x.p.publishLocked(x.m, x.done)
	}
}

// dropProducer takes out what a producer has in line that is gone. What it sent is not answered
// and was never stored: its client sends it again, if it wants it.
func (h *publishLimiter) dropProducer(p *Producer) {
	var gone []throttledSend
	rest := h.queue[:0]
	for _, x := range h.queue {
		if x.p != p {
			rest = append(rest, x)
			continue
		}
		h.uncount(&x)
		x.m.Lease.Release()
		gone = append(gone, x)
	}
	clear(h.queue[len(rest):])
	h.queue = rest
	h.t.log.Barrier(func(error) {
		for _, x := range gone {
			if x.onClosed != nil {
				x.onClosed()
			} else {
				x.done(edge.Receipt{}, edge.ErrClosed)
			}
		}
	})
	h.afterDequeue(len(gone))
}

// uncount counts something as gone from the line.
func (h *publishLimiter) uncount(x *throttledSend) {
	x.p.throttled--
	h.t.env.throttleQuota.add(-x.cost())
}

// afterDequeue is called when the line has become shorter by n.
func (h *publishLimiter) afterDequeue(n int) {
	h.queued.Store(int64(len(h.queue)))
	if len(h.queue) == 0 {
		h.queue = nil
	}
	h.resetTimer()
	if n > 0 {
		h.t.env.throttleQuota.notify()
	}
}

// applyPublishRate obeys the rate that holds now.
func (t *Topic) applyPublishRate() {
	t.mu.Lock()
	defer t.mu.Unlock()
	h, rate := t.publishLimiter.Load(), t.policies.Load().PublishRate
	switch {
	case h == nil && rate.Enabled():
		t.publishLimiter.Store(&publishLimiter{t: t, bucket: ratelimit.NewPublishBucket(*rate, time.Now())})
	case h == nil || rate.Enabled() && h.bucket.Rate() == *rate:
	case rate.Enabled():
		h.bucket.SetRate(*rate, time.Now())
		h.release(false)
	default:
		h.release(true)
		t.publishLimiter.Store(nil)
	}
}

// FlushThrottled publishes all that is held back: the broker stops, and owes answers.
func (t *Topic) FlushThrottled() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.publishLimiter.Load(); h != nil {
		h.release(true)
	}
}

// throttleQuota bounds what all topics hold back together to a quarter of the publish memory,
// and one send of each connection that was about to be read: so those below their rates
// find some, for large messages too. Who is beyond it is not read from.
type throttleQuota struct {
	mu    sync.Mutex // leaf
	used  int64
	limit int64
	freed chan struct{} // closed when something has gone; nil when nobody waits
}

func (r *throttleQuota) add(n int64) {
	r.mu.Lock()
	r.used += n
	r.mu.Unlock()
}

func (r *throttleQuota) available() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.used < r.limit
}

// watch gives a channel that is closed when something goes.
func (r *throttleQuota) watch() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.freed == nil {
		r.freed = make(chan struct{})
	}
	return r.freed
}

// notify wakes those who wait.
func (r *throttleQuota) notify() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.freed != nil {
		close(r.freed)
		r.freed = nil
	}
}

// MayRead reports whether another send of the producer may be read: always, unless
// sends of its topic are held back and all that is held takes its part of the publish
// memory.
func (p *Producer) MayRead() bool {
	h := p.topic.publishLimiter.Load()
	return h == nil || h.queued.Load() == 0 || p.topic.env.throttleQuota.available()
}

// WaitMayRead waits until MayRead or the producer's end. The error is the context's.
func (p *Producer) WaitMayRead(ctx context.Context) error {
	room := &p.topic.env.throttleQuota
	for {
		freed := room.watch()
		if p.MayRead() || p.isClosed() {
			return nil
		}
		select {
		case <-freed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (p *Producer) isClosed() bool {
	p.topic.mu.Lock()
	defer p.topic.mu.Unlock()
	return p.closed
}

// IsRateLimited reports whether a publish rate may hold the producer's sends back.
func (p *Producer) IsRateLimited() bool { return p.topic.publishLimiter.Load() != nil }
