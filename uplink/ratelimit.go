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

// RateLimit is what is in force, in bytes per second over all topics; 0 for none.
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

// limitLocked gives each route of a table its limiter, the one that it had if it did.
func (u *Uplink) limitLocked(t *route.Table) {
	for _, r := range t.Routes {
		if u.limits[r.Name] == nil {
			u.limits[r.Name] = rate.NewLimiter(rate.Inf, u.opts.WindowBytes)
		}
		u.limits[r.Name].SetLimit(limitOf(r.RateLimit))
	}
}

// notifyRateChanged lets everybody ask the limits again, who waits by one that has changed.
func (u *Uplink) notifyRateChanged() {
	for _, f := range u.forwarders() {
		f.rateChanged.Store(true)
		u.start(f, f.mailbox.signal())
	}
}

// chargeRateLimits counts bytes that were sent and returns how long nothing more may follow.
func (se *sender) chargeRateLimits(bytes int, now time.Time) time.Duration {
	return max(reserveRate(se.f.up.limiter, bytes, now), reserveRate(se.f.limiter, bytes, now))
}

func reserveRate(l *rate.Limiter, bytes int, now time.Time) time.Duration {
	longest := time.Duration(0)
	for bytes > 0 { // the limiter takes no more than its burst at once
		n := min(bytes, l.Burst())
		longest = l.ReserveN(now, n).DelayFrom(now)
		bytes -= n
	}
	return longest
}

// rateLimitDelay is how long nothing may be sent by what was sent before.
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
