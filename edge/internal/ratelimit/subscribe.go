package ratelimit

import (
	"hash/crc32"
	"time"

	"wayside/edge/catalog"
)

// maxSubscribers bounds the consumers that are counted in a period. Further ones are not limited.
const maxSubscribers = 1024

// SubscribeLimiter counts how often each consumer subscribes to a topic. The zero value is ready.
// It is not safe for concurrent use.
type SubscribeLimiter struct {
	since  time.Time        // start of the period
	counts map[uint32]int64 // the key is a hash of the consumer's identity
}

// Allow counts one attempt of the given consumer and reports whether r permits it.
func (l *SubscribeLimiter) Allow(r *catalog.SubscribeRate, consumer string, now time.Time) bool {
	if l.counts == nil || now.Sub(l.since).Seconds() >= float64(r.Period) {
		l.since = now
		l.counts = map[uint32]int64{}
	}

	key := crc32.ChecksumIEEE([]byte(consumer))
	if l.counts[key] >= r.Times {
		return false
	}

	if l.counts[key] > 0 || len(l.counts) < maxSubscribers {
		l.counts[key]++
	}

	return true
}
