package rules

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
)

const (
	// workerBytes is the memory of a worker without state: its goroutine, consumer and producers.
	workerBytes = 24 << 10
	// freeStateBytes is the size of the state up to which a worker never waits for memory.
	freeStateBytes = 8 << 10
	// largeWorkBytes is the working memory from which messages are evaluated one at a time.
	largeWorkBytes = 128 << 10
	// outboxBytes is the size of the outputs at which a worker publishes them. Each counts with
	// outputOverhead.
	outboxBytes, outputOverhead = 256 << 10, 128

	// timerSpacing is the least time between two timers that close windows. Each costs a checkpoint.
	timerSpacing = time.Second
	// minBackoff is the first delay after an error.
	minBackoff = 10 * time.Millisecond
)

var (
	errFinished = errors.New("the rule or its source no longer exists")
	errNoTime   = errors.New("windows need the time")
	errNoMemory = errors.New("no memory for the rule's state; raise limits.memory or lower max_keys")
)

// phase is the stage in the life cycle of a worker.
type phase int

const (
	phaseActive phase = iota
	// no current rule with its ID reads the source; it finishes the backlog, unless the rule returns
	phaseRemoved
	phaseSourceDeleted // it only has to publish its last outputs
)

// worker runs one rule on one source: it passes the messages of its subscription to the engine, whose outputs and
// checkpoints go to the sink. Except for key, changed and progress, its fields belong to its goroutine.
type worker struct {
	m          *Manager
	key        workerKey
	sourceName string // key.source as expressions see it
	log        *slog.Logger
	counters   *counters
	changed    chan struct{} // capacity one; signaled after a reload or a step of the clock
	progress   atomic.Pointer[progress]

	source sourceReader
	engine *engine.Engine // nil until the first consumer has subscribed
	sink   sink
	memory stateCharge

	properties propertyMap // empty while the worker waits

	phase     phase
	rule      *rule // the latest definition that matched the source
	applied   *rule // the definition that the engine and the outboxes follow, or nil
	rewound   bool  // the latest entry had been processed before
	evictions int64 // the engine's evictions that are already counted
	backoff   time.Duration
	// countedGaps has the counted end of each gap that waits for a checkpoint, by its first index.
	countedGaps map[uint64]uint64

	windowTimer *time.Timer
	lastTimer   time.Time // when windows were last checked
}

func newWorker(m *Manager, key workerKey, r *rule, c *counters) *worker {
	log := m.opts.Logger.With("rule", r.Name, "topic", key.source.String())
	w := &worker{
		m: m, key: key, sourceName: key.source.String(), log: log, counters: c, changed: make(chan struct{}, 1),
		source: sourceReader{ctx: m.run, name: r.subscription(), wake: make(chan struct{}, 1)},
		sink:   sink{m: m, log: log, counters: c, timer: stoppedTimer()},
		memory: stateCharge{m: m, charge: m.broker.ChargeForwarding(workerBytes)},
		rule:   r, windowTimer: stoppedTimer(), countedGaps: map[uint64]uint64{},
	}
	m.charged.Add(workerBytes)
	w.progress.Store(&progress{state: api.Running})

	return w
}

// run retries until the manager stops, or the rule or the source no longer exists. The engine and
// the outboxes outlive each attempt, so only a restart needs a replay.
func (w *worker) run() {
	defer w.release()

	for {
		err := w.attempt()
		if errors.Is(err, errFinished) {
			return
		}

		if w.m.run.Err() != nil {
			if w.phase == phaseSourceDeleted {
				w.log.Error("the last outputs for a deleted topic are lost", "err", err)
			}

			return
		}

		// Unloading, seeking and deleting close clients. That is no fault if the next attempt succeeds.
		if errors.Is(err, errPredecessor) { // that rule reports it if it is held
			w.report(nil)
		} else if transient := errors.Is(err, edge.ErrUnloaded) || errors.Is(err, edge.ErrClosed); !transient ||
			w.backoff > 4*minBackoff {
			w.report(err)
		}

		w.backoff = min(max(2*w.backoff, minBackoff), w.m.opts.RetryInterval)
		select {
		case <-time.After(w.backoff):
		case <-w.changed:
		case <-w.m.run.Done():
			if w.phase != phaseSourceDeleted {
				return
			}
		}
	}
}

