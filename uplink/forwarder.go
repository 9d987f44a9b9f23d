package uplink

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/binding"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// forwarder forwards one shard of a topic on one route. It handles the events in its mailbox and
// coordinates its parts, none of which refers back to it. It has a goroutine only while it has work.
// That goroutine owns all mutable fields that are not atomic, also in the parts, unless noted otherwise.
type forwarder struct {
	up     *Uplink
	memory memory.Charge // Uplink.mu guards it

	// Each part uses only parts that are listed before it; see newForwarder.
	stream
	planner     planner
	budget      budget
	retry       retryTimer
	reporter    reporter
	cursor      cursor
	deadLetters deadLetterer
	reader      reader
	slot        slot
	sharder     sharder
	sender      sender

	timer        *time.Timer // timer wakes the forwarder at the earliest deadline, and is nil before the first
	attachAt     time.Time   // the earliest time to subscribe again
	flushAt      time.Time   // when to flush the open batch, or zero
	saveAt       time.Time   // when to retry saving the plan, or zero
	stopDeadline time.Time   // when to stop waiting for receipts after requestStop, or zero
	attaching    bool
	deleted      bool // the topic was deleted
	savingFinal  bool // the final plan is being synced
	savedFinal   bool // the final plan is durable

	stopped <-chan struct{} // it is closed when the uplink stops, and nil once that was noticed
	aborted <-chan struct{} // the same for Uplink.abort
}

type planner = plan.Planner[message]

// stream is the state that all parts of a forwarder share: the source and the target, the resources, and
// the mailbox for the results of background work. The fields before paused are constant after register.
type stream struct {
	link            *link
	route           *route.Rule
	name            edge.TopicName
	target          edge.TopicName // target has no partition suffix
	deadLetterTopic edge.TopicName
	cursorID        string // the ID in its subscription and producer names; see package binding
	shard           shard.ID
	assignment      *shard.Assignment
	counters        *counters
	run             context.Context // run is canceled when the uplink stops or forwarder.stopDeadline passes
	cancel          context.CancelFunc

	paused        atomic.Bool
	stopRequested atomic.Bool // the route was removed or changed, or the shard is finished
	mailbox       mailbox
	now           time.Time // the time of the last scheduling decision
}

// retryTimer delays the next producer or dead letter after a failure.
type retryTimer struct {
	backoff flow.Backoff
	at      time.Time   // the earliest time of the next attempt
	cleared atomic.Bool // any goroutine sets it to clear at
}

func newForwarder(u *Uplink, r *route.Rule, key topicCursorKey, assignment *shard.Assignment, target, deadLetterTopic edge.TopicName) *forwarder {
	f := &forwarder{up: u, stopped: u.run.Done(), aborted: u.abort}
	f.stream = stream{
		link: &u.link, route: r, name: key.topic, target: target, deadLetterTopic: deadLetterTopic,
		cursorID: key.cursor, shard: key.shard, assignment: assignment,
		mailbox: mailbox{wakeups: make(chan struct{}, 1), start: func() { f.up.start(f) }},
	}
	f.run, f.cancel = context.WithCancel(u.run)
	f.retry.backoff.Min = u.opts.BackoffMin
	s := &f.stream
	f.budget = budget{stream: s}
	f.reporter = reporter{stream: s, retry: &f.retry}
	f.cursor = cursor{stream: s, planner: &f.planner, budget: &f.budget}
	f.deadLetters = deadLetterer{stream: s, cursor: &f.cursor}
	f.reader = reader{
		stream: s, planner: &f.planner, budget: &f.budget, reporter: &f.reporter, cursor: &f.cursor,
		linger:    lingerGate{stream: s, budget: &f.budget, reporter: &f.reporter, cursor: &f.cursor, fence: fenceGate{stream: s, up: u}},
		assembler: assembler{stream: s, budget: &f.budget, cursor: &f.cursor},
	}
	f.slot = slot{stream: s, budget: &f.budget}
	f.sharder = sharder{stream: s, up: u, planner: &f.planner, retry: &f.retry, cursor: &f.cursor}
	f.sender = sender{
		stream: s, planner: &f.planner, budget: &f.budget, retry: &f.retry, reporter: &f.reporter,
		cursor: &f.cursor, slot: &f.slot, sharder: &f.sharder,
		reconnects: flow.ReconnectLimiter{Limit: u.opts.ReconnectsPerMinute, Window: u.opts.ReconnectWindow},
		watchdog:   flow.Watchdog{Timeout: u.opts.ReceiptTimeout},
	}
	f.reporter.setState(api.Idle, "")
	return f
}

// logger returns a logger that names the topic and the route. It allocates.
func (s *stream) logger() *slog.Logger {
	return s.link.opts.Logger.With("topic", s.label(), "route", s.route.Name)
}

// label returns the name under which users see the topic.
func (s *stream) label() string { return s.route.Label(s.name) }

// requestStop stops the forwarder gracefully. A rescan then starts a new one if a route still
// matches.
func (s *stream) requestStop() {
	s.stopRequested.Store(true)
	s.mailbox.wake()
}

