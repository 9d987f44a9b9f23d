package edgetest

import (
	"fmt"
	"math/bits"
	"sync"

	"wayside/edge"
)

// A Model is a naive model of a subscription. A test reports its actions and all deliveries to the
// model, which checks these invariants:
//
//  1. No entry is lost: when idle, every undelivered entry has a reason to wait.
//  2. Acknowledged messages are redelivered only after a seek. A partly acknowledged batch is
//     delivered with its ack set.
//  3. A consumer receives an entry only while it has permits. A batch may exceed them.
//  4. Exclusive and Failover deliver in publish order since the last rewind. Shared makes first
//     deliveries in publish order. Key_Shared keeps the order for each key hash.
//  5. On Shared and Key_Shared, an entry is pending on one consumer, and a key hash has one owner.
//     On the other types, only the active consumer receives entries.
//  6. The mark-delete position directly precedes the first unacknowledged entry and moves back only
//     on a seek. The backlog is the number of unacknowledged entries.
//  7. The redelivery count is the number of negative acknowledgements.
//
// Batches must have at most 64 messages. Report an action that takes entries from a consumer before
// performing it, so that the resulting deliveries are checked against the new state. Acked and Seek
// perform the action themselves. A Model is safe for concurrent use.
type Model struct {
	mu        sync.Mutex
	kind      edge.SubscriptionType
	unordered bool // Key_Shared with out-of-order delivery
	relaxed   bool
	limit     int // unacknowledged messages per consumer; 0 is unlimited
	entries   []*modelEntry
	consumers []*modelConsumer // in join order
	active    *modelConsumer
	last      edge.Position // highest position delivered since the last rewind
	mark      edge.Position
	ranges    modelHashRanges
	err       error
}

type modelEntry struct {
	position  edge.Position
	keyHash   uint16
	due       int64  // Unix milliseconds; 0 if not delayed
	all       uint64 // one bit per message
	unacked   uint64 // the unacknowledged subset of all
	partly    bool   // acknowledged by batch index
	acking    bool   // an acknowledgement is in progress
	delivered bool   // delivered since the last rewind
	count     uint32
	holder    *modelConsumer // Shared and Key_Shared only
}

type modelConsumer struct {
	name    string
	permits int
	stalled bool
}

// NewModel returns a model of an empty subscription. limit is the maximum number of unacknowledged
// messages per consumer, or 0.
func NewModel(limit int) *Model {
	return &Model{mark: edge.Earliest, last: edge.Earliest, limit: limit}
}

// Err returns the first violation of an invariant, or nil.
func (m *Model) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.err
}

func (m *Model) failf(format string, args ...any) {
	if m.err == nil {
		m.err = fmt.Errorf(format, args...)
	}
}

// Relax disables the checks of key order and key ownership. Use it while the test acts concurrently
// with deliveries.
func (m *Model) Relax(on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.relaxed = on
}

// Published records an entry. It must be called before the entry is acknowledged.
func (m *Model) Published(p edge.Position, meta *edge.EntryMetadata) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.entry(p, meta)
}

// entry returns the entry at p. If there is none and meta is not nil, it inserts one.
func (m *Model) entry(p edge.Position, meta *edge.EntryMetadata) *modelEntry {
	at := len(m.entries)
	for at > 0 && !m.entries[at-1].position.Less(p) {
		at--
	}

	if at < len(m.entries) && m.entries[at].position == p {
		return m.entries[at]
	}

	if meta == nil {
		return nil
	}

	e := &modelEntry{position: p, keyHash: meta.KeyHash, due: meta.DeliverAt, all: ^uint64(0) >> (64 - meta.Messages)}
	e.unacked = e.all
	m.entries = append(m.entries[:at], append([]*modelEntry{e}, m.entries[at:]...)...)

	return e
}

func (m *Model) shares() bool { return m.kind == edge.Shared || m.kind == edge.KeyShared }

// Joined records a consumer that is about to subscribe. The first consumer sets the subscription
// type.
func (m *Model) Joined(o *edge.SubscribeOptions) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := &modelConsumer{name: o.Consumer}
	if len(m.consumers) == 0 {
		m.kind = o.Type
		m.unordered = o.OutOfOrder
		m.ranges = modelHashRanges{sticky: o.Sticky}
		m.rewind()
	}

	m.consumers = append(m.consumers, c)
	m.ranges.join(o)
	if m.kind == edge.Exclusive {
		m.active = c
	}
}

// rewind makes all unacknowledged entries deliverable again.
func (m *Model) rewind() {
	m.last = edge.Earliest
	for _, e := range m.entries {
		e.delivered = false
		e.holder = nil
	}
}

