package uplink

import (
	"math/rand/v2"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/remote"
)

// memoryRetry is when to look again for memory that others hold.
const memoryRetry = 200 * time.Millisecond

// begin tells the planner of the first entry of a seat. One that is a chunk may lie before what
// has gone already.
func (f *forwarder) begin(e *edge.Entry) {
	if f.begun {
		return
	}
	f.begun = true
	first, last := e.Index, e.LastIndex()
	if e.Meta.Chunk.IsChunk() {
		last = max(last, f.line.plan.next)
	}
	if f.line.begin(first, last) {
		f.up.o.Logger.Warn("the cursor of a topic was set back: what it holds goes again, under a new name",
			"topic", f.name.String(), "route", f.route.Name, "from", first)
	}
}

// enter puts an entry's items into the line, and gives back the permits that the core
// took for what it has no items for.
func (f *forwarder) enter(h *held, permits int, items []item, now time.Time) {
	taken := 0
	for i := range items {
		taken += int(items[i].last - items[i].first + 1)
		f.line.window.add(&items[i])
	}
	clear(f.opened)
	h.left, h.through = len(items), f.before(h.position)
	f.flow += permits - taken
	if h.left > 0 {
		return
	}
	f.passed(h.position, now)
	if !h.apart {
		f.drop(h)
	}
}

// passed lets the cursor go up to an entry that has nothing for the cloud, not before what is
// in the line.
func (f *forwarder) passed(p edge.Position, now time.Time) {
	p = f.before(p)
	if w := &f.line.window; w.empty() {
		f.through, f.upTo = p, &f.through
		f.skip(now)
	} else {
		last := w.newest().msg.held
		last.through = edge.Max(last.through, p)
	}
}

// send hands messages to the producer. After a failure that shows at once the rest is
// not handed over: it ends unanswered like the others.
func (f *forwarder) send(s *step, now time.Time) bool {
	w := &f.line.window
	items := w.lastSent(s.n)
	alone := w.unanswered == s.n
	if alone {
		f.watchdog.Start(now)
	}
	f.breadth.OnSend(items[0].first, alone, now)
	ctx, cancel := f.session.SendContext(f.up.o.ReceiptTimeout)
	defer cancel()
	if first := items[0].first; alone && first+1 < f.line.recovery.ahead && f.lateBelow != f.line.recovery.ahead {
		f.lateBelow = f.line.recovery.ahead
		f.up.o.Logger.Warn("the cloud refused a send and stored later ones; resending it out of order",
			"topic", f.name.String(), "route", f.route.Name, "index", first, "stored_up_to", f.lateBelow-1)
	}
	f.lastSend = f.up.flight.OnSend(f.inbox.wake, bytesOf(items), now)
	for i := range items {
		f.lastSend += uint64(items[i].size)
		items[i].msg.send = f.lastSend
	}
	bytes, frames := 0, 1
	for i := 0; i < len(items) && !f.session.HasFailed(); i++ {
		it := &items[i]
		m := f.outgoing(it)
		switch {
		case !s.batch:
			f.aside(it, &m)
		case i == 0:
			m.SequenceID = int64(s.id)
		}
		bytes += it.size
		f.bloated = f.bloated || it.schema && it.size > largeBatchBuffer
		f.session.Send(ctx, it.first, it.size, frames, &m)
		if s.batch {
			frames = 0
		}
	}
	f.up.dataCap.Release(f.claimed)
	f.claimed = 0
	if s.flush && !f.session.HasFailed() {
		f.session.Flush()
	}
	f.used = now
	f.counts.handed.Add(int64(bytes))
	f.pace = now.Add(f.takePace(bytes, now))
	return true
}

// aside lets a message go by itself: with its delivery time, or at once. One with a
// schema shares the batch's way, or its schema version would be lost.
func (f *forwarder) aside(it *item, m *remote.Message) {
	switch {
	case it.msg.deliverAt != 0:
		m.DeliverAt = time.UnixMilli(tellable(it.msg.deliverAt))
	case !it.schema:
		m.DeliverAt = remote.Unbatched()
	}
}

// onAnswer takes the outcome of a send.
func (f *forwarder) onAnswer(e *event, now time.Time) {
	if e.session != f.session || f.session == nil {
		return
	}
	if e.err != nil {
		if !f.handleUnsendable(e, now) {
			f.sendFailed(e, now)
		}
		return
	}
	var sent, bytes int64
	w := &f.line.window
	crowded := (4*w.away >= 3*f.windowBytes() || 4*w.unanswered >= 3*f.line.set.singles) && !now.Before(f.pace)
	for i := range len(e.before) + 1 {
		index := e.index
		if i < len(e.before) {
			index = e.before[i]
		}
		it := w.at(index)
		switch f.line.answered(index, e.at) {
		case conflict:
			f.conflict(index, now)
			return
		case unproven:
			f.endSession()
			return
		case unknown:
			continue
		case duplicate:
			f.counts.duplicates.Add(1)
			f.breadth.OnDuplicate(index)
		case stored:
			f.breadth.OnAck(index, crowded, now)
			sent, bytes = sent+1, bytes+int64(it.size)
		}
		f.fresh, f.landed = f.fresh+it.size, it.msg.send
	}
	f.line.set.singles = min(f.breadth.Scale(f.up.o.BatchMessages), f.up.o.WindowMessages)
	f.counts.sent.Add(sent)
	f.counts.sentBytes.Add(bytes)
}

// conflict deals with a cloud that calls a message a duplicate which was never sent
// before under this name: somebody else uses the name, or the store is an old copy.
// Nothing is taken for sent on such a word.
func (f *forwarder) conflict(index uint64, now time.Time) {
	f.endSession()
	f.rivalled(now, "the cloud knows a message that was never sent", "index", index)
}

// apart is up to how many epochs lie between the names that two take who had the same one.
const apart = 1 << 20

// rivalled leaves the producer's name to whoever else has it.
func (f *forwarder) rivalled(now time.Time, how string, more ...any) {
	const what = ": another device uses this one's edge id, or an old copy of its data was put back"
	f.up.o.Logger.Error(how+what+"; going on under a new name", append([]any{"topic", f.name.String(), "route", f.route.Name, "name", f.line.current()}, more...)...)
	f.counts.conflicts.Add(1)
	f.counts.rivals.Add(1)
	f.line.recovery.contested(nextIndex(f.topic), rand.Uint64N(apart))
	f.wait(now, f.up.o.BackoffMax, api.BackingOff, how+what)
}

// lack is what a forwarder wants of the budget and does not get.
type lack int32

const (
	enough    lack = iota
	awhile         // until the store's bound is raised, or estimates have given way
	thisMonth      // until the next one
)

// afford is asked by the planner before each send.
func (f *forwarder) afford(bytes, frames int) bool {
	price := datacap.WireCost(bytes, frames)
	granted, final := f.up.dataCap.Reserve(price)
	switch {
	case granted:
		f.claimed, f.lack = price, enough
	case final:
		f.lack = thisMonth
	default:
		f.lack = awhile
	}
	return granted
}
