package broker

import "wayside/edge"

// bootStart is when a start of the machine was, as far as a believable clock could tell.
type bootStart struct {
	boot  uint64 // the machine's id of it
	began int64  // ms since 1970
}

// moment is what is known of the time at one moment (pure). The wall clock of a machine
// that keeps none over a power cut begins anywhere and jumps later, so ages go by the
// time since the machine's start where that is possible.
type moment struct {
	wall     int64  // ms since 1970, as the clock has it
	up       int64  // ms since the machine's start
	boot     uint64 // id of that start, 0 if the machine gives none
	floor    int64  // ms since 1970: no clock that tells less is believed
	believed bool   // the wall clock is
	earlier  []bootStart
}

// age is how long ago an entry was received, in ms; at least so long where that is not
// known for certain, so that nothing goes too early.
func (m *moment) age(f *edge.EntryMetadata) int64 {
	stamped := f.Boot != 0 && f.ReceiveMono > 0
	if stamped && f.Boot == m.boot {
		return max(m.up-f.ReceiveMono, 0)
	}
	least := int64(0)
	if stamped && m.boot != 0 {
		least = m.up // it came before this start
	}
	received := receivedBy(m.earlier, f)
	if !m.believed || received < m.floor || received > m.wall {
		return least
	}
	return max(m.wall-received, least)
}

// receivedBy is when an entry came in, in ms since 1970, mended where the clock of that
// start of the machine has become known later.
func receivedBy(earlier []bootStart, f *edge.EntryMetadata) int64 {
	if f.Boot != 0 && f.ReceiveMono > 0 {
		for i := len(earlier) - 1; i >= 0; i-- {
			if earlier[i].boot == f.Boot {
				return earlier[i].began + f.ReceiveMono
			}
		}
	}
	return f.ReceiveTime
}
