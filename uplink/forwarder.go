package uplink

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// forwarder brings one topic to the cloud along one route. It has a goroutine only
// while there is something to do; all fields without a remark are that goroutine's.
type forwarder struct {
	up       *Uplink
	route    *route.Rule
	name     edge.TopicName
	target   edge.TopicName // without partition, if it has some
	parkOn   edge.TopicName
	inbox    inbox
	slot     slot
	memory   memory.Charge // guarded by Uplink.mu
	holding  atomic.Int64  // bytes delivered and not settled
	lastCost atomic.Int64  // cost of the last entry, by which the next is judged
	full     atomic.Bool   // Room has said none: the core waits for a wake
	open     atomic.Bool   // there is a producer: the window may fill
	starved  atomic.Uint64 // behind the last index of a planned batch that waits for messages, whatever the window says; 0 for none
	counts   *counts
	limiter  *rate.Limiter // of the route
	repace   atomic.Bool   // a limit has changed
	paused   atomic.Bool
	short    atomic.Int32    // lack, for others
	retired  atomic.Bool     // its route is no more, or another
	run      context.Context // ends with the uplink, or when a retired one takes too long
	cancel   context.CancelFunc

	topic     *topic.Topic
	birth     string      // its birth id
	seat      *attachment // nil while not subscribed
	attaching bool
	attachAt  time.Time // not before
	gone      bool      // the topic exists no more

	line    planner
	through edge.Position  // what upTo points to
	upTo    *edge.Position // settled and not handed to the core yet
	flow    int            // permits to give back
	roomier bool           // something has left since the core was last asked for more
	schemas schemas
	parker  parker
	skipped int       // entries of others since the core was last told
	skipAt  time.Time // when it is told at the latest, zero for never

	back    flow.Backoff
	retryAt time.Time   // no producer before
	urged   atomic.Bool // by anybody, to forget that
	flushAt time.Time   // when the open batch is flushed, zero for not
	saveAt  time.Time   // when saving the plan is tried again, zero for not
	looked  time.Time   // when it was last decided what is due

	giveUp  time.Time // when a retired one no longer waits for receipts, zero before it is retired
	handing bool      // the last plan is being synced
	handed  bool      // it is

	stop <-chan struct{} // nil once seen
	cut  <-chan struct{} // nil once seen

	reader    reader
	assembler assembler
	sender    sender
	sharder   sharder
	reporter  reporter
}

type reporter struct {
	f *forwarder

	parkSaid time.Time // when a parked message was last logged
	mu       sync.Mutex
	report   report // guarded by mu
}

type sharder struct {
	f *forwarder

	strand    shard.ID
	spread    *shard.Assignment
	recountAt time.Time   // when the target's partitions are counted again
	done      atomic.Bool // nothing is left for the strand, nor will be
}

type sender struct {
	f *forwarder

	confirmed bool // a receipt has arrived since the start or the last failure
	session   *remote.Producer
	earlier   *remote.ClosingProducer // the one before, perhaps still closing
	bloated   bool                    // the producer has sent a message larger than largeBatchBuffer in a batch
	config    producerConfig          // of the producer that is open or being opened
	opening   bool
	ration    flow.ReconnectLimiter // of producers that ended
	gateWake  <-chan struct{}
	gateAt    time.Time
	pace      time.Time // no send before: rate limit
	watchdog  flow.Watchdog
	breadth   flow.AdaptiveWindow
	busy      time.Time // since when another connection holds the producer's name, zero for not
	asked     int       // how often in a row reading back has failed
	lateBelow uint64    // recovery.ahead when a reordering was last logged
	suspect   uint64    // sequence ID of the last send refused with NotAllowedError
	strikes   int       // how often in a row
	used      time.Time // last send or receipt
	fresh     int       // bytes that receipts came for since the last look
	landed    uint64    // the last of these sends, as the link's flight counts
	lastSend  uint64    // and the last of all
	queued    bool      // for its turn on the link, at the last decision
	draining  bool      // it has had more than a trickle, and not sent all since
	claimed   int64     // of the budget, for the send that is next
	lack      lack      // of the budget, at the last decision
}

type assembler struct {
	f *forwarder

	chunks []*chunked // messages of which not all is there
}

type reader struct {
	f *forwarder

	packed   []edge.Delivery // not opened yet
	opened   []item          // room to open entries in
	decoding decoding
	turn     oversizedTurn
	begun    bool          // the first entry since attaching is in the line
	thirsty  time.Time     // when to look for memory again
	seen     uint64        // every index below was opened, or is another strand's
	reached  edge.Position // the last entry that was opened
	arrived  int64         // its arrival time, ms since 1970
}

