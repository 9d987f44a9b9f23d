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
type Twin struct {
	mu        sync.Mutex
	kind      edge.SubscriptionType
	unordered bool // Key_Shared with out-of-order delivery
	loose     bool
	limit     int // unacknowledged messages per consumer; 0 is unlimited
	entries   []*twinEntry
	seats     []*twinSeat // in join order
	active    *twinSeat
	last      edge.Position // highest position delivered since the last rewind
	mark      edge.Position
	slots     twinSlots
	broken    error
}

type twinEntry struct {
	position edge.Position
	slot     uint16
	due      int64  // Unix milliseconds; 0 if not delayed
	all      uint64 // one bit per message
	left     uint64 // the unacknowledged subset of all
	partly   bool   // acknowledged by batch index
	leaving  bool   // an acknowledgement is in progress
	given    bool   // delivered since the last rewind
	count    uint32
	holder   *twinSeat // Shared and Key_Shared only
}

type twinSeat struct {
	name    string
	permits int
	stalled bool
}

// NewModel returns a model of an empty subscription. limit is the maximum number of unacknowledged
// messages per consumer, or 0.
func NewTwin(limit int) *Twin { return &Twin{mark: edge.Earliest, last: edge.Earliest, limit: limit} }

// Err returns the first violation of an invariant, or nil.
func (w *Twin) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.broken
}

func (w *Twin) object(format string, args ...any) {
	if w.broken == nil {
		w.broken = fmt.Errorf(format, args...)
	}
}

// Relax disables the checks of key order and key ownership. Use it while the test acts concurrently
// with deliveries.
func (w *Twin) Loose(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loose = on
}

// Published records an entry. It must be called before the entry is acknowledged.
func (w *Twin) Published(p edge.Position, f *edge.EntryMetadata) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.entry(p, f)
}

// entry returns the entry at p. If there is none and f is not nil, it inserts one.
func (w *Twin) entry(p edge.Position, f *edge.EntryMetadata) *twinEntry {
	at := len(w.entries)
	for at > 0 && !w.entries[at-1].position.Less(p) {
		at--
	}
	if at < len(w.entries) && w.entries[at].position == p {
		return w.entries[at]
	}
	if f == nil {
		return nil
	}
	e := &twinEntry{position: p, slot: f.KeyHash, due: f.DeliverAt, all: ^uint64(0) >> (64 - f.Messages)}
	e.left = e.all
	w.entries = append(w.entries[:at], append([]*twinEntry{e}, w.entries[at:]...)...)
	return e
}

func (w *Twin) shares() bool { return w.kind == edge.Shared || w.kind == edge.KeyShared }

// Joined records a consumer that is about to subscribe. The first consumer sets the subscription
// type.
func (w *Twin) Joined(o *edge.SubscribeOptions) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seat := &twinSeat{name: o.Consumer}
	if len(w.seats) == 0 {
		w.kind, w.unordered = o.Type, o.OutOfOrder
		w.slots = twinSlots{sticky: o.Sticky}
		w.rewind()
	}
	w.seats = append(w.seats, seat)
	w.slots.join(o)
	if w.kind == edge.Exclusive {
		w.active = seat
	}
}

// rewind makes all unacknowledged entries deliverable again.
func (w *Twin) rewind() {
	w.last = edge.Earliest
	for _, e := range w.entries {
		e.given, e.holder = false, nil
	}
}

func (w *Twin) seat(name string) *twinSeat {
	for _, s := range w.seats {
		if s.name == name {
			return s
		}
	}
	return nil
}

// Left records a consumer that is about to leave. If unloading is set, the topic is being unloaded,
// which keeps the redelivery counts.
func (w *Twin) Left(name string, unloading bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seat := w.seat(name)
	for i, s := range w.seats {
		if s == seat {
			w.seats = append(w.seats[:i:i], w.seats[i+1:]...)
			break
		}
	}
	w.slots.leave(name)
	if w.active == seat {
		w.active = nil
	}
	for _, e := range w.entries {
		if e.holder == seat {
			e.holder = nil
		}
		if len(w.seats) == 0 && w.shares() && !unloading {
			e.count = 0
		}
	}
	if len(w.seats) == 0 {
		w.rewind()
	}
}

