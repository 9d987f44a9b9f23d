package clock

import (
	"slices"
	"time"

	"wayside/edge"
)

// A machine without a real-time clock resumes at the time of its power cut. That time is plausible and therefore
// trusted, but wrong. The time of a boot is verified once NTP or an operator has confirmed it.

const (
	// maxWait bounds the wait for NTP. It is the total over all restarts and boots since the last verification, so
	// that neither can prolong the wait.
	maxWait = 10 * time.Minute
	// waitSaveInterval replaces saveInterval during that wait.
	waitSaveInterval = 10 * time.Second
)

// verification is what a Monitor knows about NTP. All of it is stored.
type verification struct {
	usesNTP   bool          // the clock was synchronized in this boot or an earlier one
	verified  bool          // the time of this boot is verified
	waited    time.Duration // the used part of maxWait
	countedAt time.Duration // the uptime up to which waited is counted; 0 if no wait has begun in this boot
}

func (v *verification) pending() bool { return v.usesNTP && !v.verified }

func (v *verification) overdue() bool { return v.pending() && v.waited >= maxWait }

func (v *verification) waiting() bool { return v.pending() && v.countedAt != 0 && !v.overdue() }

// verifyLocked updates m.ntp, and makes a save due if the outcome has changed.
func (m *Monitor) verifyLocked(up time.Duration, synchronized bool) {
	done := verification{usesNTP: true, verified: true}

	switch {
	case synchronized && m.cfg.Boot != 0 && m.ntp != done:
		if m.ntp.pending() {
			m.cfg.Logger.Info("wall clock is synchronized")
		}

		m.ntp = done
		m.savedAt = 0
	case m.ntp.waiting():
		m.ntp.waited += max(0, up-m.ntp.countedAt)
		m.ntp.countedAt = up
		if m.ntp.overdue() {
			m.cfg.Logger.Warn("NTP has not set the wall clock; forwarding messages with an unverified time")
		}

		if m.ntp.overdue() || up-m.savedAt >= waitSaveInterval {
			m.savedAt = 0
		}
	}
}

// NetworkReached reports that NTP has a chance from now on. It begins the wait of Status.Waiting if the time is
// unverified and the wait is not used up. It does not wait for the store.
func (m *Monitor) NetworkReached() {
	m.mu.Lock()
	begins := m.ntp.pending() && !m.ntp.overdue() && !m.ntp.waiting()
	if begins {
		m.ntp.countedAt = m.cfg.SinceBoot()
		m.status.Waiting = m.ntp.waiting()
		m.cfg.Logger.Info("waiting for NTP before forwarding", "at_most", (maxWait - m.ntp.waited).String())
	}

	m.mu.Unlock()

	if begins {
		m.save(func(error) {}) // Check saves again
	}
}

// IsUnverified reports whether the result of ReceivedAt can be wrong, because the time of the entry's boot is not
// verified. It is false on a machine that has never had NTP.
func (m *Monitor) IsUnverified(meta *edge.EntryMetadata) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case !m.ntp.usesNTP || meta.Boot == 0:
		return false
	case meta.Boot == m.cfg.Boot:
		return !m.ntp.verified
	}

	return !slices.ContainsFunc(m.boots, func(rec bootRecord) bool { return rec.boot == meta.Boot && rec.verified })
}

// WasWrong reports whether the wall clock has turned out to be off by more than a minute at the receipt of an entry.
// It is false on a machine that has never had NTP.
func (m *Monitor) WasWrong(meta *edge.EntryMetadata) bool {
	correction := m.ReceivedAt(meta) - meta.ReceiveTime

	m.mu.Lock()
	defer m.mu.Unlock()

	return m.ntp.usesNTP && isLargeStep(correction)
}