// release frees what newWorker and the attempts have taken.
func (w *worker) release() {
	w.sink.close()
	w.windowTimer.Stop()
	w.memory.release()
}

// attempt subscribes and processes input until an error occurs or the manager stops. It then saves a
// checkpoint, so that no processed input counts against a quota while the worker waits, and closes
// the consumer, so that no delivery holds memory.
func (w *worker) attempt() error {
	w.sink.err = nil
	if err := w.subscribe(); errors.Is(err, edge.ErrTopicNotFound) {
		return w.finishDeleted()
	} else if err != nil {
		return err
	}

	defer w.source.close()

	attachment := w.source.consumer.Attachment()
	if w.engine == nil {
		if err := w.restore(attachment); err != nil {
			hasNoState := attachment == nil || errors.Is(err, errBadCheckpoint)
			if hasNoState && w.m.lookup(w.key) == nil {
				return w.unsubscribe()
			}

			w.countDropped()

			return err
		}
	}

	w.sink.unsaved = w.sink.unsaved || attachment == nil
	err := w.consume()
	if w.sink.since.any() && !errors.Is(err, errFinished) {
		_ = w.sink.checkpoint() // the next attempt or a replay makes up for a failure
	}

	return err
}

// subscribe replaces the consumer. It returns edge.ErrTopicNotFound if the source was deleted, even
// if there is a new topic of that name.
func (w *worker) subscribe() error {
	t, err := w.m.broker.Open(w.m.run, w.key.source, broker.MustExist)
	isReplaced := err == nil && w.engine != nil && t.IncarnationID() != w.sink.Incarnation
	if w.phase == phaseSourceDeleted || isReplaced {
		return edge.ErrTopicNotFound
	} else if err != nil {
		return err
	}

	// In this order, a subscription that is deleted after its rule was removed is never created again.
	missing := !t.Subscriptions().Has(w.source.name)
	r := w.m.lookup(w.key)
	w.rule = cmp.Or(r, w.rule)
	if r == nil && missing {
		if w.sink.buffered > 0 {
			w.log.Error("the subscription of a removed rule was deleted; its last outputs are lost")
		}

		return errFinished
	}

	if missing {
		if err := w.source.create(t, r.firstEntry(w.key.source)); err != nil {
			return err
		}
	}

	err = w.source.open(t, "rule "+w.key.rule)
	w.sink.cursor = w.source.consumer

	return err
}

// consume is the worker's event loop. While there is no input, it runs only to close windows and to
// save one checkpoint.
func (w *worker) consume() error {
	if w.sink.unsaved && w.sink.checkpoint() != nil {
		w.countDropped()
		return w.sink.err
	}

	if err := w.prepare(); err != nil { // this precedes the first read
		return err
	}

	if w.progress.Load().source == nil {
		w.report(nil) // the backlog is known now
	}

	w.source.consumer.Flow(inboxMessages)

	for timerDue := true; ; {
		if err := w.step(timerDue); err != nil {
			return err
		}

		w.backoff = 0
		timerDue = false
		w.report(nil)

		// A full store can hold the source because of the processed input. No new input would then cause a checkpoint.
		var filling <-chan struct{}
		if w.sink.since.processed {
			filling = w.m.broker.StoreFilling()
		}

		select {
		case <-w.source.wake:
		case <-filling:
		case <-w.changed:
			timerDue = true
		case <-w.windowTimer.C:
			timerDue = true
		case <-w.sink.timer.C:
			w.sink.since.overdue = true
		case <-w.m.run.Done():
			return w.m.run.Err()
		}
	}
}

// prepare applies a reload and publishes what an earlier attempt has left. It returns an error if the
// worker cannot take input.
func (w *worker) prepare() error {
	w.countDropped()
	if err := w.applyRule(); err != nil {
		return err
	}

	w.sink.publish()
	if w.sink.err != nil {
		return w.sink.err
	}

	if w.engine.Program().Rule().Window != nil && !w.engine.Replaying() {
		if clock := w.m.broker.Clock().Status(); clock.Lost {
			return fmt.Errorf("%w: %s", errNoTime, clock.Reason)
		}
	}

	if err := w.chargeMemory(); err != nil && !w.caughtUp() { // timers go on, because they free memory
		return err
	}

	return nil
}

