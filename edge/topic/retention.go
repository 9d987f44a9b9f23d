package topic

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/internal/async"
)

// Retention decides how long a topic keeps its entries. The TTL and the backlog quotas bound what is
// unacknowledged; the retention policy and trimming bound what is acknowledged.
type Retention struct {
	topic *Topic
	// quotaBlocked reports whether a backlog quota rejected producers at the last maintenance.
	quotaBlocked atomic.Bool
}

// trimPosition is the position up to which entries of the topic may go: those that nobody needs
// and that retention does not keep. As in the reference whole closed ledgers are kept
// or not, the oldest go first, and a ledger's age is that of its last entry.
// When the store is full a topic keeps half of what it has.
func (re *Retention) trimPosition(ledgers edge.LedgerList, full bool) edge.Position {
	floor := re.slowestPosition(ledgers)
	r := re.topic.policies.Load().Retention
	if !r.Enabled() {
		return floor
	}
	_, _, left := ledgers.Totals()
	limit := int64(math.MaxInt64)
	if r.MiB >= 0 {
		limit = r.MiB << 20
	}
	if full {
		limit = min(limit, left/2)
	}
	kept, now := ledgers.Start(), re.topic.env.Clock.Snapshot()
	for i := range ledgers.Closed {
		span := &ledgers.Closed[i]
		old := r.Minutes >= 0 && re.ledgerOlderThan(span, &now, r.Minutes*60_000)
		if !old && left-span.Bytes < limit {
			break
		}
		left -= span.Bytes
		kept = span.End()
	}
	return edge.Min(floor, kept)
}

// ledgerOlderThan reports whether the last entry of a ledger is older than so many ms. It reads,
// unless the clock says plainly that it is not.
func (re *Retention) ledgerOlderThan(s *edge.LedgerInfo, now *clock.Snapshot, ms int64) (old bool) {
	if passed := now.Wall - s.LastTime; passed >= 0 && passed <= ms {
		return false
	}
	end := s.End()
	err := re.topic.log.Scan(edge.Range{First: end, Last: end}, func(_ edge.Position, f edge.EntryMetadata) bool {
		old = now.Age(&f) > ms
		return false
	})
	return old && err == nil
}

// trimmableLedger is one whose entries are all acknowledged.
type trimmableLedger struct {
	topic           *Topic
	end             edge.Position
	bytes           int64
	open            bool
	lastPublishTime int64 // publish time of its last entry or of one before, ms since 1970
}

// TrimOldest lets ledgers go that nobody needs, the oldest of all topics first, up to so
// many bytes. One that is still written is closed, and goes with the
// next round.
func TrimOldest(topics []*Topic, excess int64) {
	if excess <= 0 {
		return
	}
	var spare []trimmableLedger
	for _, t := range topics {
		spare = t.retention.appendTrimmable(spare)
	}
	slices.SortStableFunc(spare, func(a, b trimmableLedger) int { return cmp.Compare(a.lastPublishTime, b.lastPublishTime) })
	upTo := map[*Topic]edge.Position{}
	for i := range spare {
		l := &spare[i]
		if l.bytes > excess {
			break // without it less would be kept than should be
		}
		excess -= l.bytes
		if l.open {
			l.topic.log.Roll(func(error) {})
		} else {
			upTo[l.topic] = l.end
		}
	}
	for t, end := range upTo {
		t.log.Trim(end.Next(), t.retention.onTrimmed)
	}
}

// appendTrimmable adds the topic's ledgers that nobody needs, in order.
func (re *Retention) appendTrimmable(list []trimmableLedger) []trimmableLedger {
	if re.topic.policies.Load().Retention.Enabled() {
		return list
	}
	ledgers := re.topic.log.Ledgers()
	floor := re.slowestPosition(ledgers)
	last := int64(0) // a producer's clock may go back, the order of a topic's ledgers may not
	for i := range ledgers.Len() {
		s := ledgers.At(i)
		if open := i == len(ledgers.Closed); open && s.Entries() <= 0 || floor.Less(s.End()) {
			break
		}
		last = max(last, s.LastTime)
		list = append(list, trimmableLedger{re.topic, s.End(), s.Bytes, i == len(ledgers.Closed), last})
	}
	return list
}

// trimRetained lets ledgers go that retention keeps no longer.
func (re *Retention) trimRetained(full bool) {
	if !re.topic.policies.Load().Retention.Enabled() {
		return
	}
	if ledgers := re.topic.log.Ledgers(); len(ledgers.Closed) > 0 {
		re.topic.log.Trim(re.trimPosition(ledgers, full).Next(), re.onTrimmed)
	}
}

// TrimNow lets go at once what nobody needs and retention does not keep, with all also what
// it keeps, of the ledger that is still written too, without waiting until space is needed.
func (re *Retention) TrimNow(ctx context.Context, all bool) error {
	if err := async.Wait(ctx, re.topic.log.Roll); err != nil {
		return fmt.Errorf("close the ledger of %s: %w", re.topic.name, err)
	}
	upTo := re.trimPosition(re.topic.log.Ledgers(), all)
	err := async.Wait(ctx, func(done func(error)) {
		re.topic.log.Trim(upTo.Next(), func(err error) {
			re.onTrimmed(err)
			done(err)
		})
	})
	if err != nil {
		return fmt.Errorf("trim %s: %w", re.topic.name, err)
	}
	return nil
}

// slowestPosition is the position up to which nobody needs an entry: neither a durable cursor
// nor a reader that is connected or expected back.
func (re *Retention) slowestPosition(ledgers edge.LedgerList) edge.Position {
	return minMarkDelete(*re.topic.subs.snapshot.Load(), ledgers)
}

// minMarkDelete is the least mark-delete, the end without subscriptions.
func minMarkDelete(subs []*Subscription, ledgers edge.LedgerList) edge.Position {
	floor := ledgers.End()
	for _, s := range subs {
		floor = edge.Min(floor, *s.markDelete.Load())
	}
	return floor
}

// onTrimmed runs on the store's goroutine: what is gone counts as acknowledged.
func (re *Retention) onTrimmed(err error) {
	if err != nil {
		return // the next round tries again
	}
	ledgers := re.topic.log.Ledgers()
	for _, s := range *re.topic.subs.snapshot.Load() {
		s.mu.Lock()
		s.cursor.AdvanceToTrimmed(ledgers)
		s.publishMarkDeleteLocked()
		s.mu.Unlock()
	}
}
