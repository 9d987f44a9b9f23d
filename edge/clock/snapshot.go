package clock

import "wayside/edge"

// bootRecord is when a start of the machine was, as far as a believable clock could tell.
type bootRecord struct {
	boot uint64 // the machine's id of it
	time int64  // ms since 1970
}

// Snapshot is what is known of the time at one moment (pure). The wall clock of a machine
// that keeps none over a power cut begins anywhere and jumps later, so ages go by the
// time since the machine's start where that is possible.
type Snapshot struct {
	Wall    int64  // ms since 1970, as the clock has it
	uptime  int64  // ms since the machine's start
	boot    uint64 // id of that start, 0 if the machine gives none
	floor   int64  // ms since 1970: no clock that tells less is believed
	trusted bool   // the wall clock is
	boots   []bootRecord
}

// Age is how long ago an entry was received, in ms; at least so long where that is not
// known for certain, so that nothing goes too early.
func (m *Snapshot) Age(f *edge.EntryMetadata) int64 {
	stamped := f.Boot != 0 && f.ReceiveMono > 0
	if stamped && f.Boot == m.boot {
		return max(m.uptime-f.ReceiveMono, 0)
	}
	least := int64(0)
	if stamped && m.boot != 0 {
		least = m.uptime // it came before this start
	}
	received := correctedReceiveTime(m.boots, f)
	if !m.trusted || received < m.floor || received > m.Wall {
		return least
	}
	return max(m.Wall-received, least)
}

// correctedReceiveTime is when an entry came in, in ms since 1970, mended where the clock of that
// start of the machine has become known later.
func correctedReceiveTime(earlier []bootRecord, f *edge.EntryMetadata) int64 {
	if f.Boot != 0 && f.ReceiveMono > 0 {
		for i := len(earlier) - 1; i >= 0; i-- {
			if earlier[i].boot == f.Boot {
				return earlier[i].time + f.ReceiveMono
			}
		}
	}
	return f.ReceiveTime
}
