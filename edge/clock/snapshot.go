package clock

import (
	"time"

	"wayside/edge"
)

// bootRecord is the wall-clock time of a boot, derived from a trusted clock.
type bootRecord struct {
	boot     uint64 // boot ID
	time     int64  // Unix ms
	verified bool   // NTP or an operator has confirmed the time
	resumed  bool   // the boot had no source for the time; see Config.LacksHardwareTime
}

// The stored states of a boot.
const (
	bootUnverified = iota
	bootVerified
	bootResumed // and unverified
)

func (rec bootRecord) state() int64 {
	switch {
	case rec.verified:
		return bootVerified
	case rec.resumed:
		return bootResumed
	}

	return bootUnverified
}

// Snapshot is the state of the clocks at one instant. It computes ages from the uptime where
// possible, because the wall clock may have been stepped.
type Snapshot struct {
	Wall    int64  // the wall clock in Unix ms, trusted or not
	uptime  int64  // ms since boot
	boot    uint64 // boot ID; 0 if the machine has none
	floor   int64  // Config.EarliestTime in Unix ms
	trusted bool   // whether Wall is trusted
	boots   []bootRecord
}

// Age returns the time since an entry was received, in ms. If that is uncertain it returns a lower
// bound, so that nothing expires early.
func (s *Snapshot) Age(meta *edge.EntryMetadata) int64 {
	stamped := meta.Boot != 0 && meta.ReceiveMono > 0
	if stamped && meta.Boot == s.boot {
		return max(s.uptime-meta.ReceiveMono, 0)
	}

	minAge := int64(0)
	if stamped && s.boot != 0 {
		minAge = s.uptime // the entry predates this boot
	}

	received := correctedReceiveTime(s.boots, meta)
	if !s.trusted || received < s.floor || received > s.Wall {
		return minAge
	}

	return max(s.Wall-received, minAge)
}

// correctedReceiveTime returns the receive time of an entry in Unix ms, corrected by the record of
// its boot if there is one.
func correctedReceiveTime(earlier []bootRecord, meta *edge.EntryMetadata) int64 {
	if meta.Boot != 0 && meta.ReceiveMono > 0 {
		for i := len(earlier) - 1; i >= 0; i-- {
			if earlier[i].boot == meta.Boot {
				return receiveTime(earlier[i].time, meta)
			}
		}
	}

	return meta.ReceiveTime
}

// receiveTime returns the receive time of an entry whose boot began at bootTime. Both are in Unix ms.
func receiveTime(bootTime int64, meta *edge.EntryMetadata) int64 {
	if corrected := bootTime + meta.ReceiveMono; isStep(corrected - meta.ReceiveTime) {
		return corrected
	}

	return meta.ReceiveTime
}

// Since is like Age, for an instant.
func (s *Snapshot) Since(t Timestamp) time.Duration {
	return milliseconds(s.Age(&edge.EntryMetadata{ReceiveTime: t.Wall, ReceiveMono: t.Up, Boot: t.Boot}))
}
