package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/plan"
)

// requestStop stops a forwarder in order, and has the watch look whether its topic goes on by
// another route.
func (f *forwarder) requestStop() {
	f.stopRequested.Store(true)
	f.up.start(f, f.mailbox.signal())
}

// stopping reports whether the forwarder is to stop.
func (f *forwarder) stopping() bool { return f.up.stopping() || f.stopRequested.Load() }

// finish ends the forwarder with its uplink or its route: what is in flight is waited
// for as long as there is time, then the last plan goes to the core. It returns true at
// the end.
func (f *forwarder) finish(now time.Time) bool {
	if f.stopDeadline.IsZero() && f.stopRequested.Load() {
		f.stopDeadline = now.Add(f.up.opts.ReceiptTimeout)
	}
	late := f.up.aborted() || !f.stopDeadline.IsZero() && !now.Before(f.stopDeadline)
	if late {
		f.cancel()
	}
	if f.consumer != nil && f.sender.producer != nil && !late {
		f.planner.Hold = true
		for s := f.planner.Next(); s.Action == plan.ActionSave || s.Action == plan.ActionFlush; s = f.planner.Next() {
			f.execute(&s, now)
		}
		if f.planner.Window.InFlight > 0 {
			return false
		}
	}
	if f.sender.opening || f.attaching || f.deadLetters.busy {
		return false
	}
	if f.sender.producer != nil {
		f.sender.closeProducer()
	}
	f.deadLetters.release()
	f.planner.Plan.Trim()
	if f.consumer != nil && !f.up.stopping() && !f.saveFinalPlan(now) {
		return false
	}
	if f.consumer != nil {
		f.consumer.consumer.SaveAttachment(f.encode(), f.planner.Plan.Next, f.ackUpTo, nil)
		f.consumer.consumer.Close()
		f.releaseConsumer()
	}
	return true
}

// saveFinalPlan syncs the last plan before the next forwarder takes it over: that one takes
// everything in it for durable.
func (f *forwarder) saveFinalPlan(now time.Time) bool {
	if f.savedFinal || f.savingFinal || now.Before(f.saveAt) {
		return f.savedFinal
	}
	f.savingFinal = true
	seat := f.consumer
	seat.consumer.SaveAttachment(f.encode(), f.planner.Plan.Next, f.ackUpTo, func(err error) {
		f.post(event{kind: finalPlanSaved, consumer: seat, err: err})
	})
	f.ackUpTo = nil
	return false
}

func (f *forwarder) onFinalPlanSaved(e *event, now time.Time) {
	if e.consumer != f.consumer {
		return
	}
	f.savingFinal, f.savedFinal = false, e.err == nil
	if e.err != nil {
		f.saveAt = now.Add(saveRetry)
		f.reporter.setState(api.Waiting, "the plan cannot be saved: "+e.err.Error())
	}
}

// exit is the end of a forwarder that has finished. The inbox counts it as running, so
// that nothing starts it any more. The cloud allows a producer's name but once: the next
// one comes when this one's is free.
func (f *forwarder) exit() {
	f.slot.leavePool()
	f.cancel()
	late := f.mailbox.take(mailboxContents{}).deliveries
	for i := range late {
		late[i].Lease.Release()
		f.addHeldBytes(-int64(len(late[i].Entry.Data)))
	}
	if f.stopRequested.Load() && !f.up.stopping() {
		f.sender.previous.AwaitClose(f.up.opts.OperationTimeout)
		if f.sharder.done.Load() {
			f.sharder.removeCursor(f.topic, f.subscription())
		}
		f.up.unregister(f, false)
	}
}
