package uplink

// What happens to a plan: here the planner is told.

// load takes over a stored plan and says who sends from now on. Everything that was
// open may have left. The epoch rises when the old names would mislead: another
// device or another target.
func (p *planner) load(stored plan, edgeID, target string) {
	p.plan, p.recovery.p = stored, p
	if stored.edge != edgeID || stored.target != target {
		if stored.edge != "" {
			p.plan.epoch++
		}
		p.plan.edge, p.plan.target = edgeID, target
	}
}

// aim is told of another target than was planned for: that which is open was for one that is
// no more, or that others write to now.
func (p *planner) aim(target string) {
	if p.plan.target != target {
		p.plan.target, p.plan.last = target, place{}
		rival, until := p.plan.rival, p.plan.until
		p.recovery.forget()
		for i := range p.window.items {
			p.window.items[i].found = false
		}
		p.renew()
		if rival { // it will have written to the new target too
			p.plan.until, p.plan.since = until, p.plan.epoch
		}
	}
}

// begin is told the first message that the core has, before it is added. It reports
// whether the cursor was set back, so that names have to change: what is sent again
// would be dropped as a duplicate.
func (p *planner) begin(entryFirst, entryLast uint64) (setBack bool) {
	if entryLast < p.plan.next {
		p.recovery.forget()
		p.renew()
		p.plan.next = entryFirst
		return true
	}
	p.plan.settle(max(entryFirst, p.plan.next))
	return false
}

// renew begins a new epoch: everything that is not settled is planned anew and goes
// under another name.
func (p *planner) renew() {
	p.plan.epoch++
	p.plan.open = nil
	for i := range p.window.items {
		p.window.items[i].tried = false
	}
}

// loosen makes singles of a batch, which have to go singly from now on. They may not
// leave before that is synced.
func (p *planner) loosen(s *segment) {
	s.batch, s.durable, s.saving, s.left = false, s.first, 0, s.last+1
	p.dirty = true
}

// opened starts a session. highest is the highest sequence ID that the cloud reported for its name,
// or noSequence. See needsReadBack for expired.
func (p *planner) opened(by identity, highest int64, expired bool) {
	p.session, p.family, p.largest = &by, "", sendSize{}
	p.recovery.highest, p.recovery.verified = highest, false
	p.recovery.needed = p.recovery.needsReadBack(expired)
}

// lost is told that the producer is gone, whatever the reason. All that was unanswered
// has ended so.
func (p *planner) lost() {
	p.session = nil
	p.recovery.needed, p.recovery.reading = false, false
	if p.parking {
		return
	}
	p.window.lost()
	p.open, p.closing = 0, false
}

// saved is told that the plan has been synced.
func (p *planner) saved() {
	p.saving = false
	for i := range p.plan.open {
		s := &p.plan.open[i]
		s.durable, s.saving = max(s.durable, s.saving), 0
	}
}

// unsaved is told that a sync has failed.
func (p *planner) unsaved() {
	p.saving, p.dirty = false, true
	for i := range p.plan.open {
		p.plan.open[i].saving = 0
	}
}

// verdict is what a receipt means.
type verdict int

const (
	stored    verdict = iota // it is in the cloud now
	duplicate                // it was there already, from a try that had ended unanswered
	conflict                 // the cloud says duplicate of what was never sent before
	unproven                 // the cloud says duplicate, but may only have stored a later send
	unknown                  // nothing waits for it
)

// answered applies the receipt of a message: its position in the cloud, or duplicateReceipt. After
// conflict and unproven the caller must end the session.
func (p *planner) answered(index uint64, at place) verdict {
	it, dup := p.window.at(index), at == duplicateReceipt
	switch {
	case it == nil || it.answered:
		return unknown
	case dup && !it.tried && !p.mayHaveLeft(it.first):
		return conflict
	case dup && p.sequenceID(it.first) != p.recovery.highest:
		p.recovery.unproven = true
		return unproven
	}
	it.late, it.repeated = it.first+1 < p.recovery.ahead, it.first < p.plan.vague
	p.window.answer(it)
	p.quiet()
	if dup {
		return duplicate
	}
	// A read-back starts at plan.last, which must not pass messages that are stored but not settled.
	if it.last+1 >= p.plan.until {
		p.dirty = p.dirty || p.plan.last == place{}
		p.plan.last = at
	}
	return stored
}

