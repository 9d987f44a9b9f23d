package topic

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Ack acknowledges entries (protocol 3.9). Whoever holds them, of whatever consumer of
// the subscription, is freed; what is acknowledged already or does not exist is
// ignored. A cumulative one has one part, and is ignored on kinds that share. done
// may be nil; with one a commit is brought on, and done runs behind it. Parts that do not
// fit into memory are not applied: done gets ErrLimit, or without done the consumer is closed.
func (c *Consumer) Ack(parts []edge.AckID, cumulative bool, done func(error)) {
	s := c.sub
	s.noteTime(&c.lastAck, &s.lastAck)
	s.mu.Lock()
	if s.closed != nil || s.fenced != nil || c.removed {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}
		return
	}
	v := s.boundsLocked()
	changed := s.compacted.ackLocked(&v, parts, cumulative)
	acked, refusal := s.ackPartsLocked(&v, parts, cumulative)
	changed = changed || acked
	switch {
	case refusal != nil && done != nil:
		s.cursorChangedLocked(func(error) { done(refusal) })
	case refusal != nil:
		s.cursorChangedLocked(nil)
		s.disconnectAfterRefusedAckLocked(c, refusal)
	case changed || done != nil:
		s.cursorChangedLocked(done)
	}
	again := s.afterAckLocked(&v, changed) || refusal != nil
	s.mu.Unlock()
	if again {
		s.wake()
	}
}

// ackPartsLocked applies all parts that fit into memory. refusal is set if one does not.
func (s *Subscription) ackPartsLocked(v *dispatch.Bounds, parts []edge.AckID, cumulative bool) (changed bool, refusal error) {
	if !cumulative {
		for i := range parts {
			p := parts[i].Position
			rest := cursor.ClampAckSet(v.Ledgers, p, parts[i].AckSet)
			if full := s.ackExceedsLocked(v, p, rest); full != nil {
				if refusal == nil {
					refusal = s.topic.env.Pressure.Refuse(full, "an acknowledgement")
				}
				continue
			}
			changed = s.ackLocked(v, p, rest) || changed
			s.chargeLocked()
		}
		return changed, refusal
	}
	// A position that nobody was given would acknowledge what nobody has seen.
	if len(parts) != 1 || s.subType.IsShared() || v.Limit.Less(parts[0].Position) {
		return false, nil
	}
	p := parts[0].Position
	rest := cursor.ClampAckSet(v.Ledgers, p, parts[0].AckSet)
	if len(rest) > 0 {
		if full := s.ackExceedsLocked(v, p, rest); full != nil {
			return s.cursor.AckCumulative(v.Ledgers, p.Before(), nil), s.topic.env.Pressure.Refuse(full, "an acknowledgement")
		}
	}
	return s.cursor.AckCumulative(v.Ledgers, p, rest), nil
}

// ackLocked acknowledges one entry, or all of it but rest.
func (s *Subscription) ackLocked(v *dispatch.Bounds, p edge.Position, rest []uint64) bool {
	if v.Limit.Less(p) {
		return false
	}
	var before []uint64
	if s.txnAcks.pending != nil {
		before, _ = s.txnAcks.deliverableLocked(p)
	}
	out := s.cursor.Ack(v.Ledgers, p, rest)
	changed := out.Changed
	if s.txnAcks.pending != nil && changed {
		s.txnAcks.adjustResultLocked(p, before, &out)
	}
	if changed {
		s.dispatcher.Acked(p, out)
	}
	return changed
}

// afterAckLocked does what a moved cursor asks for. It reports whether dispatch may
// go on where it had to wait.
func (s *Subscription) afterAckLocked(v *dispatch.Bounds, changed bool) bool {
	if !changed {
		return false
	}
	if s.topic.terminated.Load() {
		s.notifyEndOfTopicLocked(v)
	}
	return s.pauses.reason.EndsWithAck() || s.dispatcher.Unblocked()
}

// Attachment is the small state that an uplink keeps with its cursor; nil at first.
func (c *Consumer) Attachment() []byte {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()
	return c.sub.cursor.Attachment()
}

// SaveAttachment replaces that state and, with Cumulative, acknowledges everything up to there, in
// one durable write. Every message below the index next is done with, also of what was
// dropped meanwhile. done runs behind it; without done it is written within the store's save
// interval.
func (c *Consumer) SaveAttachment(plan []byte, next uint64, upTo *edge.Position, done func(error)) {
	s := c.sub
	s.mu.Lock()
	if s.closed != nil || s.fenced != nil || c.removed {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}
		return
	}
	s.cursor.SetAttachment(plan)
	s.gaps.forwarded = next
	s.cursor.Gaps.MarkForwarded(next)
	v := s.boundsLocked()
	acked := upTo != nil && s.cursor.AckCumulative(v.Ledgers, edge.Min(*upTo, v.Limit), nil)
	s.cursorChangedLocked(done)
	again := s.afterAckLocked(&v, acked)
	s.mu.Unlock()
	if again {
		s.wake()
	}
}

