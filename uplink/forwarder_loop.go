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
		wasQueued := f.sender.queued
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
			if f.sender.producer != nil && f.idle() && !now.Before(f.sender.idleDeadline()) {
				f.closeUnused()
			}
			f.work(now)
			f.scheduleSlot(f.now)
		}
		if (wasQueued || f.sender.shortfall != shortfallNone) && !f.sender.queued { // the data cap may refuse an admitted send
			f.link.window.Leave(f.mailbox.wakeups)
		}
		f.publishStatus(now)
		if f.idle() { // an idle forwarder keeps no buffers
			m, f.reader.undecoded = mailboxContents{}, nil
			f.freeBuffers()
		}
		deleted := f.deleted
		if deleted {
			f.slot.leavePool()
		}
		reading := f.cursor.consumer != nil && !f.budget.suspended.Load()
		if reading && f.idle() && len(f.reader.assembler.chunks) == 0 {
			f.reporter.clearFailure(f.sender.producer != nil) // nothing is left to send, so no attempt would clear it
		}
		f.setTimer(f.nextTimeout())
		if f.canExit() && f.mailbox.tryIdle() { // A new goroutine may own f from here on.
			if deleted {
				f.up.unregister(f, true) // this starts a rescan, in case the topic was created again
			}
			return
		}
		f.sleep()
	}
}

// drainMailbox processes the deliveries and events in m.
func (f *forwarder) drainMailbox(m *mailboxContents, now time.Time) {
	if f.retry.cleared.Swap(false) {
		f.retry.at, f.sender.overloaded = time.Time{}, false
	}
	if len(f.reader.undecoded) == 0 {
		f.reader.undecoded, m.deliveries = m.deliveries, f.reader.undecoded
	}
	f.reader.undecoded = append(f.reader.undecoded, m.deliveries...)
	for i := range m.events {
		f.handle(&m.events[i], now)
	}
	f.sender.noteReceipts(now)
	f.cursor.commit()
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
		f.reader.onChunksDeadLettered(e, now)
	case partitionsChanged:
		if e.consumer == f.cursor.consumer {
			f.onPartitionsChanged(e.partitions, now)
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
		if !f.budget.suspended.Load() {
			f.reporter.setState(api.Idle, "") // It stays idle until there is something to send.
		}
		return
	}
	f.attaching = false
	f.attachAt = now.Add(attachRetryDelay)
	if errors.Is(e.err, edge.ErrTopicNotFound) {
		f.deleted = true // no failure: an unused queue is deleted too
		return
	}
	if !errors.Is(e.err, edge.ErrUnloaded) && !errors.Is(e.err, edge.ErrClosing) {
		f.reporter.setState(api.Waiting, e.err.Error())
	}
}

// onConsumerClosed handles the loss of the consumer when the topic is unloaded or deleted, or the
// cursor is reset.
func (f *forwarder) onConsumerClosed(e *event, now time.Time) {
	if e.consumer != f.cursor.consumer {
		return
	}
	f.sender.closeProducer()
	f.deadLetters.release()
	f.releaseConsumer()
	f.deleted = !f.link.broker.Exists(f.name)
	f.attachAt = now
}

// saveRetryDelay is the delay before a failed save is retried.
const saveRetryDelay = time.Second

func (f *forwarder) onSaved(e *event, now time.Time) {
	switch {
	case e.consumer != f.cursor.consumer: // The event is for an earlier consumer.
	case e.err == nil:
		f.planner.OnSaved()
	default:
		f.onSaveFailed(e.err, now)
	}
}

func (f *forwarder) onSaveFailed(err error, now time.Time) {
	f.saveAt = now.Add(saveRetryDelay)
	f.reporter.setState(api.Waiting, "failed to save the plan: "+err.Error())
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
	if e.consumer != f.cursor.consumer {
		f.deadLetters.release()
		return
	}
	it := f.planner.DeadLetterItem()
	drop := f.deadLetters.room.shouldDrop(e.err, f.cursor.messagesAfter(it.Last), f.link.opts.BackoffMax, now)
	if drop {
		f.cursor.topic.Retention().CountDeadLettersWithoutRoom(1)
	}
	if e.err == nil || drop {
		f.reporter.countDeadLetter(it, now)
		f.planner.OnDeadLettered()
		return
	}
	f.planner.OnDeadLetterFailed()
	f.retry.at = now.Add(f.retry.backoff.Next(f.link.opts.BackoffMax))
	f.reporter.setState(api.Waiting, "failed to dead-letter a message: "+e.err.Error())
}