// ActiveChanged records a change of the active Failover consumer.
func (w *Twin) ActiveChanged(name string, active bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if seat := w.seat(name); active && w.active != seat {
		w.active = seat
		w.rewind()
	}
}

// Flowed records permits that are about to be granted.
func (w *Twin) Flowed(name string, permits int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seat(name).permits += permits
}

// Stalled records whether the consumer's receiver is full.
func (w *Twin) Stalled(name string, on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seat(name).stalled = on
}

// Acked records an acknowledgement and calls do to perform it. A cumulative acknowledgement has one
// ID.
func (w *Twin) Acked(parts []edge.AckID, cumulative bool, do func()) {
	w.mu.Lock()
	cumulative = cumulative && len(parts) == 1
	hit := map[*twinEntry]edge.AckID{}
	for _, part := range parts {
		for _, e := range w.entries {
			switch {
			case e.position == part.Position:
				hit[e] = part
			case cumulative && e.position.Less(part.Position):
				hit[e] = edge.AckID{}
			}
		}
	}
	if cumulative && w.shares() {
		hit = nil
	}
	for e := range hit {
		e.leaving = true
	}
	w.mu.Unlock()
	do()
	w.mu.Lock()
	defer w.mu.Unlock()
	for e, part := range hit {
		e.leaving = false
		e.ack(part.AckSet)
	}
}

func (e *twinEntry) ack(rest []uint64) {
	if e.left == 0 {
		return
	}
	switch len(rest) {
	case 0:
		e.left = 0
	default:
		e.left, e.partly = e.left&rest[0], true
	}
	if e.left == 0 {
		e.holder, e.count = nil, 0
	}
}

// Nacked records that a consumer is about to negatively acknowledge ids, or all its entries if ids
// is nil.
func (w *Twin) Nacked(name string, ids []edge.Position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seat := w.seat(name)
	if !w.shares() {
		if w.active == seat {
			w.rewind()
		}
		return
	}
	for _, e := range w.entries {
		named := ids == nil
		for _, p := range ids {
			named = named || p == e.position
		}
		if named && e.holder == seat {
			e.holder = nil
			e.count++
		}
	}
}

// Returned records deliveries that never reached the client and are about to be returned.
func (w *Twin) GaveBack(name string, ds []edge.Delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seat := w.seat(name)
	for _, d := range ds {
		e := w.entry(d.Entry.Position, nil)
		seat.permits += messagesOf(&d)
		switch {
		case w.shares() && e.holder == seat:
			e.holder = nil
		case !w.shares() && w.active == seat && !w.last.Less(e.position):
			w.takeBack(e.position)
		}
	}
}

// rewindTo makes the entries from p on deliverable again, for Exclusive and Failover.
func (w *Twin) takeBack(p edge.Position) {
	w.last = edge.Earliest
	for _, e := range w.entries {
		if !e.position.Less(p) {
			e.given = false
		} else {
			w.last = e.position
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
	for _, w := range words {
		n += bits.OnesCount64(w)
	}
	return n
}

// Seek records a seek to next, with the ack set of that entry, and calls do to perform it. The
// subscription must be idle.
func (w *Twin) Sought(next edge.Position, rest []uint64, do func()) {
	w.mu.Lock()
	w.mark = edge.Earliest
	w.rewind()
	for _, e := range w.entries {
		e.left, e.partly, e.count = e.all, false, 0
		switch {
		case e.position.Less(next):
			e.left = 0
		case e.position == next && len(rest) > 0:
			e.ack(rest)
		}
	}
	w.mu.Unlock()
	do()
}
