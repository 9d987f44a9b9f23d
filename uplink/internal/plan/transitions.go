package plan

// This file holds the methods that report events to the planner.

// Load initializes the planner from a stored plan, whose open segments may all have been sent. It
// raises the epoch if the edge ID or the target has changed.
func (p *Planner[T]) Load(stored Plan, edgeID, target string) {
	p.Plan, p.Recovery.p = stored, p
	if stored.edgeID != edgeID || stored.Target != target {
		if stored.edgeID != "" {
			p.Plan.Epoch++
		}
		p.Plan.edgeID, p.Plan.Target = edgeID, target
		p.Plan.leaveTopic(stored.oldestTopic())
	}
}

// Retarget switches to another cloud topic. It discards the open segments, because their topic no
// longer exists or now belongs to other shards. Segments that were planned for that very topic stay.
func (p *Planner[T]) Retarget(target string) {
	if len(p.Plan.segments) > 0 && p.Plan.segments[0].producer.Topic == target {
		p.Plan.Target = target
	}
	if p.Plan.Target != target {
		p.Plan.Target, p.Plan.lastConfirmed = target, MessageID{}
		contested, foundBelow, uncertainBelow := p.Plan.contested, p.Plan.foundBelow, p.Plan.uncertainBelow
		p.Recovery.discard()
		if p.SharedName != nil { // it is all that remains of a conflict
			p.Plan.uncertainBelow = uncertainBelow
		}
		for i := range p.Window.items {
			p.Window.items[i].Found = false
		}
		p.BumpEpoch()
		if contested { // the conflicting sender will have written to the new target too
			p.Plan.foundBelow, p.Plan.uncertainEpoch = foundBelow, p.Plan.Epoch
		}
	}
}

// Begin takes the index range of the first entry that the cursor delivers, before it is added to
// the window. It reports whether the cursor was moved back. In that case it starts a new epoch, so
// that the cloud does not drop the resent messages as duplicates.
func (p *Planner[T]) Begin(entryFirst, entryLast uint64) (movedBack bool) {
	if entryLast < p.Plan.Next {
		p.Recovery.discard()
		p.BumpEpoch()
		p.Plan.Next = entryFirst
		return true
	}
	p.Plan.Commit(max(entryFirst, p.Plan.Next))
	return false
}

// BumpEpoch starts a new epoch. All uncommitted messages are planned again under the new producer
// name.
func (p *Planner[T]) BumpEpoch() {
	defer p.Plan.leaveTopic(p.Plan.oldestTopic())
	p.Plan.Epoch++
	p.Plan.segments = nil
	for i := range p.Window.items {
		p.Window.items[i].attempted = false
	}
}

// unbatch turns a batch into singles, which may be sent once the change is durable.
func (p *Planner[T]) unbatch(s *segment) {
	s.batch, s.durableBelow, s.savingBelow, s.sentBelow = false, s.first, 0, s.last+1
	p.Dirty = true
}

// OnOpened reports a new producer. highest is the highest sequence ID that the cloud has for its
// name, or -1. expired means that the cloud may have dropped the name's deduplication state.
func (p *Planner[T]) OnOpened(spec ProducerSpec, highest int64, expired bool) {
	p.producer, p.schemaType, p.largest = &spec, "", sendSize{}
	p.Recovery.highest, p.Recovery.verified = highest, false
	p.Recovery.Needed = !spec.Shared && p.Recovery.needsReadBack(expired)
	if spec.Shared {
		p.onSharedOpened(expired)
	}
}

// OnLost reports that the producer has ended, for any reason. All sends in flight are then in
// doubt.
func (p *Planner[T]) OnLost() {
	p.producer = nil
	p.Recovery.Needed, p.Recovery.reading = false, false
	if p.DeadLettering {
		return
	}
	p.Window.rewind()
	p.OpenBatch, p.flushed = 0, false
}

// OnSaved reports that the plan is durable.
func (p *Planner[T]) OnSaved() {
	p.Saving = false
	for i := range p.Plan.segments {
		s := &p.Plan.segments[i]
		s.durableBelow, s.savingBelow = max(s.durableBelow, s.savingBelow), 0
	}
}

// OnSaveFailed reports that saving the plan has failed. The save will be retried.
func (p *Planner[T]) OnSaveFailed() {
	p.Saving, p.Dirty = false, true
	for i := range p.Plan.segments {
		p.Plan.segments[i].savingBelow = 0
	}
}

// ReceiptOutcome is the meaning of a receipt.
type ReceiptOutcome int

const (
	ReceiptStored     ReceiptOutcome = iota // the cloud has stored the message
	ReceiptDuplicate                        // an earlier attempt had stored it
	ReceiptConflict                         // duplicate receipt for a message that was never sent
	ReceiptUnproven                         // duplicate receipt that a later send may have caused
	ReceiptUnexpected                       // the message is not in flight
)