// step processes the queued input, and then everything that is due.
func (w *worker) step(timerDue bool) error {
	if err := w.processQueue(); err != nil {
		return err
	}

	out := &w.sink.Outboxes[results]
	out.urgent = out.size() > 0 && w.rule.noteResults()

	if w.engine.Replaying() && w.caughtUp() {
		if err := w.sink.skipReplay("the input was dropped"); err != nil {
			return err
		}
	}

	if err := w.prepare(); err != nil { // a removed rule may have finished its input
		return err
	}

	if err := w.closeWindows(timerDue); err != nil {
		return err
	}

	w.sink.publish()
	out.urgent = false
	w.noteOverQuota()
	if w.sink.isCheckpointDue() || (w.sink.since.processed && w.blocksProducers()) {
		return w.sink.checkpoint()
	}

	return w.sink.err
}

// blocksProducers reports whether a checkpoint could relieve a quota that is reached, or is needed
// to keep the processed input below the source's quota.
func (w *worker) blocksProducers() bool {
	retention := w.source.consumer.Topic().Retention()
	if retention.NearsSizeQuota(int64(w.sink.since.inputBytes)) {
		return true
	}

	return (w.m.broker.StoreFull() || retention.QuotaBlocked()) && w.caughtUp()
}

// caughtUp reports whether every stored message of the source is processed.
func (w *worker) caughtUp() bool { return w.source.endsAt(w.sink.done()) }

func (w *worker) processQueue() error {
	queue, closed := w.source.inbox.Take()
	defer w.source.inbox.Release(queue)
	defer func() { w.properties = propertyMap{} }()

	if closed != nil {
		return closed
	}

	if err := w.prepare(); err != nil { // this follows Take, so that a reload applies to all later messages
		return err
	}

	permits := 0
	for i := range queue {
		permits += int(queue[i].Entry.Meta.Messages)
	}

	if permits > 0 { // read the next entries meanwhile
		w.source.consumer.Flow(permits)
		w.source.consumer.Wake()
	}

	for i := range queue {
		replaying := w.engine.Replaying()
		err := w.processEntry(&queue[i].Entry)
		if err == nil && replaying && !w.engine.Replaying() {
			err = w.prepare()
		}

		if err != nil {
			return err
		}
	}

	return nil
}

func (w *worker) processEntry(e *edge.Entry) error {
	first := e.Index
	switch order := e.Position.Compare(w.sink.At); {
	case order == 0 && w.sink.Partial:
		first = w.sink.Next
	case order <= 0:
		if !w.sink.since.processed && !w.rewound {
			w.log.Warn("a rule skips messages that it has already processed")
		}

		w.rewound = true
		w.sink.markDirty() // the checkpoint moves the cursor back

		return nil
	case e.Index > w.sink.Next:
		w.countDropped()
	}

	w.rewound = false
	if w.sink.RestoredEnd != nil && e.Index >= *w.sink.RestoredEnd {
		if err := w.endRestoredInput(); err != nil {
			return err
		}

		if err := w.prepare(); err != nil { // a replay may have ended
			return err
		}
	}

	arrival := e.Meta.ReceiveTime + w.correction(e.Meta.Received(), &w.sink.Correction)
	if w.sink.err != nil {
		return w.sink.err
	}

	w.sink.markDirty()
	w.sink.At = e.Position
	w.sink.Partial = true
	w.sink.Next = first
	for in, err := range w.m.messages(w.m.run, e, first) {
		if err = cmp.Or(err, w.sink.err); err != nil {
			return err
		}

		if r := w.engine.Program().Rule(); !Selects(&r, in.Key) {
			continue
		}

		w.complete(&in, &e.Meta, arrival)
		if err := w.date(&in, &e.Meta); err != nil {
			return err
		}

		w.process(&in)
	}

	w.sink.Partial = false
	w.sink.Next = e.LastIndex() + 1
	w.sink.since.inputBytes += len(e.Data)

	return cmp.Or(w.sink.err, w.chargeMemory())
}

