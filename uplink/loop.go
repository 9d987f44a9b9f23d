package uplink

import (
	"errors"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/remote"
)

// loop is the forwarder's goroutine. It ends when nothing is held and no producer is
// open; the next entry starts it anew.
func (f *forwarder) loop() {
	var m mail
	for {
		now := time.Now()
		queued := f.sender.queued
		f.looked, f.sender.queued = now, false
		m = f.inbox.take(m)
		f.absorb(&m, now)
		if f.ending() {
			if f.finish(now) {
				f.depart()
				return
			}
		} else {
			f.sender.look(now)
			f.work(now)
			f.slot.schedule(f.looked)
		}
		if queued && !f.sender.queued {
			f.up.flight.Leave(f.inbox.wake)
		}
		f.reporter.publish(now)
		if f.quiet() { // the room that a backlog has needed is not kept
			m, f.reader.packed = mail{}, nil
		}
		gone := f.gone
		if gone {
			f.slot.leavePool()
		}
		if f.resting() && f.inbox.rest() { // from here on everything may be another goroutine's
			f.leave(gone)
			return
		}
		f.sleep(f.pause())
	}
}

// absorb takes in what others have left.
func (f *forwarder) absorb(m *mail, now time.Time) {
	if f.urged.Swap(false) {
		f.retryAt = time.Time{}
	}
	if len(f.reader.packed) == 0 {
		f.reader.packed, m.deliveries = m.deliveries, f.reader.packed
	}
	f.reader.packed = append(f.reader.packed, m.deliveries...)
	for i := range m.events {
		f.happened(&m.events[i], now)
	}
	f.sender.progress(now)
	f.settle()
}

// progress notes that receipts came.
func (se *sender) progress(now time.Time) {
	if se.fresh == 0 {
		return
	}
	se.watchdog.OnAck(now, se.fresh)
	se.fresh, se.used = 0, now
	se.f.line.plan.contact = se.f.up.broker.Clock().Now()
	se.f.unfeed()
	se.f.back.Reset()
	se.noteSuccess()
	se.f.up.link.Breaker.OnReceipt(now)
	se.f.up.flight.OnAck(se.landed, now)
}

func (f *forwarder) happened(e *event, now time.Time) {
	switch e.what {
	case attached:
		f.onAttached(e, now)
	case consumerGone:
		f.onConsumerGone(e, now)
	case sessionOpened:
		f.sender.onOpened(e, now)
	case sessionAnswer:
		f.sender.onAnswer(e, now)
	case sessionLost:
		if e.session == f.sender.session {
			f.sender.fail(remote.ClassUnreachable, "", now)
		}
	case readBackDone:
		if e.session == f.sender.session {
			f.sender.learn(e.found, now)
		}
	case planSaved:
		f.onSaved(e, now)
	case itemParked:
		f.onParked(e, now)
	case chunksParked:
		f.assembler.onChunksParked(e, now)
	case recounted:
		if e.consumer == f.seat {
			f.sharder.onRecounted(e.partitions, now)
		}
	case planHanded:
		f.onHanded(e, now)
	}
}

// attachRetry is between tries to subscribe, for example a topic whose followed
// subscription does not exist yet.
const attachRetry = 2 * time.Second

func (f *forwarder) onAttached(e *event, now time.Time) {
	if e.err == nil {
		f.seated(e.consumer)
		if !f.slot.suspended.Load() {
			f.reporter.set(api.Idle, "") // until there is something to send
		}
		return
	}
	f.attaching = false
	f.attachAt = now.Add(attachRetry)
	if errors.Is(e.err, edge.ErrTopicNotFound) {
		f.gone = true
	}
	if !errors.Is(e.err, edge.ErrUnloaded) && !errors.Is(e.err, edge.ErrClosing) {
		f.reporter.set(api.Waiting, e.err.Error())
	}
}

// onConsumerGone comes when the topic is unloaded or deleted, and when the cursor is
// set to another place.
func (f *forwarder) onConsumerGone(e *event, now time.Time) {
	if e.consumer != f.seat {
		return
	}
	if f.sender.session != nil {
		f.sender.endSession()
	}
	f.parker.leave()
	f.unseated()
	f.gone = !f.up.broker.Exists(f.name)
	f.attachAt = now
}

// saveRetry is the pause after a plan could not be saved.
const saveRetry = time.Second

func (f *forwarder) onSaved(e *event, now time.Time) {
	switch {
	case e.consumer != f.seat:
	case e.err == nil:
		f.line.saved()
	default:
		f.saveAt = now.Add(saveRetry)
		f.reporter.set(api.Waiting, "the plan cannot be saved: "+e.err.Error())
	}
}

// saveAgain tries again to save a plan.
func (f *forwarder) saveAgain(now time.Time) {
	if f.saveAt.IsZero() || now.Before(f.saveAt) {
		return
	}
	f.saveAt = time.Time{}
	f.line.unsaved()
	if f.sender.session != nil {
		f.reporter.set(api.Connected, "")
	}
}

