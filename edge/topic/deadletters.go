package topic

import (
	"context"

	"wayside/edge"
	"wayside/edge/async"
)

// deadLetters returns the subscription that retains the topic's dead letters, or nil.
func (re *Retention) deadLetters() *Subscription {
	for _, s := range re.topic.subs.all() {
		if s.durable && s.name == edge.DeadLetterSubscription {
			return s
		}
	}

	return nil
}

// collectsDeadLetters reports whether the topic's new entries are dead letters. Their producer is exempt from
// backlog quotas, so the topic must not be reported as blocked.
func (re *Retention) collectsDeadLetters() bool {
	s := re.deadLetters()
	return s != nil && s.collects()
}

// DeadLetterBytes returns the bytes that DropDeadLetters can free. That is 0 if another subscription holds
// the dead letters together with older entries. ok is false if the topic retains no dead letters. It does not block.
func (re *Retention) DeadLetterBytes() (bytes int64, ok bool) {
	letters := re.deadLetters()
	if letters == nil {
		return 0, false
	}

	ledgers := re.topic.log.Ledgers()
	mark := *letters.markDelete.Load()
	if ledgers.BytesBetween(minDurableMarkDelete(re.topic.subs.all(), ledgers), mark) > 0 {
		return 0, true
	}

	end := ledgers.End()
	if suspendedAt := letters.end.Load(); suspendedAt != nil {
		end = *suspendedAt
	}

	return ledgers.BytesBetween(mark, end), true
}

// DropDeadLetters drops about the given bytes of the oldest dead letters, also for the clients that subscribe to
// them. It counts and logs them, and blocks until the commit.
func (re *Retention) DropDeadLetters(ctx context.Context, bytes int64) error {
	letters := re.deadLetters()
	if letters == nil {
		return nil
	}

	mark := *letters.markDelete.Load()
	upTo := re.topic.log.Ledgers().PositionAfterBytes(mark, bytes)
	if end := letters.end.Load(); end != nil {
		upTo = edge.Min(upTo, *end)
	}

	for _, s := range re.topic.subs.all() {
		if s.collects() && s != letters && !re.topic.IsProtected(s.name) {
			s.drop(upTo, edge.DropFull, nil)
		}
	}

	var dropped int64
	err := async.Wait(ctx, func(done func(error)) { dropped = letters.dropMessages(upTo, edge.DropFull, done) })
	re.countDropped(dropped, "the store is nearly full; dropped the oldest dead letters; see wayside uplink dlq list")

	return err
}

// CountDeadLettersWithoutRoom counts and logs messages of this topic that a route has dropped, because the store had
// no room for their dead letters. It does not block.
func (re *Retention) CountDeadLettersWithoutRoom(messages int64) {
	re.countDropped(messages,
		"the store has no room for a dead letter; dropped it so that the route can continue; free disk space")
}
