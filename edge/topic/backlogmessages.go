package topic

import (
	"context"
	"math/bits"

	"wayside/edge"
)

// BacklogMessages returns a subscription's backlog in messages, where SubscriptionStats.Backlog
// counts entries. It returns 0 if the subscription does not exist.
//
// If the ledger has batches it reads the first unacknowledged entry, and falls back to the average
// batch size if ctx ends first. Entries acknowledged out of order count with that average too.
func (ss *SubscriptionSet) BacklogMessages(ctx context.Context, subscription string) int64 {
	ss.topic.mu.Lock()
	s := ss.subs[subscription]
	ss.topic.mu.Unlock()
	if s == nil {
		return 0
	}
	s.mu.Lock()
	spans := ss.topic.ledger.Ledgers()
	entries := s.cursor.Backlog(spans)
	first, ok := s.cursor.FirstUnacked(spans)
	var rest int64 // unacknowledged messages of a partly acknowledged first entry
	for _, word := range s.cursor.AckSet(first) {
		rest += int64(bits.OnesCount64(word))
	}
	s.mu.Unlock()
	if !ok || entries == 0 {
		return entries
	}
	index, acked := int64(-1), int64(0) // unknown
	if span := spans.At(spans.Search(first.Ledger)); span.Messages > span.Entries() && (first.Entry > span.First || rest > 0) {
		if e, ok := ss.topic.sampleEntry(ctx, first); ok {
			index = int64(e.Index)
			if size := int64(e.Meta.Messages); 0 < rest && rest < size {
				acked = size - rest
			}
		}
	}
	messages := spans.MessagesBehind(first.Before(), index) - acked
	if all := spans.EntriesBetween(first.Before(), spans.End()); entries < all {
		messages = int64(float64(messages) * float64(entries) / float64(all))
	}
	return max(messages, entries)
}

// sampleEntry reads an entry for statistics. It returns when ctx ends, even if the disk hangs,
// and only one such read runs at a time.
func (t *Topic) sampleEntry(ctx context.Context, p edge.Position) (edge.Entry, bool) {
	env := t.env
	select {
	case env.sampling <- struct{}{}:
	case <-ctx.Done():
		return edge.Entry{}, false
	}
	var e edge.Entry
	err := env.Tasks.RunDetached(ctx, func(context.Context) (err error) {
		defer func() { <-env.sampling }()
		e, err = t.Entry(ctx, p)
		return err
	})
	if err != nil {
		return edge.Entry{}, false
	}
	return e, true
}
