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
	spans := s.topic.ledger.Ledgers()
	upTo = edge.Min(upTo, spans.End())
	gap, tells := s.missing(spans, upTo)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed != nil {
		if done != nil {
			done(s.closed)
		}
		return 0
	}
	before, mark := s.cursor.Backlog(spans), s.cursor.MarkDelete()
	if s.cursor.AckCumulative(spans, upTo, nil) {
		dropped = before - s.cursor.Backlog(spans)
		s.dispatcher.Drop(edge.Range{Last: upTo})
		if tells {
			gap.Bytes, gap.Why = spans.BytesBetween(mark, upTo), why
			s.gapLocked(gap)
		}
	} else if done == nil {
		return 0
	}
	s.changedLocked(done)
	return dropped
}

// missing says which messages a reserved subscription would not bring if all up to a position
// were dropped. The first of them may be brought before that happens: then the gap begins behind.
func (s *Subscription) missing(spans edge.LedgerList, upTo edge.Position) (g edge.Gap, some bool) {
	if !s.topic.reservation(s.name).TrackGaps {
		return g, false
	}
	s.mu.Lock()
	first, ok := s.cursor.FirstUnacked(spans)
	s.mu.Unlock()
	last, _ := spans.AtOrBefore(upTo)
	if !ok || last.Less(first) {
		return g, false
	}
	g.First, _ = s.topic.indexes(spans, first)
	_, g.Last = s.topic.indexes(spans, last)
	return g, true
}

// turn says what a seek does to the gaps of a reserved subscription: forward it makes one,
// and behind its place back there are none. Nobody reads meanwhile.
func (s *Subscription) turn(spans edge.LedgerList, next edge.Position) func(*cursor.Cursor) {
	if !s.topic.reservation(s.name).TrackGaps {
		return func(*cursor.Cursor) {}
	}
	end := uint64(spans.MessagesUpTo(spans.End()))
	index := func(p edge.Position, ok bool) uint64 {
		if !ok {
			return end
		}
		first, _ := s.topic.indexes(spans, p)
		return first
	}
	s.mu.Lock()
	mark := s.cursor.MarkDelete()
	was, some := s.cursor.FirstUnacked(spans)
	s.mu.Unlock()
	from, to := index(was, some), index(spans.AtOrAfter(next))
	return func(c *cursor.Cursor) {
		if to <= from {
			c.Gaps.Rewind(to)
			return
		}
		c.Gaps.Add(edge.Gap{First: from, Last: to - 1, Bytes: spans.BytesBetween(mark, next.Before()), Why: edge.DropSeek})
	}
}

// damagedLocked notes what a reserved subscription cannot read: what lies between the messages
// that were read before and behind.
func (s *Subscription) damagedLocked(v *dispatch.Bounds, b *edge.ReadResult) {
	if !s.topic.reservation(s.name).TrackGaps {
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

// lookTime bounds how long it is waited for an entry that is only to tell its index.
const lookTime = 5 * time.Second

// indexes are those of an entry's first and last message; an estimate if it cannot be read.
func (t *Topic) indexes(spans edge.LedgerList, p edge.Position) (first, last uint64) {
	ctx, cancel := context.WithTimeout(t.env.ctx, lookTime)
	defer cancel()
	if e, err := t.Entry(ctx, p); err == nil {
		return e.Index, e.LastIndex()
	}
	first = uint64(spans.MessagesUpTo(p.Before()))
	return first, max(first+1, uint64(spans.MessagesUpTo(p))) - 1
}

// gapLocked notes a gap, without what its consumer has brought already.
func (s *Subscription) gapLocked(g edge.Gap) {
	if d, ok := s.dispatcher.(*dispatch.SingleActive); ok && d.Active() != nil {
		s.cursor.Gaps.AddInFlight(g, d.DeliveredEnd(), s.brought)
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
	s.told[g.Why] += g.Messages()
	s.changedLocked(done)
}
