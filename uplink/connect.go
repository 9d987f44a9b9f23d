package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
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
		f.session.Flush()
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
	if !f.slot.acquireSlot() {
		return false
	}
	ok, pause, changed := f.up.link.Breaker.Allow(now)
	if !ok {
		f.gateWake, f.gateAt = changed, now.Add(pause)
		f.setGated()
		return false
	}
	f.gateWake, f.opening = nil, true
	f.set(api.Connecting, "")
	before, known := f.earlier, f.spread.Partitions()
	config := f.configure()
	opts := remote.ProducerOptions{
		Topic: by.target, Name: by.producer, BatchSize: by.count, Encoding: config.Encoding, Schema: config.schema,
		MaxPending: max(f.up.o.WindowMessages, f.line.widest()),
	}
	f.up.wg.Go(func() {
		before.AwaitClose(f.up.o.OperationTimeout)
		var s *remote.Producer
		n, err := f.counted(by.target)
		if err == nil && n == known && !f.obsolete(by.target, n) {
			s, err = f.up.link.OpenProducer(f.run, opts, f.postResult)
		}
		f.post(event{what: sessionOpened, session: s, by: by, began: now, err: err, partitions: n})
	})
	return false
}

func (f *forwarder) onOpened(e *event, now time.Time) {
	f.opening = false
	s := e.session
	if e.err != nil {
		if !f.handleSchemaRequired(e.err, now) {
			f.openFailed(e.err, e.began, now)
		}
		return
	}
	f.up.link.Breaker.OnConnected()
	n, recounted := e.partitions, s == nil
	if s != nil && s.Partitions() > 1 {
		n, recounted = s.Partitions(), true
		s.Close()
	}
	if s == nil && n == f.spread.Partitions() && !f.obsolete(e.by.target, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		f.partitioned(n, now)
		return
	}
	if f.seat == nil || f.ending() {
		s.Close()
		return
	}
	f.session, f.used, f.busy, f.bloated = s, now, time.Time{}, false
	f.slot.beginTurn(now)
	f.watchdog.Start(now)
	away, known := f.up.broker.Clock().Since(f.line.plan.contact)
	f.line.opened(e.by, s.LastSequenceID, !known || away >= f.up.o.DedupWindow)
	if f.line.recovery.nameTaken() {
		f.conflict(uint64(s.LastSequenceID), now)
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
	if s.ConnectionLost() {
		f.fail(remote.ClassUnreachable, "", now)
	}
}

// partitioned deals with a target that has n partitions, which was not known.
func (f *forwarder) partitioned(n int, now time.Time) {
	switch {
	case f.seat == nil || f.ending():
	case n == f.spread.Partitions(): // the plan was made for another partition count
		f.line.aim(f.physical(n).String())
		f.line.renew()
	default:
		f.recount(n, now)
	}
}

// OpenFailed sorts out why no producer could be created.
func (f *forwarder) openFailed(err error, since, now time.Time) {
	f.slot.releaseSlot() // other topics may be on a cloud broker that is reachable
	state, reason, most := f.up.link.OpenFailed(err, since, now)
	if name, _ := remote.ParseServerError(err.Error()); name != "ProducerBusy" || f.seat == nil {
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

// wait keeps the topic from trying for a pause that grows up to most; for 0 the gate
// alone decides.
func (f *forwarder) wait(now time.Time, most time.Duration, state api.State, reason string) {
	if most > 0 {
		f.retryAt = now.Add(f.back.Next(most))
	}
	f.confirmed = false
	f.set(state, reason)
}

// endSession lets the producer go. Everything that is unanswered has ended so.
func (f *forwarder) endSession() {
	f.settle()
	f.open.Store(false)
	f.unfeed()
	if f.session.Disconnected() {
		f.up.flight.OnLoss(f.lastSend)
	}
	f.earlier, f.session = f.session.Close(), nil
	f.up.flight.Leave(f.inbox.wake)
	f.line.lost()
	f.breadth.Reset()
	f.line.set.singles = f.up.o.BatchMessages
}

// fail ends the session after trouble and decides about the pause: a session that
// brought receipts is replaced soon, one that did not counts against the link unless
// other topics fare better.
func (f *forwarder) fail(kind remote.ErrorClass, reason string, now time.Time) {
	if f.session == nil {
		return
	}
	s := f.session
	f.endSession()
	if reason == "" {
		reason, _ = f.up.link.HintSince(s.OpenedAt)
	}
	if reason == "" {
		reason = "the connection has ended"
	}
	most := f.up.o.BackoffMax
	state := api.BackingOff
	if kind == remote.ClassRefused || kind == remote.ClassCredentials {
		most, state = f.up.o.RefusedBackoffMax, api.Refused
	}
	if kind == remote.ClassUnreachable && f.up.link.Breaker.NoReceiptSince(s.OpenedAt) {
		f.up.link.Breaker.OnFailure(now, s.OpenedAt, false, reason)
	}
	f.counts.reconnects.Add(1)
	f.ration.Record(now)
	f.wait(now, most, state, reason)
	f.retryAt = flow.Later(f.retryAt, now.Add(f.ration.Delay(now, f.up.o.BackoffMax)))
}

// postResult passes a result of the producer to the forwarder's goroutine.
func (f *forwarder) postResult(r remote.Result) {
	what := sessionAnswer
	if r.Disconnected {
		what = sessionLost
	}
	f.post(event{what: what, session: r.Producer, index: r.Index, before: r.Before, at: place{r.ID.Ledger, r.ID.Entry}, err: r.Err})
}
