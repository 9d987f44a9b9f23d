package topic

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"wayside/edge"
	"wayside/edge/internal/async"
)

// spareLedger is one whose entries are all acknowledged.
type spareLedger struct {
	topic *Topic
	end   edge.Position
	bytes int64
	open  bool
	last  int64 // publish time of its last entry or of one before, ms since 1970
}

// TrimOldest lets ledgers go that nobody needs, the oldest of all topics first, up to so
// many bytes. One that is still written is closed, and goes with the
// next round.
func TrimOldest(topics []*Topic, excess int64) {
	if excess <= 0 {
		return
	}
	var spare []spareLedger
	for _, t := range topics {
		spare = t.retention.appendSpare(spare)
	}
	slices.SortStableFunc(spare, func(a, b spareLedger) int { return cmp.Compare(a.last, b.last) })
	upTo := map[*Topic]edge.Position{}
	for i := range spare {
		l := &spare[i]
		if l.bytes > excess {
			break // without it less would be kept than should be
		}
		excess -= l.bytes
		if l.open {
			l.topic.ledger.Roll(func(error) {})
		} else {
			upTo[l.topic] = l.end
		}
	}
	for t, end := range upTo {
		t.ledger.Trim(end.Next(), t.retention.trimmed)
	}
}

// appendSpare adds the topic's ledgers that nobody needs, in order.
func (re *Retention) appendSpare(list []spareLedger) []spareLedger {
	if re.topic.policies.Load().Retention.Enabled() {
		return list
	}
	spans := re.topic.ledger.Ledgers()
	floor := re.floor(spans)
	last := int64(0) // a producer's clock may go back, the order of a topic's ledgers may not
	for i := range spans.Len() {
		s := spans.At(i)
		if open := i == len(spans.Closed); open && s.Entries() <= 0 || floor.Less(s.End()) {
			break
		}
		last = max(last, s.LastTime)
		list = append(list, spareLedger{re.topic, s.End(), s.Bytes, i == len(spans.Closed), last})
	}
	return list
}

// trimRetained lets ledgers go that retention keeps no longer.
func (re *Retention) trimRetained(full bool) {
	if !re.topic.policies.Load().Retention.Enabled() {
		return
	}
	if spans := re.topic.ledger.Ledgers(); len(spans.Closed) > 0 {
		re.topic.ledger.Trim(re.spare(spans, full).Next(), re.trimmed)
	}
}

// TrimNow lets go at once what nobody needs and retention does not keep, with all also what
// it keeps, of the ledger that is still written too, without waiting until space is needed.
func (re *Retention) TrimNow(ctx context.Context, all bool) error {
	if err := async.Wait(ctx, re.topic.ledger.Roll); err != nil {
		return fmt.Errorf("close the ledger of %s: %w", re.topic.name, err)
	}
	upTo := re.spare(re.topic.ledger.Ledgers(), all)
	err := async.Wait(ctx, func(done func(error)) {
		re.topic.ledger.Trim(upTo.Next(), func(err error) {
			re.trimmed(err)
			done(err)
		})
	})
	if err != nil {
		return fmt.Errorf("trim %s: %w", re.topic.name, err)
	}
	return nil
}

// floor is the position up to which nobody needs an entry: neither a durable cursor
// nor a reader that is connected or expected back.
func (re *Retention) floor(spans edge.LedgerList) edge.Position {
	return slowestOf(*re.topic.subs.wakes.Load(), spans)
}

// slowestOf is the least mark-delete, the end without subscriptions.
func slowestOf(subs []*Subscription, spans edge.LedgerList) edge.Position {
	floor := spans.End()
	for _, s := range subs {
		floor = edge.Min(floor, *s.markDelete.Load())
	}
	return floor
}

// trimmed runs on the store's goroutine: what is gone counts as acknowledged.
func (re *Retention) trimmed(err error) {
	if err != nil {
		return // the next round tries again
	}
	spans := re.topic.ledger.Ledgers()
	for _, s := range *re.topic.subs.wakes.Load() {
		s.mu.Lock()
		s.cursor.AdvanceToTrimmed(spans)
		s.publishMarkDeleteLocked()
		s.mu.Unlock()
	}
}
