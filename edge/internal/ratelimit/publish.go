package ratelimit

import (
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
)

// PublishBucket is a token bucket for messages and bytes that holds one second's worth of each.
// It is not safe for concurrent use.
type PublishBucket struct {
	rate            catalog.PublishRate
	refilled        time.Time
	messages, bytes float64 // tokens; negative after an overdraft
}

// NewPublishBucket returns a full bucket.
func NewPublishBucket(r catalog.PublishRate, now time.Time) *PublishBucket {
	return &PublishBucket{rate: r, refilled: now, messages: float64(r.Messages), bytes: float64(r.Bytes)}
}

// Rate returns the current rate.
func (b *PublishBucket) Rate() catalog.PublishRate { return b.rate }

// SetRate changes the rate. Tokens are kept up to the new capacity; a new limit starts full.
func (b *PublishBucket) SetRate(r catalog.PublishRate, now time.Time) {
	convert := func(tokens float64, from, to int64) float64 {
		if from <= 0 {
			return float64(to)
		}

		return min(tokens, float64(to))
	}
	b.Refill(now)
	b.messages = convert(b.messages, b.rate.Messages, r.Messages)
	b.bytes = convert(b.bytes, b.rate.Bytes, r.Bytes)
	b.rate = r
}

// Refill adds the tokens that have accrued since the last call.
func (b *PublishBucket) Refill(now time.Time) {
	seconds := max(now.Sub(b.refilled).Seconds(), 0)
	b.refilled = now
	b.messages = min(b.messages+seconds*float64(b.rate.Messages), float64(b.rate.Messages))
	b.bytes = min(b.bytes+seconds*float64(b.rate.Bytes), float64(b.rate.Bytes))
}

// Delay returns how long after the last Refill the next entry must wait, capped at an hour.
func (b *PublishBucket) Delay() time.Duration {
	const oneToken = 1 - 1e-6 // tolerates the rounding error of a timer that fires on time
	var seconds float64
	if b.rate.Messages > 0 {
		seconds = (oneToken - b.messages) / float64(b.rate.Messages)
	}

	if b.rate.Bytes > 0 {
		seconds = max(seconds, (oneToken-b.bytes)/float64(b.rate.Bytes))
	}

	if seconds <= 0 {
		return 0
	}

	return time.Duration(min(seconds*float64(time.Second), float64(time.Hour))) + 1
}

// Consume takes the tokens for m, even if there are too few.
func (b *PublishBucket) Consume(m *edge.Message) {
	b.messages -= float64(m.Meta.Messages)
	b.bytes -= float64(len(m.Data))
}