// attachment is a forwarder's seat on its reserved subscription, from joining to
// leaving. The core calls it with the subscription locked.
type attachment struct {
	f        *forwarder
	consumer *topic.Consumer // set before the forwarder learns of it
}

var _ edge.Receiver = (*attachment)(nil)

// WritableBytes is what the window and the uplink's share of memory have free. An empty window
// always takes one entry, so that no topic starves, and so does one that waits for the
// rest of a batch that was planned under wider bounds. Without a producer more would
// only take memory.
func (a *attachment) WritableBytes() int {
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
	held := f.holding.Load()
	if held == 0 || f.isFed() {
		return 1
	}
	if !f.open.Load() {
		return 0
	}
	used, limit := f.up.broker.Memory().Usage(memory.PoolUplink)
	window := f.sender.windowBytes()
	if used > limit/2 { // the rest is for topics that have little on their way
		window = min(window, f.up.o.WindowBytes)
	}
	free := limit - used
	if free < limit/4 { // for those that have not even a batch, and would send singly
		window = min(window, 2*f.up.o.BatchBytes*f.sharder.spread.Width()) // of an entry each partition has its part
	}
	if free < f.lastCost.Load() { // it would stay in the share of reads, beside this one
		return 0
	}
	if f.starved.Load() > 0 {
		return 1
	}
	return int(min(int64(window)-held, free/copiesOfEntry))
}

// isFed reports whether it gets the rest of a planned batch whatever the uplink's share has free. One at a time does, until
// its receipt: after a life with more memory the parts of many batches would fill the share for good.
func (f *forwarder) isFed() bool { return f.starved.Load() > 0 && f.up.fed.Load() == f }

// unfeed leaves that to another.
func (f *forwarder) unfeed() { f.up.fed.CompareAndSwap(f, nil) }

// grant takes bytes of the uplink's share, beyond its limit for one that is fed.
func (f *forwarder) grant(n int64, fed bool) (memory.Lease, bool) {
	if fed {
		return f.up.broker.Memory().ForceAcquire(memory.PoolUplink, n), true
	}
	return f.up.broker.Memory().TryAcquire(memory.PoolUplink, n)
}

// Deliver takes an entry over and moves its memory to the uplink's share, if that has
// room; else it stays where it was counted.
func (a *attachment) Deliver(d edge.Delivery) {
	f := a.f
	if g, ok := f.grant(cost(&d.Entry), f.isFed()); ok {
		d.Lease.Release()
		d.Lease = g
	}
	if d.Entry.LastIndex()+1 >= f.starved.Load() { // what follows is read by the usual rules
		f.starved.Store(0)
	}
	f.lastCost.Store(cost(&d.Entry))
	f.count(int64(len(d.Entry.Data)))
	f.inbox.deliver(&d)
}

// Flush has the forwarder look at what was delivered.
func (a *attachment) Flush() { a.f.up.start(a.f, a.f.inbox.rouse()) }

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
func (a *attachment) ActiveChanged(bool) {}

// EndReached needs nothing: a terminated topic just brings no more.
func (a *attachment) EndReached() {}

// Closed says that the core has taken the seat away.
func (a *attachment) Closed(reason error) {
	a.f.post(event{what: consumerGone, consumer: a, err: reason})
}

// forwarderBytes is memoryBytes without the topic names.
const forwarderBytes = 4400

// memoryBytes estimates what an idle forwarder takes, with its consumer, its counters and
// the copies of its topic names, on a 64-bit platform.
func (f *forwarder) memoryBytes() int64 {
	return forwarderBytes + 3*int64(len(f.name.Local)+len(f.target.Local))
}

func newForwarder(u *Uplink, r *route.Rule, key line, sp *shard.Assignment, target, parkOn edge.TopicName) *forwarder {
	name := key.topic
	f := &forwarder{up: u, route: r, name: name, target: target, parkOn: parkOn}
	f.sharder.strand, f.sharder.spread = key.strand, sp
	f.inbox.wake = make(chan struct{}, 1)
	f.run, f.cancel = context.WithCancel(u.run)
	f.stop, f.cut = u.run.Done(), u.cut
	f.back.Min = u.o.BackoffMin
	f.sender.ration = flow.ReconnectLimiter{Limit: u.o.ReconnectsPerMinute, Window: u.o.ReconnectWindow}
	f.sender.watchdog.Timeout = u.o.ReceiptTimeout
	f.reader.f, f.assembler.f, f.sender.f, f.sharder.f, f.slot.f, f.parker.f, f.reporter.f = f, f, f, f, f, f, f
	base, _ := name.Partition()
	f.schemas = schemas{run: f.run, registry: u.broker.Schemas(), base: base}
	f.reporter.set(api.Idle, "")
	return f
}