// stopping reports whether the uplink or this forwarder is stopping.
func (s *stream) stopping() bool { return s.link.stopping() || s.stopRequested.Load() }

// subscription returns the name of the shard's subscription.
func (s *stream) subscription() string {
	return s.key().subscription(s.shard)
}

func (s *stream) key() topicCursorKey { return topicCursorKey{cursor: s.cursorID, topic: s.name} }

// forwarderBytes is memoryBytes without the topic names.
const forwarderBytes = 4500

// memoryBytes estimates what an idle forwarder takes, with its consumer, its counters and
// the copies of its topic names, on a 64-bit platform.
func (s *stream) memoryBytes() int64 {
	return forwarderBytes + 3*int64(len(s.name.Local)+len(s.target.Local))
}

// retryNow ends the forwarder's backoff. Any goroutine may call it.
func (f *forwarder) retryNow() {
	f.retry.cleared.Store(true)
	f.mailbox.wake()
}

// attach subscribes in the background, because opening a topic blocks on disk I/O.
func (f *forwarder) attach(now time.Time) {
	if f.needsConsumer() && !now.Before(f.attachAt) {
		f.attaching = true
		f.link.wg.Go(f.subscribe)
	}
}

func (f *forwarder) needsConsumer() bool {
	return f.cursor.consumer == nil && !f.attaching && !f.deleted
}

// subscribe creates the consumer and posts the result.
func (f *forwarder) subscribe() {
	lc := &localConsumer{budget: &f.budget}
	err := f.openConsumer(lc)
	f.mailbox.post(event{kind: consumerAttached, consumer: lc, err: err})
}

// openConsumer attaches lc to the system subscription. It stops the forwarder instead if the cursor is no
// longer that of its route, as on a topic that was deleted and created again.
func (f *forwarder) openConsumer(lc *localConsumer) error {
	t, err := f.link.broker.Open(f.run, f.name, false)
	if err != nil {
		return err
	}
	bindings, err := f.up.cursors.Bind(f.run, f.name)
	if err != nil {
		return err
	}
	isOwn := func(b binding.Binding) bool { return b.ID == f.cursorID && b.Rule != nil && b.Route == f.route.Name }
	if !slices.ContainsFunc(bindings, isOwn) {
		f.stopRequested.Store(true)
		return edge.ErrUnloaded
	}
	lc.consumer, err = t.Subscribe(f.run, edge.SubscribeOptions{
		Name: f.subscription(), Type: edge.Exclusive, Durable: true, Consumer: "uplink",
		Initial: edge.InitialEarliest, AutoSubscribe: true, Epoch: -1, Follow: f.route.Subscription, System: true,
	}, lc, local.Peer)
	return err
}

// initConsumer loads the plan from the cursor and grants the initial flow permits.
func (f *forwarder) initConsumer(lc *localConsumer) {
	f.attaching = false
	f.cursor.consumer = lc
	f.reporter.setConsumer(lc)
	f.cursor.topic, f.reader.begun = lc.consumer.Topic(), false
	stored, err := plan.Decode(lc.consumer.Attachment())
	if err != nil {
		// The producer names in use are unknown, so choose an epoch that was never used.
		f.logger().Error("failed to decode the uplink plan; resending unconfirmed messages under a new producer name", "err", err)
		stored = plan.Plan{Epoch: uint64(f.link.opts.Clock().Unix())}
	}
	incarnation := f.cursor.topic.IncarnationID()
	f.cursor.incarnation = incarnation
	f.sender.config = producerConfig{}
	o := &f.link.opts
	producerName := func(suffix string) func(uint64) string {
		return func(epoch uint64) string {
			return route.ProducerName(o.EdgeID, f.name.String(), f.cursor.incarnation, f.cursorID+f.shard.Suffix()+suffix, epoch)
		}
	}
	f.planner = planner{
		Limits: plan.NewLimits(o.BatchMessages, o.BatchBytes, o.WindowMessages, o.WindowBytes),
		Admit:  f.sender.maySend, Compatible: f.sender.suits, Fingerprint: f.link.fingerprint, ShortBatches: f.route.Linger > 0,
		ProducerName: producerName(""),
	}
	if f.route.Shared {
		f.planner.SharedName = producerName("~" + f.link.runID)
	}
	f.assignment.SetIncarnation(incarnation)
	f.planner.Load(stored, f.link.opts.EdgeID, f.sharder.firstTarget(&stored))
	f.planner.Recovery.LimitTo(nextIndex(f.cursor.topic))
	f.planner.Recovery.SetIncarnation(incarnation, edge.Restored(incarnation), nextIndex(f.cursor.topic))
	if f.planner.Plan.Target != stored.Target {
		f.planner.Plan.Trim() // a crash has left a watermark, below which new messages would go to the former target
	}
	if stored.Target == "" { // the plan is what ties the cursor to its target
		f.cursor.save(nil)
	}
	f.assignment.Commit(f.shard, f.planner.Plan.Next)
	f.cursor.decodedBelow, f.cursor.skipped, f.cursor.skipAt = 0, 0, time.Time{}
	f.reader.linger.passBelow = max(f.reader.linger.passBelow, f.planner.Plan.BatchesEnd())
	f.reader.linger.fence.planned = f.planner.Plan.BatchesEnd()
	f.sharder.removeStaleCursors()
	lc.consumer.Flow(max(f.link.opts.WindowMessages, f.planner.LargestBatch()))
}

