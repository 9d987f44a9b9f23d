package uplink

import (
	"errors"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// loop is the forwarder's goroutine. It ends when nothing is held and no producer is
// open; the next entry starts it anew.
func (f *forwarder) loop() {
	var m mailboxContents
	for {
		now := time.Now()
		queued := f.sender.queued
		f.now, f.sender.queued = now, false
		m = f.mailbox.take(m)
		f.drainMailbox(&m, now)
		if f.stopping() {
			if f.finish(now) {
				f.exit()
				return
			}
		} else {
			f.sender.checkTimeouts(now)
			f.work(now)
			f.slot.schedule(f.now)
		}
		if queued && !f.sender.queued {
			f.up.window.Leave(f.mailbox.wake)
		}
		f.reporter.publish(now)
		if f.idle() { // the room that a backlog has needed is not kept
			m, f.reader.undecoded = mailboxContents{}, nil
		}
		gone := f.deleted
		if gone {
			f.slot.leavePool()
		}
		if f.canExit() && f.mailbox.tryIdle() { // from here on everything may be another goroutine's
			f.forgetIfDeleted(gone)
			return
		}
		f.sleep(f.nextTimeout())
	}
}

// drainMailbox takes in what others have left.
func (f *forwarder) drainMailbox(m *mailboxContents, now time.Time) {
	if f.retryNow.Swap(false) {
		f.retryAt = time.Time{}
	}
	if len(f.reader.undecoded) == 0 {
		f.reader.undecoded, m.deliveries = m.deliveries, f.reader.undecoded
	}
	f.reader.undecoded = append(f.reader.undecoded, m.deliveries...)
	for i := range m.events {
		f.handle(&m.events[i], now)
	}
	f.sender.noteReceipts(now)
	f.commit()
}

func (f *forwarder) handle(e *event, now time.Time) {
	switch e.kind {
	case consumerAttached:
		f.onAttached(e, now)
	case consumerClosed:
		f.onConsumerClosed(e, now)
	case producerOpened:
		f.sender.onOpened(e, now)
	case sendCompleted:
		f.sender.onSendResult(e, now)
	case producerLost:
		if e.producer == f.sender.producer {
			f.sender.fail(remote.ClassUnreachable, "", now)
		}
	case readBackDone:
		if e.producer == f.sender.producer {
			f.sender.onReadBack(e.readback, now)
		}
	case planSaved:
		f.onSaved(e, now)
	case deadLetterStored:
		f.onDeadLetterStored(e, now)
	case chunksDeadLettered:
		f.assembler.onDeadLettered(e, now)
	case partitionsChanged:
		if e.consumer == f.consumer {
			f.sharder.onPartitionsChanged(e.partitions, now)
		}
	case finalPlanSaved:
		f.onFinalPlanSaved(e, now)
	}
}

// attachRetry is between tries to subscribe, for example a topic whose followed
// subscription does not exist yet.
const attachRetry = 2 * time.Second

func (f *forwarder) onAttached(e *event, now time.Time) {
	if e.err == nil {
		f.initConsumer(e.consumer)
		if !f.slot.suspended.Load() {
			f.reporter.setState(api.Idle, "") // until there is something to send
		}
		return
	}
	f.attaching = false
	f.attachAt = now.Add(attachRetry)
	if errors.Is(e.err, edge.ErrTopicNotFound) {
		f.deleted = true
	}
	if !errors.Is(e.err, edge.ErrUnloaded) && !errors.Is(e.err, edge.ErrClosing) {
		f.reporter.setState(api.Waiting, e.err.Error())
	}
}

// onConsumerClosed comes when the topic is unloaded or deleted, and when the cursor is
// set to another place.
func (f *forwarder) onConsumerClosed(e *event, now time.Time) {
	if e.consumer != f.consumer {
		return
	}
	if f.sender.producer != nil {
		f.sender.closeProducer()
	}
	f.deadLetters.release()
	f.releaseConsumer()
	f.deleted = !f.up.broker.Exists(f.name)
	f.attachAt = now
}

// saveRetry is the pause after a plan could not be saved.
const saveRetry = time.Second

func (f *forwarder) onSaved(e *event, now time.Time) {
	switch {
	case e.consumer != f.consumer:
	case e.err == nil:
		f.planner.OnSaved()
	default:
		f.saveAt = now.Add(saveRetry)
		f.reporter.setState(api.Waiting, "the plan cannot be saved: "+e.err.Error())
	}
}

// retrySave tries again to save a plan.
func (f *forwarder) retrySave(now time.Time) {
	if f.saveAt.IsZero() || now.Before(f.saveAt) {
		return
	}
	f.saveAt = time.Time{}
	f.planner.OnSaveFailed()
	if f.sender.producer != nil {
		f.reporter.setState(api.Connected, "")
	}
}

func (f *forwarder) onDeadLetterStored(e *event, now time.Time) {
	f.deadLetters.busy = false
	if e.consumer != f.consumer {
		f.deadLetters.release()
		return
	}
	if e.err == nil {
		f.reporter.countDeadLetter(f.planner.DeadLetterItem(), now)
		f.planner.OnDeadLettered()
		return
	}
	f.planner.OnDeadLetterFailed()
	f.retryAt = now.Add(f.backoff.Next(f.up.opts.BackoffMax))
	f.reporter.setState(api.Waiting, "a message has to be parked, which fails: "+e.err.Error())
}

// work does what the planner says until it has nothing to say.
func (f *forwarder) work(now time.Time) {
	f.attach(now)
	if f.consumer == nil {
		return
	}
	f.retrySave(now)
	if f.rateChanged.Swap(false) {
		f.sender.nextSendAt = now.Add(f.sender.rateLimitDelay(now))
	}
	for f.planner.BatchReady() && f.step() { // what a receipt has made room for does not wait for what was read
	}
	f.reader.decode(now)
	f.assembler.expire(now)
	f.sharder.checkPartitions(now)
	for f.step() {
	}
	now = f.now
	f.shortfall.Store(int32(f.sender.shortfall))
	f.commit()
	f.requestEntries()
	if f.sharder.assignment.Prunable() {
		f.sharder.changeLayout(nil, "")
	}
	if f.sharder.finished() && !f.sharder.done.Swap(true) {
		f.requestStop()
	}
	f.closeIfBlocked()
	switch {
	case !f.planner.Lingering:
		f.flushAt = time.Time{}
	case f.flushAt.IsZero():
		f.flushAt = now.Add(lingerTime)
	}
	f.completePlannedBatch(now)
	f.reader.yieldOversized(now)
	if f.reader.decoding.entry != nil && f.planner.Window.Empty() { // no receipt will prompt the next step
		f.reader.memoryRetryAt = now
	}
}

// completePlannedBatch has the core bring the rest of a planned batch.
func (f *forwarder) completePlannedBatch(now time.Time) {
	if f.planner.Starved && f.sender.producer != nil {
		f.starved.Store(f.planner.StarvedUntil + 1)
		f.up.overdraftHolder.CompareAndSwap(nil, f)
		f.reader.memoryRetryAt = now.Add(memoryRetry)
		f.consumer.consumer.Wake()
		return
	}
	f.starved.Store(0)
	if f.planner.Window.Empty() { // the rest was dropped, or found in the cloud: no receipt comes
		f.releaseOverdraft()
	}
}

// step does what the planner says next, and reports whether it is worth asking again.
func (f *forwarder) step() bool {
	now := f.now
	f.planner.Hold, f.sender.shortfall = f.blocked() || now.Before(f.sender.nextSendAt), shortfallNone
	f.planner.FlushDue = !f.flushAt.IsZero() && !now.Before(f.flushAt)
	s := f.planner.Next()
	if s.Action == plan.ActionWait {
		return f.planner.Starved && f.reader.decode(now)
	}
	if !f.execute(&s, now) {
		return false
	}
	f.now = time.Now()
	return true
}

// lingerTime is how long a full batch at the end of what is there waits for a next one.
const lingerTime = 20 * time.Millisecond

// commit tells the core what has been settled. It rides along with other commits: after
// a crash it is sent again, and dropped by the cloud.
func (f *forwarder) commit() {
	if f.consumer == nil {
		return
	}
	var gone entryRef // all together
	moved := f.planner.Commit(func(it *item) {
		f.permits += int(it.Last - it.First + 1)
		f.reporter.countAltered(it)
		if it.Found {
			f.counters.duplicates.Add(1)
		}
		if it.Repeated {
			f.counters.repeated.Add(1)
		}
		if it.Reordered {
			f.counters.reordered.Add(1)
		}
		if it.Msg.entry.refs--; it.Msg.entry.refs == 0 {
			f.through, f.ackUpTo = it.Msg.entry.through, &f.through
			gone.merge(it.Msg.entry)
		}
	})
	f.drop(&gone)
	if f.planner.Window.Empty() && !f.planner.DeadLettering {
		f.planner.Plan.Commit(f.reader.decodedBelow)
	}
	f.sender.draining = f.sender.draining && len(f.planner.Window.Unsent()) > 0
	skipped := f.ackUpTo != nil
	if moved || f.skippedDue() {
		f.consumer.consumer.SaveAttachment(f.encode(), f.planner.Plan.Next, f.ackUpTo, nil)
		f.ackUpTo, f.skipped, f.skipAt = nil, 0, time.Time{}
		f.sharder.assignment.Commit(f.sharder.id, f.planner.Plan.Next)
	}
	f.roomFreed = f.roomFreed || moved || skipped
}

// requestEntries has the core bring what there is room for. It comes behind the sends, from which reading would take the processor.
func (f *forwarder) requestEntries() {
	if f.permits > 0 {
		f.consumer.consumer.Flow(f.permits)
		f.permits = 0
	}
	if f.roomFreed && f.full.Swap(false) {
		f.consumer.consumer.Wake()
	}
	f.roomFreed = false
}

// encode is the plan as it is stored.
func (f *forwarder) encode() []byte { return f.planner.Plan.EncodeFor(f.incarnation) }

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

// backOff keeps the topic from trying for a pause that grows up to most; for 0 the gate
// alone decides.
func (f *forwarder) backOff(now time.Time, most time.Duration, state api.State, reason string) {
	if most > 0 {
		f.retryAt = now.Add(f.backoff.Next(most))
	}
	f.sender.confirmed = false
	f.reporter.setState(state, reason)
}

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
