package plan

// What happens to a plan: here the planner is told.

// Load takes over a stored plan and says who sends from now on. Everything that was
// open may have left. The epoch rises when the old names would mislead: another
// device or another target.
func (p *Planner[T]) Load(stored Plan, edgeID, target string) {
	p.Plan, p.Recovery.p = stored, p
	if stored.edgeID != edgeID || stored.Target != target {
		if stored.edgeID != "" {
			p.Plan.Epoch++
		}
		p.Plan.edgeID, p.Plan.Target = edgeID, target
	}
}

// Retarget is told of another target than was planned for: that which is open was for one that is
// no more, or that others write to now.
func (p *Planner[T]) Retarget(target string) {
	if p.Plan.Target != target {
		p.Plan.Target, p.Plan.lastConfirmed = target, MessageID{}
		rival, until := p.Plan.contested, p.Plan.foundBelow
		p.Recovery.discard()
		for i := range p.Window.items {
			p.Window.items[i].Found = false
		}
		p.BumpEpoch()
		if rival { // it will have written to the new target too
			p.Plan.foundBelow, p.Plan.doubtEpoch = until, p.Plan.Epoch
		}
	}
}

// Begin is told the first message that the core has, before it is added. It reports
// whether the cursor was set back, so that names have to change: what is sent again
// would be dropped as a duplicate.
func (p *Planner[T]) Begin(entryFirst, entryLast uint64) (setBack bool) {
	if entryLast < p.Plan.Next {
		p.Recovery.discard()
		p.BumpEpoch()
		p.Plan.Next = entryFirst
		return true
	}
	p.Plan.Commit(max(entryFirst, p.Plan.Next))
	return false
}

// BumpEpoch begins a new epoch: everything that is not settled is planned anew and goes
// under another name.
func (p *Planner[T]) BumpEpoch() {
	p.Plan.Epoch++
	p.Plan.segments = nil
	for i := range p.Window.items {
		p.Window.items[i].attempted = false
	}
}

// unbatch makes singles of a batch, which have to go singly from now on. They may not
// leave before that is synced.
func (p *Planner[T]) unbatch(s *segment) {
	s.batch, s.durableBelow, s.savingBelow, s.sentBelow = false, s.first, 0, s.last+1
	p.Dirty = true
}

// OnOpened starts a session. highest is the highest sequence ID that the cloud reported for its name,
// or noSequence. See needsReadBack for expired.
func (p *Planner[T]) OnOpened(by ProducerSpec, highest int64, expired bool) {
	p.producer, p.schemaType, p.largest = &by, "", sendSize{}
	p.Recovery.highest, p.Recovery.verified = highest, false
	p.Recovery.Needed = p.Recovery.needsReadBack(expired)
}

// OnLost is told that the producer is gone, whatever the reason. All that was unanswered
// has ended so.
func (p *Planner[T]) OnLost() {
	p.producer = nil
	p.Recovery.Needed, p.Recovery.reading = false, false
	if p.DeadLettering {
		return
	}
	p.Window.rewind()
	p.OpenBatch, p.flushed = 0, false
}

// OnSaved is told that the plan has been synced.
func (p *Planner[T]) OnSaved() {
	p.Saving = false
	for i := range p.Plan.segments {
		s := &p.Plan.segments[i]
		s.durableBelow, s.savingBelow = max(s.durableBelow, s.savingBelow), 0
	}
}

// OnSaveFailed is told that a sync has failed.
func (p *Planner[T]) OnSaveFailed() {
	p.Saving, p.Dirty = false, true
	for i := range p.Plan.segments {
		p.Plan.segments[i].savingBelow = 0
	}
}

// receiptOutcome is what a receipt means.
type receiptOutcome int

const (
	ReceiptStored     receiptOutcome = iota // it is in the cloud now
	ReceiptDuplicate                        // it was there already, from a try that had ended unanswered
	ReceiptConflict                         // the cloud says duplicate of what was never sent before
	ReceiptUnproven                         // the cloud says duplicate, but may only have stored a later send
	ReceiptUnexpected                       // nothing waits for it
)

// OnReceipt applies the receipt of a message: its position in the cloud, or duplicateReceipt. After
// conflict and unproven the caller must end the session.
func (p *Planner[T]) OnReceipt(index uint64, at MessageID) receiptOutcome {
	it, dup := p.Window.At(index), at == duplicateReceipt
	switch {
	case it == nil || it.acked:
		return ReceiptUnexpected
	case dup && !it.attempted && !p.mayHaveBeenSent(it.First):
		return ReceiptConflict
	case dup && p.sequenceID(it.First) != p.Recovery.highest:
		p.Recovery.unproven = true
		return ReceiptUnproven
	}
	it.Reordered, it.Repeated = it.First+1 < p.Recovery.StoredBelow, it.First < p.Plan.uncertainBelow
	p.Window.ack(it)
	p.resetIfIdle()
	if dup {
		return ReceiptDuplicate
	}
	// A read-back starts at plan.last, which must not pass messages that are stored but not settled.
	if it.Last+1 >= p.Plan.foundBelow {
		p.Dirty = p.Dirty || p.Plan.lastConfirmed == MessageID{}
		p.Plan.lastConfirmed = at
	}
	return ReceiptStored
}

