package uplink

import (
	"time"

	"golang.org/x/time/rate"

	"wayside/uplink/internal/route"
)

// SetRateLimit changes Options.RateLimit while running.
func (u *Uplink) SetRateLimit(bytesPerSecond int64) {
	u.limiter.SetLimit(limitOf(bytesPerSecond))
	u.notifyRateChanged()
}

// RateLimit returns the current limit for all topics in bytes per second, or 0 if there is none.
func (u *Uplink) RateLimit() int64 { return rateOf(u.limiter) }

func limitOf(bytesPerSecond int64) rate.Limit {
	if bytesPerSecond <= 0 {
		return rate.Inf
	}
	return rate.Limit(bytesPerSecond)
}

func rateOf(l *rate.Limiter) int64 {
	if l.Limit() == rate.Inf {
		return 0
	}
	return int64(l.Limit())
}

// updateLimitersLocked creates or updates the rate limiter of each route in t.
func (u *Uplink) updateLimitersLocked(t *route.Table) {
	for _, r := range t.Routes {
		if u.limits[r.Name] == nil {
			u.limits[r.Name] = rate.NewLimiter(rate.Inf, u.opts.WindowBytes)
		}
		u.limits[r.Name].SetLimit(limitOf(r.RateLimit))
	}
}

// notifyRateChanged makes all forwarders recompute their rate limit delay.
func (u *Uplink) notifyRateChanged() {
	for _, f := range u.forwarders() {
		f.rateChanged.Store(true)
		u.start(f, f.mailbox.signal())
	}
}

// chargeRateLimits charges sent bytes to both limiters and returns the delay until the next send.
func (se *sender) chargeRateLimits(bytes int, now time.Time) time.Duration {
	return max(reserveRate(se.f.up.limiter, bytes, now), reserveRate(se.f.limiter, bytes, now))
}

func reserveRate(l *rate.Limiter, bytes int, now time.Time) time.Duration {
	longest := time.Duration(0)
	for bytes > 0 { // a reservation cannot exceed the burst
		n := min(bytes, l.Burst())
		longest = l.ReserveN(now, n).DelayFrom(now)
		bytes -= n
	}
	return longest
}

// rateLimitDelay returns the remaining delay from earlier sends at the current limits.
func (se *sender) rateLimitDelay(now time.Time) time.Duration {
	longest := time.Duration(0)
	for _, l := range []*rate.Limiter{se.f.up.limiter, se.f.limiter} {
		if limit := l.Limit(); limit != rate.Inf {
			if owed := -l.TokensAt(now); owed > 0 {
				longest = max(longest, time.Duration(owed/float64(limit)*float64(time.Second)))
			}
		}
	}
	return longest
}
