package topic

import (
	"cmp"
	"context"

	"wayside/edge"
	"wayside/edge/async"
)

// IndexRange is the message indexes from From up to but not including To.
type IndexRange struct {
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
}

// Contains reports whether an index is in the range.
func (r IndexRange) Contains(index uint64) bool { return r.From <= index && index < r.To }

// union returns the smallest range that covers r and other, which must not be empty.
func (r IndexRange) union(other IndexRange) IndexRange {
	if r.From >= r.To {
		return other
	}

	return IndexRange{min(r.From, other.From), max(r.To, other.To)}
}

// Discard durably acknowledges the entries in the backlog of a subscription for which match returns true, and returns
// the number of their messages. A client with a Bookmark reads every entry after it, so the matches that follow another
// entry are added to Index.Discarded instead. It reads the backlog from the store. match must neither block nor keep
// the entry.
func (ss *SubscriptionSet) Discard(
	ctx context.Context, name string, match func(*edge.Entry) bool,
) (messages int64, err error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return 0, err
	}

	s.mu.Lock()
	hasBookmark := bookmarkBytes(s.cursor) > 0
	s.mu.Unlock()

	var refusal error
	var unskippable IndexRange
	canAcknowledge := true
	all := edge.Range{First: edge.Earliest, Last: ss.topic.Ledgers().End()}
	err = s.eachUnacked(ctx, all, func(e *edge.Entry) bool {
		switch {
		case !match(e):
			canAcknowledge = !hasBookmark
			return true
		case canAcknowledge:
			refusal = s.discard(e.Position)
		default:
			unskippable = unskippable.union(IndexRange{e.Index, e.LastIndex() + 1})
		}

		if refusal == nil {
			messages += int64(e.Meta.Messages)
		}

		return refusal == nil
	})

	if unskippable != (IndexRange{}) {
		err = cmp.Or(err, ss.topic.addDiscarded(ctx, unskippable))
	}

	if messages > 0 {
		err = cmp.Or(err, async.Wait(ctx, func(done func(error)) {
			s.mu.Lock()
			defer s.mu.Unlock()

			s.cursorChangedLocked(done)
		}))
	}

	return messages, cmp.Or(err, refusal)
}

// discard acknowledges an entry in memory. It fails if that does not fit.
func (s *Subscription) discard(p edge.Position) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	bounds := s.boundsLocked()
	_, refusal := s.ackPartsLocked(&bounds, []edge.AckID{{Position: p}}, false)

	return refusal
}

// Discarded returns the range in which a reader must skip the entries that match the function of
// SubscriptionSet.Discard. It applies to all readers, because a read by index names no subscription.
func (x *Index) Discarded() IndexRange {
	x.topic.mu.Lock()
	defer x.topic.mu.Unlock()

	return x.topic.state.Discarded
}

// addDiscarded extends Index.Discarded, and blocks until that is durable.
func (t *Topic) addDiscarded(ctx context.Context, r IndexRange) error {
	t.mu.Lock()
	t.state.Discarded = t.state.Discarded.union(r)
	t.mu.Unlock()

	return t.saveState(ctx)
}

// limitDiscarded keeps new entries out of Index.Discarded if damage has shortened the log.
func (t *Topic) limitDiscarded() {
	if t.state.Discarded.To == 0 {
		return
	}

	if end := endIndex(t.log.Ledgers().Open); end < t.state.Discarded.To {
		t.state.Discarded.To = end
		t.log.SetProperties(t.state.encode(), func(error) {})
	}
}
