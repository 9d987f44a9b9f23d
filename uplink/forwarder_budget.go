package uplink

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/route"
)

// budget decides how many bytes a forwarder may hold and send, and charges them to the uplink's memory
// pool. The broker's dispatcher reads it too, which is why most fields are atomic.
type budget struct {
	*stream

	heldBytes atomic.Int64  // the bytes that are delivered and not yet committed
	lastCost  atomic.Int64  // the memory cost of the last entry, which is the estimate for the next
	starved   atomic.Uint64 // the end index (exclusive) of a planned batch that still lacks messages, or 0
	full      atomic.Bool   // WritableBytes returned 0, so the dispatcher needs a Wake
	open      atomic.Bool   // a producer is open, so the window may fill
	hasTurn   atomic.Bool   // the forwarder has the turn of link.overdraft
	suspended atomic.Bool   // the broker must deliver nothing until the forwarder has a slot
	rewinding atomic.Bool   // the broker must deliver nothing while the lingerGate returns its entries
	draining  bool          // the window exceeded trickleBytes and still has unsent messages
	window    flow.AdaptiveWindow
	turn      oversizedTurn
}

// localConsumer is a forwarder's consumer on its system subscription. The broker calls its methods
// with the subscription locked.
type localConsumer struct {
	budget   *budget
	consumer *topic.Consumer // set before consumerAttached is posted
}

var _ edge.Receiver = (*localConsumer)(nil)

// WritableBytes returns the free space in the window and the uplink's memory pool. An empty window
// always accepts one entry, so that no topic starves. So does a window that lacks the rest of a
// batch planned under larger limits. Without a producer, nothing more is read.
func (lc *localConsumer) WritableBytes() int {
	b := lc.budget
	if room := b.freeBytes(); room > 0 {
		return room
	}
	b.full.Store(true)
	return b.freeBytes() // check again: a commit before full was set does not call Wake
}

func (b *budget) freeBytes() int {
	if b.suspended.Load() || b.rewinding.Load() {
		return 0
	}
	held := b.heldBytes.Load()
	if held == 0 || b.holdsOverdraft() {
		return 1
	}
	if !b.open.Load() {
		return 0
	}
	used, limit := b.link.broker.Memory().Usage(memory.PoolUplink)
	window := b.windowBytes()
	if used > limit/2 { // leave the rest to topics with little in flight
		window = min(window, b.link.opts.WindowBytes)
	}
	free := limit - used
	if free < limit/4 { // leave the rest to topics that could not fill even one batch
		window = min(window, 2*b.link.opts.BatchBytes*b.assignment.Width()) // each partition gets only a part of an entry
	}
	if free < b.lastCost.Load() { // the next entry would stay charged to the read pool
		return 0
	}
	if b.starved.Load() > 0 {
		return 1
	}
	return int(min(int64(window)-held, free/copiesOfEntry))
}

// holdsOverdraft reports whether the forwarder may exceed the uplink's memory pool to complete a planned batch.
// One forwarder at a time may do so, until its receipt. Otherwise, after a restart with less
// memory, many partial batches could fill the pool and deadlock.
func (b *budget) holdsOverdraft() bool {
	return b.starved.Load() > 0 && b.hasTurn.Load()
}

// releaseOverdraft lets another forwarder exceed the memory pool.
func (b *budget) releaseOverdraft() {
	if b.hasTurn.Swap(false) {
		b.link.overdraft.End()
	}
}

// acquireMemory reserves n bytes of the uplink's memory pool, even above its limit if overdraft is
// set.
func (b *budget) acquireMemory(n int64, overdraft bool) (memory.Lease, bool) {
	if overdraft {
		return b.link.broker.Memory().ForceAcquire(memory.PoolUplink, n), true
	}
	return b.link.broker.Memory().TryAcquire(memory.PoolUplink, n)
}

// Deliver takes ownership of an entry. Its memory is moved to the uplink's pool if that has room,
// and otherwise stays charged to the original pool.
func (lc *localConsumer) Deliver(d edge.Delivery) {
	b := lc.budget
	if lease, ok := b.acquireMemory(entryMemoryCost(&d.Entry), b.holdsOverdraft()); ok {
		d.Lease.Release()
		d.Lease = lease
	}
	if d.Entry.LastIndex()+1 >= b.starved.Load() { // the planned batch is complete, so the normal limits apply again
		b.starved.Store(0)
	}
	b.lastCost.Store(entryMemoryCost(&d.Entry))
	b.addHeldBytes(int64(len(d.Entry.Data)))
	b.mailbox.deliver(&d)
}

// Flush wakes the forwarder to process the delivered entries.
func (lc *localConsumer) Flush() { lc.budget.mailbox.wake() }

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
	lc.budget.mailbox.post(event{kind: consumerClosed, consumer: lc, err: reason})
}

func (b *budget) drop(ref *entryRef) {
	ref.release()
	b.addHeldBytes(-ref.bytes)
}

// discard releases entries that were delivered and will not be decoded.
func (b *budget) discard(deliveries []edge.Delivery) {
	for i := range deliveries {
		deliveries[i].Lease.Release()
		b.addHeldBytes(-int64(len(deliveries[i].Entry.Data)))
	}
}

// addHeldBytes accounts for delivered bytes, or for released bytes if the argument is negative.
func (b *budget) addHeldBytes(bytes int64) {
	b.heldBytes.Add(bytes)
	b.link.heldBytes.Add(bytes)
}

// windowBytes returns the limit on unconfirmed bytes. The backlog lane of a live-first route gets a
// small window, which leaves bandwidth for new messages.
func (b *budget) windowBytes() int {
	if b.route.Order == route.OrderLiveFirst && b.assignment.Current().Last().Lane != b.shard.Lane {
		return b.link.opts.WindowBytes / 4
	}
	return b.window.Scale(b.link.opts.WindowBytes)
}

// oversizedQueue orders the forwarders whose next entry, with the copies that forwarding
// makes of it, does not fit into the uplink's memory pool. Only the first may decode and send
// such an entry, so the pool is exceeded by the copies of one entry and no topic starves.
type oversizedQueue struct {
	mu      sync.Mutex
	budgets []*budget
}

// oversizedRetryInterval is how often a queued forwarder checks whether the pool has room again.
const oversizedRetryInterval = time.Second

// enter adds b unless it is queued already, and reports whether it is first.
func (q *oversizedQueue) enter(b *budget) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !b.turn.queued {
		b.turn.queued = true
		q.budgets = append(q.budgets, b)
	}
	return q.budgets[0] == b
}

// leave removes b, if it is queued, and wakes the next forwarder. It must be called on the
// goroutine of its forwarder.
func (q *oversizedQueue) leave(b *budget) {
	if !b.turn.queued {
		return
	}
	b.turn = oversizedTurn{}
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.budgets, b)
	q.budgets = slices.Delete(q.budgets, i, i+1)
	if i == 0 && len(q.budgets) > 0 {
		q.budgets[0].mailbox.wake()
	}
}

func (q *oversizedQueue) contended() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.budgets) > 1
}

// oversizedTurn is a forwarder's state in the oversizedQueue.
type oversizedTurn struct {
	queued     bool
	progressAt time.Time // when it took its turn or last committed a message; zero while it waits
	next       uint64    // Plan.Next at that time
}
