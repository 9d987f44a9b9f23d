package uplink

import (
	"math/rand/v2"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/plan"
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
		last = max(last, r.f.planner.Plan.Next)
	}
	if r.f.planner.Begin(first, last) {
		r.f.up.opts.Logger.Warn("the cursor of a topic was set back: what it holds goes again, under a new name",
			"topic", r.f.name.String(), "route", r.f.route.Name, "from", first)
	}
}

// addItems puts an entry's items into the line, and gives back the permits that the core
// took for what it has no items for.
func (r *reader) addItems(h *entryRef, permits int, items []item, now time.Time) {
	taken := 0
	for i := range items {
		taken += int(items[i].Last - items[i].First + 1)
		r.f.planner.Window.Add(&items[i])
	}
	clear(r.scratch)
	h.refs, h.through = len(items), r.f.assembler.ackLimit(h.position)
	r.f.permits += permits - taken
	if h.refs > 0 {
		return
	}
	r.skipTo(h.position, now)
	if !h.isChunk {
		r.f.drop(h)
	}
}

// skipTo lets the cursor go up to an entry that has nothing for the cloud, not before what is
// in the line.
func (r *reader) skipTo(p edge.Position, now time.Time) {
	p = r.f.assembler.ackLimit(p)
	if w := &r.f.planner.Window; w.Empty() {
		r.f.through, r.f.ackUpTo = p, &r.f.through
		r.f.skip(now)
	} else {
		last := w.Newest().Msg.entry
		last.through = edge.Max(last.through, p)
	}
}

// send hands messages to the producer. After a failure that shows at once the rest is
// not handed over: it ends unanswered like the others.
func (se *sender) send(s *plan.Step, now time.Time) bool {
	w := &se.f.planner.Window
	items := w.LastSent(s.Count)
	alone := w.InFlight == s.Count
	if alone {
		se.watchdog.Start(now)
	}
	se.window.OnSend(items[0].First, alone, now)
	ctx, cancel := se.producer.SendContext(se.f.up.opts.ReceiptTimeout)
	defer cancel()
	if first := items[0].First; alone && first+1 < se.f.planner.Recovery.StoredBelow && se.lateBelow != se.f.planner.Recovery.StoredBelow {
		se.lateBelow = se.f.planner.Recovery.StoredBelow
		se.f.up.opts.Logger.Warn("the cloud refused a send and stored later ones; resending it out of order",
			"topic", se.f.name.String(), "route", se.f.route.Name, "index", first, "stored_up_to", se.lateBelow-1)
	}
	se.lastSend = se.f.up.window.OnSend(se.f.mailbox.wake, plan.TotalSize(items), now)
	for i := range items {
		se.lastSend += uint64(items[i].Size)
		items[i].Msg.sendEnd = se.lastSend
	}
	bytes, frames := 0, 1
	for i := 0; i < len(items) && !se.producer.HasFailed(); i++ {
		it := &items[i]
		m := se.outgoing(it)
		switch {
		case !s.Batch:
			se.setDeliverAt(it, &m)
		case i == 0:
			m.SequenceID = int64(s.SequenceID)
		}
		bytes += it.Size
		se.bloated = se.bloated || it.BatchOfOne && it.Size > largeBatchBuffer
		se.producer.Send(ctx, it.First, it.Size, frames, &m)
		if s.Batch {
			frames = 0
		}
	}
	se.f.up.dataCap.Release(se.reserved)
	se.reserved = 0
	if s.Flush && !se.producer.HasFailed() {
		se.producer.Flush()
	}
	se.lastUsed = now
	se.f.counters.handed.Add(int64(bytes))
	se.nextSendAt = now.Add(se.chargeRateLimits(bytes, now))
	return true
}

