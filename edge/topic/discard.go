package topic

import (
	"cmp"
	"context"

	"wayside/edge"
	"wayside/edge/async"
)

// Discard durably acknowledges the entries in the backlog of a subscription for which match returns true, and returns
// the number of their messages. A client with a Bookmark reads every entry after it, so for its subscription, Discard
// stops at the first other entry. It reads the backlog from the store. match must neither block nor keep the entry.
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
	all := edge.Range{First: edge.Earliest, Last: ss.topic.Ledgers().End()}
	err = s.eachUnacked(ctx, all, func(e *edge.Entry) bool {
		if !match(e) {
			return !hasBookmark
		}

		if refusal = s.discard(e.Position); refusal == nil {
			messages += int64(e.Meta.Messages)
		}

		return refusal == nil
	})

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
