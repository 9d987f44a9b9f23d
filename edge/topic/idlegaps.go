package topic

import (
	"context"

	"wayside/edge"
	"wayside/edge/async"
)

// Gaps is like Consumer.Gaps for a subscription that may have no consumer.
func (ss *SubscriptionSet) Gaps(ctx context.Context, name string) ([]edge.Gap, error) {
	s, err := ss.get(ctx, name)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	return s.cursor.Gaps.Report(), nil
}

// SaveGaps blocks until the present gaps of a subscription are durable, and with them their drops.
func (ss *SubscriptionSet) SaveGaps(ctx context.Context, name string) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	return async.Wait(ctx, func(done func(error)) {
		s.mu.Lock()
		defer s.mu.Unlock()

		s.cursorChangedLocked(done)
	})
}

// AckGap is like Consumer.AckGap for a result of Gaps. It does not wait for the commit.
func (ss *SubscriptionSet) AckGap(ctx context.Context, name string, gap edge.Gap) error {
	s, err := ss.get(ctx, name)
	if err == nil {
		s.ackGap(gap, nil)
	}

	return err
}

// pendingGaps returns the gaps that a subscription of the uplink has not reported.
func (s *Subscription) pendingGaps() []edge.Gap {
	if !s.isForUplink() {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	return s.cursor.Gaps.All()
}

// beforeDelete hands over what must outlive a subscription: its gaps, and those of the dead letters that it retains.
// It blocks on the store.
func (s *Subscription) beforeDelete(ctx context.Context) {
	s.recordLetterGaps(edge.DropDeleted, edge.Range{First: edge.Earliest, Last: edge.Latest})

	if gaps := s.pendingGaps(); len(gaps) > 0 {
		s.topic.env.Host.KeepGaps(ctx, s.topic, s.name, gaps)
	}
}
