package uplink

import (
	"context"
	"errors"
	"strings"
	"time"

	"wayside/uplink/api"
)

// do does one step. It returns false when the rest has to wait.
func (f *forwarder) do(s *step, now time.Time) bool {
	switch s.do {
	case doOpen:
		return f.connect(s.by, now)
	case doSave:
		seat := f.seat
		seat.consumer.SaveAttachment(f.encode(), f.line.plan.next, f.upTo, func(err error) {
			f.post(event{what: planSaved, consumer: seat, err: err})
		})
		f.upTo = nil
	case doSend:
		return f.send(s, now)
	case doFlush:
		f.session.flush()
	case doReadBack:
		f.readBack()
	case doSettle:
		f.settle()
	case doPark:
		if f.parker.busy || now.Before(f.retryAt) {
			f.line.unparked()
			return false
		}
		f.parker.park(f.line.aside())
	}
	return true
}

// connect creates a producer in the background, if it may be tried now.
func (f *forwarder) connect(by identity, now time.Time) bool {
	if f.session != nil {
		f.endSession() // another identity's turn
	}
	if f.opening || now.Before(f.retryAt) {
		return false
	}
	if why := f.up.timeless(); why != "" {
		f.wait(now, f.up.o.BackoffMax, api.Waiting, why)
		return false
	}
	if !f.acquireSlot() {
		return false
	}
	ok, pause, changed := f.up.link.gate.enter(now)
	if !ok {
		f.gateWake, f.gateAt = changed, now.Add(pause)
		f.setGated()
		return false
	}
	f.gateWake, f.opening = nil, true
	f.set(api.Connecting, "")
	before, known := f.earlier, f.spread.partitions()
	config := f.configure()
	pending := max(f.up.o.WindowMessages, f.line.widest())
	f.up.wg.Go(func() {
		before.awaitClose(f.up.o.OperationTimeout)
		var s *session
		n, err := f.counted(by.target)
		if err == nil && n == known && !f.obsolete(by.target, n) {
			s, err = openSession(f.run, f.up.link, by, config, pending, f.post)
		}
		e := event{what: sessionOpened, session: s, err: err, partitions: n}
		if s == nil {
			e.session = &session{by: by, opened: now}
		}
		f.post(e)
	})
	return false
}

func (f *forwarder) onOpened(e *event, now time.Time) {
	f.opening = false
	s := e.session
	if e.err != nil {
		if !f.handleSchemaRequired(e.err, now) {
			f.openFailed(e.err, s.opened, now)
		}
		return
	}
	f.up.link.gate.passed()
	n, recounted := e.partitions, s.p == nil
	if s.p != nil && partitions(s.p) > 1 {
		n, recounted = int(partitions(s.p)), true
		s.close(f.up.wg)
	}
	if s.p == nil && n == f.spread.partitions() && !f.obsolete(s.by.target, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		f.partitioned(n, now)
		return
	}
	if f.seat == nil || f.ending() {
		s.close(f.up.wg)
		return
	}
	f.session, f.used, f.busy = s, now, time.Time{}
	f.beginTurn(now)
	f.watchdog.start(now)
	away, known := f.up.broker.Clock().Since(f.line.plan.contact)
	f.line.opened(s.by, s.highest, !known || away >= f.up.o.DedupWindow)
	if f.line.nameTaken() {
		f.conflict(uint64(s.highest), now)
		return
	}
	if !f.line.recovery.needed {
		f.line.plan.contact = f.up.broker.Clock().Now()
	}
	f.open.Store(true)
	f.seat.consumer.Wake()
	f.pace = now.Add(lingering) // until the window shows whether there is a backlog
	f.recountAt = now.Add(f.up.o.PartitionCheckInterval)
	f.set(api.Connected, "")
	f.divert()
	if s.lost.Load() {
		f.fail(unreachable, "", now)
	}
}

// partitioned deals with a target that has n partitions, which was not known.
func (f *forwarder) partitioned(n int, now time.Time) {
	switch {
	case f.seat == nil || f.ending():
	case n == f.spread.partitions(): // the plan was made for another partition count
		f.line.aim(f.physical(n).String())
		f.line.renew()
	default:
		f.recount(n, now)
	}
}

