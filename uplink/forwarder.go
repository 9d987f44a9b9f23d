package uplink

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/binding"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// forwarder forwards one shard of a topic on one route. It has a goroutine only while it has work.
// That goroutine owns all mutable fields that are not atomic, unless noted otherwise.
type forwarder struct {
	up              *Uplink
	route           *route.Rule
	cursor          string // the ID in its subscription and producer names; see package binding
	name            edge.TopicName
	target          edge.TopicName // without a partition suffix
	deadLetterTopic edge.TopicName
	mailbox         mailbox
	slot            slot
	memory          memory.Charge // guarded by Uplink.mu
	heldBytes       atomic.Int64  // bytes delivered and not yet committed
	lastCost        atomic.Int64  // memory cost of the last entry; the estimate for the next
	full            atomic.Bool   // WritableBytes returned 0, so the dispatcher needs a Wake
	open            atomic.Bool   // a producer is open, so the window may fill
	starved         atomic.Uint64 // end index (exclusive) of a planned batch that still lacks messages, or 0
	hasTurn         atomic.Bool   // of Uplink.overdraft
	counters        *counters
	limiter         *rate.Limiter // the route's rate limit
	rateChanged     atomic.Bool   // a rate limit has changed
	paused          atomic.Bool
	shortfall       atomic.Int32    // copy of sender.shortfall for other goroutines
	stopRequested   atomic.Bool     // the route was removed or changed, or the shard is finished
	run             context.Context // canceled when the uplink stops or stopDeadline passes
	cancel          context.CancelFunc

	topic       *topic.Topic
	incarnation string         // incarnation ID of the topic
	consumer    *localConsumer // nil while not subscribed
	attaching   bool
	attachAt    time.Time // earliest time to subscribe again
	deleted     bool      // the topic was deleted

	planner     plan.Planner[message]
	ackPosition edge.Position  // storage for ackUpTo
	ackUpTo     *edge.Position // committed position that is not yet passed to the cursor
	permits     int            // flow permits to return
	roomFreed   bool           // window space was freed since the last requestEntries
	schemas     schemaCache
	deadLetters deadLetterer
	skipped     int       // entries skipped since the cursor was last updated
	skipAt      time.Time // deadline for that update, or zero

	backoff  flow.Backoff
	retryAt  time.Time   // earliest time to open a producer
	retryNow atomic.Bool // set by any goroutine to clear retryAt
	flushAt  time.Time   // when to flush the open batch, or zero
	saveAt   time.Time   // when to retry saving the plan, or zero
	timer    *time.Timer // wakes the forwarder at the earliest deadline; nil before the first
	now      time.Time   // time of the last scheduling decision

	stopDeadline time.Time // when to stop waiting for receipts after requestStop, or zero
	savingFinal  bool      // the final plan is being synced
	savedFinal   bool      // the final plan is durable

	stopped <-chan struct{} // closed when the uplink stops; nil once received
	aborted <-chan struct{} // Uplink.abort; nil once received

	linger    lingerGate
	reader    reader
	assembler assembler
	sender    sender
	sharder   sharder
	reporter  reporter
}

// localConsumer is a forwarder's consumer on its system subscription. The broker calls its methods
// with the subscription locked.
type localConsumer struct {
	f        *forwarder
	consumer *topic.Consumer // set before consumerAttached is posted
}

var _ edge.Receiver = (*localConsumer)(nil)

// WritableBytes returns the free space in the window and the uplink's memory pool. An empty window
// always accepts one entry, so that no topic starves. So does a window that lacks the rest of a
// batch planned under larger limits. Without a producer, nothing more is read.
func (lc *localConsumer) WritableBytes() int {
	f := lc.f
	if room := f.freeBytes(); room > 0 {
		return room
	}
	f.full.Store(true)
	return f.freeBytes() // check again: a commit before full was set does not call Wake
}

func (f *forwarder) freeBytes() int {
	if f.slot.suspended.Load() || f.linger.rewinding.Load() {
		return 0
	}
	held := f.heldBytes.Load()
	if held == 0 || f.holdsOverdraft() {
		return 1
	}
	if !f.open.Load() {
		return 0
	}
	used, limit := f.up.broker.Memory().Usage(memory.PoolUplink)
	window := f.sender.windowBytes()
	if used > limit/2 { // leave the rest to topics with little in flight
		window = min(window, f.up.opts.WindowBytes)
	}
	free := limit - used
	if free < limit/4 { // leave the rest to topics that could not fill even one batch
		window = min(window, 2*f.up.opts.BatchBytes*f.sharder.assignment.Width()) // each partition gets only a part of an entry
	}
	if free < f.lastCost.Load() { // the next entry would stay charged to the read pool
		return 0
	}
	if f.starved.Load() > 0 {
		return 1
	}
	return int(min(int64(window)-held, free/copiesOfEntry))
}

// holdsOverdraft reports whether f may exceed the uplink's memory pool to complete a planned batch.
// One forwarder at a time may do so, until its receipt. Otherwise, after a restart with less
// memory, many partial batches could fill the pool and deadlock.
func (f *forwarder) holdsOverdraft() bool {
	return f.starved.Load() > 0 && f.hasTurn.Load()
}

