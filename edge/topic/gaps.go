package topic

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
)

// drop acknowledges all entries up to upTo, or to the current end, without delivering them, and
// returns their number. If the subscription tracks gaps, they become a gap. If done is not nil,
// drop requests a commit and done runs after it. It may read from the store.
func (s *Subscription) drop(upTo edge.Position, reason edge.DropReason, done func(error)) (dropped int64) {
	defer s.wake() // the dropped entries may have blocked dispatch

	ledgers := s.topic.log.Ledgers()
	upTo = edge.Min(upTo, ledgers.End())
	if end := s.end.Load(); end != nil {
		upTo = edge.Min(upTo, *end)
	}

	s.gaps.letters.Store(s.recordLetterGaps(reason, edge.Range{First: edge.Earliest, Last: upTo}))
	gap, hasGap := s.gaps.gapUpTo(ledgers, upTo)
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed != nil {
		if done != nil {
			done(s.closed)
		}

		return 0
	}

	before := s.cursor.Backlog(ledgers)
	mark := s.cursor.MarkDelete()
	if s.cursor.AckCumulative(ledgers, upTo, nil) {
		dropped = before - s.cursor.Backlog(ledgers)
		s.dispatcher.Drop(edge.Range{Last: upTo})
		if hasGap {
			gap.Bytes = ledgers.BytesBetween(mark, upTo)
			gap.Reason = reason
			s.gaps.addLocked(gap)
		}
	} else if done == nil {
		return 0
	}

	s.cursorChangedLocked(done)

	return dropped
}

// dropMessages is like drop, but returns a number of messages. A batch that a client has partly acknowledged counts
// in full, and batches that were acknowledged out of order are subtracted with the average size.
func (s *Subscription) dropMessages(upTo edge.Position, reason edge.DropReason, done func(error)) (messages int64) {
	ledgers := s.topic.log.Ledgers()
	mark := *s.markDelete.Load()
	if end := s.end.Load(); end != nil {
		upTo = edge.Min(upTo, *end)
	}

	// The entries can be trimmed as soon as they are dropped, so they are measured first.
	perEntry := 1.0
	if entries := ledgers.EntriesBetween(mark, upTo); entries > 0 {
		inRange := s.topic.messagesAfter(ledgers, mark) - s.topic.messagesAfter(ledgers, upTo)
		inRange -= s.forwardedOfFirst(s.topic.env.ctx, ledgers)
		perEntry = max(float64(inRange)/float64(entries), 1)
	}

	return int64(math.Round(perEntry * float64(s.drop(upTo, reason, done))))
}

// forwardedOfFirst returns how many messages of the first unacknowledged entry the uplink has forwarded. It reads
// that entry if its ledger has batches.
func (s *Subscription) forwardedOfFirst(ctx context.Context, ledgers edge.LedgerList) int64 {
	s.mu.Lock()
	first, ok := s.cursor.FirstUnacked(ledgers)
	forwarded := s.gaps.forwarded
	s.mu.Unlock()
	if !ok || forwarded == 0 {
		return 0
	}

	if ledger := ledgers.At(ledgers.Search(first.Ledger)); ledger.Messages == ledger.Entries() {
		return 0
	}

	ctx, cancel := context.WithTimeout(ctx, indexReadTimeout)
	defer cancel()

	e := s.sampleFirst(ctx, first)
	if e == nil || forwarded < e.index || forwarded >= e.index+uint64(e.messages) {
		return 0
	}

	return int64(forwarded - e.index)
}

// messagesAfter counts the stored messages after p. It reads the next entry if its ledger has batches.
func (t *Topic) messagesAfter(ledgers edge.LedgerList, p edge.Position) int64 {
	next, ok := ledgers.After(p)
	if !ok {
		return 0
	}

	index := ledgers.MessagesUpTo(next.Before())
	if ledger := ledgers.At(ledgers.Search(next.Ledger)); ledger.Messages > ledger.Entries() {
		index = int64(t.gapOfEntry(ledgers, next).First)
	}

	return ledgers.MessagesAfter(p, index)
}

