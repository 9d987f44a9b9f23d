package uplink

import (
	"errors"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// loop is the forwarder's goroutine. It exits when canExit allows. The next delivery, event or
// timeout starts it again.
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
		if f.idle() { // an idle forwarder keeps no buffers
			m, f.reader.undecoded = mailboxContents{}, nil
			f.freeBuffers()
		}
		deleted := f.deleted
		if deleted {
			f.slot.leavePool()
		}
		if f.idle() && f.consumer != nil && !f.slot.suspended.Load() && len(f.assembler.chunks) == 0 {
			f.reporter.clearFailure() // nothing is left to send, so no attempt would clear it
		}
		f.setTimer(f.nextTimeout())
		if f.canExit() && f.mailbox.tryIdle() { // from here on, a new goroutine may own f
			f.forgetIfDeleted(deleted)
			return
		}
		f.sleep()
	}
}

// drainMailbox processes the deliveries and events in m.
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

// attachRetryDelay is the delay between attempts to subscribe, for example while the followed
// subscription does not exist yet.
const attachRetryDelay = 2 * time.Second

func (f *forwarder) onAttached(e *event, now time.Time) {
	if e.err == nil {
		f.initConsumer(e.consumer)
		if !f.slot.suspended.Load() {
			f.reporter.setState(api.Idle, "") // until there is something to send
		}
		return
	}
	f.attaching = false
	f.attachAt = now.Add(attachRetryDelay)
	if errors.Is(e.err, edge.ErrTopicNotFound) {
		f.deleted = true
	}
	if !errors.Is(e.err, edge.ErrUnloaded) && !errors.Is(e.err, edge.ErrClosing) {
		f.reporter.setState(api.Waiting, e.err.Error())
	}
}

// onConsumerClosed handles the loss of the consumer when the topic is unloaded or deleted, or the
// cursor is reset.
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

// saveRetryDelay is the delay before a failed save is retried.
const saveRetryDelay = time.Second

func (f *forwarder) onSaved(e *event, now time.Time) {
	switch {
	case e.consumer != f.consumer:
	case e.err == nil:
		f.planner.OnSaved()
	default:
		f.saveAt = now.Add(saveRetryDelay)
		f.reporter.setState(api.Waiting, "failed to save the plan: "+e.err.Error())
	}
}

// retrySave lets the planner repeat a failed save once saveAt has passed.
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
	f.reporter.setState(api.Waiting, "failed to dead-letter a message: "+e.err.Error())
}

// work decodes entries and executes the planner's steps until the planner has to wait.
func (f *forwarder) work(now time.Time) {
	f.attach(now)
	if f.consumer == nil {
		return
	}
	f.retrySave(now)
	if f.rateChanged.Swap(false) {
		f.sender.nextSendAt = now.Add(f.sender.rateLimitDelay(now))
	}
	for f.planner.BatchReady() && f.step() { // send ready batches before spending time on decoding
	}
	f.reader.decode(now)
	f.assembler.expire(now)
	f.sharder.checkPartitions(now)
	for f.step() {
	}
	now = f.now
	f.linger.update(now)
	f.linger.timeTail(now)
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
	case !f.planner.FlushPending:
		f.flushAt = time.Time{}
	case f.flushAt.IsZero():
		f.flushAt = now.Add(flushDelay)
	}
	f.completePlannedBatch(now)
	f.reader.yieldOversized(now)
	if f.reader.decoding.entry != nil && f.planner.Window.Empty() { // no receipt will prompt the next step
		f.reader.memoryRetryAt = now
	}
}

// completePlannedBatch requests the missing messages of a planned batch from the broker.
func (f *forwarder) completePlannedBatch(now time.Time) {
	if f.planner.Starved && f.sender.producer != nil {
		f.starved.Store(f.planner.StarvedUntil + 1)
		if f.up.overdraft.TryBeginScratch() {
			f.hasTurn.Store(true)
		}
		f.reader.memoryRetryAt = now.Add(memoryRetryDelay)
		f.consumer.consumer.Wake()
		return
	}
	f.starved.Store(0)
	if f.planner.Window.Empty() { // the rest was dropped or found in the cloud, so no receipt will release it
		f.releaseOverdraft()
	}
}

