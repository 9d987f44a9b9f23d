package topic

import (
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/txn"
)

// txnAcks applies the acknowledgements that transactions make on a subscription.
type txnAcks struct {
	sub     *Subscription
	pending *txn.PendingAcks // nil until a transaction acknowledges something; guarded by sub.mu
}

// deliverableLocked returns the ack set of an entry's messages that are neither acknowledged nor
// pending in a transaction, or nil for the whole entry. none reports that transactions cover all of
// it.
func (a *txnAcks) deliverableLocked(p edge.Position) (ackSet []uint64, none bool) {
	return a.pending.Unacked(p, a.sub.cursor.AckSet(p))
}

// coversEntryLocked reports whether pending acknowledgements cover a whole entry.
func (a *txnAcks) coversEntryLocked(p edge.Position) bool {
	if a.pending == nil {
		return false
	}

	_, none := a.deliverableLocked(p)

	return none
}

// adjustResultLocked corrects the result of a non-transactional batch acknowledgement for the
// messages that are pending in transactions. before is the deliverable ack set before that
// acknowledgement.
func (a *txnAcks) adjustResultLocked(p edge.Position, before []uint64, result *cursor.AckResult) {
	if before == nil || result.Complete {
		return
	}

	after, none := a.deliverableLocked(p)
	result.Remaining = cursor.AckSetLen(after)
	result.Freed = cursor.AckSetLen(before) - result.Remaining
	result.Complete = none
}

// AckIn acknowledges entries in a transaction. They become acknowledged if it commits, and are
// redelivered if it aborts. AckIn applies all parts or, with edge.ErrTxnConflict, none. As in
// Pulsar 4.0.7, it ignores entries that do not exist, and cumulative acknowledgements on Shared and
// Key_Shared subscriptions. If done is not nil, it runs once the result is durable.
func (c *Consumer) AckIn(id edge.TxnID, parts []edge.AckID, cumulative bool, done func(error)) {
	s := c.sub
	s.noteTime(&c.lastAck, &s.lastAck)
	if done == nil {
		done = func(error) {}
	}

	s.mu.Lock()
	s.ackedAt = time.Now()
	set, err := s.txnAcks.joinLocked(c, id, parts, cumulative)
	if set == nil {
		s.mu.Unlock()
		done(err)
		return
	}

	for i := range parts {
		s.txnAcks.addLocked(id, &parts[i], cumulative)
	}

	s.chargeLocked()
	set.Waiters = append(set.Waiters, done)
	if !set.Writing {
		s.txnAcks.saveLocked(id, set)
	}

	wake := s.dispatcher.Unblocked()
	s.mu.Unlock()
	if wake {
		s.wake()
	}
}

// joinLocked validates parts and returns the transaction's pending acknowledgements on this
// subscription. It returns nil and no error if there is nothing to add.
func (a *txnAcks) joinLocked(c *Consumer, id edge.TxnID, parts []edge.AckID, cumulative bool) (*txn.AckSet, error) {
	s := a.sub
	ignoredCumulative := cumulative && (len(parts) != 1 || s.subType.IsShared())
	switch {
	case !s.acceptsLocked(c):
		return nil, edge.ErrClosed
	case !s.durable || !s.topic.name.IsPersistent():
		return nil, fmt.Errorf("%w: Server don't support transaction ack", edge.ErrNotAllowed)
	case len(parts) == 0 || ignoredCumulative:
		return nil, nil
	}

	ledgers := s.topic.log.Ledgers()
	for i := range parts {
		parts[i].AckSet = cursor.ClampAckSet(ledgers, parts[i].Position, parts[i].AckSet)
		err := a.pending.CheckAck(s.cursor, id, &parts[i])
		if cumulative {
			err = a.pending.CheckCumulativeAck(s.cursor, id, &parts[i])
		}

		if err != nil {
			return nil, err
		}
	}

	key, err := s.topic.env.Txns.CheckAck(id, s.topic.name, s.name)
	if err == nil {
		err = a.checkMemoryLocked(parts)
	}

	switch {
	case err != nil:
		return nil, err
	case a.pending == nil:
		a.pending = &txn.PendingAcks{}
	case a.pending.Full():
		return nil, fmt.Errorf("%w: too many pending acknowledgements in open transactions", edge.ErrNotAllowed)
	}

	set := a.pending.Of(id)
	set.Key = key

	return set, nil
}