// post leaves an event for the forwarder's goroutine and sees that it runs.
func (f *forwarder) post(e event) { f.up.start(f, f.inbox.post(e)) }

// attach subscribes again in the background: opening a topic waits for the disk.
func (f *forwarder) attach(now time.Time) {
	if f.attaching || f.seat != nil || f.gone || now.Before(f.attachAt) {
		return
	}
	f.attaching = true
	f.up.wg.Go(f.subscribe)
}

// subscribe takes the reserved subscription and tells the forwarder.
func (f *forwarder) subscribe() {
	a := &attachment{f: f}
	err := a.join()
	f.post(event{what: attached, consumer: a, err: err})
}

// join takes the reserved subscription, which is made at the earliest message if the
// topic is older than the route.
func (a *attachment) join() error {
	f := a.f
	t, err := f.up.broker.Open(f.run, f.name, false)
	if err != nil {
		return err
	}
	a.consumer, err = t.Subscribe(f.run, edge.SubscribeOptions{
		Name: f.subscription(), Type: edge.Exclusive, Durable: true, Consumer: "uplink",
		Initial: edge.InitialEarliest, AutoSubscribe: true, Epoch: -1, Follow: f.route.Subscription, Own: true,
	}, a, local.Peer)
	return err
}

// seated takes the plan over from the cursor and asks for messages.
func (f *forwarder) seated(a *attachment) {
	f.attaching = false
	f.take(a)
	f.topic, f.reader.begun = a.consumer.Topic(), false
	stored, err := decodePlan(a.consumer.Attachment())
	if err != nil {
		// Which ids went under which name is not known: a name that was never used.
		f.up.o.Logger.Error("the uplink's plan of a topic cannot be read; what was open goes again under a new name",
			"topic", f.name.String(), "route", f.route.Name, "error", err)
		stored = plan{epoch: uint64(f.up.o.Clock().Unix())}
	}
	birth := f.topic.IncarnationID()
	f.birth = birth
	f.sender.config = producerConfig{}
	f.line = planner{set: newLimits(f.up.o.BatchMessages, f.up.o.BatchBytes, f.up.o.WindowMessages, f.up.o.WindowBytes), afford: f.sender.maySend, suits: f.sender.config.suits, name: func(epoch uint64) string {
		return route.ProducerName(f.up.o.EdgeID, f.name.String(), birth, f.route.Name+f.sharder.strand.Suffix(), epoch)
	}, trace: func(it *item) trace {
		if it.msg.precompressed {
			return trace{it.msg.sum, f.up.eventOf(it)}
		}
		return traceOf(string(it.msg.key), it.msg.payload, f.up.eventOf(it))
	}}
	f.sharder.spread.SetIncarnation(birth)
	f.line.load(stored, f.up.o.EdgeID, f.sharder.firstTarget(&stored))
	f.line.recovery.exists(nextIndex(f.topic))
	f.line.recovery.born(birth, edge.Restored(birth), nextIndex(f.topic))
	f.sharder.spread.Commit(f.sharder.strand, f.line.plan.next)
	f.reader.seen, f.skipped, f.skipAt = 0, 0, time.Time{}
	f.sharder.tidy()
	a.consumer.Flow(max(f.up.o.WindowMessages, f.line.widest()))
}

// unseated lets go of everything that came from a seat that is lost. What was in
// flight is sent again when it comes again.
func (f *forwarder) unseated() {
	for len(f.assembler.chunks) > 0 {
		f.assembler.dropChunked(0)
	}
	f.reader.dropPacked()
	w := &f.line.window
	for !w.empty() {
		h := w.oldest().msg.held
		w.pop()
		if h.left--; h.left == 0 {
			f.drop(h)
		}
	}
	f.take(nil)
	f.unfeed()
	f.upTo, f.flow, f.skipped, f.skipAt = nil, 0, 0, time.Time{}
	f.saveAt, f.flushAt, f.reader.thirsty = time.Time{}, time.Time{}, time.Time{}
}

// take sets the seat, also for those who ask for status.
func (f *forwarder) take(a *attachment) {
	f.seat = a
	f.reporter.mu.Lock()
	f.reporter.report.seat = a
	f.reporter.mu.Unlock()
}

func (f *forwarder) drop(h *held) {
	h.release()
	f.count(-h.bytes)
}

// leave is the last word of a goroutine that ends. When the topic is gone the uplink
// forgets the forwarder, and looks whether the topic has come back meanwhile.
func (f *forwarder) leave(gone bool) {
	if gone {
		f.up.forget(f, true)
	}
}

// count counts bytes that are delivered, or with a negative number settled.
func (f *forwarder) count(bytes int64) {
	f.holding.Add(bytes)
	f.up.holding.Add(bytes)
}