// RecordDrop counts and logs that a queue has no room for its copy of an entry, and adds the entry to the gaps of the
// copier's subscription. It does not move the cursor, and does not wait for the commit.
func (ss *SubscriptionSet) RecordDrop(ctx context.Context, name string, e *edge.Entry, queue edge.TopicName) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	env := ss.topic.env
	env.counts.dropped.Add(int64(e.Meta.Messages))
	env.logLimiter.Warn(queue.String(),
		"the quota has no room for stored messages that an edit has selected; dropped them",
		"topic", queue.String())

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed == nil {
		s.cursor.Gaps.Add(edge.Gap{
			First:    e.Index,
			Last:     e.LastIndex(),
			Bytes:    int64(len(e.Data)),
			Reason:   edge.DropFull,
			Received: e.Meta.Received(),
		})
		s.cursorChangedLocked(nil)
	}

	return s.closed
}

// gapTracker records the messages that a system subscription drops, as gaps in its cursor, so that
// the uplink can report them. It does nothing unless edge.SystemSubscription.TrackGaps is set.
type gapTracker struct {
	sub     *Subscription
	letters atomic.Int64 // the dead letters of the last drop that became gaps of their origin

	// Guarded by sub.mu.
	forwarded uint64                     // the consumer is done with every message below this index
	doubtEnd  uint64                     // see PullConsumer.SetDoubt
	reported  [edge.NumDropReasons]int64 // messages in the gaps that the consumer has reported
}

// gapUpTo returns the gap that dropping all entries up to upTo would create. If its first messages
// are forwarded before the drop, the recorded gap starts after them.
func (gt *gapTracker) gapUpTo(ledgers edge.LedgerList, upTo edge.Position) (gap edge.Gap, found bool) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		return gap, false
	}

	s.mu.Lock()
	first, ok := s.cursor.FirstUnacked(ledgers)
	s.mu.Unlock()
	last, _ := ledgers.AtOrBefore(upTo)
	if !ok || last.Less(first) {
		return gap, false
	}

	gap = s.topic.gapOfEntry(ledgers, last)
	gap.First = s.topic.gapOfEntry(ledgers, first).First

	return gap, true
}

// prepareSeek returns a function that applies a seek to the cursor's gaps. A forward seek adds a
// gap, and a backward seek removes the gaps after its target. The subscription must be fenced.
func (gt *gapTracker) prepareSeek(ledgers edge.LedgerList, next edge.Position) func(*cursor.Cursor) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		s.recordLetterGaps(edge.DropSeek, edge.Range{First: edge.Earliest, Last: next.Before()})
		return func(*cursor.Cursor) {}
	}

	end := uint64(ledgers.MessagesUpTo(ledgers.End()))
	index := func(p edge.Position, ok bool) uint64 {
		if !ok {
			return end
		}

		return s.topic.gapOfEntry(ledgers, p).First
	}
	s.mu.Lock()
	mark := s.cursor.MarkDelete()
	was, found := s.cursor.FirstUnacked(ledgers)
	s.mu.Unlock()
	from := index(was, found)
	to := index(ledgers.AtOrAfter(next))
	if to <= from {
		return func(c *cursor.Cursor) { c.Gaps.Rewind(to) }
	}

	last, _ := ledgers.AtOrBefore(next.Before())
	gap := edge.Gap{
		First:    from,
		Last:     to - 1,
		Bytes:    ledgers.BytesBetween(mark, next.Before()),
		Reason:   edge.DropSeek,
		Received: s.topic.gapOfEntry(ledgers, last).Received,
	}

	return func(c *cursor.Cursor) { c.Gaps.Add(gap) }
}

