package uplink

import (
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
)

// lingerGate keeps new entries from the reader until they fill a batch or the oldest has waited for
// Route.Linger. It counts each entry that the broker delivers and releases its memory at once. When
// the wait ends, the broker delivers the entries again. So a lingering topic holds no entries, and
// is idle as far as the slotPool is concerned.
//
// The gate only delays entries. It has no durable state, and no part in exactly-once delivery.
type lingerGate struct {
	f *forwarder

	flush     atomic.Bool // set by any goroutine: what is stored now must not wait
	rewinding atomic.Bool // the broker must deliver nothing

	passBelow uint64     // entries that start at a lower index do not wait
	wait      lingerWait // zero unless entries are lingering
	tailAt    time.Time  // when to stop waiting for the broker to deliver the rest of a batch, or zero
}

// lingerWait describes the lingering entries.
type lingerWait struct {
	first           edge.Position
	until           time.Time
	messages, bytes int // delivered and released so far
}

// waiting reports whether entries are lingering.
func (g *lingerGate) waiting() bool { return !g.wait.until.IsZero() }

// admits reports whether the reader may decode e, its next entry. If not, e and all later entries
// linger, and update must be called.
func (g *lingerGate) admits(e *edge.Entry, now time.Time) bool {
	f := g.f
	switch {
	case g.waiting():
		return false
	case f.route.Linger == 0, e.Index < g.passBelow, len(f.assembler.chunks) > 0: // chunks would time out
		return true
	}
	age, known := f.up.broker.Clock().Since(clock.Timestamp{Wall: e.Meta.ReceiveTime, Up: e.Meta.ReceiveMono, Boot: e.Meta.Boot})
	next := max(nextIndex(f.topic), e.LastIndex()+1)
	stored, batch := next-e.Index, uint64(g.batchMessages())
	switch {
	case !known || age >= f.route.Linger:
		g.passBelow = next
	case stored >= batch && f.route.Forward == ForwardStored:
		g.passBelow = next - stored%batch
	case g.fillsBatch(int(e.Meta.Messages), len(e.Data)):
		g.passBelow = e.LastIndex() + 1
	default:
		g.wait = lingerWait{first: e.Position, until: now.Add(f.route.Linger - age)}
	}
	return !g.waiting()
}

// batchMessages returns how many messages of the topic fill a batch for each of its partitions in
// the cloud. The broker delivers no more than a window before they are committed.
func (g *lingerGate) batchMessages() int {
	o := &g.f.up.opts
	return min(o.BatchMessages*g.f.sharder.assignment.Width(), o.WindowMessages)
}

// fillsBatch reports whether messages with a stored size of bytes are enough to end the wait. A
// small backlog quota ends it early, because it would refuse producers or drop the messages.
func (g *lingerGate) fillsBatch(messages, bytes int) bool {
	size := bytes + messages*messageOverhead
	return messages >= g.batchMessages() || size >= g.f.up.opts.BatchBytes*g.f.sharder.assignment.Width() ||
		g.f.topic.Retention().NearsSizeQuota(int64(size))
}

// update counts and releases the lingering entries that were delivered, and ends the wait if it is
// due.
func (g *lingerGate) update(now time.Time) {
	f, w := g.f, &g.wait
	// Only a send can show that a failure is over, so a failing topic does not wait.
	due := g.flush.Swap(false) || g.waiting() && (!now.Before(w.until) || f.reporter.state().Failing())
	if due {
		g.passBelow = nextIndex(f.topic)
	}
	if !g.waiting() {
		return
	}
	for i := range f.reader.undecoded {
		d := &f.reader.undecoded[i]
		w.messages, w.bytes = w.messages+unacked(d), w.bytes+len(d.Entry.Data)
		if !due && g.fillsBatch(w.messages, w.bytes) {
			due, g.passBelow = true, d.Entry.LastIndex()+1
		}
		d.Lease.Release()
		f.roomFreed = true
		f.addHeldBytes(-int64(len(d.Entry.Data)))
	}
	f.reader.undecoded = nil
	if due {
		g.rewind()
	}
}

// rewind ends the wait, and makes the broker deliver the lingering entries again.
func (g *lingerGate) rewind() {
	f, consumer := g.f, g.f.consumer.consumer
	g.rewinding.Store(true)
	consumer.ReturnReleased(g.wait.first, g.wait.messages, g.wait.bytes)
	late := f.mailbox.takeDeliveries() // all from before the rewind
	for i := range late {
		f.addHeldBytes(-int64(len(late[i].Entry.Data)))
	}
	consumer.Return(late)
	g.rewinding.Store(false)
	g.reset()
	consumer.Wake()
}

// reset forgets the lingering entries.
func (g *lingerGate) reset() {
	g.wait, g.tailAt = lingerWait{}, time.Time{}
}

// expectsMore reports whether the reader is about to add more messages to the window.
func (g *lingerGate) expectsMore(now time.Time) bool {
	f := g.f
	return f.route.Linger > 0 && !g.waiting() && f.reader.decodedBelow < nextIndex(f.topic) && (g.tailAt.IsZero() || now.Before(g.tailAt))
}

// timeTail starts or stops the timeout of a short batch that waits for more messages.
func (g *lingerGate) timeTail(now time.Time) {
	switch {
	case !g.f.planner.AwaitingTail:
		g.tailAt = time.Time{}
	case g.tailAt.IsZero():
		g.tailAt = now.Add(g.f.up.opts.TailTimeout)
	}
}

// Flush ends the linger time of the messages that are stored now, on a route or on all routes if
// route is "". It does not wait for them to be sent, and overrides no pause, backoff or limit.
func (u *Uplink) Flush(route string) error {
	if err := u.checkRouteName(route); err != nil {
		return err
	}
	for _, f := range u.forwarders() {
		if f.route.Linger > 0 && (route == "" || f.route.Name == route) {
			f.linger.flush.Store(true)
			f.wake()
		}
	}
	return nil
}
