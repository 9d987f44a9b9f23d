package uplink

import (
	"sync"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// eventKind is what a forwarder is told about by other goroutines.
type eventKind int

const (
	producerOpened     eventKind = iota // or err
	sendCompleted                       // to the message with index: a receipt, or err
	producerLost                        // the connection has ended
	readBackDone                        // found has the result
	planSaved                           // or err
	deadLetterStored                    // or err
	consumerAttached                    // consumer is there, or err
	finalPlanSaved                      // the last one of a retired forwarder is synced, or err
	chunksDeadLettered                  // of a message that stayed incomplete, or err
	partitionsChanged                   // the target has another number of partitions
	consumerClosed                      // the core has removed the consumer: err says why
)

// event is one happening. session or consumer say whose it is: what concerns an
// earlier one is void.
type event struct {
	kind       eventKind
	producer   *remote.Producer
	consumer   *localConsumer
	spec       plan.ProducerSpec // of a producer that was to be opened
	began      time.Time         // when that attempt started
	index      uint64
	before     []uint64             // of a receipt: the other indexes of its batch
	partitions int                  // of the target
	chunks     *chunkAssembly       // that are parked
	readback   *plan.ReadbackResult // result of a read-back
	id         plan.MessageID       // in the cloud, of a receipt
	err        error
}

// mailboxContents is what was left in an inbox.
type mailboxContents struct {
	events     []event
	deliveries []edge.Delivery
}

// mailbox is where other goroutines leave things for a forwarder's own. It never blocks
// them: what it holds is bounded by what was asked for.
type mailbox struct {
	wake chan struct{} // capacity one

	mu sync.Mutex
	mailboxContents
	running bool // the forwarder's goroutine looks, or will
}

// post leaves an event. It reports whether the goroutine has to be started.
func (b *mailbox) post(e event) (start bool) {
	b.mu.Lock()
	b.events = append(b.events, e)
	return b.signalAndUnlock()
}

// deliver leaves an entry. Who has no more rouses.
func (b *mailbox) deliver(d *edge.Delivery) {
	b.mu.Lock()
	b.deliveries = append(b.deliveries, *d)
	b.mu.Unlock()
}

// signal wakes or starts the goroutine though nothing is left for it.
func (b *mailbox) signal() (start bool) {
	b.mu.Lock()
	return b.signalAndUnlock()
}

// signalAndUnlock unlocks.
func (b *mailbox) signalAndUnlock() bool {
	start := !b.running
	b.running = true
	select {
	case b.wake <- struct{}{}:
	default:
	}
	b.mu.Unlock()
	return start
}

// takeDeliveries removes the entries from the inbox and leaves the events.
func (b *mailbox) takeDeliveries() []edge.Delivery {
	b.mu.Lock()
	defer b.mu.Unlock()
	taken := b.deliveries
	b.deliveries = nil
	return taken
}

// take empties the inbox. spent is what it has returned the last time, for its room, or nothing.
func (b *mailbox) take(spent mailboxContents) mailboxContents {
	clear(spent.events)
	clear(spent.deliveries)
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.mailboxContents
	b.mailboxContents = mailboxContents{spent.events[:0], spent.deliveries[:0]}
	return m
}

// tryIdle lets the goroutine end, unless something was left or it was woken meanwhile.
func (b *mailbox) tryIdle() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.events) > 0 || len(b.deliveries) > 0 || len(b.wake) > 0 {
		return false
	}
	b.running, b.mailboxContents = false, mailboxContents{}
	return true
}
