package dispatch

import (
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// SingleActive is the Dispatcher for Exclusive and Failover subscriptions. It delivers in topic
// order to one active consumer and keeps no pending acks: a redelivery rewinds the read position.
type SingleActive struct {
	base
	failover FailoverConfig

	readPos      edge.Position // the next entry to read
	deliveredEnd uint64        // see DeliveredEnd
	active       *Consumer
	successor    *Consumer // takes over at switchAt
	switchAt     time.Time
}

// FailoverConfig configures the choice of the active Failover consumer.
type FailoverConfig struct {
	Topic edge.TopicName
	Delay time.Duration // before a connected active consumer is replaced
}

// NewSingleActive returns a dispatcher for an Exclusive or Failover subscription.
func NewSingleActive(host Host, c *cursor.Cursor, failover FailoverConfig) *SingleActive {
	return &SingleActive{base: base{host: host, cursor: c}, failover: failover}
}

// AddConsumer implements Dispatcher.
func (d *SingleActive) AddConsumer(c *Consumer) error {
	d.insertConsumer(c)
	d.electActive()
	return nil
}

// RemoveConsumer implements Dispatcher.
func (d *SingleActive) RemoveConsumer(c *Consumer) {
	d.deleteConsumer(c)
	if d.active == c {
		d.active = nil
	}

	if d.successor == c {
		d.successor = nil
	}

	d.electActive()
}

// electActive chooses the active consumer. A connected one is replaced only after the failover
// delay, so that messages it is acknowledging are not delivered twice. A vacancy is filled at once,
// whereas Pulsar 4.0.7 delays that too. During a seek the delay also applies to a vacancy, because
// the disconnected consumer will return and deliveries to a standby would be repeated.
//
// A new consumer that will take over is first notified when it does.
func (d *SingleActive) electActive() {
	best := d.preferredConsumer()
	switch {
	case best == nil:
		d.active = nil
		d.successor = nil
	case d.active == nil && !d.host.Seeking():
		d.successor = nil
		d.activate(best)
	case best == d.active:
		d.successor = nil
	case best != d.successor:
		d.successor = best
		d.switchAt = time.Now().Add(d.failover.Delay)
		d.host.WakeAt(d.switchAt)
	}

	for _, c := range d.consumers {
		if c.opts.Type == edge.Failover && !c.roleNotified && c != d.successor {
			c.roleNotified = true
			c.sink.ActiveChanged(c == d.active)
		}
	}
}

func (d *SingleActive) preferredConsumer() *Consumer {
	if len(d.consumers) == 0 {
		return nil
	}

	if d.consumers[0].opts.Type == edge.Exclusive {
		return d.consumers[0]
	}

	candidates := make([]candidate, len(d.consumers))
	for i, c := range d.consumers {
		candidates[i] = candidate{c.opts.Priority, c.opts.Consumer, c.joinOrder, &c.ring}
	}

	_, partition := d.failover.Topic.Partition()
	i := chooseActive(d.failover.Topic.String(), partition, candidates)
	if i < 0 {
		return nil
	}

	return d.consumers[i]
}

// activate makes c the active consumer, rewinds, and notifies all Failover consumers.
func (d *SingleActive) activate(c *Consumer) {
	d.active = c
	d.successor = nil
	d.Rewind()

	for _, o := range d.consumers {
		if o.opts.Type == edge.Failover {
			o.roleNotified = true
			o.sink.ActiveChanged(o == c)
		}
	}
}

// Plan implements Dispatcher.
func (d *SingleActive) Plan(bounds *Bounds) Plan {
	if d.successor != nil {
		if bounds.Now.Before(d.switchAt) {
			return Plan{WakeAt: d.switchAt, IgnoreAppends: true}
		}

		d.activate(d.successor)
	}

	c := d.active
	if c == nil || !c.ready() {
		return Plan{IgnoreAppends: true}
	}

	if h := bounds.CompactionHorizon; h != nil && c.opts.ReadCompacted && !h.Less(d.readPos) {
		return Plan{
			Compacted:  true,
			Ranges:     []edge.Range{{First: d.readPos, Last: *h}},
			MaxEntries: bounds.EntriesFor(c.permits),
		}
	}

	if d.pausedByAckMemory(bounds, d.readPos) {
		return Plan{Paused: edge.PausedAckMemory}
	}

	return Plan{
		Ranges:        d.unread(bounds, d.readPos),
		MaxEntries:    bounds.EntriesFor(c.permits),
		writableBytes: c.sink.WritableBytes(),
	}
}

// Offer implements Dispatcher.
func (d *SingleActive) Offer(bounds *Bounds, p *Plan, e *edge.Entry, lease *memory.Lease) bool {
	c := d.active
	if c == nil || !c.ready() {
		return false
	}

	p.Progressed = true
	d.readPos = e.Position.Next()
	d.deliveredEnd = e.LastIndex() + 1
	ackSet := d.host.AckSet(e.Position)
	c.sink.Deliver(bounds, e, ackSet, 0, lease)

	return true
}

// Acked implements Dispatcher. It does nothing.
func (d *SingleActive) Acked(edge.Position, cursor.AckResult) {}

// Unblocked implements Dispatcher. It always returns false.
func (d *SingleActive) Unblocked() bool { return false }

// Rewind restarts reading at the first unacknowledged entry and invalidates the read in progress.
func (d *SingleActive) Rewind() {
	d.Reset()
	d.host.InvalidateRead()
}

// Reset implements Dispatcher.
func (d *SingleActive) Reset() {
	d.readPos = d.host.RewindPosition()
	d.deliveredEnd = 0
}

// Return implements Dispatcher. Reading continues at p.
func (d *SingleActive) Return(c *Consumer, p edge.Position) {
	if c == d.active && p.Less(d.readPos) {
		d.readPos = p
		d.deliveredEnd = 0
		d.host.InvalidateRead()
	}
}

// ReadFrom continues reading at p. The consumer has kept the messages below the index deliveredEnd.
func (d *SingleActive) ReadFrom(p edge.Position, deliveredEnd uint64) {
	d.readPos = p
	d.deliveredEnd = deliveredEnd
}

// SelectConsumer implements Dispatcher.
func (d *SingleActive) SelectConsumer(*edge.Entry) *Consumer {
	if d.active == nil || !d.active.ready() {
		return nil
	}

	return d.active
}

// FillStats implements Dispatcher.
func (d *SingleActive) FillStats(st *edge.SubscriptionStats) {
	st.Read = d.readPos
	if d.active != nil {
		st.Active = d.active.opts.Consumer
	}
}

// Skip implements Dispatcher.
func (d *SingleActive) Skip(p *Plan, pos edge.Position) {
	p.Progressed = true
	d.readPos = pos.Next()
}

// Drop implements Dispatcher. It does nothing, because reads skip acknowledged entries.
func (d *SingleActive) Drop(edge.Range) {}

// Redeliver implements Dispatcher. It ignores the positions and rewinds, which preserves the order.
func (d *SingleActive) Redeliver(c *Consumer, _ []edge.Position) (cursorChanged bool) {
	if c == d.active {
		d.Rewind()
	}

	return false
}

// Active returns the active consumer, or nil.
func (d *SingleActive) Active() *Consumer { return d.active }

// ReadPosition implements Dispatcher.
func (d *SingleActive) ReadPosition() edge.Position { return d.readPos }

// DeliveredEnd returns the index after the last message that the active consumer has received,
// or 0 if it has received none since the last rewind.
func (d *SingleActive) DeliveredEnd() uint64 { return d.deliveredEnd }

// Delivered implements Dispatcher. Delivery is in order, so these are the unacknowledged entries
// before the read position. That includes entries which an open transaction has acknowledged.
func (d *SingleActive) Delivered(ledgers edge.LedgerList) (ranges []edge.EntryRange) {
	if d.active == nil {
		return nil
	}

	for _, r := range d.cursor.Unacked(ledgers, edge.Earliest, edge.MaxDeliveredRanges) {
		r.Last = edge.Min(r.Last, d.readPos.Before())
		for piece := range ledgers.Split(r) {
			ranges = append(ranges, piece)
			if len(ranges) == edge.MaxDeliveredRanges {
				return ranges
			}
		}
	}

	return ranges
}
