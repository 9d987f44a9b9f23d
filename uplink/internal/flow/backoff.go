package flow

import (
	"math/rand/v2"
	"time"
)

// Backoff space tries out: each pause is drawn evenly between nothing and a bound
// that doubles from try to try (full jitter), so that a fleet does not come back in
// step.
type Backoff struct {
	Min      time.Duration // bound of the first pause
	attempts int
}

// Next returns the pause before the next try; most bounds it.
func (b *Backoff) Next(most time.Duration) time.Duration {
	bound := most
	if b.attempts < 30 { // beyond, the shift says nothing
		bound = min(most, b.Min<<b.attempts)
	}
	b.attempts++
	return rand.N(max(bound, 1))
}

// Reset makes the next pause short again: there was progress.
func (b *Backoff) Reset() { b.attempts = 0 }

// ReconnectLimiter counts events in a sliding minute.
type ReconnectLimiter struct {
	Limit  int // 0 for none
	Window time.Duration
	times  []time.Time // of the last limit events, oldest first
}

// Record notes an event.
func (r *ReconnectLimiter) Record(now time.Time) {
	if r.Limit == 0 {
		return
	}
	if len(r.times) == r.Limit {
		r.times = append(r.times[:0], r.times[1:]...)
	}
	r.times = append(r.times, now)
}

// Delay is how long to wait until another event is within the limit, but not longer than a pause
// drawn from the upper quarter of most: a link that is back after a minute is found soon.
func (r *ReconnectLimiter) Delay(now time.Time, most time.Duration) time.Duration {
	if r.Limit == 0 || len(r.times) < r.Limit {
		return 0
	}
	return min(max(0, r.times[0].Add(r.Window).Sub(now)), most-rand.N(most/4+1))
}

// Later is the second of two moments.
func Later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
