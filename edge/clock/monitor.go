package clock

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/varint"
)

// Config describes the machine's clocks.
type Config struct {
	Now    func() time.Time // the wall clock
	Logger *slog.Logger
	// Boot identifies the current boot of the machine. It is 0 if the machine has no such ID.
	Boot uint64
	// SinceBoot returns the monotonic time since that boot. Nil derives it from Now.
	SinceBoot func() time.Duration
	// Synchronized reports whether NTP or a similar service keeps the wall clock right. Nil means never.
	Synchronized func() bool
	// Mode is what the operator says about the wall clock. The zero value acts as ModeAuto.
	Mode Mode
	// LacksHardwareTime says that the machine has no running real-time clock. ModeTrusted ignores it. Otherwise it is
	// stored with the boot, whose time then needs verification even after the machine has got such a clock.
	LacksHardwareTime bool
	// EarliestTime is known to have passed. A wall clock before it is never trusted.
	EarliestTime time.Time
	// OnStep is called after the wall clock was stepped or declared trusted, and when Status.Waiting ends. It may be
	// nil and must not block.
	OnStep func()
}

const (
	keyState = "catalog/times"
	// verificationMarker begins the stored state. A state from an earlier build has only the last known time, and the
	// ID and time of each boot. Those boots count as verified.
	verificationMarker = -1

	// stepTolerance is the largest change of the wall clock, in ms, that is not reported as a step, and that changes
	// neither the time of a boot nor that of an entry.
	stepTolerance = 2_000
	// behindTolerance is how far, in ms, the clock may be behind the last known time. Saving the
	// time and restoring the clock at boot are both inexact.
	behindTolerance = 60_000
	// settleTime is how long the clock is untrusted after a step larger than behindTolerance,
	// because another step may follow. It does not apply to a synchronized clock.
	settleTime = 10 * time.Minute
	// saveInterval is how often the time is written to the store.
	saveInterval = 10 * time.Minute
	// maxBoots bounds the stored boot records. An entry from an older boot that has no plausible
	// receive time counts as received at the current boot.
	maxBoots = 64
)

// Status describes the state of the wall clock.
type Status struct {
	Trusted  bool          `metric:"wayside_clock_trusted" help:"1 if the wall clock is trusted, 0 if not; wayside status shows the reason."`
	Reason   string        // why the clock is untrusted; "" if it is trusted
	Lost     bool          // the clock is certainly wrong: it is before a time known to have passed
	Behind   time.Duration `metric:"wayside_clock_behind_seconds" help:"Seconds by which the wall clock is earlier than the latest recorded time."`
	Steps    int64         `metric:"wayside_clock_steps_total" help:"Steps of the wall clock."`
	LastStep time.Duration // size of the last step; negative if backward

	Unverified bool // the clock needs NTP, but neither NTP nor an operator has confirmed the present time
	Waiting    bool // Unverified, and NTP is expected soon; see Monitor.NetworkReached
	Overdue    bool // Unverified, and that wait has ended
}

// Monitor detects steps of the wall clock by comparing it with the time since boot. It persists the
// last trusted time and the times of recent boots. It is safe for concurrent use.
type Monitor struct {
	cfg   Config
	store edge.KV
	saved int64 // the last known time as Load found it, in Unix ms; 0 if there was none

	saveMu sync.Mutex // keeps the writes in the order of their states; it is locked before mu

	mu          sync.Mutex
	boots       []bootRecord  // earlier boots, oldest first
	lastKnown   int64         // latest trusted time, in Unix ms
	offset      int64         // wall clock minus uptime at the last check, in Unix ms
	bootTime    int64         // the time of this boot, in Unix ms; it follows offset only by steps
	settledAt   time.Duration // uptime before which the clock is untrusted
	steppedBack bool          // accept the clock once it has settled, even if it is before lastKnown
	savedAt     time.Duration // uptime at the last save; 0 if a save is due
	saving      bool
	ntp         verification
	resumed     bool   // see bootRecord
	status      Status // the result of the last check
}

