package uplink

import (
	"time"

	"wayside/uplink/api"
)

// retire stops a forwarder in order, and has the watch look whether its topic goes on by
// another route.
func (f *forwarder) retire() {
	f.retired.Store(true)
	f.up.start(f, f.inbox.rouse())
}

// ending reports whether the forwarder is to stop.
func (f *forwarder) ending() bool { return f.up.ending() || f.retired.Load() }

// finish ends the forwarder with its uplink or its route: what is in flight is waited
// for as long as there is time, then the last plan goes to the core. It returns true at
// the end.
func (f *forwarder) finish(now time.Time) bool {
	if f.giveUp.IsZero() && f.retired.Load() {
		f.giveUp = now.Add(f.up.o.ReceiptTimeout)
	}
	late := f.up.late() || !f.giveUp.IsZero() && !now.Before(f.giveUp)
	if late {
		f.cancel()
	}
	if f.seat != nil && f.sender.session != nil && !late {
		f.line.hold = true
		for s := f.line.next(); s.do == doSave || s.do == doFlush; s = f.line.next() {
			f.do(&s, now)
		}
		if f.line.window.unanswered > 0 {
			return false
		}
	}
	if f.sender.opening || f.attaching || f.parker.busy {
		return false
	}
	if f.sender.session != nil {
		f.sender.endSession()
	}
	f.parker.leave()
	f.line.plan.trim()
	if f.seat != nil && !f.up.ending() && !f.handOver(now) {
		return false
	}
	if f.seat != nil {
		f.seat.consumer.SaveAttachment(f.encode(), f.line.plan.next, f.upTo, nil)
		f.seat.consumer.Close()
		f.unseated()
	}
	return true
}

// handOver syncs the last plan before the next forwarder takes it over: that one takes
// everything in it for durable.
func (f *forwarder) handOver(now time.Time) bool {
	if f.handed || f.handing || now.Before(f.saveAt) {
		return f.handed
	}
	f.handing = true
	seat := f.seat
	seat.consumer.SaveAttachment(f.encode(), f.line.plan.next, f.upTo, func(err error) {
		f.post(event{what: planHanded, consumer: seat, err: err})
	})
	f.upTo = nil
	return false
}

func (f *forwarder) onHanded(e *event, now time.Time) {
	if e.consumer != f.seat {
		return
	}
	f.handing, f.handed = false, e.err == nil
	if e.err != nil {
		f.saveAt = now.Add(saveRetry)
		f.reporter.set(api.Waiting, "the plan cannot be saved: "+e.err.Error())
	}
}

// depart is the end of a forwarder that has finished. The inbox counts it as running, so
// that nothing starts it any more. The cloud allows a producer's name but once: the next
// one comes when this one's is free.
func (f *forwarder) depart() {
	f.slot.leavePool()
	f.cancel()
	late := f.inbox.take(mail{}).deliveries
	for i := range late {
		late[i].Lease.Release()
		f.count(-int64(len(late[i].Entry.Data)))
	}
	if f.retired.Load() && !f.up.ending() {
		f.sender.earlier.AwaitClose(f.up.o.OperationTimeout)
		if f.sharder.done.Load() {
			f.sharder.removeCursor(f.topic, f.subscription())
		}
		f.up.forget(f, false)
	}
}
