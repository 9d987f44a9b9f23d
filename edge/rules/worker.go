package rules

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
	"wayside/edge/topic"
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

	// clockTolerance is the change of the clock correction, in ms, that is not worth a checkpoint.
	clockTolerance = 1000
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

// worker runs one rule on one source. Except for key, changed and progress, its fields belong to its
// goroutine.
type worker struct {
	m          *Manager
	key        workerKey
	sourceName string // key.source as expressions see it
	log        *slog.Logger
	counters   *counters
	changed    chan struct{} // capacity one; signaled after a reload or a step of the clock
	progress   atomic.Pointer[progress]
	memory     memory.Charge
	charged    int64 // bytes in memory and in Manager.charged

	rule      *rule           // the latest definition that matched the source
	applied   *rule           // the definition that the engine and the outboxes follow, or nil
	consumer  *topic.Consumer // closed while the worker waits to retry
	inbox     *inproc.Inbox
	inboxWake chan struct{}

	state
	engine    *engine.Engine // nil until the first consumer has subscribed
	input     *input         // the message that the engine is processing, or nil
	evictions int64          // of the engine, already counted

	err           error // ends the current attempt; set by publish and Save
	unsaved       bool  // nothing may be published before a checkpoint is durable
	dirty         bool  // input was processed since the checkpoint
	published     bool  // outputs were stored since the checkpoint
	sourceDeleted bool
	removed       bool // no current rule with this ID reads the source
	rewound       bool // the latest entry had been processed before
	granted       int  // bytes of state that need no free memory
	inputBytes    int  // since the checkpoint
	buffered      int  // estimated bytes in the outboxes
	savedBytes    int  // size of the latest checkpoint, which the cursor keeps in memory

	checkpointTimer, windowTimer *time.Timer
	lastTimer                    time.Time // when windows were last checked
	backoff                      time.Duration
}

func newWorker(m *Manager, key workerKey, r *rule, c *counters) *worker {
	w := &worker{
		m: m, key: key, sourceName: key.source.String(), rule: r, counters: c, log: m.opts.Logger.With("rule", r.Name, "topic", key.source.String()),
		changed: make(chan struct{}, 1), inboxWake: make(chan struct{}, 1), memory: m.broker.ChargeForwarding(workerBytes),
		checkpointTimer: stoppedTimer(), windowTimer: stoppedTimer(),
	}
	w.setCharge(workerBytes)
	w.progress.Store(&progress{state: api.Running})
	return w
}

// run retries until the manager stops, or the rule or the source no longer exists. The engine and
// the outboxes outlive each attempt, so only a restart needs a replay.
func (w *worker) run() {
	defer func() {
		w.Outboxes[results].disconnect()
		w.Outboxes[rejections].disconnect()
		w.checkpointTimer.Stop()
		w.windowTimer.Stop()
		w.m.charged.Add(-w.charged)
		w.memory.Release()
	}()
	for {
		err := w.attempt()
		if errors.Is(err, errFinished) {
			return
		}
		if w.m.run.Err() != nil {
			if w.sourceDeleted {
				w.log.Error("the last outputs for a deleted topic are lost", "err", err)
			}
			return
		}
		// Unloading, seeking and deleting close clients. That is no fault if the next attempt succeeds.
		if errors.Is(err, errPredecessor) { // that rule reports it if it is held
			w.report(nil)
		} else if transient := errors.Is(err, edge.ErrUnloaded) || errors.Is(err, edge.ErrClosed); !transient || w.backoff > 4*minBackoff {
			w.report(err)
		}
		w.backoff = min(max(2*w.backoff, minBackoff), w.m.opts.RetryInterval)
		select {
		case <-time.After(w.backoff):
		case <-w.changed:
		case <-w.m.run.Done():
			if !w.sourceDeleted {
				return
			}
		}
	}
}

// attempt subscribes and processes input until an error occurs or the manager stops. It then saves a
// checkpoint, so that no processed input counts against a quota while the worker waits, and closes
// the consumer, so that no delivery holds memory.
func (w *worker) attempt() error {
	w.err = nil
	if err := w.subscribe(); errors.Is(err, edge.ErrTopicNotFound) {
		return w.finishDeleted()
	} else if err != nil {
		return err
	}
	defer func() {
		w.consumer.Close()
		queue, _ := w.inbox.Take()
		inproc.Release(queue)
	}()
	attachment := w.consumer.Attachment()
	if w.engine == nil {
		if err := w.restore(attachment); err != nil && w.m.lookup(w.key) == nil && (attachment == nil || errors.Is(err, errBadCheckpoint)) {
			return w.unsubscribe()
		} else if err != nil {
			return err
		}
	}
	w.unsaved = w.unsaved || attachment == nil
	err := w.consume()
	if (w.dirty || w.published) && !errors.Is(err, errFinished) {
		_ = w.checkpoint() // the next attempt or a replay makes up for a failure
	}
	return err
}

