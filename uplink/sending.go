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
func (r *reader) begin(e *edge.Entry) {
	if r.begun {
		return
	}
	r.begun = true
	first, last := e.Index, e.LastIndex()
	if e.Meta.Chunk.IsChunk() {
		last = max(last, r.f.line.plan.next)
	}
	if r.f.line.begin(first, last) {
		r.f.up.o.Logger.Warn("the cursor of a topic was set back: what it holds goes again, under a new name",
			"topic", r.f.name.String(), "route", r.f.route.Name, "from", first)
	}
}

// enter puts an entry's items into the line, and gives back the permits that the core
// took for what it has no items for.
func (r *reader) enter(h *held, permits int, items []item, now time.Time) {
	taken := 0
	for i := range items {
		taken += int(items[i].last - items[i].first + 1)
		r.f.line.window.add(&items[i])
	}
	clear(r.opened)
	h.left, h.through = len(items), r.f.assembler.before(h.position)
	r.f.flow += permits - taken
	if h.left > 0 {
		return
	}
	r.passed(h.position, now)
	if !h.apart {
		r.f.drop(h)
	}
}

// passed lets the cursor go up to an entry that has nothing for the cloud, not before what is
// in the line.
func (r *reader) passed(p edge.Position, now time.Time) {
	p = r.f.assembler.before(p)
	if w := &r.f.line.window; w.empty() {
		r.f.through, r.f.upTo = p, &r.f.through
		r.f.skip(now)
	} else {
		last := w.newest().msg.held
		last.through = edge.Max(last.through, p)
	}
}

// send hands messages to the producer. After a failure that shows at once the rest is
// not handed over: it ends unanswered like the others.
func (se *sender) send(s *step, now time.Time) bool {
	w := &se.f.line.window
	items := w.lastSent(s.n)
	alone := w.unanswered == s.n
	if alone {
		se.watchdog.Start(now)
	}
	se.breadth.OnSend(items[0].first, alone, now)
	ctx, cancel := se.session.SendContext(se.f.up.o.ReceiptTimeout)
	defer cancel()
	if first := items[0].first; alone && first+1 < se.f.line.recovery.ahead && se.lateBelow != se.f.line.recovery.ahead {
		se.lateBelow = se.f.line.recovery.ahead
		se.f.up.o.Logger.Warn("the cloud refused a send and stored later ones; resending it out of order",
			"topic", se.f.name.String(), "route", se.f.route.Name, "index", first, "stored_up_to", se.lateBelow-1)
	}
	se.lastSend = se.f.up.flight.OnSend(se.f.inbox.wake, bytesOf(items), now)
	for i := range items {
		se.lastSend += uint64(items[i].size)
		items[i].msg.send = se.lastSend
	}
	bytes, frames := 0, 1
	for i := 0; i < len(items) && !se.session.HasFailed(); i++ {
		it := &items[i]
		m := se.outgoing(it)
		switch {
		case !s.batch:
			se.aside(it, &m)
		case i == 0:
			m.SequenceID = int64(s.id)
		}
		bytes += it.size
		se.bloated = se.bloated || it.schema && it.size > largeBatchBuffer
		se.session.Send(ctx, it.first, it.size, frames, &m)
		if s.batch {
			frames = 0
		}
	}
	se.f.up.dataCap.Release(se.claimed)
	se.claimed = 0
	if s.flush && !se.session.HasFailed() {
		se.session.Flush()
	}
	se.used = now
	se.f.counts.handed.Add(int64(bytes))
	se.pace = now.Add(se.takePace(bytes, now))
	return true
}

// aside lets a message go by itself: with its delivery time, or at once. One with a
// schema shares the batch's way, or its schema version would be lost.
func (se *sender) aside(it *item, m *remote.Message) {
	switch {
	case it.msg.deliverAt != 0:
		m.DeliverAt = time.UnixMilli(tellable(it.msg.deliverAt))
	case !it.schema:
		m.DeliverAt = remote.Unbatched()
	}
}

// onAnswer takes the outcome of a send.
func (se *sender) onAnswer(e *event, now time.Time) {
	if e.session != se.session || se.session == nil {
		return
	}
	if e.err != nil {
		if !se.handleUnsendable(e, now) {
			se.sendFailed(e, now)
		}
		return
	}
	var sent, bytes int64
	w := &se.f.line.window
	crowded := (4*w.away >= 3*se.windowBytes() || 4*w.unanswered >= 3*se.f.line.set.singles) && !now.Before(se.pace)
	for i := range len(e.before) + 1 {
		index := e.index
		if i < len(e.before) {
			index = e.before[i]
		}
		it := w.at(index)
		switch se.f.line.answered(index, e.at) {
		case conflict:
			se.conflict(index, now)
			return
		case unproven:
			se.endSession()
			return
		case unknown:
			continue
		case duplicate:
			se.f.counts.duplicates.Add(1)
			se.breadth.OnDuplicate(index)
		case stored:
			se.breadth.OnAck(index, crowded, now)
			sent, bytes = sent+1, bytes+int64(it.size)
		}
		se.fresh, se.landed = se.fresh+it.size, it.msg.send
	}
	se.f.line.set.singles = min(se.breadth.Scale(se.f.up.o.BatchMessages), se.f.up.o.WindowMessages)
	se.f.counts.sent.Add(sent)
	se.f.counts.sentBytes.Add(bytes)
}

// conflict deals with a cloud that calls a message a duplicate which was never sent
// before under this name: somebody else uses the name, or the store is an old copy.
// Nothing is taken for sent on such a word.
func (se *sender) conflict(index uint64, now time.Time) {
	se.endSession()
	se.rivalled(now, "the cloud knows a message that was never sent", "index", index)
}

// apart is up to how many epochs lie between the names that two take who had the same one.
const apart = 1 << 20

// rivalled leaves the producer's name to whoever else has it.
func (se *sender) rivalled(now time.Time, how string, more ...any) {
	const what = ": another device uses this one's edge id, or an old copy of its data was put back"
	se.f.up.o.Logger.Error(how+what+"; going on under a new name", append([]any{"topic", se.f.name.String(), "route", se.f.route.Name, "name", se.f.line.current()}, more...)...)
	se.f.counts.conflicts.Add(1)
	se.f.counts.rivals.Add(1)
	se.f.line.recovery.contested(nextIndex(se.f.topic), rand.Uint64N(apart))
	se.f.wait(now, se.f.up.o.BackoffMax, api.BackingOff, how+what)
}

// lack is what a forwarder wants of the budget and does not get.
type lack int32

const (
	enough    lack = iota
	awhile         // until the store's bound is raised, or estimates have given way
	thisMonth      // until the next one
)

// afford is asked by the planner before each send.
func (se *sender) afford(bytes, frames int) bool {
	price := datacap.WireCost(bytes, frames)
	granted, final := se.f.up.dataCap.Reserve(price)
	switch {
	case granted:
		se.claimed, se.lack = price, enough
	case final:
		se.lack = thisMonth
	default:
		se.lack = awhile
	}
	return granted
}
