package topic

import (
	"log/slog"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
)

// transactionPatience is how long a transaction may hold back delivery before that is logged.
const transactionPatience = 5 * time.Second

// notePauseLocked records the outcome of a plan, which has set s.paused. previous is the
// outcome of the plan before it.
func (s *Subscription) notePauseLocked(previous edge.PauseReason, now time.Time) {
	if s.paused == previous || s.paused == edge.NotPaused {
		return
	}
	s.pausedSince, s.pauseLogged = now, false
	s.topic.env.pauses[s.paused].Add(1)
	s.logPauseLocked(now)
}

// logPause logs a pause that has outlasted its grace period or the log's rate limit.
func (s *Subscription) logPause(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.logPauseLocked(now)
}

// logPauseLocked logs each pause once, and at most one per minute for a subscription.
func (s *Subscription) logPauseLocked(now time.Time) {
	reason := s.pauseReasonLocked()
	if reason == edge.NotPaused || s.pauseLogged || reason == edge.PausedTransaction && now.Sub(s.pausedSince) < transactionPatience {
		return
	}
	if _, s.pauseLogged = s.pauseLog.again(now); !s.pauseLogged {
		return
	}
	level := slog.LevelWarn
	if reason == edge.PausedDispatchRate { // configured on purpose
		level = slog.LevelInfo
	}
	env := s.topic.env
	env.cfg.Logger.Log(env.ctx, level, "delivery is paused: "+reason.String(), "topic", s.topic.name.String(), "subscription", s.name, "reason", reason.Label())
}

func (s *Subscription) pauseReasonLocked() edge.PauseReason {
	if len(s.consumers) == 0 {
		return edge.NotPaused
	}
	return s.paused
}

// heldByTransactionLocked reports whether an open transaction hides stored entries.
func (s *Subscription) heldByTransactionLocked(v *dispatch.Bounds) bool {
	x := s.topic.txns.Load()
	if x == nil {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.buf.ReadLimit(v.Ledgers.End()).Less(v.Ledgers.End())
}
