package topic

import (
	"context"
	"fmt"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// Entry reads one stored entry for a person who looks; nothing is acknowledged or
// counted by that. It may wait. ErrMessageNotFound if nothing is stored there.
func (t *Topic) Entry(ctx context.Context, p edge.Position) (edge.Entry, error) {
	if !t.ledger.Ledgers().Contains(p) {
		return edge.Entry{}, fmt.Errorf("%w: %v of topic %s", edge.ErrMessageNotFound, p, t.name)
	}
	grant, err := t.env.limiter.Acquire(ctx, memory.PoolRead, dispatch.MaxReadBytes)
	if err != nil {
		return edge.Entry{}, err
	}
	defer grant.Release()
	batch, err := t.ledger.Read([]edge.Range{{p, p}}, 1, dispatch.MaxReadBytes)
	if err != nil {
		return edge.Entry{}, fmt.Errorf("%w: read %v of topic %s: %w", edge.ErrStorage, p, t.name, err)
	}
	if len(batch.Entries) == 0 {
		return edge.Entry{}, fmt.Errorf("%w: %v of topic %s is damaged", edge.ErrMessageNotFound, p, t.name)
	}
	return batch.Entries[0], nil
}

// Peek reads the n-th unacknowledged entry of a subscription, counted from 1, as
// Entry does.
func (ss *SubscriptionSet) Peek(ctx context.Context, name string, n int) (edge.Entry, error) {
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return edge.Entry{}, err
	}
	p, ok := s.unackedAt(n)
	if !ok {
		return edge.Entry{}, fmt.Errorf("%w: subscription %s has fewer than %d", edge.ErrMessageNotFound, name, n)
	}
	return ss.topic.Entry(ctx, p)
}

// unackedAt is the place of the n-th unacknowledged entry, counted from 1.
func (s *Subscription) unackedAt(n int) (edge.Position, bool) {
	if n < 1 {
		return edge.Position{}, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	spans := s.topic.ledger.Ledgers()
	from, left := s.cursor.MarkDelete(), int64(n)
	for {
		ranges := s.cursor.Unacked(spans, from, dispatch.MaxReadRanges)
		if len(ranges) == 0 {
			return edge.Position{}, false
		}
		for _, r := range ranges {
			count := spans.EntriesBetween(edge.Position{r.First.Ledger, r.First.Entry - 1}, r.Last)
			if left <= count {
				return spans.Nth(r.First, left)
			}
			left -= count
		}
		from = ranges[len(ranges)-1].Last.Next()
	}
}

// Unacked lists up to most entries that a subscription has not acknowledged, from a
// position on, that included, in order.
func (ss *SubscriptionSet) Unacked(ctx context.Context, name string, from edge.Position, most int) ([]edge.Position, error) {
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []edge.Position
	spans := ss.topic.ledger.Ledgers()
	for len(all) < most {
		ranges := s.cursor.Unacked(spans, from, dispatch.MaxReadRanges)
		if len(ranges) == 0 {
			break
		}
		for _, r := range ranges {
			for p, ok := r.First, true; ok && !r.Last.Less(p) && len(all) < most; p, ok = spans.After(p) {
				all = append(all, p)
			}
		}
		from = ranges[len(ranges)-1].Last.Next()
	}
	return all, nil
}
