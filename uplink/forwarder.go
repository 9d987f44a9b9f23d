package uplink

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// forwarder brings one topic to the cloud along one route. It has a goroutine only
// while there is something to do; all fields without a remark are that goroutine's.
type forwarder struct {
	up              *Uplink
	route           *route.Rule
	name            edge.TopicName
	target          edge.TopicName // without partition, if it has some
	deadLetterTopic edge.TopicName
	mailbox         mailbox
	slot            slot
	memory          memory.Charge // guarded by Uplink.mu
	heldBytes       atomic.Int64  // bytes delivered and not settled
	lastCost        atomic.Int64  // cost of the last entry, by which the next is judged
	full            atomic.Bool   // Room has said none: the core waits for a wake
	open            atomic.Bool   // there is a producer: the window may fill
	starved         atomic.Uint64 // behind the last index of a planned batch that waits for messages, whatever the window says; 0 for none
	counters        *counters
	limiter         *rate.Limiter // of the route
	rateChanged     atomic.Bool   // a limit has changed
	paused          atomic.Bool
	shortfall       atomic.Int32    // lack, for others
	stopRequested   atomic.Bool     // its route is no more, or another
	run             context.Context // ends with the uplink, or when a retired one takes too long
	cancel          context.CancelFunc

	topic       *topic.Topic
	incarnation string         // its birth id
	consumer    *localConsumer // nil while not subscribed
	attaching   bool
	attachAt    time.Time // not before
	deleted     bool      // the topic exists no more

	planner     plan.Planner[message]
	through     edge.Position  // what ackUpTo points to
	ackUpTo     *edge.Position // settled and not handed to the core yet
	permits     int            // permits to give back
	roomFreed   bool           // something has left since the core was last asked for more
	schemas     schemaCache
	deadLetters deadLetterer
	skipped     int       // entries of others since the core was last told
	skipAt      time.Time // when it is told at the latest, zero for never

	backoff  flow.Backoff
	retryAt  time.Time   // no producer before
	retryNow atomic.Bool // by anybody, to forget that
	flushAt  time.Time   // when the open batch is flushed, zero for not
	saveAt   time.Time   // when saving the plan is tried again, zero for not
	now      time.Time   // when it was last decided what is due

	stopDeadline time.Time // when a retired one no longer waits for receipts, zero before it is retired
	savingFinal  bool      // the last plan is being synced
	savedFinal   bool      // it is

	stopped <-chan struct{} // nil once seen
	aborted <-chan struct{} // nil once seen

	reader    reader
	assembler assembler
	sender    sender
	sharder   sharder
	reporter  reporter
}

// localConsumer is a forwarder's seat on its reserved subscription, from joining to
// leaving. The core calls it with the subscription locked.
type localConsumer struct {
	f        *forwarder
	consumer *topic.Consumer // set before the forwarder learns of it
}

var _ edge.Receiver = (*localConsumer)(nil)

// WritableBytes is what the window and the uplink's share of memory have free. An empty window
// always takes one entry, so that no topic starves, and so does one that waits for the
// rest of a batch that was planned under wider bounds. Without a producer more would
// only take memory.
func (a *localConsumer) WritableBytes() int {
	f := a.f
	if room := f.room(); room > 0 {
		return room
	}
	f.full.Store(true)
	return f.room() // looked at again: what was settled before the mark is not told of
}

