package uplink

// A topic that drains has more read than may be on the way, and the planner plans it
// while it waits (planAhead). Among several that drain none needs that: while one reads and syncs, the
// others fill the link.

// windowsAhead is how many are read beyond the one that is on the way. A sync plans two thirds of them, and has the time
// of the rest.
const windowsAhead = 2

// count counts bytes that are delivered, or with a negative number settled.
func (f *forwarder) count(bytes int64) {
	f.holding.Add(bytes)
	f.up.holding.Add(bytes)
}

// decideAhead begins or ends reading ahead, and lets the permits follow. It reports whether it has begun.
func (f *forwarder) decideAhead() bool {
	others := f.up.holding.Load() - f.holding.Load()
	w := &f.line.window
	drains := f.line.batches || w.unanswered >= f.line.set.singles || f.ahead.Load() && !w.empty()
	ahead := f.session != nil && drains && others < int64(f.up.o.WindowBytes/2)
	if w.roomy = ahead; f.ahead.Swap(ahead) == ahead {
		return false
	}
	if ahead {
		f.flow += windowsAhead * f.up.o.WindowMessages
	} else {
		f.flow -= windowsAhead * f.up.o.WindowMessages // so many of those that come back are kept
	}
	return ahead
}

// stocked reports whether so much is read ahead that more can wait until a read is worth its while: each costs the way to
// its place in the store.
func (f *forwarder) stocked() bool {
	w := &f.line.window
	return f.ahead.Load() && !f.line.starved && len(w.unsent()) > w.unanswered &&
		4*f.flow < f.up.o.WindowMessages && 4*(f.readBytes()-w.bytes) < f.windowBytes()
}

// readBytes bounds what is read and not confirmed.
func (f *forwarder) readBytes() int {
	if f.ahead.Load() {
		return (1 + windowsAhead) * f.windowBytes()
	}
	return f.windowBytes()
}
