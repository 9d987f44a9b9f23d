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
		return f.sender.connect(s.by, now)
	case doSave:
		seat := f.seat
		seat.consumer.SaveAttachment(f.encode(), f.line.plan.next, f.upTo, func(err error) {
			f.post(event{what: planSaved, consumer: seat, err: err})
		})
		f.upTo = nil
	case doSend:
		return f.sender.send(s, now)
	case doFlush:
		f.sender.session.Flush()
	case doReadBack:
		f.sender.readBack()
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
func (se *sender) connect(by identity, now time.Time) bool {
	if se.session != nil {
		se.endSession() // another identity's turn
	}
	if se.opening || now.Before(se.f.retryAt) {
		return false
	}
	if why := se.f.up.timeless(); why != "" {
		se.f.wait(now, se.f.up.o.BackoffMax, api.Waiting, why)
		return false
	}
	if !se.f.slot.acquireSlot() {
		return false
	}
	ok, pause, changed := se.f.up.link.Breaker.Allow(now)
	if !ok {
		se.gateWake, se.gateAt = changed, now.Add(pause)
		se.f.reporter.setGated()
		return false
	}
	se.gateWake, se.opening = nil, true
	se.f.reporter.set(api.Connecting, "")
	before, known := se.earlier, se.f.sharder.spread.Partitions()
	config := se.configure()
	opts := remote.ProducerOptions{
		Topic: by.target, Name: by.producer, BatchSize: by.count, Encoding: config.Encoding, Schema: config.schema,
		MaxPending: max(se.f.up.o.WindowMessages, se.f.line.widest()),
	}
	se.f.up.wg.Go(func() {
		before.AwaitClose(se.f.up.o.OperationTimeout)
		var s *remote.Producer
		n, err := se.f.sharder.counted(by.target)
		if err == nil && n == known && !se.f.sharder.obsolete(by.target, n) {
			s, err = se.f.up.link.OpenProducer(se.f.run, opts, se.postResult)
		}
		se.f.post(event{what: sessionOpened, session: s, by: by, began: now, err: err, partitions: n})
	})
	return false
}

func (se *sender) onOpened(e *event, now time.Time) {
	se.opening = false
	s := e.session
	if e.err != nil {
		if !se.handleSchemaRequired(e.err, now) {
			se.openFailed(e.err, e.began, now)
		}
		return
	}
	se.f.up.link.Breaker.OnConnected()
	n, recounted := e.partitions, s == nil
	if s != nil && s.Partitions() > 1 {
		n, recounted = s.Partitions(), true
		s.Close()
	}
	if s == nil && n == se.f.sharder.spread.Partitions() && !se.f.sharder.obsolete(e.by.target, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		se.partitioned(n, now)
		return
	}
	if se.f.seat == nil || se.f.ending() {
		s.Close()
		return
	}
	se.session, se.used, se.busy, se.bloated = s, now, time.Time{}, false
	se.f.slot.beginTurn(now)
	se.watchdog.Start(now)
	away, known := se.f.up.broker.Clock().Since(se.f.line.plan.contact)
	se.f.line.opened(e.by, s.LastSequenceID, !known || away >= se.f.up.o.DedupWindow)
	if se.f.line.recovery.nameTaken() {
		se.conflict(uint64(s.LastSequenceID), now)
		return
	}
	if !se.f.line.recovery.needed {
		se.f.line.plan.contact = se.f.up.broker.Clock().Now()
	}
	se.f.open.Store(true)
	se.f.seat.consumer.Wake()
	se.pace = now.Add(lingering) // until the window shows whether there is a backlog
	se.f.sharder.recountAt = now.Add(se.f.up.o.PartitionCheckInterval)
	se.f.reporter.set(api.Connected, "")
	se.f.sharder.divert()
	if s.ConnectionLost() {
		se.fail(remote.ClassUnreachable, "", now)
	}
}

// partitioned deals with a target that has n partitions, which was not known.
func (se *sender) partitioned(n int, now time.Time) {
	switch {
	case se.f.seat == nil || se.f.ending():
	case n == se.f.sharder.spread.Partitions(): // the plan was made for another partition count
		se.f.line.aim(se.f.sharder.physical(n).String())
		se.f.line.renew()
	default:
		se.f.sharder.recount(n, now)
	}
}

// OpenFailed sorts out why no producer could be created.
func (se *sender) openFailed(err error, since, now time.Time) {
	se.f.slot.releaseSlot() // other topics may be on a cloud broker that is reachable
	state, reason, most := se.f.up.link.OpenFailed(err, since, now)
	if name, _ := remote.ParseServerError(err.Error()); name != "ProducerBusy" || se.f.seat == nil {
		se.busy = time.Time{}
	} else if se.busy.IsZero() {
		se.busy = now
	} else if now.Sub(se.busy) > busyPings*se.f.up.o.KeepAlive {
		se.busy = time.Time{}
		se.rivalled(now, "somebody else is connected under this device's name")
		return
	}
	se.f.wait(now, most, state, reason)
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
	f.sender.confirmed = false
	f.reporter.set(state, reason)
}

// endSession lets the producer go. Everything that is unanswered has ended so.
func (se *sender) endSession() {
	se.f.settle()
	se.f.open.Store(false)
	se.f.unfeed()
	if se.session.Disconnected() {
		se.f.up.flight.OnLoss(se.lastSend)
	}
	se.earlier, se.session = se.session.Close(), nil
	se.f.up.flight.Leave(se.f.inbox.wake)
	se.f.line.lost()
	se.breadth.Reset()
	se.f.line.set.singles = se.f.up.o.BatchMessages
}

// fail ends the session after trouble and decides about the pause: a session that
// brought receipts is replaced soon, one that did not counts against the link unless
// other topics fare better.
func (se *sender) fail(kind remote.ErrorClass, reason string, now time.Time) {
	if se.session == nil {
		return
	}
	s := se.session
	se.endSession()
	if reason == "" {
		reason, _ = se.f.up.link.HintSince(s.OpenedAt)
	}
	if reason == "" {
		reason = "the connection has ended"
	}
	most := se.f.up.o.BackoffMax
	state := api.BackingOff
	if kind == remote.ClassRefused || kind == remote.ClassCredentials {
		most, state = se.f.up.o.RefusedBackoffMax, api.Refused
	}
	if kind == remote.ClassUnreachable && se.f.up.link.Breaker.NoReceiptSince(s.OpenedAt) {
		se.f.up.link.Breaker.OnFailure(now, s.OpenedAt, false, reason)
	}
	se.f.counts.reconnects.Add(1)
	se.ration.Record(now)
	se.f.wait(now, most, state, reason)
	se.f.retryAt = flow.Later(se.f.retryAt, now.Add(se.ration.Delay(now, se.f.up.o.BackoffMax)))
}

// postResult passes a result of the producer to the forwarder's goroutine.
func (se *sender) postResult(r remote.Result) {
	what := sessionAnswer
	if r.Disconnected {
		what = sessionLost
	}
	se.f.post(event{what: what, session: r.Producer, index: r.Index, before: r.Before, at: place{r.ID.Ledger, r.ID.Entry}, err: r.Err})
}