// complete sets the fields of a message that depend on its entry and on the rule.
func (w *worker) complete(in *input, meta *edge.EntryMetadata, arrival int64) {
	in.Properties = w.properties.of(in.properties)
	in.Topic = w.sourceName
	in.Arrival = arrival
	in.DeliverAt = meta.DeliverAt
	if meta.DeliverAt != 0 && w.m.broker.Options().RelativeDelays {
		in.DeliverAt = meta.DueTime(func(*edge.EntryMetadata) int64 { return arrival })
	}

	// Nothing corrects the property later. Without it, the expiry counts from the arrival of the result.
	lacksStart := in.Properties[edge.ExpiryProperty] != "" && in.Properties[edge.ExpiryStartProperty] == ""
	if monitor := w.m.broker.Clock(); lacksStart && !monitor.Status().Lost && !monitor.IsUnverified(meta.Received()) {
		in.expiryStart = strconv.FormatInt(meta.ExpiryStart(arrival), 10)
	}

	if r := w.engine.Program().Rule(); in.binaryKey && r.Window != nil && r.Key == "" {
		in.Class = class{parseClass(in.Class).Clusters, true}.String()
	}
}

func (w *worker) process(in *input) {
	if size := w.engine.WorkingMemory(in.Message); size > largeWorkBytes {
		end, err := w.m.largeWork.Scratch(w.m.finish, int64(size))
		if err != nil {
			w.sink.err = err
			return
		}
		defer end()
	}

	w.sink.process(in)
	w.counters.Update(func(total *api.Rule) {
		total.In++
		total.BytesIn += int64(len(in.Payload))
	})
}

// closeWindows closes the windows that are due, if timerDue is set, and sets the timer for the next.
func (w *worker) closeWindows(timerDue bool) (err error) {
	w.windowTimer.Stop()
	poll := w.engine.Replaying() || w.phase == phaseRemoved // nothing signals that the rest of the input was dropped
	if _, open := w.engine.NextDeadline(); !open && !poll {
		return nil
	}

	stamp := w.m.broker.Clock().Now() // this must precede caughtUp
	now := stamp.Wall + w.m.broker.Clock().Correction(stamp)
	if timerDue {
		w.lastTimer = time.Now()
		if !w.engine.Replaying() && w.caughtUp() {
			err = w.engine.Advance(now, &w.sink)
		}
	}

	spacing := timerSpacing - time.Since(w.lastTimer)
	if deadline, open := w.engine.NextDeadline(); poll {
		w.windowTimer.Reset(spacing)
	} else if open {
		w.windowTimer.Reset(max(spacing,
			time.Duration(min(max(deadline-now, 0), 24*time.Hour.Milliseconds()))*time.Millisecond))
	}

	return err
}

// chargeMemory updates the worker's charge. The error is errNoMemory.
func (w *worker) chargeMemory() error {
	return w.memory.update(w.engine.Size(), w.sink.buffered+w.sink.savedBytes)
}

// countDropped counts and logs the input that was dropped from the subscription. It removes a gap only after a
// checkpoint: a replay must not see messages that the engine has passed over.
func (w *worker) countDropped() {
	if !w.source.consumer.HasGaps() {
		return
	}

	if w.engine != nil {
		_ = w.sink.checkpoint()
	}

	for _, gap := range w.source.consumer.Gaps() {
		if n := int64(gap.Last+1) - int64(max(gap.First, w.sink.Next, w.countedGaps[gap.First])); n > 0 {
			w.counters.Update(func(total *api.Rule) { total.Dropped += n })
			message := "messages were dropped before a rule had processed them"
			if w.engine != nil && w.engine.Replaying() {
				message = "messages were dropped before a rule had replayed them after a crash; its results for that time may be repeated or incomplete"
			}

			w.log.Error(message, "messages", n, "reason", gap.Reason.String())
		}

		if w.sink.unsaved {
			w.countedGaps[gap.First] = gap.Last + 1
		} else {
			delete(w.countedGaps, gap.First)
			w.source.consumer.AckGap(gap, nil)
		}
	}
}