// mayHaveBeenSent reports whether an earlier life of this program may have sent an index.
func (p *Planner[T]) mayHaveBeenSent(index uint64) bool {
	s := p.Plan.find(index)
	return s != nil && index < s.inheritedBelow
}

// DeadLetterItem is the item that is being parked: the last one that was taken up.
func (p *Planner[T]) DeadLetterItem() *Item[T] { return &p.Window.items[p.Window.sent-1] }

// OnDeadLettered is told that it is durable on the parking topic.
func (p *Planner[T]) OnDeadLettered() {
	p.DeadLettering = false
	p.Window.ack(p.DeadLetterItem())
	p.resetIfIdle()
}

// OnDeadLetterFailed is told that parking has failed; it is tried again.
func (p *Planner[T]) OnDeadLetterFailed() {
	p.DeadLettering = false
	p.Window.unsend()
}

// resetIfIdle lifts what held only as long as something was unanswered.
func (p *Planner[T]) resetIfIdle() {
	if p.Window.InFlight == 0 {
		p.OpenBatch, p.flushed = 0, false
	}
}

// OnRejected handles a permanent refusal of the send that holds index, after its session has ended. A
// single is dead-lettered. A batch is split into singles, to find the message at fault.
func (p *Planner[T]) OnRejected(index uint64, reason string, tooLarge bool) {
	if p.sequenceID(index) <= p.Recovery.highest { // an earlier attempt was stored
		p.Recovery.unproven = true
		return
	}
	if s := p.Plan.find(index); s != nil && s.batch {
		if tooLarge {
			p.shrink(s)
		}
		p.unbatch(s)
		return
	}
	for i := p.Window.head; i < len(p.Window.items); i++ {
		if it := &p.Window.items[i]; it.First == index {
			it.DeadLetter = reason
			break
		}
	}
}

// shrink makes batches smaller than one that was refused.
func (p *Planner[T]) shrink(s *segment) {
	bytes := 0
	for _, it := range p.Window.items[p.Window.head:] {
		if s.has(it.First) {
			bytes += it.Size
		}
	}
	p.Limits.maxBatchBytes = max(min(p.Limits.maxBatchBytes, bytes/2), 1)
	p.Limits.batchBytes = min(p.Limits.batchBytes, p.Limits.maxBatchBytes)
}

// Commit lets the head of the line leave as far as it is answered, a batch only as a
// whole, and hands each item to gone.
func (p *Planner[T]) Commit(gone func(*Item[T])) (moved bool) {
	for p.Window.head < p.Window.sent {
		n := p.committable()
		if n == 0 {
			break
		}
		for range n {
			it := &p.Window.items[p.Window.head]
			p.Plan.Next = it.Last + 1
			p.Plan.Reordered += bit(it.Reordered)
			p.Plan.Repeated += bit(it.Repeated)
			gone(it)
			p.Window.Pop()
		}
		moved = true
	}
	if p.Plan.Commit(p.Plan.Next); p.Plan.foundBelow == 0 {
		p.Recovery.foundMessages = nil
	}
	return moved
}

// committable counts the items that leave together next: one single, or all of a batch.
func (p *Planner[T]) committable() int {
	flying := p.Window.items[p.Window.head:p.Window.sent]
	if !flying[0].acked {
		return 0
	}
	s := p.Plan.find(flying[0].First)
	if s == nil || !s.batch {
		return 1
	}
	n := 0
	for n < len(flying) && flying[n].First <= s.last {
		if !flying[n].acked {
			return 0
		}
		n++
	}
	return n
}

// LargestBatch is the longest open segment, in messages: the window must hold it whole.
func (p *Planner[T]) LargestBatch() int {
	n := uint64(0)
	for _, s := range p.Plan.segments {
		if s.batch {
			n = max(n, s.last-s.first+1)
		}
	}
	return int(n)
}

// HeadBytes is what has to reach the cloud before the next receipt can come.
func (p *Planner[T]) HeadBytes() int {
	w := &p.Window
	bytes := 0
	var s *segment
	for i := w.head; i < w.sent; i++ {
		it := &w.items[i]
		if it.acked {
			continue
		}
		if s == nil {
			if s = p.Plan.find(it.First); s == nil || !s.batch {
				return it.Size
			}
		}
		if it.First > s.last {
			break
		}
		bytes += it.Size
	}
	return bytes
}
