package topic

import (
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/txn"
)

// leftLocked is the rest of an entry that may be delivered, nil for all of it: what is
// neither acknowledged nor in a transaction. none says that it is in some as a whole.
func (s *Subscription) leftLocked(p edge.Position) (rest []uint64, none bool) {
	return s.txns.Unacked(p, s.cursor.AckSet(p))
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
	set.Waiters = append(set.Waiters, done)
	if !set.Writing {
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
func (s *Subscription) joinTxnLocked(c *Consumer, id edge.TxnID, parts []edge.AckID, cumulative bool) (*txn.AckSet, error) {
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
		err := s.txns.CheckAck(s.cursor, id, &parts[i])
		if cumulative {
			err = s.txns.CheckCumulativeAck(s.cursor, id, &parts[i])
		}
		if err != nil {
			return nil, err
		}
	}
	key, err := s.topic.env.Txns.CheckAck(id, s.topic.name, s.name)
	if err == nil {
		err = s.checkTxnAcksLocked(parts)
	}
	switch {
	case err != nil:
		return nil, err
	case s.txns == nil:
		s.txns = &txn.PendingAcks{}
	case s.txns.Full():
		return nil, fmt.Errorf("%w: too much is acknowledged in open transactions", edge.ErrNotAllowed)
	}
	set := s.txns.Of(id)
	set.Key = key
	return set, nil
}

// holdLocked takes one part into a transaction.
func (s *Subscription) holdLocked(id edge.TxnID, part *edge.AckID, cumulative bool) {
	v := s.boundsLocked()
	p := part.Position
	if cumulative {
		s.txns.SetCumulative(s.txns.Of(id), &edge.AckID{Position: edge.Min(p, v.Limit), AckSet: slices.Clone(part.AckSet)})
		return
	}
	if v.Limit.Less(p) || !v.Ledgers.Contains(p) {
		return
	}
	if s.txns.CheckAck(s.cursor, id, part) != nil {
		return // a part of the same command
	}
	before, _ := s.leftLocked(p)
	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		if hash, ok := d.KeyHash(p); ok {
			s.txns.SetKeyHash(p, hash)
		}
	}
	rest := part.AckSet
	if part.Size == 0 && len(rest) > 0 {
		rest = txn.Narrow(rest, before)
	}
	s.txns.Add(id, p, rest)
	after, none := s.leftLocked(p)
	out := cursor.AckResult{Changed: true, Freed: -1, Remaining: cursor.AckSetLen(after), Complete: none}
	if before != nil {
		out.Freed = cursor.AckSetLen(before) - out.Remaining
	}
	s.dispatcher.Acked(p, out)
}

// writeAcksLocked makes durable what a transaction holds. Acknowledgements that come
// meanwhile go with the next write.
func (s *Subscription) writeAcksLocked(id edge.TxnID, set *txn.AckSet) {
	dones := set.Waiters
	set.Waiters, set.Writing = nil, true
	s.topic.env.Store.PutValue(set.Key, set.Encode(), func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: %w", edge.ErrStorage, err)
		}
		s.mu.Lock()
		set.Writing = false
		switch {
		case len(set.Waiters) == 0:
		case s.txns.Holds(id, set):
			s.writeAcksLocked(id, set)
		default: // it has ended, with them
			dones = append(dones, set.Waiters...)
			set.Waiters = nil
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
	if set := s.txns.Remove(id); set != nil {
		for run := range set.Whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				changed = s.ackLocked(&v, p, nil) || changed
			}
		}
		for p, rest := range set.Batches { // its holder was freed of them when they came
			out := s.cursor.Ack(v.Ledgers, p, rest)
			if out.Complete {
				s.dispatcher.Acked(p, out)
			}
			changed = out.Changed || changed
		}
		if up := set.Cumulative; up != nil {
			changed = s.cursor.AckCumulative(v.Ledgers, edge.Min(up.Position, v.Limit), up.AckSet) || changed
		}
		s.txns.DropKeyHashes(set)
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
	set := s.txns.Remove(id)
	if set == nil || s.closed != nil {
		s.mu.Unlock()
		done(nil)
		return
	}
	switch d := s.dispatcher.(type) {
	case *dispatch.Shared:
		for run := range set.Whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				d.RedeliverAborted(p, s.txns.KeyHash(p))
			}
		}
		for p := range set.Batches {
			d.RedeliverAborted(p, s.txns.KeyHash(p))
		}
		d.UpdateBlocked()
	case *dispatch.SingleActive:
		if d.Active() != nil && set.Cumulative == nil {
			d.Rewind()
		}
	}
	s.txns.DropKeyHashes(set)
	s.changedLocked(nil)
	s.mu.Unlock()
	done(nil)
	s.wake()
}