// work decodes entries and executes the planner's steps until the planner has to wait.
func (f *forwarder) work(now time.Time) {
	f.attach(now)
	if f.cursor.consumer == nil {
		return
	}
	f.retrySave(now)
	f.sender.fitToLink()
	if f.sender.rateChanged.Swap(false) {
		f.sender.nextSendAt = now.Add(f.sender.rateLimitDelay(now))
	}
	for f.planner.BatchReady() && f.step() { // send ready batches before spending time on decoding
	}
	f.reader.decode(now)
	f.reader.assembler.expire(f.reader.lastReceiveTime, now)
	if f.sender.producer != nil && !f.sender.opening {
		f.sharder.checkPartitions(now)
	}
	for f.step() {
	}
	now = f.now
	f.reader.undecoded = f.reader.linger.update(f.reader.undecoded, now)
	f.reader.linger.timeTail(f.planner.AwaitingTail, now)
	f.sender.lastShortfall.Store(int32(f.sender.shortfall))
	f.cursor.commit()
	f.cursor.requestEntries()
	f.sharder.applyShared()
	if f.assignment.Prunable() {
		f.sharder.changeLayout(nil, "")
	}
	if f.shardFinished() && !f.sharder.done.Swap(true) {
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
	f.yieldOversized(now)
	if f.reader.decoding.entry != nil && f.planner.Window.Empty() { // no receipt will prompt the next step
		f.reader.memoryRetryAt = now
	}
}

// completePlannedBatch requests the missing messages of a planned batch from the broker.
func (f *forwarder) completePlannedBatch(now time.Time) {
	if f.planner.Starved && f.sender.producer != nil {
		f.budget.starved.Store(f.planner.StarvedUntil + 1)
		if f.link.overdraft.TryBeginScratch() {
			f.budget.hasTurn.Store(true)
		}
		f.reader.memoryRetryAt = now.Add(memoryRetryDelay)
		f.cursor.consumer.consumer.Wake()
		return
	}
	f.budget.starved.Store(0)
	if f.planner.Window.Empty() { // the rest was dropped or found in the cloud, so no receipt will release it
		f.budget.releaseOverdraft()
	}
}

// step executes the planner's next step, and reports whether another step may be possible.
func (f *forwarder) step() bool {
	now := f.now
	f.planner.Hold = f.blocked() || now.Before(f.sender.nextSendAt)
	f.sender.shortfall = shortfallNone
	f.planner.FlushDue = !f.flushAt.IsZero() && !now.Before(f.flushAt)
	f.planner.MoreExpected = f.reader.linger.expectsMore(now)
	f.planner.CaughtUp = f.cursor.decodedBelow >= nextIndex(f.cursor.topic)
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

// execute performs one step. It returns false if further steps have to wait.
func (f *forwarder) execute(s *plan.Step, now time.Time) bool {
	switch s.Action {
	case plan.ActionOpen:
		return f.sender.connect(s.Producer, now)
	case plan.ActionSave:
		f.cursor.sync(planSaved)
	case plan.ActionSend:
		return f.sender.send(s, now)
	case plan.ActionFlush:
		f.sender.producer.Flush()
	case plan.ActionReadBack:
		f.sender.readBack()
	case plan.ActionCommit:
		f.cursor.commit()
	case plan.ActionDeadLetter:
		if f.deadLetters.busy || now.Before(f.retry.at) {
			f.planner.OnDeadLetterFailed()
			return false
		}
		f.deadLetters.start(f.planner.DeadLetterItem())
	}
	return true
}

// idle reports whether the forwarder has no messages and no operation in progress.
func (f *forwarder) idle() bool {
	return !f.hasEntries() && !f.attaching && !f.awaitsResult()
}

// canExit reports whether the goroutine may exit. The consumer and the producer stay open. A small
// producer needs no goroutine to await receipts: when the link stalls, a thousand of them wait at once.
func (f *forwarder) canExit() bool {
	if f.deleted {
		return f.idle() && f.sender.producer == nil
	}
	hasSmallProducer := f.sender.producer != nil && f.sender.config.small
	needsSleep := f.sender.queued || f.stopping() // only sleep notices the shared window and an abort
	return f.cursor.consumer != nil && (f.idle() || hasSmallProducer && !needsSleep)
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
	waiting := f.cursor.consumer != nil && !f.planner.Window.Empty() && !f.sender.opening
	consider(f.attachAt, f.needsConsumer())
	consider(f.retry.at, (waiting || f.budget.suspended.Load()) && now.Before(f.retry.at))
	awaitsBreaker := f.sender.producer == nil && f.sender.breakerChanged != nil
	consider(f.sender.breakerRetryAt, waiting && awaitsBreaker && !now.Before(f.retry.at))
	consider(f.sender.nextSendAt, waiting && now.Before(f.sender.nextSendAt))
	consider(now.Add(f.link.window.RetryInterval()), f.sender.queued)
	consider(f.reader.linger.wait.until, f.reader.linger.waiting() && !f.stopping())
	consider(f.slot.readBy, now.Before(f.slot.readBy))
	consider(f.stopDeadline, now.Before(f.stopDeadline))
	consider(f.saveAt, !f.saveAt.IsZero())
	consider(f.flushAt, !f.flushAt.IsZero())
	consider(f.reader.linger.tailAt, !f.reader.linger.tailAt.IsZero() && !f.stopping())
	consider(f.reader.memoryRetryAt, !f.reader.memoryRetryAt.IsZero())
	consider(f.cursor.skipAt, !f.cursor.skipAt.IsZero())
	due := f.reader.assembler.deadline()
	consider(due, !due.IsZero())
	if f.sender.producer != nil {
		consider(f.slot.turnEnd, !f.slot.offered && now.Before(f.slot.turnEnd))
		consider(f.keepSlotUntil(), !f.slot.offered && now.Before(f.keepSlotUntil()))
		consider(f.sender.receiptDeadline(now), f.planner.Window.InFlight > 0 && !f.planner.DeadLettering)
		consider(f.sender.idleDeadline(), f.idle())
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
		f.timer = time.AfterFunc(timeout, f.mailbox.wake)
	case timeout > 0:
		f.timer.Reset(timeout)
	case f.timer != nil:
		f.timer.Stop()
	}
}

// sleep waits for a wakeup.
func (f *forwarder) sleep() {
	select {
	case <-f.mailbox.wakeups:
	case <-f.sender.breakerChanged:
		f.sender.breakerChanged = nil
	case <-f.stopped:
		f.stopped = nil
	case <-f.aborted:
		f.aborted = nil
	}
}

// finish advances a graceful stop and reports whether it is complete. It waits for outstanding
// receipts until the deadline, and then saves the final plan.
func (f *forwarder) finish(now time.Time) bool {
	if f.stopDeadline.IsZero() && f.stopRequested.Load() {
		f.stopDeadline = now.Add(f.link.opts.ReceiptTimeout)
	}
	pastDeadline := !f.stopDeadline.IsZero() && !now.Before(f.stopDeadline)
	late := f.up.aborted() || pastDeadline
	if late {
		f.cancel()
	}
	if f.cursor.consumer != nil && f.sender.producer != nil && !late {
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
	f.sender.closeProducer()
	f.deadLetters.release()
	f.planner.Plan.Trim()
	if f.cursor.consumer != nil && !f.link.stopping() && !f.saveFinalPlan(now) {
		return false
	}
	if f.cursor.consumer != nil {
		f.cursor.save(nil)
		f.cursor.consumer.consumer.Close()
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
	f.cursor.sync(finalPlanSaved)
	return false
}

func (f *forwarder) onFinalPlanSaved(e *event, now time.Time) {
	if e.consumer != f.cursor.consumer {
		return
	}
	f.savingFinal, f.savedFinal = false, e.err == nil
	if e.err != nil {
		f.onSaveFailed(e.err, now)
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
	f.budget.discard(late)
	if f.stopRequested.Load() && !f.link.stopping() {
		f.sender.previous.AwaitClose(f.link.opts.OperationTimeout)
		if f.sharder.done.Load() {
			f.sharder.removeCursor(f.cursor.topic, f.subscription())
		}
		f.up.unregister(f, false)
	}
}
