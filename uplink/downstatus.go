package uplink

import (
	"log/slog"
	"time"

	"wayside/uplink/api"
)

// set notes a change of state.
func (r *puller) set(state api.State, reason string, until time.Time) {
	r.mu.Lock()
	old := r.report.State
	if old != state {
		r.report.Since = api.NewTime(r.cfg.Clock())
	}
	r.report.State, r.report.Reason, r.retryAt = state, reason, until
	r.mu.Unlock()
	r.cfg.OnState(state, old, r.d.to, reason, "from", r.d.from.String(), "to", r.d.to.String())
}

func (r *puller) count(change func(*api.DownlinkStatus)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}

// record counts a local entry that is durable.
func (r *puller) record(result *publishResult) {
	n := int64(result.messages)
	r.count(func(s *api.DownlinkStatus) {
		switch {
		case result.duplicate:
			s.Duplicates += n
		case result.deadLetter != "":
			s.DeadLetters += n
			s.DeadLetterReason = result.deadLetter
		default:
			s.Received += n
			s.ReceivedBytes += int64(result.bytes)
			s.LastReceived = api.NewTime(r.cfg.Clock())
			if result.noSchema {
				s.WithoutSchema += n
			}
		}
	})
	switch {
	case result.duplicate || n == 0:
	case result.deadLetter != "":
		r.logLimited(slog.LevelError, "downlink dead-lettered a cloud entry", "entry", result.entry.origin.String(),
			"reason", result.deadLetter, "dead_letter_topic", r.d.park.String(), "total", r.status().DeadLetters)
	case result.noSchema:
		r.logLimited(slog.LevelWarn, "downlink stored a message without its schema version, which the cloud does not have",
			"entry", result.entry.origin.String(), "total", r.status().WithoutSchema)
	}
}

// recordOwn counts messages that were skipped to prevent a loop.
func (r *puller) recordOwn(messages int) {
	r.count(func(s *api.DownlinkStatus) { s.Own += int64(messages) })
	if r.status().Own == int64(messages) {
		r.cfg.Logger.Info("downlink skips messages that this device sent to the cloud", "from", r.d.from.String(), "to", r.d.to.String())
	}
}

// logInterval is the least time between two equal log messages of a downlink.
const logInterval = 10 * time.Second

// logLimited logs a message unless it was logged within logInterval.
func (r *puller) logLimited(level slog.Level, message string, args ...any) {
	if last, ok := r.lastLogged[message]; ok && time.Since(last) < logInterval {
		return
	}
	r.lastLogged[message] = time.Now()
	r.cfg.Logger.With("from", r.d.from.String(), "to", r.d.to.String()).Log(r.cfg.Context, level, message, args...)
}

func (r *puller) status() api.DownlinkStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.report
	s.RetrySeconds = max(0, time.Until(r.retryAt).Seconds())
	return s
}