// step executes the planner's next step, and reports whether another step may be possible.
func (f *forwarder) step() bool {
	now := f.now
	f.planner.Hold, f.sender.shortfall = f.blocked() || now.Before(f.sender.nextSendAt), shortfallNone
	f.planner.FlushDue = !f.flushAt.IsZero() && !now.Before(f.flushAt)
	f.planner.MoreExpected = f.linger.expectsMore(now)
	f.planner.CaughtUp = f.reader.decodedBelow >= nextIndex(f.topic)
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

// flushDelay is how long a full batch at the end of the window waits for a next message before it
// is flushed.
const flushDelay = 20 * time.Millisecond

// commit releases finished messages and advances the cursor, without waiting for an fsync. If a
// crash loses the update, the messages are resent and the cloud deduplicates them.
func (f *forwarder) commit() {
	if f.consumer == nil {
		return
	}
	var released entryRef // collects the memory, to release it at once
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
			f.ackPosition, f.ackUpTo = it.Msg.entry.ackPosition, &f.ackPosition
			released.merge(it.Msg.entry)
		}
	})
	f.drop(&released)
	if f.planner.Window.Empty() && !f.planner.DeadLettering {
		f.planner.Plan.Commit(f.reader.decodedBelow)
	}
	f.sender.draining = f.sender.draining && len(f.planner.Window.Unsent()) > 0
	skipped := f.ackUpTo != nil
	if moved || f.skippedDue() {
		f.consumer.consumer.SaveAttachment(f.encodePlan(), f.planner.Plan.Next, f.ackUpTo, nil)
		f.ackUpTo, f.skipped, f.skipAt = nil, 0, time.Time{}
		f.sharder.assignment.Commit(f.sharder.id, f.planner.Plan.Next)
	}
	f.roomFreed = f.roomFreed || moved || skipped
}

// requestEntries returns flow permits and wakes the dispatcher. It is called after the sends, so
// that reading does not compete with them for the CPU.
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

// encodePlan returns the plan in its on-disk format.
func (f *forwarder) encodePlan() []byte { return f.planner.Plan.EncodeFor(f.incarnation) }

