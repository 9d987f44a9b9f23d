package uplink

import (
	"sync"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
)

// eventKind identifies an event that another goroutine posts to a forwarder. If the operation
// failed, event.err is set.
type eventKind int

const (
	producerOpened eventKind = iota
	sendCompleted            // receipt or failure for event.index
	producerLost             // the connection was closed
	readBackDone             // event.readback has the result
	planSaved
	deadLetterStored
	consumerAttached
	finalPlanSaved // the final plan of a stopping forwarder is synced
	chunksDeadLettered
	partitionsChanged // the target's partition count has changed
	consumerClosed    // the broker closed the consumer; event.err is the reason
)

// event is a notification for a forwarder. It is ignored if its producer or consumer is no longer
// the current one.
type event struct {
	kind       eventKind
	producer   *remote.Producer
	consumer   *localConsumer
	spec       plan.ProducerSpec // the settings of producerOpened
	began      time.Time         // the start of the attempt of producerOpened
	ticket     *remote.Ticket    // of producerOpened; nil if no attempt was made
	index      uint64
	before     []uint64             // the other indexes of a confirmed batch
	partitions int                  // partition count of the target
	chunks     *chunkAssembly       // the message of chunksDeadLettered
	readback   *plan.ReadBackResult // the result of readBackDone
	id         plan.MessageID       // the message ID in a receipt
	err        error
}

// mailboxContents holds the pending events and deliveries of a mailbox.
type mailboxContents struct {
	events     []event
	deliveries []edge.Delivery
}

// mailbox passes events and entries to a forwarder's goroutine. It never blocks the caller. Its
// size is bounded by the forwarder's outstanding requests.
type mailbox struct {
	wakeups chan struct{} // capacity one
	start   func()        // start runs the forwarder's goroutine, and takes Uplink.mu.

	mu sync.Mutex
	mailboxContents
	running bool // the forwarder's goroutine is running
}

// deliver queues an entry. The caller must call wake after the last one.
func (mb *mailbox) deliver(d *edge.Delivery) {
	mb.mu.Lock()
	mb.deliveries = append(mb.deliveries, *d)
	mb.mu.Unlock()
}

// post queues an event, and wakes the goroutine.
func (mb *mailbox) post(e event) {
	mb.mu.Lock()
	defer mb.mu.Unlock()
	mb.events = append(mb.events, e)
	mb.wakeLocked()
}

// wake makes the goroutine run one more iteration, and starts it if necessary.
func (mb *mailbox) wake() {
	mb.mu.Lock()
	defer mb.mu.Unlock()
	mb.wakeLocked()
}

// wakeLocked starts the goroutine with mu held. Otherwise Uplink.Close could find it marked as
// running, and yet have nothing to wait for.
func (mb *mailbox) wakeLocked() {
	select {
	case mb.wakeups <- struct{}{}:
	default:
	}
	if !mb.running {
		mb.running = true
		mb.start()
	}
}

// takeDeliveries removes and returns the entries, and leaves the events.
func (mb *mailbox) takeDeliveries() []edge.Delivery {
	mb.mu.Lock()
	defer mb.mu.Unlock()
	taken := mb.deliveries
	mb.deliveries = nil
	return taken
}

// take removes and returns the contents. It reuses the slices of spent, which is its previous
// result or zero.
func (mb *mailbox) take(spent mailboxContents) mailboxContents {
	clear(spent.events)
	clear(spent.deliveries)
	mb.mu.Lock()
	defer mb.mu.Unlock()
	select {
	case <-mb.wakeups: // the caller is about to do the work
	default:
	}
	m := mb.mailboxContents
	mb.mailboxContents = mailboxContents{spent.events[:0], spent.deliveries[:0]}
	return m
}

// tryIdle marks the goroutine as exited and returns true, unless work or a wakeup is pending.
func (mb *mailbox) tryIdle() bool {
	mb.mu.Lock()
	defer mb.mu.Unlock()
	if len(mb.events) > 0 || len(mb.deliveries) > 0 || len(mb.wakeups) > 0 {
		return false
	}
	mb.running, mb.mailboxContents = false, mailboxContents{}
	return true
}
