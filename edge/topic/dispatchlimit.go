package topic

import (
	"fmt"
	"net"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/dispatch"
	"wayside/edge/internal/ratelimit"
)

// absoluteRate returns r, plus the current publish rate if r is relative to it.
func absoluteRate(r *catalog.DispatchRate, published *counters, now time.Time) *catalog.DispatchRate {
	if !r.Relative {
		return r
	}

	in := published.rates(now)
	sum := *r
	if r.Messages > 0 {
		sum.Messages += int64(in[0]) * r.Period
	}

	if r.Bytes > 0 {
		sum.Bytes += int64(in[1]) * r.Period
	}

	return &sum
}

// limitRateLocked caps a planned read at what the topic's and the subscription's dispatch rates
// allow. It reports whether anything may be read.
func (l *readLoop) limitRateLocked(bounds *dispatch.Bounds, p *plannedRead) bool {
	s := l.sub
	policies := s.topic.policies.Load()
	own := l.dispatchRate(policies)
	if (!policies.DispatchRate.Enabled() && !own.Enabled()) || s.isForFrontEnd() {
		return true
	}

	for _, limit := range []struct {
		rate    *catalog.DispatchRate
		limiter *ratelimit.DispatchLimiter
	}{{policies.DispatchRate, &s.topic.dispatchLimiter}, {own, &l.dispatchLimiter}} {
		if !limit.rate.Enabled() {
			continue
		}

		n, until := limit.limiter.Available(absoluteRate(limit.rate, &s.topic.counts, bounds.Now), bounds.Now)
		if n == 0 {
			s.pauses.reason = edge.PausedDispatchRate
			p.IgnoreAppends = true
			p.WakeAt = until
			return false
		}

		p.MaxEntries = min(p.MaxEntries, bounds.EntriesFor(int(min(n, dispatch.MaxReadEntries))))
	}

	return true
}

// dispatchRate returns the subscription's own rate limit.
func (l *readLoop) dispatchRate(policies *catalog.Policies) *catalog.DispatchRate {
	if policies.ReplicatorRate != nil && l.sub.topic.systemSubscription(l.sub.name).TrackGaps {
		return policies.ReplicatorRate
	}

	return policies.SubscriptionRate
}

// consumeRateLocked counts a delivery against the rates.
func (l *readLoop) consumeRateLocked(messages, bytes int) {
	policies := l.sub.topic.policies.Load()
	if policies.DispatchRate.Enabled() && !l.sub.isForFrontEnd() {
		l.sub.topic.dispatchLimiter.Consume(int64(messages), int64(bytes))
	}

	if l.dispatchRate(policies).Enabled() {
		l.dispatchLimiter.Consume(int64(messages), int64(bytes))
	}
}

// checkSubscribeRate returns an error if the consumer exceeds the subscribe rate.
func (ss *SubscriptionSet) checkSubscribeRate(o *edge.SubscribeOptions, peer edge.Peer) error {
	rate := ss.topic.policies.Load().SubscribeRate
	if rate == nil || rate.Times <= 0 || ss.topic.IsProtected(o.Name) {
		return nil
	}

	host, _, _ := net.SplitHostPort(peer.Address())
	ss.topic.mu.Lock()
	defer ss.topic.mu.Unlock()

	if !ss.subscribeLimiter.Allow(rate, host+"\n"+o.Name+"\n"+o.Consumer, time.Now()) {
		return fmt.Errorf("%w: Subscribe limited by subscribe rate limit per consumer", edge.ErrNotAllowed)
	}

	return nil
}