// subscribe replaces the consumer. It returns edge.ErrTopicNotFound if the source was deleted, even
// if there is a new topic of that name.
func (w *worker) subscribe() error {
	t, err := w.m.broker.Open(w.m.run, w.key.source, false)
	if w.sourceDeleted || err == nil && w.engine != nil && t.IncarnationID() != w.Incarnation {
		return edge.ErrTopicNotFound
	} else if err != nil {
		return err
	}
	r := w.m.lookup(w.key)
	w.rule = cmp.Or(r, w.rule)
	if r == nil && !slices.Contains(t.Subscriptions().Names(), w.rule.subscription()) {
		if w.buffered > 0 {
			w.log.Error("the subscription of a removed rule was deleted; its last outputs are lost")
		}
		return errFinished
	}
	in := inproc.NewInbox(inboxBytes, w.inboxWake)
	c, err := t.Subscribe(w.m.run, edge.SubscribeOptions{
		Name: w.rule.subscription(), Type: edge.Exclusive, Durable: true, Initial: edge.InitialEarliest,
		Consumer: "rule " + w.key.rule, Epoch: -1, AnySchema: true, AutoSubscribe: r != nil, System: true,
	}, in, peer)
	if err == nil {
		w.consumer, w.inbox = c, in
	}
	return err
}

