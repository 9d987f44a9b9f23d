package topic

import (
	"context"
	"fmt"
	"maps"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/internal/dispatch"
)

// maxAnalyzed bounds the entries that one look at a backlog reads, as on 4.0.7.
const maxAnalyzed = 10_000

// Backlog is what a subscription has not acknowledged, by reading it.
type Backlog struct {
	Entries, Messages int64
	First, Last       edge.Position // of the entries
	Cut               bool          // there are more than may be read in one go
}

// Analyze counts the unacknowledged messages of a subscription. It reads.
func (ss *SubscriptionSet) Analyze(ctx context.Context, name string) (b Backlog, err error) {
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return b, err
	}
	for from := (edge.Position{}); ; from = b.Last.Next() {
		s.mu.Lock()
		ranges := s.cursor.Unacked(ss.topic.ledger.Ledgers(), from, dispatch.MaxReadRanges)
		s.mu.Unlock()
		if len(ranges) == 0 {
			return b, ctx.Err()
		}
		for _, r := range ranges {
			err := ss.topic.ledger.Scan(r, func(p edge.Position, f edge.EntryMetadata) bool {
				if b.Cut = b.Entries == maxAnalyzed || ctx.Err() != nil; b.Cut {
					return false
				}
				if b.Entries == 0 {
					b.First = p
				}
				b.Last = p
				b.Entries++
				b.Messages += int64(f.Messages)
				return true
			})
			if err != nil {
				return b, fmt.Errorf("%w: read the backlog of %s on %s: %w", edge.ErrStorage, name, ss.topic.name, err)
			}
			if b.Cut {
				return b, ctx.Err()
			}
			b.Last = r.Last
		}
	}
}

// Since is the first entry that was published at a time or later, in ms since 1970, and
// the place behind the last one if there is none. It reads.
func (t *Topic) Since(ms int64) (edge.Position, error) {
	spans := t.ledger.Ledgers()
	p, ok, err := t.ledger.Find(spans.Start(), ms)
	if err != nil {
		return p, fmt.Errorf("%w: find a time on %s: %w", edge.ErrStorage, t.name, err)
	}
	if !ok {
		return spans.End().Next(), nil
	}
	return p, nil
}

// SubscriptionProperties are those that a subscription was made with, or was given since.
// They are shared, do not write.
func (ss *SubscriptionSet) SubscriptionProperties(ctx context.Context, name string) (map[string]string, error) {
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cursor.Properties(), nil
}

// SetSubscriptionProperties replaces them. It may wait.
func (ss *SubscriptionSet) SetSubscriptionProperties(ctx context.Context, name string, properties map[string]string) error {
	if err := checkPropertyKeys(properties); err != nil {
		return err
	}
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return err
	}
	properties = maps.Clone(properties)
	return async.Wait(ctx, func(done func(error)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		size := subscriptionMemory(s.name, properties)
		if growth := size - s.fixedMemory; growth > 0 {
			if err := ss.topic.env.Pressure.Refuse(ss.topic.account.Exceeded(growth), "subscription properties"); err != nil {
				done(err)
				return
			}
		}
		s.fixedMemory = size
		s.cursor.SetProperties(properties)
		s.cursorChangedLocked(done)
	})
}
