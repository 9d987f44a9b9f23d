package topic

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/ratelimit"
)

// publishLimiter enforces a topic's publish rate. It allows a burst of one second, and queues
// further messages in arrival order until the rate permits them. An entry larger than the remaining
// allowance is admitted, and the excess delays later ones. Pulsar stops reading from the connection
// instead; here, its acknowledgements, pings and other topics are unaffected.
//
// throttleQuota bounds the queue. Topic.mu guards all fields except queued, and must be held for
// all methods except onTimer.
type publishLimiter struct {
	t            *Topic
	bucket       *ratelimit.PublishBucket
	queue        []throttledSend
	queued       atomic.Int64 // len(queue)
	timesLimited int64        // how often throttling began
	timer        *time.Timer  // set while the queue is not empty
}

// throttledSend is a queued message, rejection or Close call.
type throttledSend struct {
	p        *Producer
	m        edge.Message
	done     func(edge.Receipt, error)
	refusal  error
	onClosed func() // set for Close, instead of done
}

const (
	// minThrottleDelay is the minimum interval of the timer, so that high rates release messages in
	// batches.
	minThrottleDelay = 10 * time.Millisecond
	// throttledSendOverhead is the memory of a queued item without its payload, in bytes.
	throttledSendOverhead = 512
)

// throttle queues m if it may not be published now. It reports whether it has taken over m.
func (h *publishLimiter) throttle(p *Producer, m edge.Message, done func(edge.Receipt, error)) bool {
	if h.t.env.stopping.Load() {
		h.release(true) // preserve the order
		return false
	}
	switch {
	case p.closed:
		return false
	case p.closing: // the client published after closing the producer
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

// resetTimer schedules the next release.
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

// release resumes the queued items that the rate permits, or all of them.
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

// isMessage reports whether x counts against the rate.
func (x *throttledSend) isMessage() bool { return x.refusal == nil && x.onClosed == nil }

// resume performs the queued operation.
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

// dropProducer removes the queued items of a closed producer. Its messages were never stored and
// get no receipt, so the client can resend them.
func (h *publishLimiter) dropProducer(p *Producer) {
	var dropped []throttledSend
	rest := h.queue[:0]
	for _, x := range h.queue {
		if x.p != p {
			rest = append(rest, x)
			continue
		}
		h.uncount(&x)
		x.m.Lease.Release()
		dropped = append(dropped, x)
	}
	clear(h.queue[len(rest):])
	h.queue = rest
	h.t.log.Barrier(func(error) {
		for _, x := range dropped {
			if x.onClosed != nil {
				x.onClosed()
			} else {
				x.done(edge.Receipt{}, edge.ErrClosed)
			}
		}
	})
	h.afterDequeue(len(dropped))
}

// uncount reverses the accounting of enqueue.
func (h *publishLimiter) uncount(x *throttledSend) {
	x.p.throttled--
	h.t.env.throttleQuota.add(-x.cost())
}

// afterDequeue updates the limiter after n items were removed.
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

// applyPublishRate applies the current publish rate policy.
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

// FlushThrottled publishes all throttled messages, so that they get receipts before the broker
// stops.
func (t *Topic) FlushThrottled() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.publishLimiter.Load(); h != nil {
		h.release(true)
	}
}

// throttleQuota limits the throttled messages of all topics to a quarter of the publish memory,
// plus one message per connection that was already being read. That leaves memory for producers
// within their rates, even for large messages. Above the quota, front ends stop reading from
// throttled producers.
type throttleQuota struct {
	mu    sync.Mutex // leaf
	used  int64
	limit int64
	freed chan struct{} // closed when quota is freed; nil without waiters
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

// watch returns a channel that is closed when quota is next freed.
func (r *throttleQuota) watch() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.freed == nil {
		r.freed = make(chan struct{})
	}
	return r.freed
}

// notify wakes all waiters.
func (r *throttleQuota) notify() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.freed != nil {
		close(r.freed)
		r.freed = nil
	}
}

// MayRead reports whether the front end may read another message of the producer. It returns false
// only while the topic is throttled and the memory for throttled messages is exhausted.
func (p *Producer) MayRead() bool {
	h := p.topic.publishLimiter.Load()
	return h == nil || h.queued.Load() == 0 || p.topic.env.throttleQuota.available()
}

// WaitMayRead blocks until MayRead returns true or the producer is closed. If ctx ends first, it
// returns the cause.
func (p *Producer) WaitMayRead(ctx context.Context) error {
	quota := &p.topic.env.throttleQuota
	for {
		freed := quota.watch()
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

// IsRateLimited reports whether the producer's topic has a publish rate.
func (p *Producer) IsRateLimited() bool { return p.topic.publishLimiter.Load() != nil }