// addUnreadableLocked records a gap for each damaged range of result, bounded by the messages read
// before and after it.
func (gt *gapTracker) addUnreadableLocked(bounds *dispatch.Bounds, result *edge.ReadResult) {
	s := gt.sub
	if !s.topic.systemSubscription(s.name).TrackGaps {
		return
	}

	for _, r := range result.Damaged {
		before := r.First.Before()
		from := uint64(bounds.Ledgers.MessagesUpTo(before))
		to := uint64(bounds.Ledgers.MessagesUpTo(r.Last))
		if d, ok := s.dispatcher.(*dispatch.SingleActive); ok && d.DeliveredEnd() > 0 {
			from = d.DeliveredEnd()
		}

		for i := range result.Entries {
			e := &result.Entries[i]
			if r.Last.Less(e.Position) {
				to = e.Index
				break
			}

			from = e.LastIndex() + 1
		}

		if from < to {
			s.cursor.Gaps.Add(edge.Gap{
				First:    from,
				Last:     to - 1,
				Bytes:    bounds.Ledgers.BytesBetween(before, r.Last),
				Reason:   edge.DropDamage,
				Received: s.topic.env.Clock.Now(),
			})
		}
	}
}

// indexReadTimeout limits the read in gapOfEntry.
const indexReadTimeout = 5 * time.Second

// gapOfEntry returns the indexes and the time of a gap that consists of one entry. It estimates them if the entry is
// unreadable.
func (t *Topic) gapOfEntry(ledgers edge.LedgerList, p edge.Position) edge.Gap {
	ctx, cancel := context.WithTimeout(t.env.ctx, indexReadTimeout)
	defer cancel()

	if e, err := t.Entry(ctx, p); err == nil {
		return edge.Gap{First: e.Index, Last: e.LastIndex(), Received: e.Meta.Received()}
	}

	first := uint64(ledgers.MessagesUpTo(p.Before()))
	last := max(first+1, uint64(ledgers.MessagesUpTo(p))) - 1

	return edge.Gap{First: first, Last: last, Received: t.env.Clock.Now()}
}

// addLocked records a gap, excluding the messages that the consumer has already forwarded.
func (gt *gapTracker) addLocked(gap edge.Gap) {
	s := gt.sub
	gap.UnsureEnd = min(gt.doubtEnd, gap.Last+1)

	if d, ok := s.dispatcher.(*dispatch.SingleActive); ok && d.Active() != nil {
		s.cursor.Gaps.AddInFlight(gap, d.DeliveredEnd(), gt.forwarded)
		return
	}

	s.cursor.Gaps.Add(gap)
}

// SavedLosses returns SubscriptionTotals.Lost and SubscriptionTotals.Gaps for a saved cursor.
func SavedLosses(state *edge.CursorState) (lost int64, gaps int) { return cursor.SavedLosses(state) }

// HasGaps reports whether the subscription has any gaps.
func (c *Consumer) HasGaps() bool {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()

	return len(c.sub.cursor.Gaps) > 0
}

// Gaps returns the ranges of messages that the subscription is now certain never to deliver. They
// persist, also across restarts, until AckGap removes them.
func (c *Consumer) Gaps() []edge.Gap {
	c.sub.mu.Lock()
	defer c.sub.mu.Unlock()

	return c.sub.cursor.Gaps.Report()
}

// PassedGaps is like Gaps, but omits those after an unacknowledged message. A later drop can include such a gap, which
// counts only once if it has not been removed. It may read from the store.
func (c *Consumer) PassedGaps() []edge.Gap {
	s := c.sub
	ledgers := s.topic.log.Ledgers()

	s.mu.Lock()
	gaps := s.cursor.Gaps.Report()
	first, hasBacklog := s.cursor.FirstUnacked(ledgers)
	s.mu.Unlock()

	if !hasBacklog || len(gaps) == 0 {
		return gaps
	}

	next := s.topic.gapOfEntry(ledgers, first).First

	return slices.DeleteFunc(gaps, func(g edge.Gap) bool { return g.Last >= next })
}

// AckGap removes a gap that Gaps has returned. done runs after the commit.
func (c *Consumer) AckGap(gap edge.Gap, done func(error)) { c.sub.ackGap(gap, done) }

func (s *Subscription) ackGap(gap edge.Gap, done func(error)) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.cursor.Gaps.Remove(gap)
	s.cursor.Reported += gap.Messages()
	s.gaps.reported[gap.Reason] += gap.Messages()
	s.cursorChangedLocked(done)
}
