package edgetest

import (
	"slices"
	"time"

	"wayside/edge"
)

// Delivered checks and records a delivery.
func (w *Twin) Delivered(name string, d *edge.Delivery, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seat, e := w.seat(name), w.entry(d.Entry.Position, &d.Entry.Meta)
	if seat == nil {
		if !w.loose {
			w.object("%s received %v after leaving", name, e.position)
		}
		return
	}
	if seat.permits <= 0 {
		w.object("%s has %d permits but received %v", name, seat.permits, e.position)
	}
	seat.permits -= messagesOf(d)
	w.judgeEntry(e, d)
	if w.shares() {
		w.judgeShared(seat, e, now)
		e.holder = seat
	} else {
		w.judgeSingle(seat, e)
	}
	e.given = true
	w.last = edge.Max(w.last, e.position)
}

// checkEntry checks the ack set and redelivery count of a delivery.
func (w *Twin) judgeEntry(e *twinEntry, d *edge.Delivery) {
	count := e.count
	if !w.shares() {
		count = 0
	}
	var rest []uint64
	if e.partly {
		rest = []uint64{e.left}
	}
	switch {
	case e.left == 0:
		w.object("%v was redelivered after its acknowledgement", e.position)
	case d.Redelivered != count:
		w.object("%v has redelivery count %d, want %d", e.position, d.Redelivered, count)
	case !e.leaving && !slices.Equal(d.AckSet, rest):
		w.object("%v has ack set %x, want %x", e.position, d.AckSet, rest)
	}
}

func (w *Twin) judgeSingle(seat *twinSeat, e *twinEntry) {
	switch {
	case seat != w.active:
		w.object("%s is not active but received %v", seat.name, e.position)
	case !w.last.Less(e.position):
		w.object("%v was delivered after %v", e.position, w.last)
	}
}

func (w *Twin) judgeShared(seat *twinSeat, e *twinEntry, now time.Time) {
	switch {
	case e.holder != nil:
		w.object("%s received %v, which is pending on %s", seat.name, e.position, e.holder.name)
	case e.due > now.UnixMilli():
		w.object("%v is %d ms early", e.position, e.due-now.UnixMilli())
	case w.kind == edge.Shared && !e.given && e.due == 0 && e.position.Less(w.last):
		w.object("%v was first delivered after %v", e.position, w.last)
	case w.kind == edge.KeyShared:
		w.judgeKey(seat, e)
	}
}

func (w *Twin) judgeKey(seat *twinSeat, e *twinEntry) {
	if owner := w.slots.owner(e.slot); !w.loose && owner != seat.name {
		w.object("%s received %v, but key hash %d belongs to %q", seat.name, e.position, e.slot, owner)
	}
	if w.unordered {
		return
	}
	for _, o := range w.entries {
		switch {
		case o == e || o.slot != e.slot || o.left == 0 || o.leaving:
		case o.holder != nil && o.holder != seat:
			w.object("%s received %v while %s has %v pending with the same key hash", seat.name, e.position, o.holder.name, o.position)
		case o.holder == nil && o.due == 0 && o.position.Less(e.position) && !w.loose:
			w.object("%v overtook %v with the same key hash", e.position, o.position)
		}
	}
}

// delayTolerance is how late a delayed entry may be delivered.
const twinLate = 100 * time.Millisecond

// Trimmed records that the entries up to and including upTo were deleted.
func (w *Twin) Trimmed(upTo edge.Position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.entries = slices.DeleteFunc(w.entries, func(e *twinEntry) bool {
		gone := !upTo.Less(e.position)
		if gone && e.left != 0 {
			w.object("%v was trimmed before its acknowledgement", e.position)
		}
		return gone
	})
}

