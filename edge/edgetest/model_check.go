package edgetest

import (
	"slices"
	"time"

	"wayside/edge"
)

// Delivered checks and records a delivery.
func (m *Model) Delivered(name string, d *edge.Delivery, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.consumer(name)
	e := m.entry(d.Entry.Position, &d.Entry.Meta)
	if c == nil {
		if !m.relaxed {
			m.failf("%s received %v after leaving", name, e.position)
		}

		return
	}

	if c.permits <= 0 {
		m.failf("%s has %d permits but received %v", name, c.permits, e.position)
	}

	c.permits -= messagesOf(d)
	m.checkEntry(e, d)
	if m.shares() {
		m.checkShared(c, e, now)
		e.holder = c
	} else {
		m.checkSingleActive(c, e)
	}

	e.delivered = true
	m.last = edge.Max(m.last, e.position)
}

// checkEntry checks the ack set and redelivery count of a delivery.
func (m *Model) checkEntry(e *modelEntry, d *edge.Delivery) {
	count := e.count
	if !m.shares() {
		count = 0
	}

	var ackSet []uint64
	if e.partly {
		ackSet = []uint64{e.unacked}
	}

	switch {
	case e.unacked == 0:
		m.failf("%v was redelivered after its acknowledgement", e.position)
	case d.Redelivered != count:
		m.failf("%v has redelivery count %d, want %d", e.position, d.Redelivered, count)
	case !e.acking && !slices.Equal(d.AckSet, ackSet):
		m.failf("%v has ack set %x, want %x", e.position, d.AckSet, ackSet)
	}
}

func (m *Model) checkSingleActive(c *modelConsumer, e *modelEntry) {
	switch {
	case c != m.active:
		m.failf("%s is not active but received %v", c.name, e.position)
	case !m.last.Less(e.position):
		m.failf("%v was delivered after %v", e.position, m.last)
	}
}

func (m *Model) checkShared(c *modelConsumer, e *modelEntry, now time.Time) {
	keepsOrder := m.kind == edge.Shared && !e.delivered && e.due == 0
	switch {
	case e.holder != nil:
		m.failf("%s received %v, which is pending on %s", c.name, e.position, e.holder.name)
	case e.due > now.UnixMilli():
		m.failf("%v is %d ms early", e.position, e.due-now.UnixMilli())
	case keepsOrder && e.position.Less(m.last):
		m.failf("%v was first delivered after %v", e.position, m.last)
	case m.kind == edge.KeyShared:
		m.checkKeyOrder(c, e)
	}
}

func (m *Model) checkKeyOrder(c *modelConsumer, e *modelEntry) {
	if owner := m.ranges.owner(e.keyHash); !m.relaxed && owner != c.name {
		m.failf("%s received %v, but key hash %d belongs to %q", c.name, e.position, e.keyHash, owner)
	}

	if m.unordered {
		return
	}

	for _, o := range m.entries {
		settled := o.unacked == 0 || o.acking
		waiting := o.holder == nil && o.due == 0
		switch {
		case o == e || o.keyHash != e.keyHash || settled:
		case o.holder != nil && o.holder != c:
			m.failf("%s received %v while %s has %v pending with the same key hash",
				c.name, e.position, o.holder.name, o.position)
		case waiting && o.position.Less(e.position) && !m.relaxed:
			m.failf("%v overtook %v with the same key hash", e.position, o.position)
		}
	}
}

// delayTolerance is how late a delayed entry may be delivered.
const delayTolerance = 100 * time.Millisecond

// Trimmed records that the entries up to and including upTo were deleted.
func (m *Model) Trimmed(upTo edge.Position) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.entries = slices.DeleteFunc(m.entries, func(e *modelEntry) bool {
		gone := !upTo.Less(e.position)
		if gone && e.unacked != 0 {
			m.failf("%v was trimmed before its acknowledgement", e.position)
		}

		return gone
	})
}

