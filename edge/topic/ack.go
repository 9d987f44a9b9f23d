package topic

import (
	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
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
	if s.closed != nil || s.pause != nil || c.gone {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}
		return
	}
	v := s.boundsLocked()
	changed := s.ackCompactedLocked(&v, parts, cumulative)
	acked, refusal := s.ackPartsLocked(&v, parts, cumulative)
	changed = changed || acked
	switch {
	case refusal != nil && done != nil:
		s.changedLocked(func(error) { done(refusal) })
	case refusal != nil:
		s.changedLocked(nil)
		s.disconnectAfterRefusedAckLocked(c, refusal)
	case changed || done != nil:
		s.changedLocked(done)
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
			s.accountLocked()
		}
		return changed, refusal
	}
	// A position that nobody was given would acknowledge what nobody has seen.
	if len(parts) != 1 || s.kind.IsShared() || v.Limit.Less(parts[0].Position) {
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
	if s.txns != nil {
		before, _ = s.leftLocked(p)
	}
	out := s.cursor.Ack(v.Ledgers, p, rest)
	changed := out.Changed
	if s.txns != nil && changed {
		s.ackedBesides(p, before, &out)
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
	if s.topic.terminatedNow.Load() {
		s.tellEndLocked(v)
	}
	return s.paused.EndsWithAck() || s.dispatcher.Unblocked()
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
	if s.closed != nil || s.pause != nil || c.gone {
		s.mu.Unlock()
		if done != nil {
			done(edge.ErrClosed)
		}
		return
	}
	s.cursor.SetAttachment(plan)
	s.brought = next
	s.cursor.Gaps.MarkForwarded(next)
	v := s.boundsLocked()
	acked := upTo != nil && s.cursor.AckCumulative(v.Ledgers, edge.Min(*upTo, v.Limit), nil)
	s.changedLocked(done)
	again := s.afterAckLocked(&v, acked)
	s.mu.Unlock()
	if again {
		s.wake()
	}
}
