package broker

import (
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"wayside/edge"
)

const (
	keyTimes = "catalog/times"

	// smallStep is how far the clock may be moved without a word, in ms.
	smallStep = 2_000
	// behindBy is how far the clock may lie below the last time noted, in ms: noting and
	// putting a clock back at a start are not exact.
	behindBy = 60_000
	// settling is how long the clock is not believed after it was moved by more than
	// behindBy: whoever moves it may move it again. A synchronized clock needs none.
	settling = 10 * time.Minute
	// noteEvery is how often the time is noted in the store, one small write.
	noteEvery = 10 * time.Minute
	// mostBoots bounds the starts of the machine that are remembered. What came before
	// them and had no believable time counts as received at this start.
	mostBoots = 64
)

// ClockReport tells how far the wall clock is believed.
type ClockReport struct {
	Trusted  bool
	Reason   string        // why it is not, "" if it is
	Lost     bool          // it is certainly wrong: earlier than what has passed
	Behind   time.Duration // how far it lies below the last time that the store knows, 0 if it does not
	Steps    int64         // times that it was moved since the start
	LastStep time.Duration // the last of these, below zero if it went back
}

// timekeeper compares the wall clock with the time since the machine's start, and keeps
// in the store what time it was last and when the machine's starts were.
type timekeeper struct {
	opts   *Options
	values edge.KV
	notes  edge.TimeNotes // nil where the store has none

	mu      sync.Mutex
	earlier []bootStart   // of other starts, oldest first
	known   int64         // the latest time that was believed, ms since 1970
	began   int64         // wall clock less the time since the machine's start at the last look, in ms
	calm    time.Duration // since the machine's start: before that the clock is not believed
	moved   bool          // back, in this life: once calm that is the time
	noted   time.Duration // since the machine's start: when the store was last told, 0 for not yet
	saving  bool
	valued  bool        // the store's value is right but for a later time
	state   ClockReport // at the last look
}

