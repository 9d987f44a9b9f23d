package broker

import (
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/cursor"
)

// leftLocked is the rest of an entry that may be delivered, nil for all of it: what is
// neither acknowledged nor in a transaction. none says that it is in some as a whole.
func (s *Subscription) leftLocked(p edge.Position) (rest []uint64, none bool) {
	return s.txns.left(p, s.cursor.AckSet(p))
}

// passesLocked reports whether an entry is in transactions as a whole.
func (s *Subscription) passesLocked(p edge.Position) bool {
	if s.txns == nil {
		return false
	}
	_, none := s.leftLocked(p)
	return none
}

// ackedBesides corrects what a plain acknowledgement of a batch has freed by what is in
// transactions; before is what was left until then.
func (s *Subscription) ackedBesides(p edge.Position, before []uint64, out *cursor.AckResult) {
	if before == nil || out.Complete {
		return
	}
	after, none := s.leftLocked(p)
	out.Remaining = cursor.AckSetLen(after)
	out.Freed = cursor.AckSetLen(before) - out.Remaining
	out.Complete = none
}

// AckIn acknowledges entries in a transaction: they count as acknowledged when it is
// committed, and come back when it is aborted (protocol 2.12). All of them are taken or,
// with ErrTxnConflict, none. As in the reference a cumulative one does nothing on kinds
// that share, and what does not exist is ignored (watched on 4.0.7). done, which may be
// nil, runs when that is durable.
func (c *Consumer) AckIn(id edge.TxnID, parts []edge.AckID, cumulative bool, done func(error)) {
	s := c.sub
	s.noteTime(&c.lastAck, &s.lastAck)
	if done == nil {
		done = func(error) {}
	}
	s.mu.Lock()
	set, err := s.joinTxnLocked(c, id, parts, cumulative)
	if set == nil {
		s.mu.Unlock()
		done(err)
		return
	}
	for i := range parts {
		s.holdLocked(id, &parts[i], cumulative)
	}
	s.accountLocked()
	set.waiting = append(set.waiting, done)
	if !set.writing {
		s.writeAcksLocked(id, set)
	}
	again := s.dispatcher.Unblocked()
	s.mu.Unlock()
	if again {
		s.wake()
	}
}

// joinTxnLocked returns the transaction's part in the subscription, nil if there is
// nothing to add to it, or why nothing may be.
func (s *Subscription) joinTxnLocked(c *Consumer, id edge.TxnID, parts []edge.AckID, cumulative bool) (*txnAckSet, error) {
	switch {
	case s.closed != nil || s.pause != nil || c.gone:
		return nil, edge.ErrClosed
	case !s.durable || !s.topic.name.IsPersistent():
		return nil, fmt.Errorf("%w: Server don't support transaction ack", edge.ErrNotAllowed)
	case len(parts) == 0 || cumulative && (len(parts) != 1 || s.kind.IsShared()):
		return nil, nil
	}
	spans := s.topic.ledger.Ledgers()
	for i := range parts {
		parts[i].AckSet = cursor.ClampAckSet(spans, parts[i].Position, parts[i].AckSet)
		err := s.txns.conflict(s.cursor, id, &parts[i])
		if cumulative {
			err = s.txns.cumulativeConflict(s.cursor, id, &parts[i])
		}
		if err != nil {
			return nil, err
		}
	}
	key, err := s.topic.broker.txns.mayAck(id, s.topic.name, s.name)
	if err == nil {
		err = s.checkTxnAcksLocked(parts)
	}
	switch {
	case err != nil:
		return nil, err
	case s.txns == nil:
		s.txns = &txnAcks{}
	case s.txns.full():
		return nil, fmt.Errorf("%w: too much is acknowledged in open transactions", edge.ErrNotAllowed)
	}
	set := s.txns.set(id)
	set.key = key
	return set, nil
}

