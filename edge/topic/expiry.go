package topic

import (
	"context"
	"fmt"
	"math"
	"slices"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/internal/async"
)

// minExpiryBacklog is the backlog below which a wish to let messages expire is refused where
// consumers are connected and not even the oldest has expired (watched on 4.0.7).
const minExpiryBacklog = 1_000

// Expire lets what was received more than so many seconds ago count as acknowledged on a
// subscription; 0 lets nothing expire. It may wait. ErrNothingToExpire if there is no
// backlog, or next to none and nothing of it has expired.
func (ss *SubscriptionSet) Expire(ctx context.Context, name string, seconds int64) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}
	mark, backlog, connected := s.progress()
	ledgers := ss.topic.log.Ledgers()
	upTo, some := edge.Position{}, false
	if seconds != 0 {
		now := ss.topic.env.Clock.Snapshot()
		upTo, some = ss.topic.retention.lastOlderThan(ledgers, mark, &now, min(seconds, math.MaxInt64/1000)*1000)
	}
	return s.expireUpTo(ctx, upTo, some, backlog, connected)
}

// ExpireUpTo does so with all up to a position. ErrNothingToExpire also if that is beyond the
// end.
func (ss *SubscriptionSet) ExpireUpTo(ctx context.Context, name string, p edge.Position) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}
	mark, backlog, connected := s.progress()
	if ss.topic.log.Ledgers().End().Less(p) {
		backlog = 0
	}
	return s.expireUpTo(ctx, p, mark.Less(p), backlog, connected)
}

// progress is the mark-delete, the backlog in entries and whether somebody reads.
func (s *Subscription) progress() (mark edge.Position, backlog int64, connected bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cursor.MarkDelete(), s.cursor.Backlog(s.topic.log.Ledgers()), len(s.consumers) > 0
}

func (s *Subscription) expireUpTo(ctx context.Context, p edge.Position, some bool, backlog int64, connected bool) error {
	switch {
	case backlog == 0 || connected && backlog < minExpiryBacklog && !some:
		return fmt.Errorf("%w: subscription %s of topic %s", edge.ErrNothingToExpire, s.name, s.topic.name)
	case !some:
		return nil
	}
	n, err := s.skipUpTo(ctx, p)
	if n > 0 {
		s.expired.Add(n)
		s.lastExpired.Store(s.topic.env.cfg.Clock().UnixMilli())
	}
	return err
}

// Skip acknowledges the next n unacknowledged entries of a subscription, or all that
// there are. It may wait.
func (ss *SubscriptionSet) Skip(ctx context.Context, name string, n int) error {
	s, err := ss.get(ctx, name)
	if err != nil || n < 1 {
		return err
	}
	p, ok := s.unackedAt(n)
	if !ok {
		p = edge.Latest
	}
	_, err = s.skipUpTo(ctx, p)
	return err
}

// SkipAll acknowledges everything that a subscription has not. It may wait.
func (ss *SubscriptionSet) SkipAll(ctx context.Context, name string) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}
	_, err = s.skipUpTo(ctx, edge.Latest)
	return err
}

// skipUpTo does so with all up to a position, or the end, and returns how many entries
// that were. Consumers stay, and are not told.
func (s *Subscription) skipUpTo(ctx context.Context, p edge.Position) (skipped int64, err error) {
	err = async.Wait(ctx, func(done func(error)) { skipped = s.drop(p, edge.DropSkip, done) })
	s.logDiscarded(ctx, skipped)
	return skipped, err
}

// Time to live (protocol 3.11): what was received longer ago counts as acknowledged on
// every subscription, durable or not, and nobody is told; but not on one that is patient
// (reserved.go). Rounds of housekeeping see to it, so it lasts a few seconds longer.

// ApplyTTL does so on one topic.
func (re *Retention) ApplyTTL() {
	ttl := re.topic.policies.Load().TTL
	if ttl == nil || *ttl <= 0 || !re.topic.name.IsPersistent() {
		return
	}
	ledgers := re.topic.log.Ledgers()
	now := re.topic.env.Clock.Snapshot()
	subs := slices.DeleteFunc(re.expirable(), func(s *Subscription) bool {
		return s.name == edge.CompactionSubscription // what expires may still be a key's newest
	})
	upTo, ok := re.lastOlderThan(ledgers, minMarkDelete(subs, ledgers), &now, *ttl*1000)
	if !ok {
		return
	}
	for _, s := range subs {
		if n := s.drop(upTo, edge.DropAge, nil); n > 0 {
			s.expired.Add(n)
			s.lastExpired.Store(now.Wall)
		}
	}
}

// lastOlderThan is the last of the entries behind a position that are older than so many ms,
// up to the first that is not; false if there is none. It reads.
func (re *Retention) lastOlderThan(ledgers edge.LedgerList, after edge.Position, now *clock.Snapshot, ms int64) (last edge.Position, ok bool) {
	if after == ledgers.End() {
		return edge.Position{}, false
	}
	err := re.topic.log.Scan(edge.Range{First: after.Next(), Last: ledgers.End()}, func(p edge.Position, f edge.EntryMetadata) bool {
		if now.Age(&f) <= ms {
			return false
		}
		last, ok = p, true
		return true
	})
	if err != nil {
		re.topic.env.cfg.Logger.Warn("the age of a backlog cannot be read", "topic", re.topic.name.String(), "error", err)
		return edge.Position{}, false
	}
	return last, ok
}
