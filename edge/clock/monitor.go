package clock

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"wayside/edge"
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
	// EarliestTime is known to have passed. A wall clock before it is never trusted.
	EarliestTime time.Time
	// OnStep is called after the wall clock was stepped or declared trusted. It may be nil and must not block.
	OnStep func()
}

const (
	keyTimes = "catalog/times"

	// stepTolerance is how far the clock may be moved without a word, in ms.
	stepTolerance = 2_000
	// behindTolerance is how far the clock may lie below the last time noted, in ms: noting and
	// putting a clock back at a start are not exact.
	behindTolerance = 60_000
	// settleTime is how long the clock is not believed after it was moved by more than
	// behindTolerance: whoever moves it may move it again. A synchronized clock needs none.
	settleTime = 10 * time.Minute
	// saveInterval is how often the time is noted in the store, one small write.
	saveInterval = 10 * time.Minute
	// maxBoots bounds the starts of the machine that are remembered. What came before
	// them and had no believable time counts as received at this start.
	maxBoots = 64
)

// Status tells how far the wall clock is believed.
type Status struct {
	Trusted  bool
	Reason   string        // why it is not, "" if it is
	Lost     bool          // it is certainly wrong: earlier than what has passed
	Behind   time.Duration // how far it lies below the last time that the store knows, 0 if it does not
	Steps    int64         // times that it was moved since the start
	LastStep time.Duration // the last of these, below zero if it went back
}

// Monitor compares the wall clock with the time since the machine's start, and keeps
// in the store what time it was last and when the machine's starts were.
type Monitor struct {
	cfg   Config
	store edge.KV

	mu          sync.Mutex
	boots       []bootRecord  // of other starts, oldest first
	lastKnown   int64         // the latest time that was believed, ms since 1970
	bootTime    int64         // wall clock less the time since the machine's start at the last look, in ms
	settledAt   time.Duration // since the machine's start: before that the clock is not believed
	steppedBack bool          // back, in this life: once calm that is the time
	savedAt     time.Duration // since the machine's start: when the store was last told, 0 for not yet
	saving      bool
	status      Status // at the last look
}

