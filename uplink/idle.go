package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
)

// quiet reports whether nothing is in the line and nothing under way.
func (f *forwarder) quiet() bool {
	return f.line.window.empty() && len(f.packed) == 0 && !f.opening && !f.attaching && !f.parker.busy && !f.line.saving
}

// resting reports whether the goroutine may end. The seat stays: the next delivery, or
// the loss of the seat, starts it anew.
func (f *forwarder) resting() bool {
	if f.gone {
		return f.quiet() && f.session == nil
	}
	return f.seat != nil && f.quiet() && f.session == nil && f.slot.state.Load() < slotHeld && f.skipAt.IsZero() && len(f.chunks) == 0
}

// look does what is due by time: the watchdog, and the end of an idle producer.
func (f *forwarder) look(now time.Time) {
	if f.session == nil {
		return
	}
	if w := &f.line.window; w.unanswered > 0 && !f.line.parking {
		f.watchdog.Start(flow.Later(f.watchdog.Since, f.up.flight.LastAckBefore(w.oldest().msg.send)))
		if !now.Before(f.alarmAt(now)) {
			f.alarm(now)
			return
		}
	}
	if f.bloated && f.line.window.unanswered == 0 {
		f.endSession()
		f.set(api.Idle, "")
		return
	}
	if f.quiet() && !now.Before(f.used.Add(f.up.o.IdleTimeout)) {
		f.endSession()
		f.parker.leave()
		f.set(api.Idle, "")
	}
}

// alarm ends a session whose next receipt is overdue.
func (f *forwarder) alarm(now time.Time) {
	since := f.watchdog.Since
	f.watchdog.OnTimeout()
	f.up.link.OnTimeout(since)
	f.fail(remote.ClassUnreachable, "no receipt for "+now.Sub(since).Round(time.Second).String(), now)
}

// alarmAt is when the watchdog is worth asking: what is on the way is counted only once a receipt for nothing would be late.
func (f *forwarder) alarmAt(now time.Time) time.Time {
	if soonest := f.watchdog.Deadline(0); now.Before(soonest) {
		return soonest
	}
	return f.watchdog.Deadline(f.line.headBytes())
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
	waiting := f.seat != nil && !f.line.window.empty() && !f.opening
	consider(f.attachAt, f.seat == nil && !f.attaching && !f.gone)
	consider(f.retryAt, waiting && f.session == nil && now.Before(f.retryAt))
	consider(f.gateAt, waiting && f.session == nil && f.gateWake != nil && !now.Before(f.retryAt))
	consider(f.retryAt, waiting && f.session != nil && now.Before(f.retryAt))
	consider(f.pace, waiting && now.Before(f.pace))
	consider(now.Add(f.up.flight.RetryInterval()), f.queued)
	consider(f.slot.readBy, now.Before(f.slot.readBy))
	consider(f.slot.turnEnd, f.session != nil && !f.slot.offered && now.Before(f.slot.turnEnd))
	consider(f.giveUp, now.Before(f.giveUp))
	consider(f.saveAt, !f.saveAt.IsZero())
	consider(f.flushAt, !f.flushAt.IsZero())
	consider(f.thirsty, !f.thirsty.IsZero())
	consider(f.skipAt, !f.skipAt.IsZero())
	due := f.chunksDue()
	consider(due, !due.IsZero())
	if f.session != nil {
		consider(f.alarmAt(now), f.line.window.unanswered > 0 && !f.line.parking)
		consider(f.used.Add(f.up.o.IdleTimeout), f.quiet())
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
	case <-f.gateWake:
		f.gateWake = nil
	case <-f.stop:
		f.stop = nil
	case <-f.cut:
		f.cut = nil
	}
}
