package topic

import (
	"context"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
)

// drop acknowledges everything up to a position, or the end as it is now, though nobody has
// read it, and returns how many entries that were. Of a reserved subscription they become a
// gap. With done, which may be nil, a commit is brought on. It may read.
func (s *Subscription) drop(upTo edge.Position, why edge.DropReason, done func(error)) (dropped int64) {
	defer s.wake() // it may have been blocked by what is dropped
	ledgers := s.topic.log.Ledgers()
	upTo = edge.Min(upTo, ledgers.End())
	gap, tells := s.gaps.gapUpTo(ledgers, upTo)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed != nil {
		if done != nil {
			done(s.closed)
		}
		return 0
	}
	before, mark := s.cursor.Backlog(ledgers), s.cursor.MarkDelete()
	if s.cursor.AckCumulative(ledgers, upTo, nil) {
		dropped = before - s.cursor.Backlog(ledgers)
		s.dispatcher.Drop(edge.Range{Last: upTo})
		if tells {
			gap.Bytes, gap.Why = ledgers.BytesBetween(mark, upTo), why
			s.gaps.addLocked(gap)
		}
	} else if done == nil {
		return 0
	}
	s.cursorChangedLocked(done)
	return dropped
}

// gapTracker records the messages that a system subscription drops, as gaps in its cursor, so that
// the uplink can report them. It does nothing unless edge.SystemSubscription.TrackGaps is set.
type gapTracker struct {
	sub *Subscription

	// Guarded by sub.mu.
	forwarded uint64                     // the consumer is done with every message below this index
	reported  [edge.NumDropReasons]int64 // messages in the gaps that the consumer has reported
}

// gapUpTo says which messages a reserved subscription would not bring if all up to a position
// were dropped. The first of them may be brought before that happens: then the gap begins behind.
func (gt *gapTracker) gapUpTo(ledgers edge.LedgerList, upTo edge.Position) (g edge.Gap, some bool) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		return g, false
	}
	s.mu.Lock()
	first, ok := s.cursor.FirstUnacked(ledgers)
	s.mu.Unlock()
	last, _ := ledgers.AtOrBefore(upTo)
	if !ok || last.Less(first) {
		return g, false
	}
	g.First, _ = s.topic.messageIndexes(ledgers, first)
	_, g.Last = s.topic.messageIndexes(ledgers, last)
	return g, true
}

// prepareSeek says what a seek does to the gaps of a reserved subscription: forward it makes one,
// and behind its place back there are none. Nobody reads meanwhile.
func (gt *gapTracker) prepareSeek(ledgers edge.LedgerList, next edge.Position) func(*cursor.Cursor) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		return func(*cursor.Cursor) {}
	}
	end := uint64(ledgers.MessagesUpTo(ledgers.End()))
	index := func(p edge.Position, ok bool) uint64 {
		if !ok {
			return end
		}
		first, _ := s.topic.messageIndexes(ledgers, p)
		return first
	}
	s.mu.Lock()
	mark := s.cursor.MarkDelete()
	was, some := s.cursor.FirstUnacked(ledgers)
	s.mu.Unlock()
	from, to := index(was, some), index(ledgers.AtOrAfter(next))
	return func(c *cursor.Cursor) {
		if to <= from {
			c.Gaps.Rewind(to)
			return
		}
		c.Gaps.Add(edge.Gap{First: from, Last: to - 1, Bytes: ledgers.BytesBetween(mark, next.Before()), Why: edge.DropSeek})
	}
}

// addUnreadableLocked notes what a reserved subscription cannot read: what lies between the messages
// that were read before and behind.
func (gt *gapTracker) addUnreadableLocked(v *dispatch.Bounds, b *edge.ReadResult) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		return
	}
	for _, r := range b.Lost {
		before := r.First.Before()
		from, to := uint64(v.Ledgers.MessagesUpTo(before)), uint64(v.Ledgers.MessagesUpTo(r.Last))
		if d, ok := s.dispatcher.(*dispatch.SingleActive); ok && d.DeliveredEnd() > 0 {
			from = d.DeliveredEnd()
		}
		for i := range b.Entries {
			e := &b.Entries[i]
			if r.Last.Less(e.Position) {
				to = e.Index
				break
			}
			from = e.LastIndex() + 1
		}
		if from < to {
			s.cursor.Gaps.Add(edge.Gap{First: from, Last: to - 1, Bytes: v.Ledgers.BytesBetween(before, r.Last), Why: edge.DropDamage})
		}
	}
}

// indexReadTimeout bounds how long it is waited for an entry that is only to tell its index.
const indexReadTimeout = 5 * time.Second

// messageIndexes are those of an entry's first and last message; an estimate if it cannot be read.
func (t *Topic) messageIndexes(ledgers edge.LedgerList, p edge.Position) (first, last uint64) {
	ctx, cancel := context.WithTimeout(t.env.ctx, indexReadTimeout)
	defer cancel()
	if e, err := t.Entry(ctx, p); err == nil {
		return e.Index, e.LastIndex()
	}
	first = uint64(ledgers.MessagesUpTo(p.Before()))
	return first, max(first+1, uint64(ledgers.MessagesUpTo(p))) - 1
}

// addLocked notes a gap, without what its consumer has brought already.
func (gt *gapTracker) addLocked(g edge.Gap) {
	s := gt.sub
	if d, ok := s.dispatcher.(*dispatch.SingleActive); ok && d.Active() != nil {
		s.cursor.Gaps.AddInFlight(g, d.DeliveredEnd(), gt.forwarded)
		return
	}
	s.cursor.Gaps.Add(g)
}

// HasGaps reports whether there are any gaps.
func (c *Consumer) HasGaps() bool {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()
	return len(c.sub.cursor.Gaps) > 0
}

// Gaps are the ranges of messages that the subscription will not bring, as far as that is
// certain by now. They stay until AckGap, over a restart too.
func (c *Consumer) Gaps() []edge.Gap {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()
	return c.sub.cursor.Gaps.Report()
}

// AckGap drops a gap that Gaps has returned. done runs behind the commit.
func (c *Consumer) AckGap(g edge.Gap, done func(error)) {
	s := c.sub
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cursor.Gaps.Remove(g)
	s.gaps.reported[g.Why] += g.Messages()
	s.cursorChangedLocked(done)
}