// CheckIdle checks the mark-delete position and backlog of an idle subscription, and that no entry
// is waiting without a reason.
func (m *Model) CheckIdle(mark edge.Position, backlog int64, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if mark.Less(m.mark) {
		m.failf("mark-delete went from %v back to %v", m.mark, mark)
	}

	m.mark = mark
	open := int64(0)
	for _, e := range m.entries {
		switch {
		case e.unacked != 0:
			open++
			if !mark.Less(e.position) {
				m.failf("mark-delete %v is past unacknowledged entry %v", mark, e.position)
			}
		case open == 0 && mark.Less(e.position):
			m.failf("mark-delete %v is before acknowledged entry %v", mark, e.position)
		}
	}

	if open != backlog {
		m.failf("backlog = %d, want %d", backlog, open)
	}

	for _, e := range m.entries {
		undelivered := e.unacked != 0 && e.holder == nil
		if undelivered && (!m.shares() || e.due <= now.Add(-delayTolerance).UnixMilli()) {
			m.checkUndelivered(e, now)
		}
	}
}

// checkUndelivered reports an undelivered entry that a consumer could receive.
func (m *Model) checkUndelivered(e *modelEntry, now time.Time) {
	var receiver *modelConsumer
	switch {
	case m.kind == edge.KeyShared:
		receiver = m.consumer(m.ranges.owner(e.keyHash))
		if m.blocked(e, receiver, now) {
			return
		}
	case m.kind == edge.Shared:
		for _, consumer := range m.consumers {
			if m.canReceive(consumer) {
				receiver = consumer
			}
		}
	case e.delivered:
		return
	case !m.last.Less(e.position):
		m.failf("%v was skipped", e.position)
	default:
		receiver = m.active
	}

	if receiver != nil && m.canReceive(receiver) {
		m.failf("%v is undelivered although %s can receive it", e.position, receiver.name)
	}
}

// blocked reports whether another entry with the same key hash must be delivered or acknowledged
// first.
func (m *Model) blocked(e *modelEntry, receiver *modelConsumer, now time.Time) bool {
	if m.unordered {
		return false
	}

	for _, o := range m.entries {
		delayed := o.due > now.UnixMilli() && o.holder == nil
		if o.keyHash != e.keyHash || o.unacked == 0 || delayed {
			continue
		}

		heldByOther := o.holder != nil && o.holder != receiver
		goesFirst := o.holder == nil && o.position.Less(e.position)
		if heldByOther || goesFirst {
			return true
		}
	}

	return false
}

// canReceive reports whether the subscription must deliver to consumer if it has an entry.
func (m *Model) canReceive(consumer *modelConsumer) bool {
	held := 0
	for _, e := range m.entries {
		if e.holder == consumer {
			held += ones(e.unacked)
		}
	}

	return consumer.permits > 0 && !consumer.stalled && (m.limit == 0 || held <= m.limit/2)
}

// modelHashRanges assigns Key_Shared hash ranges to consumers, with linear search.
type modelHashRanges struct {
	sticky bool
	list   []modelHashRange // ascending
}

type modelHashRange struct {
	first, last int // first is exclusive unless the range is sticky or starts at 0
	name        string
}

func (m *modelHashRanges) join(o *edge.SubscribeOptions) {
	if m.sticky {
		for _, r := range o.Ranges {
			m.list = append(m.list, modelHashRange{r.First, r.Last, o.Consumer})
		}

		return
	}

	if len(m.list) == 0 {
		m.list = []modelHashRange{{0, 65536, o.Consumer}}
		return
	}

	big := 0
	for i, r := range m.list {
		if r.last-r.first > m.list[big].last-m.list[big].first {
			big = i
		}
	}

	r := m.list[big]
	middle := r.last - (r.last-r.first)/2
	m.list[big].first = middle
	m.list = slices.Insert(m.list, big, modelHashRange{r.first, middle, o.Consumer})
}

func (m *modelHashRanges) leave(name string) {
	for i := 0; i < len(m.list); i++ {
		r := m.list[i]
		if r.name != name {
			continue
		}

		m.list = slices.Delete(m.list, i, i+1)
		switch {
		case m.sticky:
		case i < len(m.list):
			m.list[i].first = r.first
		case i > 0:
			m.list[i-1].last = r.last
		}

		i--
	}
}

func (m *modelHashRanges) owner(hash uint16) string {
	for _, r := range m.list {
		includesFirst := m.sticky || r.first == 0
		reachesRange := int(hash) > r.first || (includesFirst && int(hash) == r.first)
		if reachesRange && int(hash) <= r.last {
			return r.name
		}
	}

	return ""
}