// CheckIdle checks the mark-delete position and backlog of an idle subscription, and that no entry
// is waiting without a reason.
func (w *Twin) Settled(mark edge.Position, backlog int64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if mark.Less(w.mark) {
		w.object("mark-delete went from %v back to %v", w.mark, mark)
	}
	w.mark = mark
	open := int64(0)
	for _, e := range w.entries {
		switch {
		case e.left != 0:
			open++
			if !mark.Less(e.position) {
				w.object("mark-delete %v is past unacknowledged entry %v", mark, e.position)
			}
		case open == 0 && mark.Less(e.position):
			w.object("mark-delete %v is before acknowledged entry %v", mark, e.position)
		}
	}
	if open != backlog {
		w.object("backlog = %d, want %d", backlog, open)
	}
	for _, e := range w.entries {
		if e.left != 0 && e.holder == nil && (!w.shares() || e.due <= now.Add(-twinLate).UnixMilli()) {
			w.judgeWaiting(e, now)
		}
	}
}

// checkUndelivered reports an undelivered entry that a consumer could receive.
func (w *Twin) judgeWaiting(e *twinEntry, now time.Time) {
	var taker *twinSeat
	switch {
	case w.kind == edge.KeyShared:
		taker = w.seat(w.slots.owner(e.slot))
		if w.hindered(e, taker, now) {
			return
		}
	case w.kind == edge.Shared:
		for _, s := range w.seats {
			if w.able(s) {
				taker = s
			}
		}
	case e.given:
		return
	case !w.last.Less(e.position):
		w.object("%v was skipped", e.position)
	default:
		taker = w.active
	}
	if taker != nil && w.able(taker) {
		w.object("%v is undelivered although %s can receive it", e.position, taker.name)
	}
}

// blocked reports whether another entry with the same key hash must be delivered or acknowledged
// first.
func (w *Twin) hindered(e *twinEntry, taker *twinSeat, now time.Time) bool {
	if w.unordered {
		return false
	}
	for _, o := range w.entries {
		if o.slot != e.slot || o.left == 0 || o.due > now.UnixMilli() && o.holder == nil {
			continue
		}
		if o.holder != nil && o.holder != taker || o.holder == nil && o.position.Less(e.position) {
			return true
		}
	}
	return false
}

// canReceive reports whether the subscription must deliver to s if it has an entry.
func (w *Twin) able(s *twinSeat) bool {
	held := 0
	for _, e := range w.entries {
		if e.holder == s {
			held += ones(e.left)
		}
	}
	return s.permits > 0 && !s.stalled && (w.limit == 0 || held <= w.limit/2)
}

// twinSlots says who owns a slot of Key_Shared, by walking a list.
type twinSlots struct {
	sticky bool
	list   []twinSlot // ascending
}

type twinSlot struct {
	first, last int // a split's first is the last of the one before, which it does not include
	name        string
}

func (s *twinSlots) join(o *edge.SubscribeOptions) {
	if s.sticky {
		for _, r := range o.Ranges {
			s.list = append(s.list, twinSlot{r.First, r.Last, o.Consumer})
		}
		return
	}
	if len(s.list) == 0 {
		s.list = []twinSlot{{0, 65536, o.Consumer}}
		return
	}
	big := 0
	for i, r := range s.list {
		if r.last-r.first > s.list[big].last-s.list[big].first {
			big = i
		}
	}
	r := s.list[big]
	middle := r.last - (r.last-r.first)/2
	s.list[big].first = middle
	s.list = slices.Insert(s.list, big, twinSlot{r.first, middle, o.Consumer})
}

func (s *twinSlots) leave(name string) {
	for i := 0; i < len(s.list); i++ {
		r := s.list[i]
		if r.name != name {
			continue
		}
		s.list = slices.Delete(s.list, i, i+1)
		switch {
		case s.sticky:
		case i < len(s.list):
			s.list[i].first = r.first
		case i > 0:
			s.list[i-1].last = r.last
		}
		i--
	}
}

func (s *twinSlots) owner(slot uint16) string {
	for _, r := range s.list {
		if int(slot) <= r.last && (int(slot) > r.first || s.sticky && int(slot) == r.first || slot == 0 && r.first == 0) {
			return r.name
		}
	}
	return ""
}