// holdLocked takes one part into a transaction.
func (s *Subscription) holdLocked(id edge.TxnID, part *edge.AckID, cumulative bool) {
	v := s.boundsLocked()
	p := part.Position
	if cumulative {
		s.txns.setUpTo(s.txns.set(id), &edge.AckID{Position: edge.Min(p, v.Limit), AckSet: slices.Clone(part.AckSet)})
		return
	}
	if v.Limit.Less(p) || !v.Ledgers.Contains(p) {
		return
	}
	if s.txns.conflict(s.cursor, id, part) != nil {
		return // a part of the same command
	}
	before, _ := s.leftLocked(p)
	if d, ok := s.dispatcher.(*Shared); ok {
		if hash, ok := d.KeyHash(p); ok {
			s.txns.setSlot(p, hash)
		}
	}
	rest := part.AckSet
	if part.Size == 0 && len(rest) > 0 {
		rest = onlyNew(rest, before)
	}
	s.txns.add(id, p, rest)
	after, none := s.leftLocked(p)
	out := cursor.AckResult{Changed: true, Freed: -1, Remaining: cursor.AckSetLen(after), Complete: none}
	if before != nil {
		out.Freed = cursor.AckSetLen(before) - out.Remaining
	}
	s.dispatcher.Acked(p, out)
}

// writeAcksLocked makes durable what a transaction holds. Acknowledgements that come
// meanwhile go with the next write.
func (s *Subscription) writeAcksLocked(id edge.TxnID, set *txnAckSet) {
	dones := set.waiting
	set.waiting, set.writing = nil, true
	s.topic.broker.store.PutValue(set.key, set.encode(), func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: %w", edge.ErrStorage, err)
		}
		s.mu.Lock()
		set.writing = false
		switch {
		case len(set.waiting) == 0:
		case s.txns.sets[id] == set:
			s.writeAcksLocked(id, set)
		default: // it has ended, with them
			dones = append(dones, set.waiting...)
			set.waiting = nil
		}
		s.mu.Unlock()
		for _, done := range dones {
			done(err)
		}
	})
}

// commitAcks acknowledges what a committed transaction holds. done runs when that is
// durable. Doing so again does no harm.
func (s *Subscription) commitAcks(id edge.TxnID, done func(error)) {
	s.mu.Lock()
	if s.closed != nil {
		err := s.closed
		s.mu.Unlock()
		if err == edge.ErrClosed { // and its cursor with it
			err = nil
		}
		done(err)
		return
	}
	v := s.boundsLocked()
	changed := false
	if set := s.txns.take(id); set != nil {
		for run := range set.whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				changed = s.ackLocked(&v, p, nil) || changed
			}
		}
		for p, rest := range set.parts { // its holder was freed of them when they came
			out := s.cursor.Ack(v.Ledgers, p, rest)
			if out.Complete {
				s.dispatcher.Acked(p, out)
			}
			changed = out.Changed || changed
		}
		if up := set.upTo; up != nil {
			changed = s.cursor.AckCumulative(v.Ledgers, edge.Min(up.Position, v.Limit), up.AckSet) || changed
		}
		s.txns.dropSlots(set)
	}
	s.changedLocked(done)
	again := s.afterAckLocked(&v, changed)
	s.mu.Unlock()
	if again {
		s.wake()
	}
}

// abortAcks gives back what an aborted transaction holds: on kinds that share each entry
// with its count raised, on the others everything is read anew. After a cumulative one
// nothing comes until the client asks, as its library has it do (all watched on 4.0.7).
func (s *Subscription) abortAcks(id edge.TxnID, done func(error)) {
	s.mu.Lock()
	set := s.txns.take(id)
	if set == nil || s.closed != nil {
		s.mu.Unlock()
		done(nil)
		return
	}
	switch d := s.dispatcher.(type) {
	case *Shared:
		for run := range set.whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				d.RedeliverAborted(p, s.txns.slots[p])
			}
		}
		for p := range set.parts {
			d.RedeliverAborted(p, s.txns.slots[p])
		}
		d.UpdateBlocked()
	case *SingleActive:
		if d.Active() != nil && set.upTo == nil {
			d.Rewind()
		}
	}
	s.txns.dropSlots(set)
	s.changedLocked(nil)
	s.mu.Unlock()
	done(nil)
	s.wake()
}

func (a *txnAcks) setSlot(p edge.Position, slot uint16) {
	if a.slots == nil {
		a.slots = map[edge.Position]uint16{}
	}
	a.slots[p] = slot
}

// dropSlots forgets the slots of what a transaction held and no other one holds.
func (a *txnAcks) dropSlots(set *txnAckSet) {
	for p := range a.slots {
		if _, ok := a.parts[p]; !ok && !a.whole.Contains(p) {
			delete(a.slots, p)
		}
	}
	if len(a.slots) == 0 {
		a.slots = nil
	}
}