// addLocked adds one acknowledgement to a transaction.
func (a *txnAcks) addLocked(id edge.TxnID, part *edge.AckID, cumulative bool) {
	s := a.sub
	bounds := s.boundsLocked()
	p := part.Position
	if cumulative {
		a.pending.SetCumulative(a.pending.Of(id), &edge.AckID{
			Position: edge.Min(p, bounds.Limit),
			AckSet:   slices.Clone(part.AckSet),
		})

		return
	}

	if bounds.Limit.Less(p) || !bounds.Ledgers.Contains(p) {
		return
	}

	if a.pending.CheckAck(s.cursor, id, part) != nil {
		return // covered by an earlier part of the same command
	}

	before, _ := a.deliverableLocked(p)
	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		if hash, ok := d.KeyHash(p); ok {
			a.pending.SetKeyHash(p, hash)
		}
	}

	ackSet := part.AckSet
	if part.Size == 0 && len(ackSet) > 0 {
		ackSet = txn.Narrow(ackSet, before)
	}

	a.pending.Add(id, p, ackSet)
	after, none := a.deliverableLocked(p)
	out := cursor.AckResult{Changed: true, Freed: -1, Remaining: cursor.AckSetLen(after), Complete: none}
	if before != nil {
		out.Freed = cursor.AckSetLen(before) - out.Remaining
	}

	s.dispatcher.Acked(p, out)
}

// saveLocked saves a transaction's pending acknowledgements. Those that arrive during the write are
// saved by the next one.
func (a *txnAcks) saveLocked(id edge.TxnID, set *txn.AckSet) {
	s := a.sub
	dones := set.Waiters
	set.Waiters = nil
	set.Writing = true
	s.topic.env.Store.PutValue(set.Key, set.Encode(), func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: %w", edge.ErrStorage, err)
		}

		s.mu.Lock()
		set.Writing = false
		switch {
		case len(set.Waiters) == 0:
		case a.pending.Holds(id, set):
			a.saveLocked(id, set)
		default: // the transaction has ended and included them
			dones = append(dones, set.Waiters...)
			set.Waiters = nil
		}

		s.mu.Unlock()

		for _, done := range dones {
			done(err)
		}
	})
}

// commit applies a committed transaction's acknowledgements. done runs once they are durable. It is
// idempotent.
func (a *txnAcks) commit(id edge.TxnID, done func(error)) {
	s := a.sub
	s.mu.Lock()
	if s.closed != nil {
		err := s.closed
		s.mu.Unlock()
		if err == edge.ErrClosed { // deleted, along with its cursor
			err = nil
		}

		done(err)

		return
	}

	bounds := s.boundsLocked()
	changed := false
	if set := a.pending.Remove(id); set != nil {
		for run := range set.Whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				changed = s.ackLocked(&bounds, p, nil) || changed
			}
		}

		for p, ackSet := range set.Batches { // addLocked has already released them from their consumer
			result := s.cursor.Ack(bounds.Ledgers, p, ackSet)
			if result.Complete {
				s.dispatcher.Acked(p, result)
			}

			changed = result.Changed || changed
		}

		if up := set.Cumulative; up != nil {
			changed = s.cursor.AckCumulative(bounds.Ledgers, edge.Min(up.Position, bounds.Limit), up.AckSet) || changed
		}

		a.pending.DropKeyHashes()
	}

	s.cursorChangedLocked(done)
	wake := s.afterAckLocked(&bounds, changed)
	s.mu.Unlock()
	if wake {
		s.wake()
	}
}

// abort redelivers the entries that an aborted transaction acknowledged, as Pulsar 4.0.7 does.
// Shared and Key_Shared subscriptions redeliver each entry with an incremented count, and the other
// types rewind. After a cumulative acknowledgement, nothing is redelivered until the client
// requests it, which client libraries do.
func (a *txnAcks) abort(id edge.TxnID, done func(error)) {
	s := a.sub
	s.mu.Lock()
	set := a.pending.Remove(id)
	if set == nil || s.closed != nil {
		s.mu.Unlock()
		done(nil)
		return
	}

	switch d := s.dispatcher.(type) {
	case *dispatch.Shared:
		for run := range set.Whole.From(edge.Position{}) {
			for p := run.Start(); !run.End().Less(p); p = p.Next() {
				d.RedeliverAborted(p, a.pending.KeyHash(p))
			}
		}

		for p := range set.Batches {
			d.RedeliverAborted(p, a.pending.KeyHash(p))
		}

		d.UpdateBlocked()
	case *dispatch.SingleActive:
		if d.Active() != nil && set.Cumulative == nil {
			d.Rewind()
		}
	}

	a.pending.DropKeyHashes()
	s.cursorChangedLocked(nil)
	s.mu.Unlock()
	done(nil)
	s.wake()
}

// checkMemoryLocked refuses acknowledgements in a transaction that may not fit into memory.
func (a *txnAcks) checkMemoryLocked(parts []edge.AckID) error {
	n := txn.AcksBytes(parts)
	return a.sub.topic.env.Pressure.Refuse(a.sub.topic.account.ExceededWithGrace(n),
		"acknowledgements in a transaction")
}
