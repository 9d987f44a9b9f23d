package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
)

// quiet reports whether nothing is in the line and nothing under way.
func (f *forwarder) quiet() bool {
	return f.line.window.empty() && len(f.reader.packed) == 0 && !f.sender.opening && !f.attaching && !f.parker.busy && !f.line.saving
}

// resting reports whether the goroutine may end. The seat stays: the next delivery, or
// the loss of the seat, starts it anew.
func (f *forwarder) resting() bool {
	if f.gone {
		return f.quiet() && f.sender.session == nil
	}
	return f.seat != nil && f.quiet() && f.sender.session == nil && f.slot.state.Load() < slotHeld && f.skipAt.IsZero() && len(f.assembler.chunks) == 0
}

// look does what is due by time: the watchdog, and the end of an idle producer.
func (se *sender) look(now time.Time) {
	if se.session == nil {
		return
	}
	if w := &se.f.line.window; w.unanswered > 0 && !se.f.line.parking {
		se.watchdog.Start(flow.Later(se.watchdog.Since, se.f.up.flight.LastAckBefore(w.oldest().msg.send)))
		if !now.Before(se.alarmAt(now)) {
			se.alarm(now)
			return
		}
	}
	if se.bloated && se.f.line.window.unanswered == 0 {
		se.endSession()
		se.f.reporter.set(api.Idle, "")
		return
	}
	if se.f.quiet() && !now.Before(se.used.Add(se.f.up.o.IdleTimeout)) {
		se.endSession()
		se.f.parker.leave()
		se.f.reporter.set(api.Idle, "")
	}
}

// alarm ends a session whose next receipt is overdue.
func (se *sender) alarm(now time.Time) {
	since := se.watchdog.Since
	se.watchdog.OnTimeout()
	se.f.up.link.OnTimeout(since)
	se.fail(remote.ClassUnreachable, "no receipt for "+now.Sub(since).Round(time.Second).String(), now)
}

// alarmAt is when the watchdog is worth asking: what is on the way is counted only once a receipt for nothing would be late.
func (se *sender) alarmAt(now time.Time) time.Time {
	if soonest := se.watchdog.Deadline(0); now.Before(soonest) {
		return soonest
	}
	return se.watchdog.Deadline(se.f.line.headBytes())
}

// pause is how long there is nothing to do unless something happens; 0 for ever. What
// was not due when it was last looked at counts, though it may be due by now.
func (f *forwarder) pause() time.Duration {
	now := f.looked
	var next time.Time
	consider := func(t time.Time, when bool) {
		if when && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	waiting := f.seat != nil && !f.line.window.empty() && !f.sender.opening
	consider(f.attachAt, f.seat == nil && !f.attaching && !f.gone)
	consider(f.retryAt, waiting && f.sender.session == nil && now.Before(f.retryAt))
	consider(f.sender.gateAt, waiting && f.sender.session == nil && f.sender.gateWake != nil && !now.Before(f.retryAt))
	consider(f.retryAt, waiting && f.sender.session != nil && now.Before(f.retryAt))
	consider(f.sender.pace, waiting && now.Before(f.sender.pace))
	consider(now.Add(f.up.flight.RetryInterval()), f.sender.queued)
	consider(f.slot.readBy, now.Before(f.slot.readBy))
	consider(f.slot.turnEnd, f.sender.session != nil && !f.slot.offered && now.Before(f.slot.turnEnd))
	consider(f.giveUp, now.Before(f.giveUp))
	consider(f.saveAt, !f.saveAt.IsZero())
	consider(f.flushAt, !f.flushAt.IsZero())
	consider(f.reader.thirsty, !f.reader.thirsty.IsZero())
	consider(f.skipAt, !f.skipAt.IsZero())
	due := f.assembler.chunksDue()
	consider(due, !due.IsZero())
	if f.sender.session != nil {
		consider(f.sender.alarmAt(now), f.line.window.unanswered > 0 && !f.line.parking)
		consider(f.sender.used.Add(f.up.o.IdleTimeout), f.quiet())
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
	case <-f.inbox.wake:
	case <-timer:
	case <-f.sender.gateWake:
		f.sender.gateWake = nil
	case <-f.stop:
		f.stop = nil
	case <-f.cut:
		f.cut = nil
	}
}
