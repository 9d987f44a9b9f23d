package uplink

import (
	"time"

	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// execute does one step. It returns false when the rest has to wait.
func (f *forwarder) execute(s *plan.Step, now time.Time) bool {
	switch s.Action {
	case plan.ActionOpen:
		return f.sender.connect(s.Producer, now)
	case plan.ActionSave:
		seat := f.consumer
		seat.consumer.SaveAttachment(f.encode(), f.planner.Plan.Next, f.ackUpTo, func(err error) {
			f.post(event{kind: planSaved, consumer: seat, err: err})
		})
		f.ackUpTo = nil
	case plan.ActionSend:
		return f.sender.send(s, now)
	case plan.ActionFlush:
		f.sender.producer.Flush()
	case plan.ActionReadBack:
		f.sender.readBack()
	case plan.ActionCommit:
		f.commit()
	case plan.ActionDeadLetter:
		if f.deadLetters.busy || now.Before(f.retryAt) {
			f.planner.OnDeadLetterFailed()
			return false
		}
		f.deadLetters.start(f.planner.DeadLetterItem())
	}
	return true
}

// connect creates a producer in the background, if it may be tried now.
func (se *sender) connect(by plan.ProducerSpec, now time.Time) bool {
	if se.producer != nil {
		se.closeProducer() // another identity's turn
	}
	if se.opening || now.Before(se.f.retryAt) {
		return false
	}
	if why := se.f.up.blockedReason(); why != "" {
		se.f.backOff(now, se.f.up.opts.BackoffMax, api.Waiting, why)
		return false
	}
	if !se.f.slot.acquire() {
		return false
	}
	ok, pause, changed := se.f.up.pool.Breaker.Allow(now)
	if !ok {
		se.breakerChanged, se.breakerRetryAt = changed, now.Add(pause)
		se.f.reporter.setBreakerState()
		return false
	}
	se.breakerChanged, se.opening = nil, true
	se.f.reporter.setState(api.Connecting, "")
	before, known := se.previous, se.f.sharder.assignment.Partitions()
	config := se.configure()
	opts := remote.ProducerOptions{
		Topic: by.Topic, Name: by.Name, BatchSize: by.BatchSize, Encoding: config.Encoding, Schema: config.schema,
		MaxPending: max(se.f.up.opts.WindowMessages, se.f.planner.LargestBatch()),
	}
	se.f.up.wg.Go(func() {
		before.AwaitClose(se.f.up.opts.OperationTimeout)
		var s *remote.Producer
		n, err := se.f.sharder.fetchPartitionCount(by.Topic)
		if err == nil && n == known && !se.f.sharder.obsolete(by.Topic, n) {
			s, err = se.f.up.pool.OpenProducer(se.f.run, opts, se.postResult)
		}
		se.f.post(event{kind: producerOpened, producer: s, spec: by, began: now, err: err, partitions: n})
	})
	return false
}

func (se *sender) onOpened(e *event, now time.Time) {
	se.opening = false
	s := e.producer
	if e.err != nil {
		if !se.handleSchemaRequired(e.err, now) {
			se.openFailed(e.err, e.began, now)
		}
		return
	}
	se.f.up.pool.Breaker.OnConnected()
	n, recounted := e.partitions, s == nil
	if s != nil && s.Partitions() > 1 {
		n, recounted = s.Partitions(), true
		s.Close()
	}
	if s == nil && n == se.f.sharder.assignment.Partitions() && !se.f.sharder.obsolete(e.spec.Topic, n) {
		return // the new count became known during this attempt; the plan is still valid
	}
	if recounted {
		se.onPartitionsDiscovered(n, now)
		return
	}
	if se.f.consumer == nil || se.f.stopping() {
		s.Close()
		return
	}
	se.producer, se.lastUsed, se.busySince, se.bloated = s, now, time.Time{}, false
	se.f.slot.beginTurn(now)
	se.watchdog.Start(now)
	away, known := se.f.up.broker.Clock().Since(se.f.planner.Plan.LastContact)
	se.f.planner.OnOpened(e.spec, s.LastSequenceID, !known || away >= se.f.up.opts.DedupWindow)
	if se.f.planner.Recovery.NameTaken() {
		se.onSequenceConflict(uint64(s.LastSequenceID), now)
		return
	}
	if !se.f.planner.Recovery.Needed {
		se.f.planner.Plan.LastContact = se.f.up.broker.Clock().Now()
	}
	se.f.open.Store(true)
	se.f.consumer.consumer.Wake()
	se.nextSendAt = now.Add(lingerTime) // until the window shows whether there is a backlog
	se.f.sharder.checkAt = now.Add(se.f.up.opts.PartitionCheckInterval)
	se.f.reporter.setState(api.Connected, "")
	se.f.sharder.openLiveLane()
	if s.ConnectionLost() {
		se.fail(remote.ClassUnreachable, "", now)
	}
}

// onPartitionsDiscovered deals with a target that has n partitions, which was not known.
func (se *sender) onPartitionsDiscovered(n int, now time.Time) {
	switch {
	case se.f.consumer == nil || se.f.stopping():
	case n == se.f.sharder.assignment.Partitions(): // the plan was made for another partition count
		se.f.planner.Retarget(se.f.sharder.cloudTopic(n).String())
		se.f.planner.BumpEpoch()
	default:
		se.f.sharder.setPartitionCount(n, now)
	}
}

// OpenFailed sorts out why no producer could be created.
func (se *sender) openFailed(err error, since, now time.Time) {
	se.f.slot.release() // other topics may be on a cloud broker that is reachable
	state, reason, most := se.f.up.pool.OpenFailed(err, since, now)
	if name, _ := remote.ParseServerError(err.Error()); name != "ProducerBusy" || se.f.consumer == nil {
		se.busySince = time.Time{}
	} else if se.busySince.IsZero() {
		se.busySince = now
	} else if now.Sub(se.busySince) > busyPings*se.f.up.opts.KeepAlive {
		se.busySince = time.Time{}
		se.onNameConflict(now, "somebody else is connected under this device's name")
		return
	}
	se.f.backOff(now, most, state, reason)
}

// busyPings is for how many of its own PINGs a connection that is dead holds a producer's name
// at most: the cloud notices after two.
const busyPings = 6

// backOff keeps the topic from trying for a pause that grows up to most; for 0 the gate
// alone decides.
func (f *forwarder) backOff(now time.Time, most time.Duration, state api.State, reason string) {
	if most > 0 {
		f.retryAt = now.Add(f.backoff.Next(most))
	}
	f.sender.confirmed = false
	f.reporter.setState(state, reason)
}

// closeProducer lets the producer go. Everything that is unanswered has ended so.
func (se *sender) closeProducer() {
	se.f.commit()
	se.f.open.Store(false)
	se.f.releaseOverdraft()
	if se.producer.Disconnected() {
		se.f.up.window.OnLoss(se.lastSend)
	}
	se.previous, se.producer = se.producer.Close(), nil
	se.f.up.window.Leave(se.f.mailbox.wake)
	se.f.planner.OnLost()
	se.window.Reset()
	se.f.planner.Limits.MaxSingles = se.f.up.opts.BatchMessages
}

// fail ends the session after trouble and decides about the pause: a session that
// brought receipts is replaced soon, one that did not counts against the link unless
// other topics fare better.
func (se *sender) fail(kind remote.ErrorClass, reason string, now time.Time) {
	if se.producer == nil {
		return
	}
	s := se.producer
	se.closeProducer()
	if reason == "" {
		reason, _ = se.f.up.pool.HintSince(s.OpenedAt)
	}
	if reason == "" {
		reason = "the connection has ended"
	}
	most := se.f.up.opts.BackoffMax
	state := api.BackingOff
	if kind == remote.ClassRefused || kind == remote.ClassCredentials {
		most, state = se.f.up.opts.RefusedBackoffMax, api.Refused
	}
	if kind == remote.ClassUnreachable && se.f.up.pool.Breaker.NoReceiptSince(s.OpenedAt) {
		se.f.up.pool.Breaker.OnFailure(now, s.OpenedAt, false, reason)
	}
	se.f.counters.reconnects.Add(1)
	se.reconnects.Record(now)
	se.f.backOff(now, most, state, reason)
	se.f.retryAt = flow.Later(se.f.retryAt, now.Add(se.reconnects.Delay(now, se.f.up.opts.BackoffMax)))
}

// postResult passes a result of the producer to the forwarder's goroutine.
func (se *sender) postResult(r remote.Result) {
	what := sendCompleted
	if r.Disconnected {
		what = producerLost
	}
	se.f.post(event{kind: what, producer: r.Producer, index: r.Index, before: r.Before, id: plan.MessageID{r.ID.Ledger, r.ID.Entry}, err: r.Err})
}