// releaseOverdraft lets another forwarder exceed the memory pool.
func (f *forwarder) releaseOverdraft() {
	if f.hasTurn.Swap(false) {
		f.up.overdraft.End()
	}
}

// acquireMemory reserves n bytes of the uplink's memory pool, even above its limit if overdraft is
// set.
func (f *forwarder) acquireMemory(n int64, overdraft bool) (memory.Lease, bool) {
	if overdraft {
		return f.up.overdraft.Acquire(n), true
	}
	return f.up.broker.Memory().TryAcquire(memory.PoolUplink, n)
}

// Deliver takes ownership of an entry. Its memory is moved to the uplink's pool if that has room,
// and otherwise stays charged to the original pool.
func (lc *localConsumer) Deliver(d edge.Delivery) {
	f := lc.f
	if lease, ok := f.acquireMemory(entryMemoryCost(&d.Entry), f.holdsOverdraft()); ok {
		d.Lease.Release()
		d.Lease = lease
	}
	if d.Entry.LastIndex()+1 >= f.starved.Load() { // the planned batch is complete, so the normal limits apply again
		f.starved.Store(0)
	}
	f.lastCost.Store(entryMemoryCost(&d.Entry))
	f.addHeldBytes(int64(len(d.Entry.Data)))
	f.mailbox.deliver(&d)
}

// Flush wakes the forwarder to process the delivered entries.
func (lc *localConsumer) Flush() { lc.f.wake() }

// Estimates of the memory that an entry uses while in flight. Its bytes exist three times: here, in
// the client's batch and in the client's frame. Each message also has metadata here and in the
// client.
const (
	copiesOfEntry = 3
	costOfMessage = 1500
	// chargedMessages is the maximum number of messages of an entry that are charged. A larger batch is
	// decoded in steps.
	chargedMessages = 1000
)

func entryMemoryCost(e *edge.Entry) int64 {
	return copiesOfEntry*int64(len(e.Data)) + costOfMessage*int64(min(e.Meta.Messages, chargedMessages))
}

// ActiveChanged is never called for an exclusive consumer.
func (lc *localConsumer) ActiveChanged(bool) {}

// EndReached does nothing: a terminated topic simply delivers no more entries.
func (lc *localConsumer) EndReached() {}

// Closed notifies the forwarder that the broker has closed the consumer.
func (lc *localConsumer) Closed(reason error) {
	lc.f.post(event{kind: consumerClosed, consumer: lc, err: reason})
}

// forwarderBytes is memoryBytes without the topic names.
const forwarderBytes = 4500

// memoryBytes estimates what an idle forwarder takes, with its consumer, its counters and
// the copies of its topic names, on a 64-bit platform.
func (f *forwarder) memoryBytes() int64 {
	return forwarderBytes + 3*int64(len(f.name.Local)+len(f.target.Local))
}

func newForwarder(u *Uplink, r *route.Rule, key topicCursorKey, assignment *shard.Assignment, target, deadLetterTopic edge.TopicName) *forwarder {
	name := key.topic
	f := &forwarder{up: u, route: r, cursor: key.cursor, name: name, target: target, deadLetterTopic: deadLetterTopic}
	f.sharder.id, f.sharder.assignment = key.shard, assignment
	f.mailbox.wake = make(chan struct{}, 1)
	f.run, f.cancel = context.WithCancel(u.run)
	f.stopped, f.aborted = u.run.Done(), u.abort
	f.backoff.Min = u.opts.BackoffMin
	f.sender.reconnects = flow.ReconnectLimiter{Limit: u.opts.ReconnectsPerMinute, Window: u.opts.ReconnectWindow}
	f.sender.watchdog.Timeout = u.opts.ReceiptTimeout
	f.reader.f, f.assembler.f, f.sender.f, f.sharder.f, f.slot.f, f.deadLetters.f, f.reporter.f = f, f, f, f, f, f, f
	f.linger.f = f
	base, _ := name.Partition()
	f.schemas = schemaCache{run: f.run, registry: u.broker.Schemas(), base: base}
	f.reporter.setState(api.Idle, "")
	return f
}

// post queues an event for the forwarder's goroutine, and starts the goroutine if necessary.
func (f *forwarder) post(e event) { f.up.start(f, f.mailbox.post(e)) }

// wake makes the forwarder's goroutine run one more iteration, and starts it if necessary.
func (f *forwarder) wake() { f.up.start(f, f.mailbox.signal()) }

// attach subscribes in the background, because opening a topic blocks on disk I/O.
func (f *forwarder) attach(now time.Time) {
	if f.attaching || f.consumer != nil || f.deleted || now.Before(f.attachAt) {
		return
	}
	f.attaching = true
	f.up.wg.Go(f.subscribe)
}

// subscribe creates the consumer and posts the result.
func (f *forwarder) subscribe() {
	lc := &localConsumer{f: f}
	err := lc.subscribe()
	f.post(event{kind: consumerAttached, consumer: lc, err: err})
}