const (
	// freeAckBytes is the acknowledgement state that never pauses a subscription.
	freeAckBytes = 256
	// largeAckBytes is the acknowledgement state from which a subscription must leave memory for
	// new clients. Otherwise a few subscriptions could lock out the consumers that drain them.
	largeAckBytes = 10_000 * cursor.RangeBytes
)

// ackMemoryFullLocked reports whether the cursor's ranges and ack sets must not grow by
// further deliveries.
func (s *Subscription) ackMemoryFullLocked() bool {
	size := s.cursor.AckBytes()
	return size > freeAckBytes && s.topic.account.Exceeded(0) != nil || s.starvesClientsLocked(3)
}

// starvesClientsLocked reports whether the cursor is large while fewer than so many 32nds of
// the memory for objects are free. Idle topics never take the last four.
func (s *Subscription) starvesClientsLocked(parts int64) bool {
	used, limit := s.topic.env.limiter.Objects().Usage()
	return s.cursor.MemoryBytes() > largeAckBytes && limit-used < limit/32*parts
}

// ackExceedsLocked returns the account whose margin has no room for an acknowledgement, or nil.
// A pending entry of a Shared subscription can always be acknowledged as a whole, because
// that frees as much as it takes.
func (s *Subscription) ackExceedsLocked(v *dispatch.Bounds, p edge.Position, rest []uint64) *memory.Account {
	full := s.topic.account.ExceededWithGrace(8 * int64(len(rest)))
	if full == nil && s.starvesClientsLocked(2) {
		full = s.topic.env.limiter.Objects()
	}
	if full == nil || !s.cursor.AckGrowsState(v.Ledgers, p, rest) {
		return nil
	}
	if d, ok := s.dispatcher.(*dispatch.Shared); ok && len(rest) == 0 && d.IsPending(p) {
		return nil
	}
	return full
}

// disconnectAfterRefusedAckLocked closes a consumer whose client cannot be told that its
// acknowledgement was refused. The client reconnects and receives the messages again.
func (s *Subscription) disconnectAfterRefusedAckLocked(c *Consumer, err error) {
	s.topic.env.logLimiter.Warn(s.topic.name.String(), "acknowledgement refused; closing the consumer so that its messages are redelivered",
		"topic", s.topic.name.String(), "subscription", s.name, "peer", c.peer.Address(), "err", err)
	s.removeConsumerLocked(c)
	c.receiver.Closed(err)
}

// Redeliver gives entries back for another delivery (protocol 3.9). On kinds that
// share these are the given ones, or all for nil, as far as this consumer holds them,
// and their count rises. On the others everything unacknowledged is read anew, and
// epoch, if it is higher, is what deliveries carry from then on.
func (c *Consumer) Redeliver(ids []edge.Position, epoch int64) {
	s := c.sub
	s.mu.Lock()
	if c.removed || s.closed != nil || s.fenced != nil {
		s.mu.Unlock()
		return
	}
	c.epoch = max(c.epoch, epoch)
	if s.dispatcher.Redeliver(c.flow, ids) {
		s.cursorChangedLocked(nil)
	}
	s.mu.Unlock()
	s.wake()
}

// Return returns deliveries that never reached the client. Permits are restored and
// counts stay; the grants are released.
func (c *Consumer) Return(ds []edge.Delivery) {
	s := c.sub
	for i := range ds {
		ds[i].Lease.Release()
	}
	s.mu.Lock()
	if c.removed || s.closed != nil {
		s.mu.Unlock()
		return
	}
	for i := range ds {
		s.returnLocked(c, &ds[i])
	}
	s.mu.Unlock()
	s.wake()
}

func (s *Subscription) returnLocked(c *Consumer, d *edge.Delivery) {
	s.countDeliveryLocked(c, -dispatch.UnackedMessages(&d.Entry, d.AckSet), -len(d.Entry.Data), d.Redelivered > 0)
	if !s.topic.name.IsPersistent() { // nobody has it any more
		s.counts.dropped.Add(int64(d.Entry.Meta.Messages))
		s.topic.counts.dropped.Add(int64(d.Entry.Meta.Messages))
	}
	s.dispatcher.Return(c.flow, d.Entry.Position)
}
