package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
)

// idle reports whether nothing is in the line and nothing under way.
func (f *forwarder) idle() bool {
	return f.planner.Window.Empty() && len(f.reader.undecoded) == 0 && !f.sender.opening && !f.attaching && !f.deadLetters.busy && !f.planner.Saving
}

// canExit reports whether the goroutine may end. The seat stays: the next delivery, or
// the loss of the seat, starts it anew.
func (f *forwarder) canExit() bool {
	if f.deleted {
		return f.idle() && f.sender.producer == nil
	}
	return f.consumer != nil && f.idle() && f.sender.producer == nil && f.slot.state.Load() < slotHeld && f.skipAt.IsZero() && len(f.assembler.chunks) == 0
}

// checkTimeouts does what is due by time: the watchdog, and the end of an idle producer.
func (se *sender) checkTimeouts(now time.Time) {
	if se.producer == nil {
		return
	}
	if w := &se.f.planner.Window; w.InFlight > 0 && !se.f.planner.DeadLettering {
		se.watchdog.Start(flow.Later(se.watchdog.Since, se.f.up.window.LastAckBefore(w.Oldest().Msg.sendEnd)))
		if !now.Before(se.receiptDeadline(now)) {
			se.onReceiptTimeout(now)
			return
		}
	}
	if se.bloated && se.f.planner.Window.InFlight == 0 {
		se.closeProducer()
		se.f.reporter.setState(api.Idle, "")
		return
	}
	if se.f.idle() && !now.Before(se.lastUsed.Add(se.f.up.opts.IdleTimeout)) {
		se.closeProducer()
		se.f.deadLetters.release()
		se.f.reporter.setState(api.Idle, "")
	}
}

// onReceiptTimeout ends a session whose next receipt is overdue.
func (se *sender) onReceiptTimeout(now time.Time) {
	since := se.watchdog.Since
	se.watchdog.OnTimeout()
	se.f.up.pool.OnTimeout(since)
	se.fail(remote.ClassUnreachable, "no receipt for "+now.Sub(since).Round(time.Second).String(), now)
}

// receiptDeadline is when the watchdog is worth asking: what is on the way is counted only once a receipt for nothing would be late.
func (se *sender) receiptDeadline(now time.Time) time.Time {
	if soonest := se.watchdog.Deadline(0); now.Before(soonest) {
		return soonest
	}
	return se.watchdog.Deadline(se.f.planner.HeadBytes())
}

// nextTimeout is how long there is nothing to do unless something happens; 0 for ever. What
// was not due when it was last looked at counts, though it may be due by now.
func (f *forwarder) nextTimeout() time.Duration {
	now := f.now
	var next time.Time
	consider := func(t time.Time, when bool) {
		if when && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	waiting := f.consumer != nil && !f.planner.Window.Empty() && !f.sender.opening
	consider(f.attachAt, f.consumer == nil && !f.attaching && !f.deleted)
	consider(f.retryAt, waiting && f.sender.producer == nil && now.Before(f.retryAt))
	consider(f.sender.breakerRetryAt, waiting && f.sender.producer == nil && f.sender.breakerChanged != nil && !now.Before(f.retryAt))
	consider(f.retryAt, waiting && f.sender.producer != nil && now.Before(f.retryAt))
	consider(f.sender.nextSendAt, waiting && now.Before(f.sender.nextSendAt))
	consider(now.Add(f.up.window.RetryInterval()), f.sender.queued)
	consider(f.slot.readBy, now.Before(f.slot.readBy))
	consider(f.slot.turnEnd, f.sender.producer != nil && !f.slot.offered && now.Before(f.slot.turnEnd))
	consider(f.stopDeadline, now.Before(f.stopDeadline))
	consider(f.saveAt, !f.saveAt.IsZero())
	consider(f.flushAt, !f.flushAt.IsZero())
	consider(f.reader.memoryRetryAt, !f.reader.memoryRetryAt.IsZero())
	consider(f.skipAt, !f.skipAt.IsZero())
	due := f.assembler.deadline()
	consider(due, !due.IsZero())
	if f.sender.producer != nil {
		consider(f.sender.receiptDeadline(now), f.planner.Window.InFlight > 0 && !f.planner.DeadLettering)
		consider(f.sender.lastUsed.Add(f.up.opts.IdleTimeout), f.idle())
	}
	if next.IsZero() {
		return 0
	}
	return max(time.Until(next), time.Millisecond)
}

// sleep waits for something to happen, at most for a pause, 0 for ever.
func (f *forwarder) sleep(pause time.Duration) {
	var timer <-chan time.Time
	if pause > 0 {
		t := time.NewTimer(pause)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-f.mailbox.wake:
	case <-timer:
	case <-f.sender.breakerChanged:
		f.sender.breakerChanged = nil
	case <-f.stopped:
		f.stopped = nil
	case <-f.aborted:
		f.aborted = nil
	}
}