// subscribe attaches to the system subscription. It stops the forwarder instead if the cursor is no
// longer that of its route, as on a topic that was deleted and created again.
func (lc *localConsumer) subscribe() error {
	f := lc.f
	t, err := f.up.broker.Open(f.run, f.name, false)
	if err != nil {
		return err
	}
	bindings, err := f.up.cursors.Bind(f.run, f.name)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(bindings, func(b binding.Binding) bool { return b.ID == f.cursor && b.Rule != nil && b.Route == f.route.Name }) {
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
	f.setConsumer(lc)
	f.topic, f.reader.begun = lc.consumer.Topic(), false
	stored, err := plan.Decode(lc.consumer.Attachment())
	if err != nil {
		// The producer names in use are unknown, so choose an epoch that was never used.
		f.up.opts.Logger.Error("failed to decode the uplink plan; resending unconfirmed messages under a new producer name",
			"topic", f.name.String(), "route", f.route.Name, "err", err)
		stored = plan.Plan{Epoch: uint64(f.up.opts.Clock().Unix())}
	}
	incarnation := f.topic.IncarnationID()
	f.incarnation = incarnation
	f.sender.config = producerConfig{}
	f.planner = plan.Planner[message]{Limits: plan.NewLimits(f.up.opts.BatchMessages, f.up.opts.BatchBytes, f.up.opts.WindowMessages, f.up.opts.WindowBytes), Admit: f.sender.maySend, Compatible: f.sender.suits, ProducerName: func(epoch uint64) string {
		return route.ProducerName(f.up.opts.EdgeID, f.name.String(), incarnation, f.cursor+f.sharder.id.Suffix(), epoch)
	}, Fingerprint: func(it *item) plan.Fingerprint {
		if it.Msg.precompressed {
			return plan.Fingerprint{Sum: it.Msg.sum, EventTime: f.up.eventTime(it)}
		}
		return plan.NewFingerprint(string(it.Msg.key), it.Msg.payload, f.up.eventTime(it))
	}}
	f.planner.ShortBatches = f.route.Linger > 0
	f.sharder.assignment.SetIncarnation(incarnation)
	f.planner.Load(stored, f.up.opts.EdgeID, f.sharder.firstTarget(&stored))
	f.planner.Recovery.LimitTo(nextIndex(f.topic))
	f.planner.Recovery.SetIncarnation(incarnation, edge.Restored(incarnation), nextIndex(f.topic))
	if f.planner.Plan.Target != stored.Target {
		f.planner.Plan.Trim() // a crash has left a watermark, below which new messages would go to the former target
	}
	if stored.Target == "" { // the plan is what ties the cursor to its target
		lc.consumer.SaveAttachment(f.encodePlan(), f.planner.Plan.Next, nil, nil)
	}
	f.sharder.assignment.Commit(f.sharder.id, f.planner.Plan.Next)
	f.reader.decodedBelow, f.skipped, f.skipAt = 0, 0, time.Time{}
	f.linger.passBelow = max(f.linger.passBelow, f.planner.Plan.BatchesEnd())
	f.sharder.removeStaleCursors()
	lc.consumer.Flow(max(f.up.opts.WindowMessages, f.planner.LargestBatch()))
}

// releaseConsumer releases all entries from a closed consumer. Messages that were in flight are
// resent when they are redelivered.
func (f *forwarder) releaseConsumer() {
	for len(f.assembler.chunks) > 0 {
		f.assembler.drop(0)
	}
	f.reader.dropUndecoded()
	f.linger.reset()
	w := &f.planner.Window
	for !w.Empty() {
		ref := w.Oldest().Msg.entry
		w.Pop()
		if ref.refs--; ref.refs == 0 {
			f.drop(ref)
		}
	}
	f.setConsumer(nil)
	f.releaseOverdraft()
	f.ackUpTo, f.permits, f.skipped, f.skipAt = nil, 0, 0, time.Time{}
	f.saveAt, f.flushAt, f.reader.memoryRetryAt = time.Time{}, time.Time{}, time.Time{}
}

// setConsumer sets the consumer, also in the status snapshot.
func (f *forwarder) setConsumer(lc *localConsumer) {
	f.consumer = lc
	f.reporter.mu.Lock()
	f.reporter.snapshot.consumer = lc
	f.reporter.mu.Unlock()
}

func (f *forwarder) drop(ref *entryRef) {
	ref.release()
	f.addHeldBytes(-ref.bytes)
}

// forgetIfDeleted is the last call of an exiting goroutine. If the topic was deleted, it
// unregisters the forwarder, which triggers a rescan in case the topic was recreated.
func (f *forwarder) forgetIfDeleted(deleted bool) {
	if deleted {
		f.up.unregister(f, true)
	}
}

// addHeldBytes accounts for delivered bytes, or for released bytes if the argument is negative.
func (f *forwarder) addHeldBytes(bytes int64) {
	f.heldBytes.Add(bytes)
	f.up.heldBytes.Add(bytes)
}
