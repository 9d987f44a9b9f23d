package topic

import (
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Ack acknowledges entries, whichever consumer of the subscription they were delivered to. It
// ignores entries that are already acknowledged or do not exist. A cumulative acknowledgement has
// exactly one part, and is ignored on Shared and Key_Shared subscriptions.
//
// If done is not nil, Ack requests a commit and done runs after it. Parts that do not fit into
// memory are not applied: done gets edge.ErrLimit, or the consumer is closed if done is nil.
func (c *Consumer) Ack(parts []edge.AckID, cumulative bool, done func(error)) {
	s := c.sub
	s.noteTime(&c.lastAck, &s.lastAck)

	s.mu.Lock()
	s.ackedAt = time.Now()
	if !s.acceptsLocked(c) {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}

		return
	}

	bounds := s.boundsLocked()
	changed := s.compacted.ackLocked(&bounds, parts, cumulative)
	acked, refusal := s.ackPartsLocked(&bounds, parts, cumulative)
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

	wake := s.afterAckLocked(&bounds, changed) || refusal != nil
	s.mu.Unlock()

	if wake {
		s.wake()
	}
}

// ackPartsLocked applies all parts that fit into memory. refusal is set if one does not.
func (s *Subscription) ackPartsLocked(
	bounds *dispatch.Bounds, parts []edge.AckID, cumulative bool,
) (changed bool, refusal error) {
	if !cumulative {
		for i := range parts {
			p := parts[i].Position
			ackSet := cursor.ClampAckSet(bounds.Ledgers, p, parts[i].AckSet)
			if full := s.ackExceedsLocked(bounds, p, ackSet); full != nil {
				if refusal == nil {
					refusal = s.topic.env.Pressure.Refuse(full, "an acknowledgement")
				}

				continue
			}

			changed = s.ackLocked(bounds, p, ackSet) || changed
			s.chargeLocked()
		}

		return changed, refusal
	}

	// A position beyond the read limit would acknowledge entries that were never delivered.
	if len(parts) != 1 || s.subType.IsShared() || bounds.Limit.Less(parts[0].Position) {
		return false, nil
	}

	p := parts[0].Position
	ackSet := cursor.ClampAckSet(bounds.Ledgers, p, parts[0].AckSet)
	if len(ackSet) > 0 {
		if full := s.ackExceedsLocked(bounds, p, ackSet); full != nil {
			// Only the ack set needs memory, so the entries before p are still acknowledged.
			changed = s.cursor.AckCumulative(bounds.Ledgers, p.Before(), nil)
			return changed, s.topic.env.Pressure.Refuse(full, "an acknowledgement")
		}
	}

	return s.cursor.AckCumulative(bounds.Ledgers, p, ackSet), nil
}

// ackLocked acknowledges an entry, except for the batch indexes set in ackSet. It reports whether
// the cursor changed.
func (s *Subscription) ackLocked(bounds *dispatch.Bounds, p edge.Position, ackSet []uint64) bool {
	if bounds.Limit.Less(p) {
		return false
	}

	var before []uint64
	if s.txnAcks.pending != nil {
		before, _ = s.txnAcks.deliverableLocked(p)
	}

	result := s.cursor.Ack(bounds.Ledgers, p, ackSet)
	changed := result.Changed
	if s.txnAcks.pending != nil && changed {
		s.txnAcks.adjustResultLocked(p, before, &result)
	}

	if changed {
		s.dispatcher.Acked(p, result)
	}

	return changed
}

// afterAckLocked handles the effects of a cursor change. It reports whether blocked dispatch can
// resume.
func (s *Subscription) afterAckLocked(bounds *dispatch.Bounds, changed bool) bool {
	if !changed {
		return false
	}

	if s.topic.terminated.Load() {
		s.notifyEndOfTopicLocked(bounds)
	}

	return s.pauses.reason.EndsWithAck() || s.dispatcher.Unblocked()
}

// Attachment returns the state that a system consumer stores with the cursor, or nil if there is none.
func (c *Consumer) Attachment() []byte {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()

	return c.sub.cursor.Attachment()
}

