package broker

import (
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// single dispatches to one consumer at a time: Exclusive, and Failover, of which
// Exclusive is the case with one seat. It keeps no pending entries: redelivery is
// reading anew, and the order is the topic's.
type single struct {
	dispatcherBase
	failover FailoverConfig

	read     edge.Position // the next entry to read
	given    uint64        // index behind what the active one was given, 0 for nothing yet
	active   *FlowState
	next     *FlowState // takes over at switchAt
	switchAt time.Time
}

// FailoverConfig is what a single needs to choose among Failover consumers.
type FailoverConfig struct {
	Topic edge.TopicName
	Delay time.Duration // before a connected active consumer is replaced
}

// newSingle returns a dispatcher for an Exclusive or Failover subscription.
func newSingle(host Host, c *cursor.Cursor, failover FailoverConfig) *single {
	return &single{dispatcherBase: dispatcherBase{host: host, cursor: c}, failover: failover}
}

// AddConsumer implements dispatcher.
func (d *single) AddConsumer(c *FlowState) error {
	d.insertConsumer(c)
	d.seated()
	return nil
}

func (d *single) RemoveConsumer(c *FlowState) {
	d.deleteConsumer(c)
	if d.active == c {
		d.active = nil
	}
	if d.next == c {
		d.next = nil
	}
	d.seated()
}

// seated chooses the active consumer anew. A living one is replaced after the
// failover delay, so that what it is just acknowledging does not come twice; a seat
// that is empty is filled at once (4.0.7 waits for the delay there too), unless a seek
// has emptied it: who was sent away comes back, and a standby would be given for
// nothing what is then read anew. It waits for the delay (4.0.7: until somebody joins).
//
// A newcomer that will take over is told when it does, not that it is not active yet.
func (d *single) seated() {
	best := d.choose()
	switch {
	case best == nil:
		d.active, d.next = nil, nil
	case d.active == nil && !d.host.Seeking():
		d.next = nil
		d.activate(best)
	case best == d.active:
		d.next = nil
	case best != d.next:
		d.next = best
		d.switchAt = time.Now().Add(d.failover.Delay)
		d.host.WakeAt(d.switchAt)
	}
	for _, c := range d.consumers {
		if c.opts.Type == edge.Failover && !c.told && c != d.next {
			c.told = true
			c.sink.ActiveChanged(c == d.active)
		}
	}
}

func (d *single) choose() *FlowState {
	if len(d.consumers) == 0 {
		return nil
	}
	if d.consumers[0].opts.Type == edge.Exclusive {
		return d.consumers[0]
	}
	seats := make([]seat, len(d.consumers))
	current := -1
	for i, c := range d.consumers {
		seats[i] = seat{c.opts.Priority, c.opts.Consumer, c.joined, &c.ring}
		if c == d.active {
			current = i
		}
	}
	_, partition := d.failover.Topic.Partition()
	i := chooseActive(d.failover.Topic.String(), partition, seats, current)
	if i < 0 {
		return nil
	}
	return d.consumers[i]
}

// activate gives a consumer the turn and tells all of the subscription.
func (d *single) activate(c *FlowState) {
	d.active, d.next = c, nil
	d.rewind()
	for _, o := range d.consumers {
		if o.opts.Type == edge.Failover {
			o.told = true
			o.sink.ActiveChanged(o == c)
		}
	}
}

func (d *single) plan(v *view) readPlan {
	if d.next != nil {
		if v.now.Before(d.switchAt) {
			return readPlan{wakeAt: d.switchAt, deaf: true}
		}
		d.activate(d.next)
	}
	c := d.active
	if c == nil || !c.ready() {
		return readPlan{deaf: true}
	}
	if h := v.CompactionHorizon; h != nil && c.opts.ReadCompacted && !h.Less(d.read) {
		return readPlan{Compacted: true, ranges: []edge.Range{{d.read, *h}}, entries: v.EntriesFor(c.permits)}
	}
	if d.pausedByAckMemory(v, d.read) {
		return readPlan{Paused: edge.PausedAckMemory}
	}
	return readPlan{ranges: d.unread(v, d.read), entries: v.EntriesFor(c.permits), room: c.sink.WritableBytes()}
}

func (d *single) offer(v *view, p *readPlan, e *edge.Entry, g *memory.Lease) bool {
	c := d.active
	if c == nil || !c.ready() {
		return false
	}
	p.moved, d.read, d.given = true, e.Position.Next(), e.LastIndex()+1
	rest := d.host.AckSet(e.Position)
	c.sink.Deliver(v, e, rest, 0, g)
	return true
}

func (d *single) acked(edge.Position, cursor.AckResult) {}

func (d *single) freed() bool { return false }

// rewind reads from the first unacknowledged entry again. What a running read brings
// is stale from now on.
func (d *single) rewind() {
	d.clear()
	d.host.InvalidateRead()
}

func (d *single) clear() { d.read, d.given = d.host.RewindPosition(), 0 }

// Return implements dispatcher. Reading continues at p.
func (d *single) Return(c *FlowState, p edge.Position) {
	if c == d.active && p.Less(d.read) {
		d.read, d.given = p, 0
		d.host.InvalidateRead()
	}
}

func (d *single) taker(*edge.Entry) *FlowState {
	if d.active == nil || !d.active.ready() {
		return nil
	}
	return d.active
}

func (d *single) fill(st *edge.SubscriptionStats) {
	st.Read = d.read
	if d.active != nil {
		st.Active = d.active.opts.Consumer
	}
}

// Skip implements dispatcher.
func (d *single) Skip(p *readPlan, pos edge.Position) { p.moved, d.read = true, pos.Next() }

// Drop implements dispatcher. It does nothing, because reads skip acknowledged entries.
func (d *single) Drop(edge.Range) {}

// Redeliver implements dispatcher. It ignores the positions and rewinds, which preserves the order.
func (d *single) Redeliver(c *FlowState, _ []edge.Position) (cursorChanged bool) {
	if c == d.active {
		d.rewind()
	}
	return false
}

// Active returns the active consumer, or nil.
func (d *single) Active() *FlowState { return d.active }

// ReadPosition returns the position of the next read.
func (d *single) ReadPosition() edge.Position { return d.read }

// DeliveredEnd returns the index after the last message that the active consumer has received,
// or 0 if it has received none since the last rewind.
func (d *single) DeliveredEnd() uint64 { return d.given }