func partitions(p any) uint32 {
	if n, ok := p.(interface{ NumPartitions() uint32 }); ok {
		return n.NumPartitions()
	}
	return 1
}

// openFailed sorts out why no producer could be created.
func (f *forwarder) openFailed(err error, since, now time.Time) {
	f.releaseSlot() // other topics may be on a cloud broker that is reachable
	state, reason, most := f.up.link.openFailed(err, since, now)
	if name, _ := serverError(err.Error()); name != "ProducerBusy" || f.seat == nil {
		f.busy = time.Time{}
	} else if f.busy.IsZero() {
		f.busy = now
	} else if now.Sub(f.busy) > busyPings*f.up.o.KeepAlive {
		f.busy = time.Time{}
		f.rivalled(now, "somebody else is connected under this device's name")
		return
	}
	f.wait(now, most, state, reason)
}

// busyPings is for how many of its own PINGs a connection that is dead holds a producer's name
// at most: the cloud notices after two.
const busyPings = 6

// openFailed tells the gate why a producer or consumer could not be created, and says what
// that means for its topic: what most bounds the pause, 0 if the gate alone decides. What
// the cloud itself says concerns this topic; all else concerns the link.
func (l *link) openFailed(err error, since, now time.Time) (state api.State, reason string, most time.Duration) {
	reason, denied := l.why(err, since)
	name, _ := serverError(err.Error())
	kind := classify(err)
	switch {
	case denied:
		l.gate.failed(now, since, true, reason)
		return api.Refused, reason, 0
	case kind == refused || kind == poison:
		l.gate.left()
		return api.Refused, reason, l.o.RefusedBackoffMax
	case name != "" || strings.Contains(err.Error(), "server error"):
		l.gate.left()
		return api.BackingOff, reason, l.o.BackoffMax
	}
	if own := (*unwelcome)(nil); !errors.As(err, &own) { // knock has tried every host already
		l.failOver(since)
	}
	if strings.Contains(err.Error(), "timed out") {
		l.silent(since)
	}
	if errors.Is(err, context.DeadlineExceeded) { // of the client's own tries
		l.doubted.Store(true)
	}
	l.gate.missed(now, since, reason)
	return api.BackingOff, reason, 0
}

// wait keeps the topic from trying for a pause that grows up to most; for 0 the gate
// alone decides.
func (f *forwarder) wait(now time.Time, most time.Duration, state api.State, reason string) {
	if most > 0 {
		f.retryAt = now.Add(f.back.next(most))
	}
	f.confirmed = false
	f.set(state, reason)
}

// endSession lets the producer go. Everything that is unanswered has ended so.
func (f *forwarder) endSession() {
	f.settle()
	f.open.Store(false)
	f.unfeed()
	if f.session.lost.Load() || f.session.client.isRetired() {
		f.up.link.flight.lose(f.lastSend)
	}
	f.earlier, f.session = f.session.close(f.up.wg), nil
	f.up.link.flight.leave(f.inbox.wake)
	f.line.lost()
	f.breadth.lost()
	f.line.set.singles = f.up.o.BatchMessages
}

// fail ends the session after trouble and decides about the pause: a session that
// brought receipts is replaced soon, one that did not counts against the link unless
// other topics fare better.
func (f *forwarder) fail(kind trouble, reason string, now time.Time) {
	if f.session == nil {
		return
	}
	s := f.session
	f.endSession()
	if reason == "" {
		reason, _ = f.up.link.hintSince(s.opened)
	}
	if reason == "" {
		reason = "the connection has ended"
	}
	most := f.up.o.BackoffMax
	state := api.BackingOff
	if kind == refused || kind == credentials {
		most, state = f.up.o.RefusedBackoffMax, api.Refused
	}
	if kind == unreachable && f.up.link.gate.quietSince(s.opened) {
		f.up.link.gate.failed(now, s.opened, false, reason)
	}
	f.counts.reconnects.Add(1)
	f.ration.spend(now)
	f.wait(now, most, state, reason)
	f.retryAt = later(f.retryAt, now.Add(f.ration.pause(now, f.up.o.BackoffMax)))
}