func (m *Model) consumer(name string) *modelConsumer {
	for _, s := range m.consumers {
		if s.name == name {
			return s
		}
	}

	return nil
}

// Left records a consumer that is about to leave. If unloading is set, the topic is being unloaded,
// which keeps the redelivery counts.
func (m *Model) Left(name string, unloading bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.consumer(name)
	for i, consumer := range m.consumers {
		if consumer == c {
			m.consumers = append(m.consumers[:i:i], m.consumers[i+1:]...)
			break
		}
	}

	m.ranges.leave(name)
	if m.active == c {
		m.active = nil
	}

	for _, e := range m.entries {
		if e.holder == c {
			e.holder = nil
		}

		if len(m.consumers) == 0 && m.shares() && !unloading {
			e.count = 0
		}
	}

	if len(m.consumers) == 0 {
		m.rewind()
	}
}

// ActiveChanged records a change of the active Failover consumer.
func (m *Model) ActiveChanged(name string, active bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if c := m.consumer(name); active && m.active != c {
		m.active = c
		m.rewind()
	}
}

// Flowed records permits that are about to be granted.
func (m *Model) Flowed(name string, permits int) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.consumer(name).permits += permits
}

// Stalled records whether the consumer's receiver is full.
func (m *Model) Stalled(name string, on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.consumer(name).stalled = on
}

// Acked records an acknowledgement and calls do to perform it. A cumulative acknowledgement has one
// ID.
func (m *Model) Acked(parts []edge.AckID, cumulative bool, do func()) {
	m.mu.Lock()
	cumulative = cumulative && len(parts) == 1
	hit := map[*modelEntry]edge.AckID{}
	for _, part := range parts {
		for _, e := range m.entries {
			switch {
			case e.position == part.Position:
				hit[e] = part
			case cumulative && e.position.Less(part.Position):
				hit[e] = edge.AckID{}
			}
		}
	}

	if cumulative && m.shares() {
		hit = nil
	}

	for e := range hit {
		e.acking = true
	}

	m.mu.Unlock()
	do()
	m.mu.Lock()
	defer m.mu.Unlock()

	for e, part := range hit {
		e.acking = false
		e.ack(part.AckSet)
	}
}

func (e *modelEntry) ack(ackSet []uint64) {
	if e.unacked == 0 {
		return
	}

	switch len(ackSet) {
	case 0:
		e.unacked = 0
	default:
		e.unacked = e.unacked & ackSet[0]
		e.partly = true
	}

	if e.unacked == 0 {
		e.holder = nil
		e.count = 0
	}
}

// Nacked records that a consumer is about to negatively acknowledge ids, or all its entries if ids
// is nil.
func (m *Model) Nacked(name string, ids []edge.Position) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.consumer(name)
	if !m.shares() {
		if m.active == c {
			m.rewind()
		}

		return
	}

	for _, e := range m.entries {
		named := ids == nil
		for _, p := range ids {
			named = named || p == e.position
		}

		if named && e.holder == c {
			e.holder = nil
			e.count++
		}
	}
}

// Returned records deliveries that never reached the client and are about to be returned.
func (m *Model) Returned(name string, ds []edge.Delivery) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.consumer(name)
	for _, d := range ds {
		e := m.entry(d.Entry.Position, nil)
		c.permits += messagesOf(&d)
		switch {
		case m.shares() && e.holder == c:
			e.holder = nil
		case !m.shares() && m.active == c && !m.last.Less(e.position):
			m.rewindTo(e.position)
		}
	}
}

// rewindTo makes the entries from p on deliverable again, for Exclusive and Failover.
func (m *Model) rewindTo(p edge.Position) {
	m.last = edge.Earliest
	for _, e := range m.entries {
		if !e.position.Less(p) {
			e.delivered = false
		} else {
			m.last = e.position
		}
	}
}

func messagesOf(d *edge.Delivery) int {
	if d.AckSet == nil {
		return int(d.Entry.Meta.Messages)
	}

	return ones(d.AckSet...)
}

func ones(words ...uint64) int {
	n := 0
	for _, m := range words {
		n += bits.OnesCount64(m)
	}

	return n
}

// Seek records a seek to next, with the ack set of that entry, and calls do to perform it. The
// subscription must be idle.
func (m *Model) Seek(next edge.Position, ackSet []uint64, do func()) {
	m.mu.Lock()
	m.mark = edge.Earliest
	m.rewind()

	for _, e := range m.entries {
		e.unacked = e.all
		e.partly = false
		e.count = 0
		switch {
		case e.position.Less(next):
			e.unacked = 0
		case e.position == next && len(ackSet) > 0:
			e.ack(ackSet)
		}
	}

	m.mu.Unlock()
	do()
}
