package flow

import (
	"math/rand/v2"
	"time"
)

// Backoff implements exponential backoff with jitter. Each delay is uniformly distributed between zero and a bound
// that doubles with each attempt, which keeps a fleet from reconnecting in step. Once the bound has reached its
// maximum, the delay is in the top quarter of it, which limits the rate of attempts during a long failure.
type Backoff struct {
	Min      time.Duration // bound of the first delay
	attempts int
}

// Next returns the delay before the next attempt, at most maxDelay.
func (b *Backoff) Next(maxDelay time.Duration) time.Duration {
	bound := maxDelay
	if b.attempts < 30 { // avoid overflow
		bound = min(maxDelay, b.Min<<b.attempts)
	}

	b.attempts++

	if bound == maxDelay {
		return maxDelay - rand.N(maxDelay/4+1)
	}

	return rand.N(max(bound, 1))
}

// Reset restores the initial bound.
func (b *Backoff) Reset() { b.attempts = 0 }

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}

	return a
}

// Earlier returns the earlier of two times. A zero time means no deadline, and is ignored.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}

	return a
}