// consume is the worker's event loop. While there is no input, it runs only to close windows and to
// save one checkpoint.
func (w *worker) consume() error {
	if w.unsaved && w.checkpoint() != nil {
		return w.err
	}
	if err := w.prepare(); err != nil { // before anything is read
		return err
	}
	if w.progress.Load().source == nil {
		w.report(nil) // the backlog is known now
	}
	w.consumer.Flow(inboxMessages)
	for timerDue := true; ; {
		if err := w.step(timerDue); err != nil {
			return err
		}
		w.backoff, timerDue = 0, false
		w.report(nil)
		select {
		case <-w.inboxWake:
		case <-w.changed:
			timerDue = true
		case <-w.windowTimer.C:
			timerDue = true
		case <-w.checkpointTimer.C:
			w.inputBytes = checkpointBytes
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
	if w.publish(); w.err != nil {
		return w.err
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
	if w.engine.Replaying() && w.caughtUp() {
		if err := w.skipReplay("the input was dropped"); err != nil {
			return err
		}
	}
	if err := w.prepare(); err != nil { // a removed rule may have finished its input
		return err
	}
	if err := w.closeWindows(timerDue); err != nil {
		return err
	}
	w.publish()
	// The target may have been deleted, and with it the sequences that a replay would need.
	lostResults, lostRejections := w.Outboxes[results].wasClosed(), w.Outboxes[rejections].wasClosed()
	if w.inputBytes >= checkpointBytes || (lostResults || lostRejections) && (w.dirty || w.published) || w.dirty && w.blocksProducers() {
		return w.checkpoint()
	}
	return w.err
}

// blocksProducers reports whether a checkpoint could relieve a quota that is reached, or is needed
// to keep the processed input below the source's quota.
func (w *worker) blocksProducers() bool {
	retention := w.consumer.Topic().Retention()
	return retention.NearsSizeQuota(int64(w.inputBytes)) || (w.m.broker.StoreFull() || retention.QuotaBlocked()) && w.caughtUp()
}

// caughtUp reports whether every stored message of the source is processed.
func (w *worker) caughtUp() bool {
	rest, err := w.consumer.Topic().Subscriptions().Unacked(w.m.run, w.rule.subscription(), w.done().Next(), 1)
	return err == nil && len(rest) == 0 && w.inbox.WritableBytes() == inboxBytes
}

func (w *worker) processQueue() error {
	queue, closed := w.inbox.Take()
	defer inproc.Release(queue)
	if closed != nil {
		return closed
	}
	if err := w.prepare(); err != nil { // after take, so that a reload applies to all later messages
		return err
	}
	permits := 0
	for i := range queue {
		permits += int(queue[i].Entry.Meta.Messages)
	}
	if permits > 0 { // read the next entries meanwhile
		w.consumer.Flow(permits)
		w.consumer.Wake()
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
	switch order := e.Position.Compare(w.At); {
	case order == 0 && w.Partial:
		first = w.Next
	case order <= 0:
		if !w.dirty && !w.rewound {
			w.log.Warn("a rule skips messages that it has already processed")
		}
		w.rewound = true
		w.markDirty() // to move the cursor back
		return nil
	case e.Index > w.Next:
		w.countDropped()
	}
	w.rewound = false
	if w.RestoredEnd != nil && e.Index >= *w.RestoredEnd {
		if err := w.endRestoredInput(); err != nil {
			return err
		}
		if err := w.prepare(); err != nil { // a replay may have ended
			return err
		}
	}
	arrival := w.arrival(&e.Meta)
	if w.err != nil {
		return w.err
	}
	w.markDirty()
	w.At, w.Partial, w.Next = e.Position, true, first
	for in, err := range w.m.messages(w.m.run, e, first) {
		if err = cmp.Or(err, w.err); err != nil {
			return err
		}
		w.complete(&in, &e.Meta, arrival)
		w.process(&in)
	}
	w.Partial, w.Next = false, e.LastIndex()+1
	w.inputBytes += len(e.Data)
	return cmp.Or(w.err, w.chargeMemory())
}

// complete sets the fields of a message that depend on its entry and on the rule.
func (w *worker) complete(in *input, meta *edge.EntryMetadata, arrival int64) {
	in.Topic, in.Arrival, in.DeliverAt = w.sourceName, arrival, meta.DeliverAt
	if meta.DeliverAt != 0 && w.m.broker.Options().RelativeDelays {
		in.DeliverAt = meta.DueTime(func(*edge.EntryMetadata) int64 { return arrival })
	}
	if in.Properties[edge.ExpiryProperty] != "" && in.Properties[edge.ExpiryStartProperty] == "" && !w.m.broker.Clock().Status().Lost {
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
			w.err = err
			return
		}
		defer end()
	}
	w.input = in
	w.engine.Process(in.Message, w)
	w.input, w.Next = nil, in.Index+1
	w.counters.add(&w.counters.totals.In, 1)
	w.counters.add(&w.counters.totals.BytesIn, int64(len(in.Payload)))
}

// arrival returns the arrival time of an entry in Unix ms. What the broker knows about its clock at
// that time can change, but a replay needs the same result. So a new correction is checkpointed first.
func (w *worker) arrival(meta *edge.EntryMetadata) int64 {
	correction := w.m.broker.Clock().ReceivedAt(meta) - meta.ReceiveTime
	if change := correction - w.Correction; max(change, -change) > clockTolerance && !w.engine.Replaying() {
		if w.Correction = correction; max(correction, -correction) <= clockTolerance {
			w.Correction = 0
		}
		_ = w.checkpoint() // the caller checks w.err
	}
	return meta.ReceiveTime + w.Correction
}

// closeWindows closes the windows that are due, if timerDue is set, and sets the timer for the next.
func (w *worker) closeWindows(timerDue bool) (err error) {
	w.windowTimer.Stop()
	poll := w.engine.Replaying() || w.removed // nothing signals that the rest of the input was dropped
	if _, open := w.engine.NextDeadline(); !open && !poll {
		return nil
	}
	var stamp edge.EntryMetadata
	w.m.broker.Clock().Stamp(&stamp)
	now := w.m.broker.Clock().ReceivedAt(&stamp) // before caughtUp
	if timerDue {
		w.lastTimer = time.Now()
		if !w.engine.Replaying() && w.caughtUp() {
			err = w.engine.Advance(now, w)
		}
	}
	spacing := timerSpacing - time.Since(w.lastTimer)
	if deadline, open := w.engine.NextDeadline(); poll {
		w.windowTimer.Reset(spacing)
	} else if open {
		w.windowTimer.Reset(max(spacing, time.Duration(min(max(deadline-now, 0), 24*time.Hour.Milliseconds()))*time.Millisecond))
	}
	return err
}

// chargeMemory updates the worker's charge. It returns errNoMemory if the state has outgrown the
// memory that is free. A state that does not grow never has to wait.
func (w *worker) chargeMemory() error {
	size := w.engine.Size()
	w.setCharge(int64(workerBytes + size + w.buffered + w.savedBytes))
	if size > max(w.granted, freeStateBytes) && !w.m.fits(0) {
		return errNoMemory
	}
	w.granted = max(size, min(w.granted, 2*size))
	return nil
}

func (w *worker) setCharge(n int64) {
	w.memory.Set(n)
	w.m.charged.Add(n - w.charged)
	w.charged = n
}

// countDropped counts and logs the input that was dropped from the subscription. It saves a
// checkpoint first: a replay must not see messages that the engine has passed over.
func (w *worker) countDropped() {
	if !w.consumer.HasGaps() {
		return
	}
	if _ = w.checkpoint(); w.unsaved {
		return
	}
	for _, gap := range w.consumer.Gaps() {
		if n := int64(gap.Last+1) - int64(max(gap.First, w.Next)); n > 0 {
			w.counters.add(&w.counters.totals.Dropped, n)
			message := "messages were dropped before a rule had processed them"
			if w.engine.Replaying() {
				message = "messages were dropped before a rule had replayed them after a crash; its results for that time may be repeated or incomplete"
			}
			w.log.Error(message, "messages", n, "reason", gap.Reason.String())
		}
		w.consumer.AckGap(gap, nil)
	}
}

// applyRule brings the engine and the outboxes up to date with the configuration.
func (w *worker) applyRule() error {
	r := w.m.lookup(w.key)
	state := w.progress.Load().state
	stuck := state != api.Running
	w.removed = r == nil
	if r != w.applied || w.removed {
		if err := w.setCollecting(!w.removed); err != nil {
			return err
		}
	}
	switch {
	case r == w.applied && r != nil:
		return nil
	case w.engine.Replaying():
		if r != nil && stuck { // a target that is being replaced may be what holds the replay
			return w.retarget(r)
		}
		return nil
	case r == nil && state != api.WaitingForTime && state != api.WaitingForMemory && !w.caughtUp():
		return nil // the input from before the removal comes first
	case r == nil:
		if err := w.flush(); err != nil {
			return err
		}
		return w.unsubscribe()
	}
	if err := w.engine.SetProgram(r.program, w); err != nil {
		return err
	}
	if err := w.retarget(r); err != nil {
		return err
	}
	w.rule, w.applied = r, r
	w.granted = w.engine.Size() // a lower max_keys needs input to take effect
	return nil
}

// setCollecting resumes or suspends the subscription.
func (w *worker) setCollecting(on bool) error {
	if on {
		return w.consumer.Topic().Subscriptions().Resume(w.m.run, w.rule.subscription())
	}
	w.applied = nil // the rule may return unchanged
	return w.consumer.Topic().Subscriptions().Suspend(w.m.run, w.rule.subscription())
}

// retarget switches to the topics of r. Outputs that the former topics have refused go there too.
func (w *worker) retarget(r *rule) error {
	for s := range numStreams {
		o := &w.Outboxes[s]
		former := o.Topic
		name, err := r.target(s, w.key.source)
		if err != nil {
			return fmt.Errorf("%s: %w", streamFields[s], err)
		}
		if name == former {
			continue
		}
		if w.unsaved { // the former topic has not been offered its outputs yet
			return w.err
		}
		if s == results {
			if err := w.leaveTarget(); err != nil {
				return err
			}
		}
		w.publish()
		o.disconnect()
		o.Topic, w.err, w.unsaved = name, nil, true
		if err := w.checkpoint(); err != nil {
			return err
		}
		o.forget(w.m.run, former)
	}
	return nil
}

// flush closes all windows and publishes all outputs.
func (w *worker) flush() error {
	err := w.engine.Flush(w)
	w.publish()
	return cmp.Or(err, w.err)
}

// unsubscribe deletes the subscription of a removed rule. It returns errFinished on success.
func (w *worker) unsubscribe() error {
	if w.dirty && w.checkpoint() != nil { // so that the backlog is only what is not processed
		return w.err
	}
	if err := w.leaveTarget(); err != nil {
		return err
	}
	subscriptions := w.consumer.Topic().Subscriptions()
	unprocessed := subscriptions.BacklogMessages(w.m.run, w.rule.subscription())
	w.consumer.Close()
	if err := subscriptions.DeleteSystem(w.m.run, w.rule.subscription()); err != nil {
		return fmt.Errorf("delete the subscription: %w", err)
	}
	level := slog.LevelInfo
	if unprocessed > 0 {
		level = slog.LevelWarn
	}
	w.log.Log(context.Background(), level, "deleted the subscription of a removed rule", "unprocessed_messages", unprocessed)
	return w.finish()
}

// finishDeleted publishes the open windows of a deleted source. It returns errFinished on success.
func (w *worker) finishDeleted() error {
	if w.engine == nil {
		return errFinished
	}
	w.sourceDeleted, w.unsaved = true, false
	w.countDropped()
	if r := w.m.lookup(w.key); r != nil && w.backoff > minBackoff { // a reload may have fixed the target
		if err := w.retarget(r); err != nil {
			return err
		}
	}
	if err := w.skipReplay("the topic was deleted"); err != nil {
		return err
	}
	if err := w.flush(); err != nil {
		return err
	}
	return w.finish()
}

func (w *worker) finish() error {
	for s := range w.Outboxes {
		if o := &w.Outboxes[s]; w.engine != nil {
			o.forget(w.m.run, o.Topic)
		}
	}
	return errFinished
}