func loadTimekeeper(values edge.KV, o *Options) (*timekeeper, error) {
	t := &timekeeper{opts: o, values: values}
	var bad error
	err := values.ScanValues(keyTimes, func(_ string, value []byte) bool {
		bad = t.decode(value)
		return false
	})
	if err != nil {
		return nil, err
	}
	if bad != nil {
		o.Logger.Warn("the times noted in the store cannot be read and are begun anew", "error", bad)
		t.known, t.earlier = 0, nil
	}
	if t.notes, _ = values.(edge.TimeNotes); t.notes != nil {
		t.known = max(t.known, t.notes.NotedTime())
	}
	wall, up := t.now()
	t.began = wall - up.Milliseconds()
	t.judgeLocked(wall, up, t.synchronized())
	if !t.state.Trusted {
		o.Logger.Warn("the clock is not believed", "reason", t.state.Reason, "time", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}
	return t, nil
}

func (t *timekeeper) now() (wall int64, up time.Duration) {
	return t.opts.Clock().UnixMilli(), t.opts.SinceBoot()
}

func (t *timekeeper) synchronized() bool { return t.opts.Synchronized != nil && t.opts.Synchronized() }

// look notices steps of the clock, and notes the time when that is due. It is called
// every few seconds.
func (t *timekeeper) look() {
	synchronized := t.synchronized()
	t.mu.Lock()
	wall, up := t.now()
	step := wall - up.Milliseconds() - t.began
	t.began += step
	moved := step > smallStep || step < -smallStep
	if moved {
		t.valued = false
		t.state.Steps++
		t.state.LastStep = milliseconds(step)
		t.opts.Logger.Warn("the clock was moved", "by", milliseconds(step).String(), "to", time.UnixMilli(wall).UTC().Format(time.RFC3339))
	}
	if step > behindBy || step < -behindBy {
		t.calm = up + settling
		t.moved = t.moved || step < 0
	}
	due := t.dueLocked(wall, up, synchronized)
	t.judgeLocked(wall, up, synchronized)
	t.mu.Unlock()
	if due {
		t.save()
	}
	if moved && t.opts.OnClock != nil {
		t.opts.OnClock()
	}
}

// dueLocked takes the time as known if it is believed, and reports whether the store is to
// have it now.
func (t *timekeeper) dueLocked(wall int64, up time.Duration, synchronized bool) bool {
	switch {
	case wall < t.opts.EarliestTime.UnixMilli() || up < t.calm && !synchronized:
		return false
	case synchronized || t.moved:
		if wall < t.known {
			t.noted, t.valued = 0, false // the store is not to believe the future at the next start
		}
		t.known, t.moved = wall, false
	case wall < t.known-behindBy:
		return false
	}
	t.known = max(t.known, wall)
	if t.saving || t.noted != 0 && up-t.noted < noteEvery {
		return false
	}
	t.saving, t.noted = true, up
	return true
}

// save notes the time, and writes the whole value only if more than that has changed.
func (t *timekeeper) save() {
	t.mu.Lock()
	known, value, valued := t.known, t.encodeLocked(), t.valued
	t.valued = t.notes != nil
	t.mu.Unlock()
	if t.notes != nil {
		t.notes.NoteTime(known, t.saved)
	}
	if !valued {
		t.values.PutValue(keyTimes, value, t.saved)
	}
}

// saved runs on the store's goroutine. What failed is tried again when it is next due.
func (t *timekeeper) saved(err error) {
	t.mu.Lock()
	t.saving, t.valued = false, t.valued && err == nil
	t.mu.Unlock()
}

// moment is what is known of the time now. A clock that was moved since the last look is
// not believed before the next one.
func (t *timekeeper) moment() moment {
	wall, up := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	step := wall - up.Milliseconds() - t.began
	return moment{
		wall: wall, up: up.Milliseconds(), boot: t.opts.Boot, floor: t.opts.EarliestTime.UnixMilli(),
		believed: t.state.Trusted && step <= behindBy && step >= -behindBy,
		earlier:  t.earlier, // replaced as a whole, never changed
	}
}

// judgeLocked says how far the clock is believed from now on.
func (t *timekeeper) judgeLocked(wall int64, up time.Duration, synchronized bool) {
	r := ClockReport{Steps: t.state.Steps, LastStep: t.state.LastStep}
	if behind := t.known - wall; behind > behindBy && !synchronized {
		r.Behind = milliseconds(behind)
	}
	floor := t.opts.EarliestTime
	switch {
	case wall < floor.UnixMilli():
		r.Reason = "clock is before " + floor.UTC().Format(time.DateOnly) + ", which has passed: set it, or let it be synchronized"
	case r.Behind > 0:
		r.Reason = fmt.Sprintf("clock is %v behind the last time known: set it, or let it be synchronized; if it is right, say so by wayside clock trust",
			r.Behind.Round(time.Second))
	case up < t.calm && !synchronized:
		r.Reason = fmt.Sprintf("clock was moved by %v a short while ago", r.LastStep.Round(time.Second))
	}
	r.Trusted = r.Reason == ""
	r.Lost = wall < floor.UnixMilli() || r.Behind > 0
	t.state = r
}

func milliseconds(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// The stored form: last time known, then each start of the machine by id and time, the
// present one last; all but the ids as varints.
func (t *timekeeper) encodeLocked() []byte {
	b := binary.AppendVarint(nil, t.known)
	starts := t.earlier
	if t.opts.Boot != 0 {
		starts = append(starts[max(0, len(starts)-mostBoots+1):len(starts):len(starts)], bootStart{t.opts.Boot, t.began})
	}
	for _, s := range starts {
		b = binary.LittleEndian.AppendUint64(b, s.boot)
		b = binary.AppendVarint(b, s.began)
	}
	return b
}

func (t *timekeeper) decode(b []byte) error {
	known, n := binary.Varint(b)
	if n <= 0 {
		return fmt.Errorf("%d bytes", len(b))
	}
	t.known = known
	for b = b[n:]; len(b) > 0 && len(t.earlier) < mostBoots; b = b[n:] {
		if len(b) < 9 {
			return fmt.Errorf("%d bytes at its end", len(b))
		}
		s := bootStart{boot: binary.LittleEndian.Uint64(b)}
		b = b[8:]
		if s.began, n = binary.Varint(b); n <= 0 {
			return fmt.Errorf("%d bytes at its end", len(b))
		}
		if s.boot != t.opts.Boot { // the present one is found out anew
			t.earlier = append(t.earlier, s)
		}
	}
	return nil
}

// Stamp states when an entry is received: by the wall clock, and by the time since the
// machine's start, which can mend that.
func (b *Broker) Stamp(f *edge.EntryMetadata) {
	wall, up := b.times.now()
	f.ReceiveTime, f.ReceiveMono, f.Boot = wall, up.Milliseconds(), b.opts.Boot
}

// ReceivedAt is when an entry was received, in ms since 1970, mended by what has become
// known of that start of the machine. It asks no clock.
func (b *Broker) ReceivedAt(f *edge.EntryMetadata) int64 {
	t := b.times
	t.mu.Lock()
	defer t.mu.Unlock()
	if f.Boot != t.opts.Boot || f.Boot == 0 || f.ReceiveMono <= 0 {
		return receivedBy(t.earlier, f)
	}
	if t.state.Lost {
		return f.ReceiveTime
	}
	return t.began + f.ReceiveMono
}

// TrustClock takes the wall clock for right on somebody's word: for one that was ahead, and was
// corrected while the broker did not run. One before Options.EarliestTime stays wrong.
func (b *Broker) TrustClock() ClockReport {
	t := b.times
	t.look() // a step just now is not to bring doubt later
	t.mu.Lock()
	t.moved, t.calm = true, 0
	t.mu.Unlock()
	t.look()
	if t.opts.OnClock != nil {
		t.opts.OnClock()
	}
	return b.Clock()
}

// Clock tells how far the wall clock is believed, as of the last round of housekeeping.
func (b *Broker) Clock() ClockReport {
	b.times.mu.Lock()
	defer b.times.mu.Unlock()
	return b.times.state
}