// OnReceipt applies the receipt of a message: its position in the cloud, or {-1, -1} for a
// duplicate. After ReceiptConflict and ReceiptUnproven the caller must close the producer.
func (p *Planner[T]) OnReceipt(index uint64, at MessageID) ReceiptOutcome {
	it, dup := p.Window.At(index), at == duplicateReceipt
	switch {
	case it == nil || it.acked:
		return ReceiptUnexpected
	case dup && !it.attempted && !p.mayHaveBeenSent(it.First):
		return ReceiptConflict
	case dup && p.sequenceID(it.First) != p.Recovery.highest:
		if p.producer.Shared { // no later send of this process can have caused it
			return ReceiptConflict
		}
		p.Recovery.unproven = true
		return ReceiptUnproven
	}
	it.Reordered, it.Repeated = it.First+1 < p.Recovery.StoredBelow, it.First < p.Plan.uncertainBelow
	p.Window.ack(it)
	p.resetIfIdle()
	if p.Window.InFlight == 0 {
		p.Plan.confirmedName = 0
		if p.producer != nil && p.producer.Shared {
			p.Plan.confirmedName = nameSum(p.producer.Name)
		}
	}
	if dup {
		return ReceiptDuplicate
	}
	// A read-back starts at lastConfirmed, which must not pass messages that are stored but not
	// committed.
	if it.Last+1 >= p.Plan.foundBelow {
		p.Dirty = p.Dirty || p.Plan.lastConfirmed == MessageID{}
		p.Plan.lastConfirmed = at
	}
	return ReceiptStored
}

// mayHaveBeenSent reports whether index may have been sent before the last restart.
func (p *Planner[T]) mayHaveBeenSent(index uint64) bool {
	s := p.Plan.find(index)
	return s != nil && index < s.inheritedBelow
}

// DeadLetterItem returns the item that is being dead-lettered.
func (p *Planner[T]) DeadLetterItem() *Item[T] { return &p.Window.items[p.Window.sent-1] }

// OnDeadLettered reports that the item is durable on the dead letter topic.
func (p *Planner[T]) OnDeadLettered() {
	p.DeadLettering = false
	p.Window.ack(p.DeadLetterItem())
	p.resetIfIdle()
}

// OnDeadLetterFailed reports that storing the dead letter has failed. It will be retried.
func (p *Planner[T]) OnDeadLetterFailed() {
	p.DeadLettering = false
	p.Window.unsend()
}

// resetIfIdle clears the flush state once nothing is in flight.
func (p *Planner[T]) resetIfIdle() {
	if p.Window.InFlight == 0 {
		p.OpenBatch, p.flushed = 0, false
	}
}

// OnRejected handles a permanent refusal of the send that holds index, after its producer has
// ended. A single is dead-lettered. A batch is split into singles, to find the message at fault.
func (p *Planner[T]) OnRejected(index uint64, reason string, tooLarge bool) {
	if s := p.Plan.find(index); s != nil && s.producer.Shared {
		p.onSharedRejected(s, reason, tooLarge)
		return
	}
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

// shrink limits future batches to half the size of the refused batch s.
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

// Commit removes the acknowledged items at the head of the window, a batch only as a whole. It
// calls visit for each, and reports whether there were any.
func (p *Planner[T]) Commit(visit func(*Item[T])) (moved bool) {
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
			visit(it)
			p.Window.Pop()
		}
		moved = true
	}
	p.Plan.Commit(p.Plan.Next)
	if p.Plan.foundBelow == 0 {
		p.Recovery.foundMessages = nil
	}
	return moved
}

// committable returns how many items can be committed together next: one single, a whole batch or
// none.
func (p *Planner[T]) committable() int {
	sent := p.Window.items[p.Window.head:p.Window.sent]
	if !sent[0].acked {
		return 0
	}
	s := p.Plan.find(sent[0].First)
	if s == nil || !s.batch {
		return 1
	}
	n := 0
	for n < len(sent) && sent[n].First <= s.last {
		if !sent[n].acked {
			return 0
		}
		n++
	}
	return n
}

// LargestBatch returns the number of messages in the largest open batch. The window must be able to
// hold it.
func (p *Planner[T]) LargestBatch() int {
	n := uint64(0)
	for _, s := range p.Plan.segments {
		if s.batch {
			n = max(n, s.last-s.first+1)
		}
	}
	return int(n)
}

// HeadBytes returns the size of the oldest send in flight, which must reach the cloud before the
// next receipt.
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
			s = p.Plan.find(it.First)
			if s == nil || !s.batch {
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