func (f *forwarder) onParked(e *event, now time.Time) {
	f.parker.busy = false
	if e.consumer != f.seat {
		f.parker.leave()
		return
	}
	if e.err == nil {
		f.reporter.sayParked(f.line.aside(), now)
		f.line.parked()
		return
	}
	f.line.unparked()
	f.retryAt = now.Add(f.back.Next(f.up.o.BackoffMax))
	f.reporter.set(api.Waiting, "a message has to be parked, which fails: "+e.err.Error())
}

// sayParked counts a message that is set aside. Of many in a row the first in a minute
// is logged.
func (re *reporter) sayParked(it *item, now time.Time) {
	n := re.f.counts.parked.Add(1)
	if !re.parkSaid.IsZero() && now.Sub(re.parkSaid) < time.Minute {
		return
	}
	re.parkSaid = now
	re.f.up.o.Logger.Warn("a message cannot go to the cloud and is set aside", "topic", re.f.name.String(),
		"index", it.first, "reason", it.park, "on", re.f.parkOn.String(), "so_far", n)
}

// work does what the planner says until it has nothing to say.
func (f *forwarder) work(now time.Time) {
	f.attach(now)
	if f.seat == nil {
		return
	}
	f.saveAgain(now)
	if f.repace.Swap(false) {
		f.sender.pace = now.Add(f.sender.paceNow(now))
	}
	for f.line.ready() && f.step() { // what a receipt has made room for does not wait for what was read
	}
	f.reader.unpack(now)
	f.assembler.giveChunksUp(now)
	f.sharder.recountSometimes(now)
	for f.step() {
	}
	now = f.looked
	f.short.Store(int32(f.sender.lack))
	f.settle()
	f.ask()
	if f.sharder.spread.Prunable() {
		f.sharder.alter(nil, "")
	}
	if f.sharder.surplus() && !f.sharder.done.Swap(true) {
		f.retire()
	}
	f.rest()
	switch {
	case !f.line.linger:
		f.flushAt = time.Time{}
	case f.flushAt.IsZero():
		f.flushAt = now.Add(lingering)
	}
	f.feed(now)
	f.reader.yieldOversized(now)
	if f.reader.decoding.held != nil && f.line.window.empty() { // no receipt will prompt the next step
		f.reader.thirsty = now
	}
}

// feed has the core bring the rest of a planned batch.
func (f *forwarder) feed(now time.Time) {
	if f.line.starved && f.sender.session != nil {
		f.starved.Store(f.line.wanted + 1)
		f.up.fed.CompareAndSwap(nil, f)
		f.reader.thirsty = now.Add(memoryRetry)
		f.seat.consumer.Wake()
		return
	}
	f.starved.Store(0)
	if f.line.window.empty() { // the rest was dropped, or found in the cloud: no receipt comes
		f.unfeed()
	}
}

// step does what the planner says next, and reports whether it is worth asking again.
func (f *forwarder) step() bool {
	now := f.looked
	f.line.hold, f.sender.lack = f.held() || now.Before(f.sender.pace), enough
	f.line.patient = !f.flushAt.IsZero() && !now.Before(f.flushAt)
	s := f.line.next()
	if s.do == doWait {
		return f.line.starved && f.reader.unpack(now)
	}
	if !f.do(&s, now) {
		return false
	}
	f.looked = time.Now()
	return true
}

// lingering is how long a full batch at the end of what is there waits for a next one.
const lingering = 20 * time.Millisecond

// settle tells the core what has been settled. It rides along with other commits: after
// a crash it is sent again, and dropped by the cloud.
func (f *forwarder) settle() {
	if f.seat == nil {
		return
	}
	var gone held // all together
	moved := f.line.settle(func(it *item) {
		f.flow += int(it.last - it.first + 1)
		f.reporter.countAltered(it)
		if it.found {
			f.counts.duplicates.Add(1)
		}
		if it.repeated {
			f.counts.repeated.Add(1)
		}
		if it.late {
			f.counts.reordered.Add(1)
		}
		if it.msg.held.left--; it.msg.held.left == 0 {
			f.through, f.upTo = it.msg.held.through, &f.through
			gone.take(it.msg.held)
		}
	})
	f.drop(&gone)
	if f.line.window.empty() && !f.line.parking {
		f.line.plan.settle(f.reader.seen)
	}
	f.sender.draining = f.sender.draining && len(f.line.window.unsent()) > 0
	skipped := f.upTo != nil
	if moved || f.tellSkipped() {
		f.seat.consumer.SaveAttachment(f.encode(), f.line.plan.next, f.upTo, nil)
		f.upTo, f.skipped, f.skipAt = nil, 0, time.Time{}
		f.sharder.spread.Commit(f.sharder.strand, f.line.plan.next)
	}
	f.roomier = f.roomier || moved || skipped
}

// ask has the core bring what there is room for. It comes behind the sends, from which reading would take the processor.
func (f *forwarder) ask() {
	if f.flow > 0 {
		f.seat.consumer.Flow(f.flow)
		f.flow = 0
	}
	if f.roomier && f.full.Swap(false) {
		f.seat.consumer.Wake()
	}
	f.roomier = false
}

// encode is the plan as it is stored.
func (f *forwarder) encode() []byte { return f.line.plan.encodeFor(f.birth) }