// SaveAttachment replaces the cursor's attachment and, if upTo is not nil, acknowledges
// cumulatively up to it, in one atomic write. All messages with an index below next count as
// forwarded, even if they were dropped in the meantime. done runs after the commit. If done is nil,
// the write happens within the store's save interval.
func (c *Consumer) SaveAttachment(attachment []byte, next uint64, upTo *edge.Position, done func(error)) {
	s := c.sub
	s.mu.Lock()
	if !s.acceptsLocked(c) {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}

		return
	}

	s.cursor.SetAttachment(attachment)
	s.gaps.forwarded = next
	s.cursor.Gaps.MarkForwarded(next)

	bounds := s.boundsLocked()
	acked := upTo != nil && s.cursor.AckCumulative(bounds.Ledgers, *upTo, nil)
	if acked {
		s.noteTime(&s.lastAck)
		s.ackedAt = time.Now()
	}

	s.cursorChangedLocked(done)
	wake := s.afterAckLocked(&bounds, acked)
	s.mu.Unlock()

	if wake {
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

// A large cursor first stops its deliveries and then refuses acknowledgements, as the free memory falls below
// these numbers of 32nds. Both are below the last 4/32, which idle topics never occupy.
const (
	pauseBelowParts  = 3
	refuseBelowParts = 2
)

// ackMemoryFullLocked reports whether the cursor's ranges and ack sets must not grow by
// further deliveries.
func (s *Subscription) ackMemoryFullLocked() bool {
	exceedsAccount := s.cursor.AckBytes() > freeAckBytes && s.topic.account.Exceeded(0) != nil
	return exceedsAccount || s.starvesClientsLocked(pauseBelowParts)
}

// starvesClientsLocked reports whether the cursor is large and less than parts/32 of the memory for
// objects, or of the pinned memory that it is part of, is free.
func (s *Subscription) starvesClientsLocked(parts int64) bool {
	if s.cursor.MemoryBytes() <= largeAckBytes {
		return false
	}

	limiter := s.topic.env.limiter
	low := func(a *memory.Account) bool { return a.Limit()-a.Used() < a.Limit()/32*parts }

	return low(limiter.Objects()) || (s.topic.isPinned() && low(limiter.Pinned()))
}

// ackExceedsLocked returns the account whose margin has no room for an acknowledgement, or nil.
// A pending entry of a Shared subscription can always be acknowledged as a whole, because
// that frees as much as it takes.
func (s *Subscription) ackExceedsLocked(bounds *dispatch.Bounds, p edge.Position, ackSet []uint64) *memory.Account {
	full := s.topic.account.ExceededWithGrace(8 * int64(len(ackSet)))
	if full == nil && s.starvesClientsLocked(refuseBelowParts) {
		full = s.topic.env.limiter.Objects()
	}

	if full == nil || !s.cursor.AckGrowsState(bounds.Ledgers, p, ackSet) {
		return nil
	}

	d, isShared := s.dispatcher.(*dispatch.Shared)
	completesPending := isShared && len(ackSet) == 0 && d.IsPending(p)
	if completesPending {
		return nil
	}

	return full
}

// disconnectAfterRefusedAckLocked closes a consumer whose client cannot be told that its
// acknowledgement was refused. The client reconnects and receives the messages again.
func (s *Subscription) disconnectAfterRefusedAckLocked(c *Consumer, err error) {
	s.topic.env.logLimiter.Warn(s.topic.name.String(),
		"acknowledgement refused; closing the consumer so that its messages are redelivered",
		"topic", s.topic.name.String(), "subscription", s.name, "peer", c.peer.Address(), "err", err)
	s.disconnectLocked(c, err)
}

// Redeliver requests the redelivery of unacknowledged entries. On Shared and Key_Shared
// subscriptions, it applies to those of ids that this consumer holds, or to all it holds if ids is
// nil, and increments their redelivery counts. On other types, it rewinds to the first
// unacknowledged entry, and later deliveries carry epoch if that is higher than the current one.
func (c *Consumer) Redeliver(ids []edge.Position, epoch int64) {
	s := c.sub
	s.mu.Lock()
	if !s.acceptsLocked(c) {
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

// Return takes back deliveries that never reached the client. It restores their permits, releases
// their leases and leaves their redelivery counts unchanged.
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

	if !s.topic.name.IsPersistent() { // the message is not stored, so it is lost
		s.counts.dropped.Add(int64(d.Entry.Meta.Messages))
		s.topic.counts.dropped.Add(int64(d.Entry.Meta.Messages))
	}

	s.dispatcher.Return(c.flow, d.Entry.Position)
}