// Load reads the last known time and the boot records from a store and checks the clock
// against them. The caller must call Check every few seconds.
func Load(values edge.KV, o Config) (*Monitor, error) {
	if o.SinceBoot == nil {
		began := o.Now()
		o.SinceBoot = func() time.Duration { return o.Now().Sub(began) }
	}
	m := &Monitor{cfg: o, store: values}
	var bad error
	err := values.ScanValues(keyTimes, func(_ string, value []byte) bool {
		bad = m.decode(value)
		return false
	})
	if err != nil {
		return nil, err
	}
	if bad != nil {
		o.Logger.Warn("the times noted in the store cannot be read and are begun anew", "error", bad)
		m.lastKnown, m.boots = 0, nil
	}
	wall, up := m.read()
	m.bootTime = wall - up.Milliseconds()
	m.evaluateLocked(wall, up, m.synchronized())
	if !m.status.Trusted {
		o.Logger.Warn("the clock is not believed", "reason", m.status.Reason, "time", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}
	return m, nil
}

func (m *Monitor) read() (wall int64, up time.Duration) {
	return m.cfg.Now().UnixMilli(), m.cfg.SinceBoot()
}

func (m *Monitor) synchronized() bool { return m.cfg.Synchronized != nil && m.cfg.Synchronized() }

// Check notices steps of the clock, and notes the time when that is due. It is called
// every few seconds.
func (m *Monitor) Check() {
	synchronized := m.synchronized()
	m.mu.Lock()
	wall, up := m.read()
	step := wall - up.Milliseconds() - m.bootTime
	m.bootTime += step
	moved := step > stepTolerance || step < -stepTolerance
	if moved {
		m.status.Steps++
		m.status.LastStep = milliseconds(step)
		m.cfg.Logger.Warn("the clock was moved", "by", milliseconds(step).String(), "to", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}
	if step > behindTolerance || step < -behindTolerance {
		m.settledAt = up + settleTime
		m.steppedBack = m.steppedBack || step < 0
	}
	due := m.advanceLocked(wall, up, synchronized)
	m.evaluateLocked(wall, up, synchronized)
	m.mu.Unlock()
	if due {
		m.save()
	}
	if moved && m.cfg.OnStep != nil {
		m.cfg.OnStep()
	}
}

// advanceLocked takes the time as known if it is believed, and reports whether the store is to
// have it now.
func (m *Monitor) advanceLocked(wall int64, up time.Duration, synchronized bool) bool {
	switch {
	case wall < m.cfg.EarliestTime.UnixMilli() || up < m.settledAt && !synchronized:
		return false
	case synchronized || m.steppedBack:
		if wall < m.lastKnown {
			m.savedAt = 0 // the store is not to believe the future at the next start
		}
		m.lastKnown, m.steppedBack = wall, false
	case wall < m.lastKnown-behindTolerance:
		return false
	}
	m.lastKnown = max(m.lastKnown, wall)
	if m.saving || m.savedAt != 0 && up-m.savedAt < saveInterval {
		return false
	}
	m.saving, m.savedAt = true, up
	return true
}

// save writes the last known time and the boot records to the store.
func (m *Monitor) save() {
	m.mu.Lock()
	value := m.encodeLocked()
	m.mu.Unlock()
	m.store.PutValue(keyTimes, value, m.onSaved)
}

// onSaved runs on the store's goroutine. What failed is tried again when it is next due.
func (m *Monitor) onSaved(error) {
	m.mu.Lock()
	m.saving = false
	m.mu.Unlock()
}

// Snapshot is what is known of the time now. A clock that was moved since the last look is
// not believed before the next one.
func (m *Monitor) Snapshot() Snapshot {
	wall, up := m.read()
	m.mu.Lock()
	defer m.mu.Unlock()
	step := wall - up.Milliseconds() - m.bootTime
	return Snapshot{
		Wall: wall, uptime: up.Milliseconds(), boot: m.cfg.Boot, floor: m.cfg.EarliestTime.UnixMilli(),
		trusted: m.status.Trusted && step <= behindTolerance && step >= -behindTolerance,
		boots:   m.boots, // replaced as a whole, never changed
	}
}

// evaluateLocked says how far the clock is believed from now on.
func (m *Monitor) evaluateLocked(wall int64, up time.Duration, synchronized bool) {
	r := Status{Steps: m.status.Steps, LastStep: m.status.LastStep}
	if behind := m.lastKnown - wall; behind > behindTolerance && !synchronized {
		r.Behind = milliseconds(behind)
	}
	floor := m.cfg.EarliestTime
	switch {
	case wall < floor.UnixMilli():
		r.Reason = "clock is before " + floor.UTC().Format(time.DateOnly) + ", which has passed: set it, or let it be synchronized"
	case r.Behind > 0:
		r.Reason = fmt.Sprintf("clock is %v behind the last time known: set it, or let it be synchronized; if it is right, say so by wayside clock trust",
			r.Behind.Round(time.Second))
	case up < m.settledAt && !synchronized:
		r.Reason = fmt.Sprintf("clock was moved by %v a short while ago", r.LastStep.Round(time.Second))
	}
	r.Trusted = r.Reason == ""
	r.Lost = wall < floor.UnixMilli() || r.Behind > 0
	m.status = r
}

func milliseconds(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// The stored form: last time known, then each start of the machine by id and time, the
// present one last; all but the ids as varints.
func (m *Monitor) encodeLocked() []byte {
	b := binary.AppendVarint(nil, m.lastKnown)
	starts := m.boots
	if m.cfg.Boot != 0 {
		starts = append(starts[max(0, len(starts)-maxBoots+1):len(starts):len(starts)], bootRecord{m.cfg.Boot, m.bootTime})
	}
	for _, s := range starts {
		b = binary.LittleEndian.AppendUint64(b, s.boot)
		b = binary.AppendVarint(b, s.time)
	}
	return b
}

func (m *Monitor) decode(b []byte) error {
	known, n := binary.Varint(b)
	if n <= 0 {
		return fmt.Errorf("%d bytes", len(b))
	}
	m.lastKnown = known
	for b = b[n:]; len(b) > 0 && len(m.boots) < maxBoots; b = b[n:] {
		if len(b) < 9 {
			return fmt.Errorf("%d bytes at its end", len(b))
		}
		s := bootRecord{boot: binary.LittleEndian.Uint64(b)}
		b = b[8:]
		if s.time, n = binary.Varint(b); n <= 0 {
			return fmt.Errorf("%d bytes at its end", len(b))
		}
		if s.boot != m.cfg.Boot { // the present one is found out anew
			m.boots = append(m.boots, s)
		}
	}
	return nil
}

// Stamp states when an entry is received: by the wall clock, and by the time since the
// machine's start, which can mend that.
func (m *Monitor) Stamp(f *edge.EntryMetadata) {
	wall, up := m.read()
	f.ReceiveTime, f.ReceiveMono, f.Boot = wall, up.Milliseconds(), m.cfg.Boot
}

// ReceivedAt is when an entry was received, in ms since 1970, mended by what has become
// known of that start of the machine. It asks no clock.
func (m *Monitor) ReceivedAt(f *edge.EntryMetadata) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if f.Boot != m.cfg.Boot || f.Boot == 0 || f.ReceiveMono <= 0 {
		return correctedReceiveTime(m.boots, f)
	}
	if m.status.Lost {
		return f.ReceiveTime
	}
	return m.bootTime + f.ReceiveMono
}

// Trust takes the wall clock for right on somebody's word: for one that was ahead, and was
// corrected while the broker did not run. One before Config.EarliestTime stays wrong.
func (m *Monitor) Trust() Status {
	m.Check() // a step just now is not to bring doubt later
	m.mu.Lock()
	m.steppedBack, m.settledAt = true, 0
	m.mu.Unlock()
	m.Check()
	if m.cfg.OnStep != nil {
		m.cfg.OnStep()
	}
	return m.Status()
}

// Status tells how far the wall clock is believed, as of the last round of housekeeping.
func (m *Monitor) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.status
}

// Timestamp is a moment by this machine's clocks. The zero value is no moment.
type Timestamp struct {
	Wall int64  // ms since 1970
	Up   int64  // ms since the machine's start
	Boot uint64 // id of that start
}

// Now is the present moment.
func (m *Monitor) Now() Timestamp {
	wall, up := m.read()
	return Timestamp{wall, up.Milliseconds(), m.cfg.Boot}
}

// Since is how long ago a moment was. It returns false where that is not certain: over a
// restart of the machine it takes a clock that is synchronized now.
func (m *Monitor) Since(i Timestamp) (time.Duration, bool) {
	now := m.Now()
	passed := now.Up - i.Up
	if i.Boot != now.Boot {
		if !m.synchronized() {
			return 0, false
		}
		passed = now.Wall - m.ReceivedAt(&edge.EntryMetadata{ReceiveTime: i.Wall, ReceiveMono: i.Up, Boot: i.Boot})
	}
	return milliseconds(passed), i != Timestamp{} && passed >= 0
}
