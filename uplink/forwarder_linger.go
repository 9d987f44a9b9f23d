package uplink

import (
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/uplink/internal/copier"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// lingerGate keeps new entries from the reader until they fill a batch or the oldest has waited for
// Route.Linger. It counts each entry that the broker delivers and releases its memory at once. When
// the wait ends, the broker delivers the entries again. So a lingering topic holds no entries, and
// is idle as far as the slotPool is concerned.
//
// It holds the entries behind a fence in the same way.
//
// The gate only delays entries. It has no durable state, and no part in exactly-once delivery.
type lingerGate struct {
	*stream
	budget   *budget
	reporter *reporter
	cursor   *cursor
	fence    fenceGate

	flush atomic.Bool // set by any goroutine: what is stored now must not wait

	passBelow uint64     // entries that start at a lower index do not wait
	wait      lingerWait // zero unless entries are lingering
	tailAt    time.Time  // when to stop waiting for the broker to deliver the rest of a batch, or zero
}

// lingerWait describes the lingering entries.
type lingerWait struct {
	first           edge.Position
	fenced          *edge.Entry // the first entry without its data, if a fence holds it
	until           time.Time
	messages, bytes int // delivered and released so far
}

// fenceInterval is how often a forwarder checks whether a fence still holds its entries.
const fenceInterval = 250 * time.Millisecond

// waiting reports whether entries are lingering.
func (g *lingerGate) waiting() bool { return !g.wait.until.IsZero() }

// admits reports whether the reader may decode e, its next entry. If not, e and all later entries
// linger, and update must be called. assembling reports that a chunked message is incomplete.
func (g *lingerGate) admits(e *edge.Entry, assembling bool, now time.Time) bool {
	switch {
	case g.waiting():
		return false
	case !assembling && g.fence.holds(e):
		g.wait = lingerWait{first: e.Position, until: now.Add(fenceInterval), fenced: &edge.Entry{Index: e.Index, Position: e.Position, Meta: e.Meta}}
		return false
	case g.route.Linger == 0, e.Index < g.passBelow, assembling: // chunks would time out
		return true
	}
	age, known := g.link.broker.Clock().Since(clock.Timestamp{Wall: e.Meta.ReceiveTime, Up: e.Meta.ReceiveMono, Boot: e.Meta.Boot})
	next := max(nextIndex(g.cursor.topic), e.LastIndex()+1)
	stored, batch := next-e.Index, uint64(g.batchMessages())
	switch {
	case !known || age >= g.route.Linger:
		g.passBelow = next
	case stored >= batch && g.route.Forward == route.ForwardStored:
		g.passBelow = next - stored%batch
	case g.fillsBatch(int(e.Meta.Messages), len(e.Data)):
		g.passBelow = e.LastIndex() + 1
	default:
		g.wait = lingerWait{first: e.Position, until: now.Add(g.route.Linger - age)}
	}
	return !g.waiting()
}

// batchMessages returns how many messages of the topic fill a batch for each of its partitions in
// the cloud. The broker delivers no more than a window before they are committed.
func (g *lingerGate) batchMessages() int {
	o := &g.link.opts
	return min(o.BatchMessages*g.assignment.Width(), o.WindowMessages)
}

// fillsBatch reports whether messages with a stored size of bytes are enough to end the wait. A
// small backlog quota ends it early, because it would refuse producers or drop the messages.
func (g *lingerGate) fillsBatch(messages, bytes int) bool {
	size := bytes + messages*messageOverhead
	return messages >= g.batchMessages() || size >= g.link.opts.BatchBytes*g.assignment.Width() ||
		g.cursor.topic.Retention().NearsSizeQuota(int64(size))
}

// update counts and releases the lingering entries that were delivered, and ends the wait if it is
// due. It returns undecoded unless it has released them.
func (g *lingerGate) update(undecoded []edge.Delivery, now time.Time) []edge.Delivery {
	w := &g.wait
	// Only a send can show that a failure is over, so a failing topic does not wait.
	due := g.flush.Swap(false) || g.waiting() && (!now.Before(w.until) || g.reporter.state().Failing())
	if due {
		g.passBelow = nextIndex(g.cursor.topic)
	}
	if due && w.fenced != nil && g.fence.holds(w.fenced) {
		due, w.until = false, now.Add(fenceInterval)
	}
	if !g.waiting() {
		return undecoded
	}
	for i := range undecoded {
		d := &undecoded[i]
		w.messages, w.bytes = w.messages+d.Unacked(), w.bytes+len(d.Entry.Data)
		if !due && w.fenced == nil && g.fillsBatch(w.messages, w.bytes) {
			due, g.passBelow = true, d.Entry.LastIndex()+1
		}
		g.cursor.roomFreed = true
	}
	g.budget.discard(undecoded)
	if due {
		g.rewind()
	}
	return nil
}

// rewind ends the wait, and makes the broker deliver the lingering entries again.
func (g *lingerGate) rewind() {
	consumer := g.cursor.consumer.consumer
	g.budget.rewinding.Store(true)
	consumer.ReturnReleased(g.wait.first, g.wait.messages, g.wait.bytes)
	late := g.mailbox.takeDeliveries() // all from before the rewind
	for i := range late {
		g.budget.addHeldBytes(-int64(len(late[i].Entry.Data)))
	}
	consumer.Return(late)
	g.budget.rewinding.Store(false)
	g.reset()
	consumer.Wake()
}

// reset forgets the lingering entries.
func (g *lingerGate) reset() {
	g.wait, g.tailAt = lingerWait{}, time.Time{}
}

// expectsMore reports whether the reader is about to add more messages to the window.
func (g *lingerGate) expectsMore(now time.Time) bool {
	if g.route.Linger == 0 || g.waiting() {
		return false
	}
	return g.cursor.decodedBelow < nextIndex(g.cursor.topic) && (g.tailAt.IsZero() || now.Before(g.tailAt))
}

// timeTail starts or stops the timeout of a short batch that waits for more messages.
func (g *lingerGate) timeTail(awaitingTail bool, now time.Time) {
	switch {
	case !awaitingTail:
		g.tailAt = time.Time{}
	case g.tailAt.IsZero():
		g.tailAt = now.Add(g.link.opts.TailTimeout)
	}
}

// Flush ends the linger time of the messages that are stored now, on a route or on all routes if
// route is "". It does not wait for them to be sent, and overrides no pause, backoff or limit.
func (u *Uplink) Flush(route string) error {
	if err := u.checkRouteName(route); err != nil {
		return err
	}
	u.copiers.catchUp(u.run)
	for _, f := range u.forwarders() {
		if f.route.Linger > 0 && (route == "" || slices.Contains(f.route.Names, route)) {
			f.reader.linger.flush.Store(true)
			f.mailbox.wake()
		}
	}
	return nil
}

// flushWhenFilling ends the linger time whenever the store fills up, until the uplink stops. A full store would drop
// the lingering messages or hold their publishers.
func (u *Uplink) flushWhenFilling() {
	for {
		select {
		case <-u.broker.StoreFilling():
			_ = u.Flush("") // it fails only for an unknown route
		case <-u.run.Done():
			return
		}
	}
}

// fenceGate is the fence of one forwarder: it holds entries that must follow the backlog of another cursor.
type fenceGate struct {
	*stream
	up *Uplink

	planned uint64        // entries that start at a lower index have passed before
	limit   edge.Position // the last result of Uplink.drainLimit
	routes  *route.Table  // the routes at that time
}

// holds reports whether e must wait for the backlog of another shard or topic. It may block on the store.
func (g *fenceGate) holds(e *edge.Entry) bool {
	if e.Index < g.planned || g.route.Order == route.OrderLiveFirst {
		return false
	}
	return g.awaitsShard(e) || g.awaitsTopic(e)
}

// awaitsShard reports whether another shard has yet to send earlier entries to this shard's cloud topic. Their
// keys may now belong to this shard.
func (g *fenceGate) awaitsShard(e *edge.Entry) bool {
	return slices.ContainsFunc(g.assignment.Predecessors(g.shard, e.Index), func(id shard.ID) bool {
		t, err := g.link.broker.Open(g.run, g.name, false)
		if err != nil {
			return true
		}
		next, _ := t.Subscriptions().Unacked(g.run, g.key().subscription(id), edge.Earliest, 1)
		return len(next) > 0 && next[0].Less(e.Position) // a shard does not commit what a quota has dropped
	})
}

// awaitsTopic reports whether older messages on another topic must be sent before e.
func (g *fenceGate) awaitsTopic(e *edge.Entry) bool {
	at := e.Position
	if g.name.IsRouteQueue() {
		at = copier.Original(&e.Meta)
	}
	if routes := g.up.routes.Load(); routes != g.routes || !at.Less(g.limit) {
		g.routes = routes
		g.limit = g.up.drainLimit(g.name, g.route, g.target)
	}
	return g.limit.Less(at)
}