// applyRule brings the engine and the outboxes up to date with the configuration.
func (w *worker) applyRule() error {
	r := w.m.lookup(w.key)
	state := w.progress.Load().state
	stuck := state != api.Running
	w.phase = phaseActive
	if r == nil {
		// the rule may return unchanged
		w.phase = phaseRemoved
		w.applied = nil
	}

	if r == nil || r != w.applied {
		if err := w.source.setCollecting(r != nil); err != nil {
			return err
		}
	}

	takesInput := state != api.WaitingForTime && state != api.WaitingForMemory
	switch {
	case r == w.applied && r != nil:
		return nil
	case w.engine.Replaying():
		if r != nil && stuck { // a target that is being replaced may be what holds the replay
			return w.retarget(r)
		}

		return nil
	case r == nil && takesInput && !w.caughtUp():
		return nil // the input from before the removal comes first
	case r == nil:
		if err := w.flush(); err != nil {
			return err
		}

		return w.unsubscribe()
	}

	if err := w.engine.SetProgram(r.program, &w.sink); err != nil {
		return err
	}

	if err := w.retarget(r); err != nil {
		return err
	}

	w.rule = r
	w.applied = r
	w.memory.granted = w.engine.Size() // a lower max_keys needs input to take effect

	return nil
}

// retarget switches to the topics of r. Outputs that the former topics have refused go there too.
func (w *worker) retarget(r *rule) error {
	for s := range numStreams {
		o := &w.sink.Outboxes[s]
		former := o.Topic
		name, err := r.target(s, w.key.source)
		if err != nil {
			return fmt.Errorf("%s: %w", streamFields[s], err)
		}

		if name == former {
			continue
		}

		if w.sink.unsaved { // the former topic has not been offered its outputs yet
			return w.sink.err
		}

		if s == results {
			if err := w.leaveTarget(); err != nil {
				return err
			}
		}

		w.sink.publish()
		o.disconnect()
		o.Topic = name
		w.sink.err = nil
		w.sink.unsaved = true
		if err := w.sink.checkpoint(); err != nil {
			return err
		}

		o.forget(w.m.run, former)
	}

	return nil
}

// flush closes all windows and publishes all outputs.
func (w *worker) flush() error {
	err := w.engine.Flush(&w.sink)
	w.sink.publish()
	return cmp.Or(err, w.sink.err)
}

// unsubscribe deletes the subscription of a removed rule. It returns errFinished on success.
func (w *worker) unsubscribe() error {
	if w.sink.since.processed && w.sink.checkpoint() != nil { // the backlog is then only what is not processed
		return w.sink.err
	}

	if err := w.leaveTarget(); err != nil {
		return err
	}

	unprocessed, err := w.source.delete()
	if err != nil {
		return fmt.Errorf("delete the subscription: %w", err)
	}

	level := slog.LevelInfo
	if unprocessed > 0 {
		level = slog.LevelWarn
	}

	w.log.Log(context.Background(), level, "deleted the subscription of a removed rule",
		"unprocessed_messages", unprocessed)

	return w.finish()
}

// finishDeleted publishes the open windows of a deleted source. It returns errFinished on success.
func (w *worker) finishDeleted() error {
	if w.engine == nil {
		return errFinished
	}

	w.phase = phaseSourceDeleted
	w.sink.cursor = nil
	w.sink.unsaved = false
	w.countDropped()
	if r := w.m.lookup(w.key); r != nil && w.backoff > minBackoff { // a reload may have fixed the target
		if err := w.retarget(r); err != nil {
			return err
		}
	}

	if err := w.sink.skipReplay("the topic was deleted"); err != nil {
		return err
	}

	if err := w.flush(); err != nil {
		return err
	}

	return w.finish()
}

func (w *worker) finish() error {
	for s := range w.sink.Outboxes {
		if o := &w.sink.Outboxes[s]; w.engine != nil {
			o.forget(w.m.run, o.Topic)
		}
	}

	return errFinished
}

// stateCharge is the memory of one worker. It also counts in Manager.charged.
type stateCharge struct {
	m       *Manager
	charge  memory.Charge
	granted int // bytes of state that need no free memory
}

// update charges the bytes of the engine's state and of the sink. It returns errNoMemory if the state has
// outgrown the memory that is free. A state that does not grow never has to wait.
func (c *stateCharge) update(state, sink int) error {
	n := int64(workerBytes + state + sink)
	c.m.charged.Add(n - c.charge.Bytes())
	c.charge.Set(n)
	if state > max(c.granted, freeStateBytes) && !c.m.fits(0) {
		return errNoMemory
	}

	c.granted = max(state, min(c.granted, 2*state))

	return nil
}

func (c *stateCharge) release() {
	c.m.charged.Add(-c.charge.Bytes())
	c.charge.Release()
}
