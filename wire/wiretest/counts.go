package wiretest

import (
	"sync/atomic"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Counts holds a Proxy's statistics for one mode. The arrays are indexed by Direction. In raw mode,
// each read counts as a frame.
type Counts struct {
	Accepted              int // connections accepted from clients
	Unreachable           int // of those, how many could not reach the server
	Frames, Bytes         [2]int64
	Dropped, DroppedBytes [2]int64
}

// Counts returns the statistics for mode m.
func (p *Proxy) Counts(m Mode) Counts {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts[m]
}

func (p *Proxy) countFrame(d Direction, bytes int, dropped bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &p.counts[p.mode]
	if dropped {
		c.Dropped[d]++
		c.DroppedBytes[d] += int64(bytes)
		return
	}
	c.Frames[d]++
	c.Bytes[d] += int64(bytes)
}

func (p *Proxy) countUnreachable() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts[p.mode].Unreachable++
}

// NextOf returns a filter for DropFrames that drops the next n frames of a type.
func NextOf(n int, typ pulsarpb.BaseCommand_Type) func(Direction, wire.Frame) bool {
	var left atomic.Int64
	left.Store(int64(n))
	return func(_ Direction, f wire.Frame) bool {
		return f.Type == typ && left.Add(-1) >= 0
	}
}