func (f *forwarder) room() int {
	if f.slot.suspended.Load() {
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
	if used > limit/2 { // the rest is for topics that have little on their way
		window = min(window, f.up.opts.WindowBytes)
	}
	free := limit - used
	if free < limit/4 { // for those that have not even a batch, and would send singly
		window = min(window, 2*f.up.opts.BatchBytes*f.sharder.assignment.Width()) // of an entry each partition has its part
	}
	if free < f.lastCost.Load() { // it would stay in the share of reads, beside this one
		return 0
	}
	if f.starved.Load() > 0 {
		return 1
	}
	return int(min(int64(window)-held, free/copiesOfEntry))
}

// holdsOverdraft reports whether it gets the rest of a planned batch whatever the uplink's share has free. One at a time does, until
// its receipt: after a life with more memory the parts of many batches would fill the share for good.
func (f *forwarder) holdsOverdraft() bool {
	return f.starved.Load() > 0 && f.up.overdraftHolder.Load() == f
}

// releaseOverdraft leaves that to another.
func (f *forwarder) releaseOverdraft() { f.up.overdraftHolder.CompareAndSwap(f, nil) }

// acquireMemory takes bytes of the uplink's share, beyond its limit for one that is fed.
func (f *forwarder) acquireMemory(n int64, fed bool) (memory.Lease, bool) {
	if fed {
		return f.up.broker.Memory().ForceAcquire(memory.PoolUplink, n), true
	}
	return f.up.broker.Memory().TryAcquire(memory.PoolUplink, n)
}

// Deliver takes an entry over and moves its memory to the uplink's share, if that has
// room; else it stays where it was counted.
func (a *localConsumer) Deliver(d edge.Delivery) {
	f := a.f
	if g, ok := f.acquireMemory(cost(&d.Entry), f.holdsOverdraft()); ok {
		d.Lease.Release()
		d.Lease = g
	}
	if d.Entry.LastIndex()+1 >= f.starved.Load() { // what follows is read by the usual rules
		f.starved.Store(0)
	}
	f.lastCost.Store(cost(&d.Entry))
	f.addHeldBytes(int64(len(d.Entry.Data)))
	f.mailbox.deliver(&d)
}

// Flush has the forwarder look at what was delivered.
func (a *localConsumer) Flush() { a.f.up.start(a.f, a.f.mailbox.signal()) }

// What an entry takes of memory while it is on its way: its bytes here, in the client's
// batch and in the client's frame; and for each message what describes it here and
// there.
const (
	copiesOfEntry = 3
	costOfMessage = 1500
	// chargedMessages is the most messages of an entry that are charged. A larger batch is
	// decoded in steps.
	chargedMessages = 1000
)

func cost(e *edge.Entry) int64 {
	return copiesOfEntry*int64(len(e.Data)) + costOfMessage*int64(min(e.Meta.Messages, chargedMessages))
}

// ActiveChanged is not told to exclusive consumers.
func (a *localConsumer) ActiveChanged(bool) {}

// EndReached needs nothing: a terminated topic just brings no more.
func (a *localConsumer) EndReached() {}

// Closed says that the core has taken the seat away.
func (a *localConsumer) Closed(reason error) {
	a.f.post(event{kind: consumerClosed, consumer: a, err: reason})
}

// forwarderBytes is memoryBytes without the topic names.
const forwarderBytes = 4400

// memoryBytes estimates what an idle forwarder takes, with its consumer, its counters and
// the copies of its topic names, on a 64-bit platform.
func (f *forwarder) memoryBytes() int64 {
	return forwarderBytes + 3*int64(len(f.name.Local)+len(f.target.Local))
}

func newForwarder(u *Uplink, r *route.Rule, key streamKey, sp *shard.Assignment, target, parkOn edge.TopicName) *forwarder {
	name := key.topic
	f := &forwarder{up: u, route: r, name: name, target: target, deadLetterTopic: parkOn}
	f.sharder.id, f.sharder.assignment = key.shard, sp
	f.mailbox.wake = make(chan struct{}, 1)
	f.run, f.cancel = context.WithCancel(u.run)
	f.stopped, f.aborted = u.run.Done(), u.abort
	f.backoff.Min = u.opts.BackoffMin
	f.sender.reconnects = flow.ReconnectLimiter{Limit: u.opts.ReconnectsPerMinute, Window: u.opts.ReconnectWindow}
	f.sender.watchdog.Timeout = u.opts.ReceiptTimeout
	f.reader.f, f.assembler.f, f.sender.f, f.sharder.f, f.slot.f, f.deadLetters.f, f.reporter.f = f, f, f, f, f, f, f
	base, _ := name.Partition()
	f.schemas = schemaCache{run: f.run, registry: u.broker.Schemas(), base: base}
	f.reporter.setState(api.Idle, "")
	return f
}

// post leaves an event for the forwarder's goroutine and sees that it runs.
func (f *forwarder) post(e event) { f.up.start(f, f.mailbox.post(e)) }

// attach subscribes again in the background: opening a topic waits for the disk.
func (f *forwarder) attach(now time.Time) {
	if f.attaching || f.consumer != nil || f.deleted || now.Before(f.attachAt) {
		return
	}
	f.attaching = true
	f.up.wg.Go(f.subscribe)
}

// subscribe takes the reserved subscription and tells the forwarder.
func (f *forwarder) subscribe() {
	a := &localConsumer{f: f}
	err := a.subscribe()
	f.post(event{kind: consumerAttached, consumer: a, err: err})
}

// subscribe takes the reserved subscription, which is made at the earliest message if the
// topic is older than the route.
func (a *localConsumer) subscribe() error {
	f := a.f
	t, err := f.up.broker.Open(f.run, f.name, false)
	if err != nil {
		return err
	}
	a.consumer, err = t.Subscribe(f.run, edge.SubscribeOptions{
		Name: f.subscription(), Type: edge.Exclusive, Durable: true, Consumer: "uplink",
		Initial: edge.InitialEarliest, AutoSubscribe: true, Epoch: -1, Follow: f.route.Subscription, System: true,
	}, a, local.Peer)
	return err
}

// initConsumer takes the plan over from the cursor and asks for messages.
func (f *forwarder) initConsumer(a *localConsumer) {
	f.attaching = false
	f.setConsumer(a)
	f.topic, f.reader.begun = a.consumer.Topic(), false
	stored, err := plan.Decode(a.consumer.Attachment())
	if err != nil {
		// Which ids went under which name is not known: a name that was never used.
		f.up.opts.Logger.Error("the uplink's plan of a topic cannot be read; what was open goes again under a new name",
			"topic", f.name.String(), "route", f.route.Name, "error", err)
		stored = plan.Plan{Epoch: uint64(f.up.opts.Clock().Unix())}
	}
	birth := f.topic.IncarnationID()
	f.incarnation = birth
	f.sender.config = producerConfig{}
	f.planner = plan.Planner[message]{Limits: plan.NewLimits(f.up.opts.BatchMessages, f.up.opts.BatchBytes, f.up.opts.WindowMessages, f.up.opts.WindowBytes), Admit: f.sender.maySend, Compatible: f.sender.config.suits, ProducerName: func(epoch uint64) string {
		return route.ProducerName(f.up.opts.EdgeID, f.name.String(), birth, f.route.Name+f.sharder.id.Suffix(), epoch)
	}, Fingerprint: func(it *item) plan.Fingerprint {
		if it.Msg.precompressed {
			return plan.Fingerprint{Sum: it.Msg.sum, EventTime: f.up.eventTime(it)}
		}
		return plan.NewFingerprint(string(it.Msg.key), it.Msg.payload, f.up.eventTime(it))
	}}
	f.sharder.assignment.SetIncarnation(birth)
	f.planner.Load(stored, f.up.opts.EdgeID, f.sharder.firstTarget(&stored))
	f.planner.Recovery.LimitTo(nextIndex(f.topic))
	f.planner.Recovery.SetIncarnation(birth, edge.Restored(birth), nextIndex(f.topic))
	f.sharder.assignment.Commit(f.sharder.id, f.planner.Plan.Next)
	f.reader.decodedBelow, f.skipped, f.skipAt = 0, 0, time.Time{}
	f.sharder.removeStaleCursors()
	a.consumer.Flow(max(f.up.opts.WindowMessages, f.planner.LargestBatch()))
}

// releaseConsumer lets go of everything that came from a seat that is lost. What was in
// flight is sent again when it comes again.
func (f *forwarder) releaseConsumer() {
	for len(f.assembler.chunks) > 0 {
		f.assembler.drop(0)
	}
	f.reader.dropUndecoded()
	w := &f.planner.Window
	for !w.Empty() {
		h := w.Oldest().Msg.entry
		w.Pop()
		if h.refs--; h.refs == 0 {
			f.drop(h)
		}
	}
	f.setConsumer(nil)
	f.releaseOverdraft()
	f.ackUpTo, f.permits, f.skipped, f.skipAt = nil, 0, 0, time.Time{}
	f.saveAt, f.flushAt, f.reader.memoryRetryAt = time.Time{}, time.Time{}, time.Time{}
}

// setConsumer sets the seat, also for those who ask for status.
func (f *forwarder) setConsumer(a *localConsumer) {
	f.consumer = a
	f.reporter.mu.Lock()
	f.reporter.snapshot.consumer = a
	f.reporter.mu.Unlock()
}

func (f *forwarder) drop(h *entryRef) {
	h.release()
	f.addHeldBytes(-h.bytes)
}

// forgetIfDeleted is the last word of a goroutine that ends. When the topic is gone the uplink
// forgets the forwarder, and looks whether the topic has come back meanwhile.
func (f *forwarder) forgetIfDeleted(gone bool) {
	if gone {
		f.up.unregister(f, true)
	}
}

// addHeldBytes counts bytes that are delivered, or with a negative number settled.
func (f *forwarder) addHeldBytes(bytes int64) {
	f.heldBytes.Add(bytes)
	f.up.heldBytes.Add(bytes)
}