// releaseConsumer releases all entries from a closed consumer. Messages that were in flight are
// resent when they are redelivered.
func (f *forwarder) releaseConsumer() {
	f.reader.release()
	f.cursor.release()
	f.reporter.setConsumer(nil)
	f.budget.releaseOverdraft()
	f.saveAt, f.flushAt = time.Time{}, time.Time{}
}

// blocked reports whether sending is stopped by a pause or the data cap, or because another topic
// is waiting for the producer's slot.
func (f *forwarder) blocked() bool {
	return f.paused.Load() || f.link.dataCap.BlockedFor(f.route.High()) != "" || f.slot.state.Load() == slotYielding
}

// closeIfBlocked closes the producer of a blocked forwarder once nothing is in flight.
func (f *forwarder) closeIfBlocked() {
	if !f.blocked() {
		return
	}
	f.sender.breakerChanged = nil
	if f.sender.producer != nil && f.planner.Window.InFlight == 0 && !f.planner.Saving {
		f.closeUnused()
	}
}

// closeUnused closes the producer and the dead letter writer while the forwarder has no use for them.
func (f *forwarder) closeUnused() {
	f.sender.closeProducer()
	f.deadLetters.release()
	f.reporter.setState(api.Idle, "")
}

// onPartitionsChanged applies a partition count from checkPartitions. It closes the producer if the
// shard's cloud topic changes.
func (f *forwarder) onPartitionsChanged(n int, now time.Time) {
	if f.sharder.cloudTopic(n).String() != f.planner.Plan.Target {
		f.sender.closeProducer()
	}
	f.sharder.setPartitionCount(n, now)
}

// shardFinished reports whether the shard has no messages left and will get no more.
func (f *forwarder) shardFinished() bool {
	drained := f.cursor.consumer != nil && !f.hasEntries() && len(f.reader.assembler.chunks) == 0
	return f.shard != (shard.ID{}) && drained && !f.assignment.Current().Uses(f.shard)
}

// hasEntries reports whether the forwarder holds entries, decoded or not.
func (f *forwarder) hasEntries() bool {
	return !f.planner.Window.Empty() || len(f.reader.undecoded) > 0
}

// yieldOversized releases an oversized entry that makes no progress while other topics wait
// for their turn, for example because the cloud refuses this topic or its route is paused.
// The forwarder subscribes again and rereads the entry.
func (f *forwarder) yieldOversized(now time.Time) {
	t := &f.budget.turn
	if t.progressAt.IsZero() {
		return
	}
	if t.next != f.planner.Plan.Next {
		t.progressAt, t.next = now, f.planner.Plan.Next
	}
	if f.reader.memoryRetryAt.IsZero() {
		f.reader.memoryRetryAt = now.Add(min(oversizedRetryInterval, f.link.opts.ReceiptTimeout))
	}
	busy := f.planner.Window.InFlight > 0 || f.awaitsResult()
	if busy || now.Sub(t.progressAt) < f.link.opts.ReceiptTimeout || !f.link.oversized.contended() {
		return
	}
	f.logger().Debug("releasing a large entry so that another topic can use the memory")
	f.sender.closeProducer()
	f.suspend(now)
}

// awaitsResult reports whether a producer is being opened, or the plan or a dead letter is being written.
func (f *forwarder) awaitsResult() bool {
	return f.sender.opening || f.planner.Saving || f.deadLetters.busy
}

// publishStatus refreshes the snapshot that Status reads.
func (f *forwarder) publishStatus(now time.Time) {
	f.reporter.publish(&f.planner, &f.reader.linger.wait, f.budget.suspended.Load(), now)
}

// status returns the status of the shard. Any goroutine may call it.
func (f *forwarder) status() TopicStatus {
	c := f.up.copiers.find(f.name)
	var pending int64 // read first, so that no message is missing from both counts
	if c != nil && f.shard == (shard.ID{}) {
		pending = c.Pending(f.name == c.Plan.Queue(true))
	}
	t := f.reporter.status()
	if c != nil {
		c.addStatus(&t, f.name, pending)
	}
	f.slot.describeQueued(&t)
	if shortfall(f.sender.lastShortfall.Load()) == shortfallMonth {
		t.State, t.RetrySeconds, t.Reason = api.Waiting, 0, "the next message exceeds the remaining monthly data cap"
		t.overDataCap = true
	}
	if reason := f.capReserved(); reason != "" && t.Backlog > 0 {
		t.State, t.RetrySeconds, t.Reason, t.overDataCap = api.Waiting, 0, reason, true
	}
	return t
}