// Load reads the last known time and the boot records from a store and checks the clock
// against them. The caller must call Check every few seconds.
func Load(values edge.KV, cfg Config) (*Monitor, error) {
	if cfg.SinceBoot == nil {
		began := cfg.Now()
		cfg.SinceBoot = func() time.Duration { return cfg.Now().Sub(began) }
	}

	m := &Monitor{cfg: cfg, store: values}
	state, err := edge.GetValue(values, keyState)
	if err != nil {
		return nil, err
	}

	synchronized := m.synchronized()
	wall, up := m.read()
	m.offset = wall - up.Milliseconds()
	m.bootTime = m.offset
	if state != nil && !m.decode(state) {
		cfg.Logger.Warn("stored clock state is corrupt; resetting it", "bytes", len(state))
		m.lastKnown = 0
		m.bootTime = m.offset
		m.boots = nil
		m.ntp = verification{}
	}

	m.saved = m.lastKnown
	m.resumed = (m.resumed || cfg.LacksHardwareTime) && cfg.Mode != ModeTrusted && cfg.Boot != 0
	m.verifyLocked(up, synchronized)
	m.evaluateLocked(wall, up, synchronized)
	if !m.status.Trusted {
		cfg.Logger.Warn("wall clock is not trusted",
			"reason", m.status.Reason, "time", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}

	// IsUnverified doubts a boot without a record, so the record must precede the boot's first entry.
	if cfg.Boot != 0 && !m.needsNTPLocked() && m.advanceLocked(wall, up, synchronized) {
		m.saving = false // this save must not postpone that of a step or of NTP
		m.save(func(error) {})
	}

	return m, nil
}

// LastRunning returns the last trusted time that an earlier process has saved, or the zero time.
// A process with a trusted clock saves it every ten minutes.
func (m *Monitor) LastRunning() time.Time {
	if m.saved == 0 {
		return time.Time{}
	}

	return time.UnixMilli(m.saved)
}

func (m *Monitor) read() (wall int64, up time.Duration) {
	return m.cfg.Now().UnixMilli(), m.cfg.SinceBoot()
}

func (m *Monitor) synchronized() bool { return m.cfg.Synchronized != nil && m.cfg.Synchronized() }

// Check detects steps of the wall clock and saves the time when a save is due. Call it every few
// seconds.
func (m *Monitor) Check() {
	synchronized := m.synchronized()
	m.mu.Lock()
	wall, up := m.read()
	step := wall - up.Milliseconds() - m.offset
	m.offset += step
	if isStep(m.offset - m.bootTime) {
		m.bootTime = m.offset
		m.savedAt = 0
	}

	stepped := isStep(step)
	if stepped {
		m.status.Steps++
		m.status.LastStep = milliseconds(step)
		m.cfg.Logger.Warn("wall clock was stepped",
			"by", milliseconds(step).String(), "to", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}

	if isLargeStep(step) {
		m.ntp.verified = false
		m.settledAt = up + settleTime
		m.steppedBack = m.steppedBack || step < 0
	}

	m.verifyLocked(up, synchronized)
	waitEnded := m.status.Waiting && !m.waitingLocked()
	due := m.advanceLocked(wall, up, synchronized)
	m.evaluateLocked(wall, up, synchronized)
	m.mu.Unlock()
	if due {
		m.save(m.onSaved)
	}

	if (stepped || waitEnded) && m.cfg.OnStep != nil {
		m.cfg.OnStep()
	}
}

// advanceLocked updates the last known time if the clock is trusted. It reports whether a save is
// due.
func (m *Monitor) advanceLocked(wall int64, up time.Duration, synchronized bool) bool {
	switch {
	case wall < m.cfg.EarliestTime.UnixMilli() || (up < m.settledAt && !synchronized):
		return false
	case synchronized || m.steppedBack:
		if wall < m.lastKnown {
			m.savedAt = 0 // replace the stored future time before the next startup reads it
		}

		m.lastKnown = wall
		m.steppedBack = false
	case wall < m.lastKnown-behindTolerance:
		return false
	}

	m.lastKnown = max(m.lastKnown, wall)
	if m.saving || (m.savedAt != 0 && up-m.savedAt < saveInterval) {
		return false
	}

	m.saving = true
	m.savedAt = up

	return true
}

// save writes the last known time and the boot records to the store. done runs after the commit.
func (m *Monitor) save(done func(error)) {
	m.saveMu.Lock()
	defer m.saveMu.Unlock()

	m.mu.Lock()
	value := m.encodeLocked()
	m.mu.Unlock()
	m.store.PutValue(keyState, value, done)
}

// onSaved runs on the store's goroutine. A failed save is retried at the next interval.
func (m *Monitor) onSaved(error) {
	m.mu.Lock()
	m.saving = false
	m.mu.Unlock()
}

// Snapshot returns the current state of the clocks. If the wall clock was stepped since the last
// Check, the snapshot does not trust it.
func (m *Monitor) Snapshot() Snapshot {
	wall, up := m.read()
	m.mu.Lock()
	defer m.mu.Unlock()

	step := wall - up.Milliseconds() - m.offset

	return Snapshot{
		Wall: wall, uptime: up.Milliseconds(), boot: m.cfg.Boot, floor: m.cfg.EarliestTime.UnixMilli(),
		trusted: m.status.Trusted && !isLargeStep(step),
		boots:   m.boots, // immutable
	}
}

// evaluateLocked updates m.status.
func (m *Monitor) evaluateLocked(wall int64, up time.Duration, synchronized bool) {
	st := Status{Steps: m.status.Steps, LastStep: m.status.LastStep}
	if behind := m.lastKnown - wall; behind > behindTolerance && !synchronized {
		st.Behind = milliseconds(behind)
	}

	floor := m.cfg.EarliestTime
	switch {
	case wall < floor.UnixMilli():
		st.Reason = "clock is before " + floor.UTC().Format(time.DateOnly) + ": set it or enable NTP"
	case st.Behind > 0:
		st.Reason = fmt.Sprintf(
			"clock is %v behind the last known time: set it or enable NTP; if it is correct, run wayside clock trust",
			st.Behind.Round(time.Second))
	case up < m.settledAt && !synchronized:
		st.Reason = fmt.Sprintf("clock was recently stepped by %v", st.LastStep.Round(time.Second))
	}

	st.Trusted = st.Reason == ""
	st.Lost = wall < floor.UnixMilli() || st.Behind > 0
	st.Unverified = m.pendingLocked()
	st.Waiting = m.waitingLocked()
	st.Overdue = m.overdueLocked()
	m.status = st
}

func milliseconds(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// isStep reports whether a change of the wall clock, in ms, exceeds stepTolerance.
func isStep(change int64) bool { return max(change, -change) > stepTolerance }

// isLargeStep reports whether a change of the wall clock, in ms, exceeds behindTolerance.
func isLargeStep(step int64) bool { return max(step, -step) > behindTolerance }

// encodeLocked returns the stored state: verificationMarker, the fields usesNTP, waited and countedAt of m.ntp, and the
// last known time. The ID, time and state of each boot follow, the current one last. IDs are 8 bytes,
// little-endian; all else is varints, with times in ms.
func (m *Monitor) encodeLocked() []byte {
	b := binary.AppendVarint(nil, verificationMarker)
	b = appendFlag(b, m.ntp.usesNTP)
	b = binary.AppendVarint(b, m.ntp.waited.Milliseconds())
	b = binary.AppendVarint(b, m.ntp.countedAt.Milliseconds())
	b = binary.AppendVarint(b, m.lastKnown)

	boots := m.boots
	if m.cfg.Boot != 0 {
		current := bootRecord{boot: m.cfg.Boot, time: m.bootTime, verified: m.ntp.verified, resumed: m.resumed}
		boots = append(boots[max(0, len(boots)-maxBoots+1):len(boots):len(boots)], current)
	}

	for _, rec := range boots {
		b = binary.LittleEndian.AppendUint64(b, rec.boot)
		b = binary.AppendVarint(b, rec.time)
		b = binary.AppendVarint(b, rec.state())
	}

	return b
}

func appendFlag(b []byte, flag bool) []byte {
	if flag {
		return binary.AppendVarint(b, 1)
	}

	return binary.AppendVarint(b, 0)
}

// decode is the inverse of encodeLocked. It reports whether b is valid. m.offset must be set.
func (m *Monitor) decode(b []byte) bool {
	var countedAt time.Duration

	d := varint.Decoder{Rest: b}
	m.lastKnown = d.Int()
	hasVerification := m.lastKnown == verificationMarker
	if hasVerification {
		m.ntp.usesNTP = d.Int() != 0 && m.cfg.Boot != 0
		m.ntp.waited = milliseconds(d.Int())
		countedAt = milliseconds(d.Int())
		m.lastKnown = d.Int()
	}

	for len(d.Rest) > 0 && len(m.boots) < maxBoots && !d.Failed() {
		rec := bootRecord{boot: d.Fixed64(), time: d.Int(), verified: true}
		if hasVerification {
			state := d.Int()
			rec.verified = state == bootVerified
			rec.resumed = state == bootResumed
		}

		if rec.boot != m.cfg.Boot {
			m.boots = append(m.boots, rec)
			continue
		}

		m.ntp.verified = rec.verified && !isLargeStep(m.offset-rec.time)
		m.ntp.countedAt = countedAt
		m.resumed = rec.resumed
		if !isStep(m.offset - rec.time) {
			m.bootTime = rec.time
		}
	}

	return !d.Failed()
}

// Stamp sets the receive time of an entry, with the uptime and boot ID that can correct it later.
func (m *Monitor) Stamp(meta *edge.EntryMetadata) {
	wall, up := m.read()
	meta.ReceiveTime = wall
	meta.ReceiveMono = up.Milliseconds()
	meta.Boot = m.cfg.Boot
}

// ReceivedAt returns the receive time of an entry in Unix ms. That is the stamped time, unless the known time of the
// entry's boot corrects it by more than two seconds. The result changes only if the wall clock has moved by that much
// during that boot, so a message that is forwarded twice has one time. It does not read the clock.
func (m *Monitor) ReceivedAt(meta *edge.EntryMetadata) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	if meta.Boot != m.cfg.Boot || meta.Boot == 0 || meta.ReceiveMono <= 0 {
		return correctedReceiveTime(m.boots, meta)
	}

	if m.status.Lost {
		return meta.ReceiveTime
	}

	return receiveTime(m.bootTime, meta)
}

// Correction returns the ms that ReceivedAt would add to the wall clock of an instant.
func (m *Monitor) Correction(t Timestamp) int64 {
	return m.ReceivedAt(&edge.EntryMetadata{ReceiveTime: t.Wall, ReceiveMono: t.Up, Boot: t.Boot}) - t.Wall
}

// Trust declares the wall clock correct. An operator needs it when a clock that was ahead was
// corrected while the broker was stopped. A clock before Config.EarliestTime remains untrusted.
// Trust also verifies the time of this boot.
//
// It blocks until the time is stored. If that fails, it logs a warning, and the running broker still trusts the clock.
func (m *Monitor) Trust() Status {
	m.Check() // consume a recent step, so that it does not revoke the trust later
	m.mu.Lock()
	m.steppedBack = true
	m.settledAt = 0
	if !m.cfg.Now().Before(m.cfg.EarliestTime) {
		m.ntp = verification{usesNTP: m.ntp.usesNTP, verified: true}
	}

	m.mu.Unlock()
	m.Check()
	if m.cfg.OnStep != nil {
		m.cfg.OnStep()
	}

	status := m.Status()
	if !status.Trusted {
		return status
	}

	saved := make(chan error, 1)
	m.save(func(err error) { saved <- err })
	if err := <-saved; err != nil {
		m.cfg.Logger.Warn("failed to save the trusted time; run wayside clock trust again after a restart", "err", err)
	}

	return status
}

// Status returns the state of the wall clock as of the last Check.
func (m *Monitor) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.status
}

// Timestamp is an instant as read from the machine's clocks.
type Timestamp = edge.Timestamp

// Now returns the current instant.
func (m *Monitor) Now() Timestamp {
	wall, up := m.read()
	return Timestamp{Wall: wall, Up: up.Milliseconds(), Boot: m.cfg.Boot}
}

// Since returns the time elapsed since t, or false if that is uncertain. Across a reboot it
// requires a synchronized clock.
func (m *Monitor) Since(t Timestamp) (time.Duration, bool) {
	now := m.Now()
	passed := now.Up - t.Up
	if t.Boot != now.Boot {
		if !m.synchronized() {
			return 0, false
		}

		passed = now.Wall - t.Wall - m.Correction(t)
	}

	return milliseconds(passed), t != Timestamp{} && passed >= 0
}
