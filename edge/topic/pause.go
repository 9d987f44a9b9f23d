package topic

import (
	"log/slog"
	"time"

	"wayside/edge"
)

// transactionLogDelay is how long a transaction may hold back delivery before that is logged.
const transactionLogDelay = 5 * time.Second

// pauseTracker records, counts and logs why a subscription delivers no new messages. sub.mu guards it.
type pauseTracker struct {
	sub    *Subscription
	reason edge.PauseReason // the result of the last plan
	since  time.Time
	logged bool
}

// updateLocked records the outcome of a plan, which has set p.reason. previous is the outcome of
// the plan before it.
func (p *pauseTracker) updateLocked(previous edge.PauseReason, now time.Time) {
	if p.reason == previous || p.reason == edge.NotPaused {
		return
	}

	p.since = now
	p.logged = false
	p.sub.topic.env.pauses[p.reason].Add(1)
	p.logLocked(now)
}

// log logs a pause that has outlasted its grace period or the log's rate limit.
func (p *pauseTracker) log(now time.Time) {
	p.sub.mu.Lock()
	defer p.sub.mu.Unlock()

	p.logLocked(now)
}

// logLocked logs each pause once, and at most one per minute for a subscription.
func (p *pauseTracker) logLocked(now time.Time) {
	reason := p.currentLocked()
	inGracePeriod := reason == edge.PausedTransaction && now.Sub(p.since) < transactionLogDelay
	if reason == edge.NotPaused || p.logged || inGracePeriod {
		return
	}

	level := slog.LevelWarn
	if reason == edge.PausedDispatchRate { // configured on purpose
		level = slog.LevelInfo
	}

	p.logged = p.logLimited(level, reason)
}

func (p *pauseTracker) currentLocked() edge.PauseReason {
	if len(p.sub.consumers) == 0 {
		return edge.NotPaused
	}

	return p.reason
}

// logLimited logs a pause unless one was logged for the subscription within the last minute, and
// reports whether it did.
func (p *pauseTracker) logLimited(level slog.Level, reason edge.PauseReason, args ...any) bool {
	s := p.sub
	name := p.sub.topic.name.String()
	args = append([]any{"topic", name, "subscription", s.name, "reason", reason.Label()}, args...)

	return s.topic.env.logLimiter.LogAt(level, name+" "+s.name, "pause",
		"delivery is paused: "+reason.String(), args...)
}