// mayHaveLeft reports whether an earlier life of this program may have sent an index.
func (p *planner) mayHaveLeft(index uint64) bool {
	s := p.plan.find(index)
	return s != nil && index < s.earlier
}

// aside is the item that is being parked: the last one that was taken up.
func (p *planner) aside() *item { return &p.window.items[p.window.sent-1] }

// parked is told that it is durable on the parking topic.
func (p *planner) parked() {
	p.parking = false
	p.window.answer(p.aside())
	p.quiet()
}

// unparked is told that parking has failed; it is tried again.
func (p *planner) unparked() {
	p.parking = false
	p.window.unsend()
}

// quiet lifts what held only as long as something was unanswered.
func (p *planner) quiet() {
	if p.window.unanswered == 0 {
		p.open, p.closing = 0, false
	}
}

// refused handles a permanent refusal of the send that holds index, after its session has ended. A
// single is dead-lettered. A batch is split into singles, to find the message at fault.
func (p *planner) refused(index uint64, reason string, tooLarge bool) {
	if p.sequenceID(index) <= p.recovery.highest { // an earlier attempt was stored
		p.recovery.unproven = true
		return
	}
	if s := p.plan.find(index); s != nil && s.batch {
		if tooLarge {
			p.shrink(s)
		}
		p.loosen(s)
		return
	}
	for i := p.window.head; i < len(p.window.items); i++ {
		if it := &p.window.items[i]; it.first == index {
			it.park = reason
			break
		}
	}
}

// shrink makes batches smaller than one that was refused.
func (p *planner) shrink(s *segment) {
	bytes := 0
	for _, it := range p.window.items[p.window.head:] {
		if s.has(it.first) {
			bytes += it.size
		}
	}
	p.set.hardBytes = max(min(p.set.hardBytes, bytes/2), 1)
	p.set.batchBytes = min(p.set.batchBytes, p.set.hardBytes)
}

// settle lets the head of the line leave as far as it is answered, a batch only as a
// whole, and hands each item to gone.
func (p *planner) settle(gone func(*item)) (moved bool) {
	for p.window.head < p.window.sent {
		n := p.settled()
		if n == 0 {
			break
		}
		for range n {
			it := &p.window.items[p.window.head]
			p.plan.next = it.last + 1
			p.plan.reordered += bit(it.late)
			p.plan.repeated += bit(it.repeated)
			gone(it)
			p.window.pop()
		}
		moved = true
	}
	if p.plan.settle(p.plan.next); p.plan.until == 0 {
		p.recovery.there = nil
	}
	return moved
}

// settled counts the items that leave together next: one single, or all of a batch.
func (p *planner) settled() int {
	flying := p.window.items[p.window.head:p.window.sent]
	if !flying[0].answered {
		return 0
	}
	s := p.plan.find(flying[0].first)
	if s == nil || !s.batch {
		return 1
	}
	n := 0
	for n < len(flying) && flying[n].first <= s.last {
		if !flying[n].answered {
			return 0
		}
		n++
	}
	return n
}

// widest is the longest open segment, in messages: the window must hold it whole.
func (p *planner) widest() int {
	n := uint64(0)
	for _, s := range p.plan.open {
		if s.batch {
			n = max(n, s.last-s.first+1)
		}
	}
	return int(n)
}

// headBytes is what has to reach the cloud before the next receipt can come.
func (p *planner) headBytes() int {
	w := &p.window
	bytes := 0
	var s *segment
	for i := w.head; i < w.sent; i++ {
		it := &w.items[i]
		if it.answered {
			continue
		}
		if s == nil {
			if s = p.plan.find(it.first); s == nil || !s.batch {
				return it.size
			}
		}
		if it.first > s.last {
			break
		}
		bytes += it.size
	}
	return bytes
}
