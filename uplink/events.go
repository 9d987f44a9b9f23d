package uplink

import (
	"sync"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/remote"
)

// happening is what a forwarder is told about by other goroutines.
type happening int

const (
	sessionOpened happening = iota // or err
	sessionAnswer                  // to the message with index: a receipt, or err
	sessionLost                    // the connection has ended
	readBackDone                   // found has the result
	planSaved                      // or err
	itemParked                     // or err
	attached                       // consumer is there, or err
	planHanded                     // the last one of a retired forwarder is synced, or err
	chunksParked                   // of a message that stayed incomplete, or err
	recounted                      // the target has another number of partitions
	consumerGone                   // the core has removed the consumer: err says why
)

// event is one happening. session or consumer say whose it is: what concerns an
// earlier one is void.
type event struct {
	what       happening
	session    *remote.Producer
	consumer   *attachment
	by         identity  // of a producer that was to be opened
	began      time.Time // when that attempt started
	index      uint64
	before     []uint64 // of a receipt: the other indexes of its batch
	partitions int      // of the target
	chunks     *chunked // that are parked
	found      *finding // result of a read-back
	at         place    // in the cloud, of a receipt
	err        error
}

// mail is what was left in an inbox.
type mail struct {
	events     []event
	deliveries []edge.Delivery
}

// inbox is where other goroutines leave things for a forwarder's own. It never blocks
// them: what it holds is bounded by what was asked for.
type inbox struct {
	wake chan struct{} // capacity one

	mu sync.Mutex
	mail
	running bool // the forwarder's goroutine looks, or will
}

// post leaves an event. It reports whether the goroutine has to be started.
func (b *inbox) post(e event) (start bool) {
	b.mu.Lock()
	b.events = append(b.events, e)
	return b.rouseLocked()
}

// deliver leaves an entry. Who has no more rouses.
func (b *inbox) deliver(d *edge.Delivery) {
	b.mu.Lock()
	b.deliveries = append(b.deliveries, *d)
	b.mu.Unlock()
}

// rouse wakes or starts the goroutine though nothing is left for it.
func (b *inbox) rouse() (start bool) {
	b.mu.Lock()
	return b.rouseLocked()
}

// rouseLocked unlocks.
func (b *inbox) rouseLocked() bool {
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
func (b *inbox) takeDeliveries() []edge.Delivery {
	b.mu.Lock()
	defer b.mu.Unlock()
	taken := b.deliveries
	b.deliveries = nil
	return taken
}

// take empties the inbox. spent is what it has returned the last time, for its room, or nothing.
func (b *inbox) take(spent mail) mail {
	clear(spent.events)
	clear(spent.deliveries)
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.mail
	b.mail = mail{spent.events[:0], spent.deliveries[:0]}
	return m
}

// rest lets the goroutine end, unless something was left or it was woken meanwhile.
func (b *inbox) rest() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.events) > 0 || len(b.deliveries) > 0 || len(b.wake) > 0 {
		return false
	}
	b.running, b.mail = false, mail{}
	return true
}