// execute performs one step. It returns false if further steps have to wait.
func (f *forwarder) execute(s *plan.Step, now time.Time) bool {
	switch s.Action {
	case plan.ActionOpen:
		return f.sender.connect(s.Producer, now)
	case plan.ActionSave:
		consumer := f.consumer
		consumer.consumer.SaveAttachment(f.encodePlan(), f.planner.Plan.Next, f.ackUpTo, func(err error) {
			f.post(event{kind: planSaved, consumer: consumer, err: err})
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

// backOff sets the state and delays the next producer by an exponential backoff of up to maxDelay.
// If maxDelay is 0, only the circuit breaker delays it.
func (f *forwarder) backOff(now time.Time, maxDelay time.Duration, state api.State, reason string) {
	if maxDelay > 0 {
		f.retryAt = now.Add(f.backoff.Next(maxDelay))
	}
	f.sender.confirmed, f.sender.timedOut = false, false
	f.reporter.setState(state, reason)
}

// idle reports whether the forwarder has no messages and no operation in progress.
func (f *forwarder) idle() bool {
	return f.planner.Window.Empty() && len(f.reader.undecoded) == 0 && !f.sender.opening && !f.attaching && !f.deadLetters.busy && !f.planner.Saving
}

// canExit reports whether the goroutine may exit. The consumer and the producer stay open. A small
// producer needs no goroutine to await receipts: when the link stalls, a thousand of them wait at once.
func (f *forwarder) canExit() bool {
	if f.deleted {
		return f.idle() && f.sender.producer == nil
	}
	hasSmallProducer := f.sender.producer != nil && f.sender.config.small
	needsSleep := f.sender.queued || f.stopping() // only sleep notices the shared window and an abort
	return f.consumer != nil && (f.idle() || hasSmallProducer && !needsSleep)
}

// nextTimeout returns the time until the earliest deadline, or 0 if there is none. Deadlines are
// compared with f.now, so that one which has passed since the last decision is not missed.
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
	consider(f.retryAt, (waiting || f.slot.suspended.Load()) && now.Before(f.retryAt))
	consider(f.sender.breakerRetryAt, waiting && f.sender.producer == nil && f.sender.breakerChanged != nil && !now.Before(f.retryAt))
	consider(f.sender.nextSendAt, waiting && now.Before(f.sender.nextSendAt))
	consider(now.Add(f.up.window.RetryInterval()), f.sender.queued)
	consider(f.linger.wait.until, f.linger.waiting() && !f.stopping())
	consider(f.slot.readBy, now.Before(f.slot.readBy))
	consider(f.stopDeadline, now.Before(f.stopDeadline))
	consider(f.saveAt, !f.saveAt.IsZero())
	consider(f.flushAt, !f.flushAt.IsZero())
	consider(f.linger.tailAt, !f.linger.tailAt.IsZero() && !f.stopping())
	consider(f.reader.memoryRetryAt, !f.reader.memoryRetryAt.IsZero())
	consider(f.skipAt, !f.skipAt.IsZero())
	due := f.assembler.deadline()
	consider(due, !due.IsZero())
	if f.sender.producer != nil {
		consider(f.slot.turnEnd, !f.slot.offered && now.Before(f.slot.turnEnd))
		consider(f.slot.keepUntil(), !f.slot.offered && now.Before(f.slot.keepUntil()))
		consider(f.sender.receiptDeadline(now), f.planner.Window.InFlight > 0 && !f.planner.DeadLettering)
		consider(f.sender.lastUsed.Add(f.up.opts.IdleTimeout), f.idle())
	}
	if next.IsZero() {
		return 0
	}
	return max(time.Until(next), time.Millisecond)
}

// setTimer makes the timer wake the forwarder after timeout, or stops it if that is 0.
func (f *forwarder) setTimer(timeout time.Duration) {
	switch {
	case timeout > 0 && f.timer == nil:
		f.timer = time.AfterFunc(timeout, f.wake)
	case timeout > 0:
		f.timer.Reset(timeout)
	case f.timer != nil:
		f.timer.Stop()
	}
}

// sleep waits for a wakeup.
func (f *forwarder) sleep() {
	select {
	case <-f.mailbox.wake:
	case <-f.sender.breakerChanged:
		f.sender.breakerChanged = nil
	case <-f.stopped:
		f.stopped = nil
	case <-f.aborted:
		f.aborted = nil
	}
}

// requestStop stops the forwarder gracefully. A rescan then starts a new one if a route still
// matches.
func (f *forwarder) requestStop() {
	f.stopRequested.Store(true)
	f.wake()
}

// stopping reports whether the uplink or this forwarder is stopping.
func (f *forwarder) stopping() bool { return f.up.stopping() || f.stopRequested.Load() }

// finish advances a graceful stop and reports whether it is complete. It waits for outstanding
// receipts until the deadline, and then saves the final plan.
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
		f.consumer.consumer.SaveAttachment(f.encodePlan(), f.planner.Plan.Next, f.ackUpTo, nil)
		f.consumer.consumer.Close()
		f.releaseConsumer()
	}
	return true
}

// saveFinalPlan syncs the final plan and reports whether it is durable. The next forwarder assumes
// that the plan it loads is durable.
func (f *forwarder) saveFinalPlan(now time.Time) bool {
	if f.savedFinal || f.savingFinal || now.Before(f.saveAt) {
		return f.savedFinal
	}
	f.savingFinal = true
	consumer := f.consumer
	consumer.consumer.SaveAttachment(f.encodePlan(), f.planner.Plan.Next, f.ackUpTo, func(err error) {
		f.post(event{kind: finalPlanSaved, consumer: consumer, err: err})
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
		f.saveAt = now.Add(saveRetryDelay)
		f.reporter.setState(api.Waiting, "failed to save the plan: "+e.err.Error())
	}
}

// exit cleans up a finished forwarder. The mailbox stays marked as running, so the goroutine is
// never started again. The cloud allows one connection per producer name, so exit waits for the
// producer to close before a successor can start.
func (f *forwarder) exit() {
	f.setTimer(0)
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
