package ratelimit

import (
	"math"
	"sync"
	"time"

	"wayside/edge/catalog"
)

// DispatchLimiter counts deliveries against a dispatch rate. A period's allowance may be used at
// once. The zero value is ready, and it is safe for concurrent use.
type DispatchLimiter struct {
	mu       sync.Mutex
	since    time.Time // start of the period
	messages int64     // delivered in the period
	bytes    int64
}

// Available returns how many messages r allows now. If that is 0, until is the end of the period.
func (l *DispatchLimiter) Available(r *catalog.DispatchRate, now time.Time) (messages int64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	period := time.Duration(r.Period) * time.Second
	switch n := int64(now.Sub(l.since) / period); {
	case l.messages == 0 && l.bytes == 0:
		l.since = now
	case n > 0:
		l.messages = carryOver(n, l.messages, r.Messages)
		l.bytes = carryOver(n, l.bytes, r.Bytes)
		l.since = l.since.Add(time.Duration(n) * period)
	}

	messages = math.MaxInt64
	if r.Messages > 0 {
		messages = r.Messages - l.messages
	}

	if messages <= 0 || (r.Bytes > 0 && l.bytes >= r.Bytes) {
		return 0, l.since.Add(period)
	}

	return messages, time.Time{}
}

// carryOver returns how much of used still counts after the given number of periods.
func carryOver(periods, used, limit int64) int64 {
	if limit <= 0 || periods > used/limit {
		return 0
	}

	return used - periods*limit
}

// Consume counts a delivery.
func (l *DispatchLimiter) Consume(messages, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.messages += messages
	l.bytes += bytes
}