// setDeliverAt lets a message go by itself: with its delivery time, or at once. One with a
// schema shares the batch's way, or its schema version would be lost.
func (se *sender) setDeliverAt(it *item, m *remote.Message) {
	switch {
	case it.Msg.deliverAt != 0:
		m.DeliverAt = time.UnixMilli(clampTime(it.Msg.deliverAt))
	case !it.BatchOfOne:
		m.DeliverAt = remote.Unbatched()
	}
}

// onSendResult takes the outcome of a send.
func (se *sender) onSendResult(e *event, now time.Time) {
	if e.producer != se.producer || se.producer == nil {
		return
	}
	if e.err != nil {
		if !se.handleUnsendable(e, now) {
			se.sendFailed(e, now)
		}
		return
	}
	var sent, bytes int64
	w := &se.f.planner.Window
	crowded := (4*w.SentBytes >= 3*se.windowBytes() || 4*w.InFlight >= 3*se.f.planner.Limits.MaxSingles) && !now.Before(se.nextSendAt)
	for i := range len(e.before) + 1 {
		index := e.index
		if i < len(e.before) {
			index = e.before[i]
		}
		it := w.At(index)
		switch se.f.planner.OnReceipt(index, e.id) {
		case plan.ReceiptConflict:
			se.onSequenceConflict(index, now)
			return
		case plan.ReceiptUnproven:
			se.closeProducer()
			return
		case plan.ReceiptUnexpected:
			continue
		case plan.ReceiptDuplicate:
			se.f.counters.duplicates.Add(1)
			se.window.OnDuplicate(index)
		case plan.ReceiptStored:
			se.window.OnAck(index, crowded, now)
			sent, bytes = sent+1, bytes+int64(it.Size)
		}
		se.ackedBytes, se.lastAcked = se.ackedBytes+it.Size, it.Msg.sendEnd
	}
	se.f.planner.Limits.MaxSingles = min(se.window.Scale(se.f.up.opts.BatchMessages), se.f.up.opts.WindowMessages)
	se.f.counters.sent.Add(sent)
	se.f.counters.sentBytes.Add(bytes)
}

// onSequenceConflict deals with a cloud that calls a message a duplicate which was never sent
// before under this name: somebody else uses the name, or the store is an old copy.
// Nothing is taken for sent on such a word.
func (se *sender) onSequenceConflict(index uint64, now time.Time) {
	se.closeProducer()
	se.onNameConflict(now, "the cloud knows a message that was never sent", "index", index)
}

// maxEpochJump is up to how many epochs lie between the names that two take who had the same one.
const maxEpochJump = 1 << 20

// OnNameConflict leaves the producer's name to whoever else has it.
func (se *sender) onNameConflict(now time.Time, how string, more ...any) {
	const what = ": another device uses this one's edge id, or an old copy of its data was put back"
	se.f.up.opts.Logger.Error(how+what+"; going on under a new name", append([]any{"topic", se.f.name.String(), "route", se.f.route.Name, "name", se.f.planner.CurrentName()}, more...)...)
	se.f.counters.conflicts.Add(1)
	se.f.counters.rivals.Add(1)
	se.f.planner.Recovery.OnNameConflict(nextIndex(se.f.topic), rand.Uint64N(maxEpochJump))
	se.f.backOff(now, se.f.up.opts.BackoffMax, api.BackingOff, how+what)
}

// shortfall is what a forwarder wants of the budget and does not get.
type shortfall int32

const (
	shortfallNone  shortfall = iota
	shortfallBrief           // until the store's bound is raised, or estimates have given way
	shortfallMonth           // until the next one
)

// reserveDataCap is asked by the planner before each send.
func (se *sender) reserveDataCap(bytes, frames int) bool {
	price := datacap.WireCost(bytes, frames)
	granted, final := se.f.up.dataCap.Reserve(price)
	switch {
	case granted:
		se.reserved, se.shortfall = price, shortfallNone
	case final:
		se.shortfall = shortfallMonth
	default:
		se.shortfall = shortfallBrief
	}
	return granted
}
