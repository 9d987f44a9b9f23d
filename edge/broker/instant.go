package broker

import (
	"time"

	"wayside/edge"
)

// Timestamp is a moment by this machine's clocks. The zero value is no moment.
type Timestamp struct {
	Wall int64  // ms since 1970
	Up   int64  // ms since the machine's start
	Boot uint64 // id of that start
}

// Now is the present moment.
func (b *Broker) Now() Timestamp {
	wall, up := b.times.now()
	return Timestamp{wall, up.Milliseconds(), b.opts.Boot}
}

// Since is how long ago a moment was. It returns false where that is not certain: over a
// restart of the machine it takes a clock that is synchronized now.
func (b *Broker) Since(i Timestamp) (time.Duration, bool) {
	now := b.Now()
	passed := now.Up - i.Up
	if i.Boot != now.Boot {
		if !b.times.synchronized() {
			return 0, false
		}
		passed = now.Wall - b.ReceivedAt(&edge.EntryMetadata{ReceiveTime: i.Wall, ReceiveMono: i.Up, Boot: i.Boot})
	}
	return milliseconds(passed), i != Timestamp{} && passed >= 0
}
