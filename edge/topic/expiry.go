package topic

import (
	"context"
	"fmt"
	"math"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/clock"
)

// minExpiryBacklog is the backlog below which Pulsar 4.0.7 rejects an expiry request if consumers
// are connected and no entry has expired.
const minExpiryBacklog = 1_000

// Expire acknowledges the entries of a subscription that were received more than seconds ago. With
// 0, nothing expires. It returns edge.ErrNothingToExpire if the backlog is empty, or if it is
// small, has consumers and contains no expired entry.
func (ss *SubscriptionSet) Expire(ctx context.Context, name string, seconds int64) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	mark, backlog, connected := s.progress()
	ledgers := ss.topic.log.Ledgers()
	upTo := edge.Position{}
	found := false
	if seconds != 0 {
		now := ss.topic.env.Clock.Snapshot()
		upTo, found = ss.topic.retention.lastOlderThan(ledgers, mark, &now, min(seconds, math.MaxInt64/1000)*1000)
	}

	return s.expireUpTo(ctx, upTo, found, backlog, connected)
}

// ExpireUpTo is like Expire for all entries up to p. It also returns edge.ErrNothingToExpire if p
// is beyond the end of the log.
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

// progress returns the mark-delete position, the backlog in entries and whether consumers are
// connected.
func (s *Subscription) progress() (mark edge.Position, backlog int64, connected bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.cursor.MarkDelete(), s.cursor.Backlog(s.topic.log.Ledgers()), len(s.consumers) > 0
}

func (s *Subscription) expireUpTo(
	ctx context.Context, p edge.Position, found bool, backlog int64, connected bool,
) error {
	nearlyConsumed := connected && backlog < minExpiryBacklog
	switch {
	case backlog == 0 || (nearlyConsumed && !found):
		return fmt.Errorf("%w: subscription %s of topic %s", edge.ErrNothingToExpire, s.name, s.topic.name)
	case !found:
		return nil
	}

	n, err := s.skipUpTo(ctx, p)
	if n > 0 {
		s.expired.Add(n)
		s.lastExpired.Store(s.topic.env.cfg.Clock().UnixMilli())
	}

	return err
}

// Skip acknowledges the next n unacknowledged entries of a subscription, or all if there are fewer.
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

// SkipAll acknowledges the whole backlog of a subscription.
func (ss *SubscriptionSet) SkipAll(ctx context.Context, name string) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}

	_, err = s.skipUpTo(ctx, edge.Latest)

	return err
}

// skipUpTo acknowledges all entries up to p and returns their number. Consumers stay connected and
// are not notified.
func (s *Subscription) skipUpTo(ctx context.Context, p edge.Position) (skipped int64, err error) {
	err = async.Wait(ctx, func(done func(error)) { skipped = s.drop(p, edge.DropSkip, done) })
	s.logDiscarded(ctx, skipped)
	return skipped, err
}

// ApplyTTL acknowledges the entries that are older than the topic's TTL on every subscription,
// durable or not, except those that are exempt (see Topic.ExemptFromTTL). Consumers are not
// notified. It runs during maintenance, so entries can outlive the TTL by a few seconds.
func (re *Retention) ApplyTTL() {
	ttl := re.topic.policies.Load().TTL
	if ttl == nil || *ttl <= 0 || !re.topic.name.IsPersistent() {
		return
	}

	ledgers := re.topic.log.Ledgers()
	now := re.topic.env.Clock.Snapshot()
	subs := slices.DeleteFunc(re.expirable(), func(s *Subscription) bool {
		return s.name == edge.CompactionSubscription // an expired entry may still be the latest for its key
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

// lastOlderThan returns the end of the run of entries following after that are older than ms
// milliseconds. ok is false if the run is empty. It reads from the store.
func (re *Retention) lastOlderThan(
	ledgers edge.LedgerList, after edge.Position, now *clock.Snapshot, ms int64,
) (last edge.Position, ok bool) {
	if after == ledgers.End() {
		return edge.Position{}, false
	}

	err := re.topic.log.Scan(edge.Range{First: after.Next(), Last: ledgers.End()},
		func(p edge.Position, meta edge.EntryMetadata) bool {
			if now.Age(&meta) <= ms {
				return false
			}

			last = p
			ok = true

			return true
		})
	if err != nil {
		re.topic.env.cfg.Logger.Warn("failed to read the backlog age", "topic", re.topic.name.String(), "err", err)
		return edge.Position{}, false
	}

	return last, ok
}
