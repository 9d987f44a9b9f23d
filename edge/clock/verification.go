package clock

import (
	"slices"
	"time"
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

// Mode says whether the wall clock needs NTP after a boot. It is never stored, so it applies to the entries of earlier
// boots too, and has no effect once it is withdrawn.
type Mode string

// The values are those of the setting clock.mode.
const (
	ModeAuto    Mode = "auto"    // ModeNTP without hardware time or after a first synchronization, else ModeTrusted
	ModeNTP     Mode = "ntp"     // the clock needs NTP
	ModeTrusted Mode = "trusted" // the clock is right unless it is before a time known to have passed
)

// verification is what a Monitor has observed of NTP. All of it is stored.
type verification struct {
	usesNTP   bool          // the clock was synchronized in this boot or an earlier one
	verified  bool          // the time of this boot is verified
	waited    time.Duration // the used part of maxWait
	countedAt time.Duration // the uptime up to which waited is counted; 0 if no wait has begun in this boot
}

// needsNTPLocked reports whether the time of a boot must be verified. That is impossible without a boot ID.
func (m *Monitor) needsNTPLocked() bool {
	switch m.cfg.Mode {
	case ModeNTP:
		return m.cfg.Boot != 0
	case ModeTrusted:
		return false
	default:
		return m.ntp.usesNTP || m.resumed
	}
}

func (m *Monitor) pendingLocked() bool { return m.needsNTPLocked() && !m.ntp.verified }

func (m *Monitor) overdueLocked() bool { return m.pendingLocked() && m.ntp.waited >= maxWait }

func (m *Monitor) waitingLocked() bool {
	return m.pendingLocked() && m.ntp.countedAt != 0 && !m.overdueLocked()
}

// verifyLocked updates m.ntp, and makes a save due if the outcome has changed.
func (m *Monitor) verifyLocked(up time.Duration, synchronized bool) {
	done := verification{usesNTP: true, verified: true}

	switch {
	case synchronized && m.cfg.Boot != 0 && m.ntp != done:
		if m.pendingLocked() {
			m.cfg.Logger.Info("wall clock is synchronized")
		}

		m.ntp = done
		m.savedAt = 0
	case m.waitingLocked():
		m.ntp.waited += max(0, up-m.ntp.countedAt)
		m.ntp.countedAt = up
		if m.overdueLocked() {
			m.cfg.Logger.Warn("NTP has not set the wall clock; forwarding messages with an unverified time")
		}

		if m.overdueLocked() || up-m.savedAt >= waitSaveInterval {
			m.savedAt = 0
		}
	}
}

// NetworkReached reports that NTP has a chance from now on. It begins the wait of Status.Waiting if the time is
// unverified and the wait is not used up. It does not wait for the store.
func (m *Monitor) NetworkReached() {
	m.mu.Lock()
	begins := m.pendingLocked() && !m.overdueLocked() && !m.waitingLocked()
	if begins {
		m.ntp.countedAt = m.cfg.SinceBoot()
		m.status.Waiting = m.waitingLocked()
		m.cfg.Logger.Info("waiting for NTP before forwarding", "at_most", (maxWait - m.ntp.waited).String())
	}

	m.mu.Unlock()

	if begins {
		m.save(func(error) {}) // Check saves again
	}
}

// IsUnverified reports whether the corrected time of an instant can be wrong, because the time of its boot is not
// verified. If the clock needs no NTP, that is so only if that boot had no source for the time, or if the time was
// known to be wrong until it ended.
func (m *Monitor) IsUnverified(t Timestamp) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case m.cfg.Boot == 0 || t.Boot == 0:
		return false
	case t.Boot == m.cfg.Boot:
		return m.pendingLocked()
	}

	return !slices.ContainsFunc(m.boots, func(rec bootRecord) bool {
		return rec.boot == t.Boot && (rec.verified || (!rec.resumed && !m.needsNTPLocked()))
	})
}
