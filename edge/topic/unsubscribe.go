package topic

import (
	"context"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
	"wayside/edge/memory"
)

// DeleteSubscription removes a subscription and its cursor; with consumers, or messages that
// have to leave the device, only if force, which tells them. It may wait.
func (ss *SubscriptionSet) DeleteSubscription(ctx context.Context, name string, force bool) error {
	s, err := ss.subscription(ctx, name)
	if err == nil {
		err = s.removable(force)
	}
	if err != nil {
		return err
	}
	_, backlog, _ := s.standing()
	if err := ss.remove(ctx, s, nil, force); err != nil {
		return err
	}
	s.logDiscarded(ctx, backlog)
	return nil
}

// Unsubscribe removes the subscription for its consumer, which leaves with it. Without
// force it has to be the only one. It may wait.
func (c *Consumer) Unsubscribe(ctx context.Context, force bool) error {
	if !c.sub.durable {
		c.Close()
		return nil
	}
	if err := c.sub.removable(force); err != nil {
		return err
	}
	return c.sub.topic.subs.remove(ctx, c.sub, c, force)
}

// remove deletes a subscription. by, if not nil, is the one consumer that may be
// connected without force; it is not told.
func (ss *SubscriptionSet) remove(ctx context.Context, s *Subscription, by *Consumer, force bool) error {
	err := async.Wait(ctx, func(done func(error)) { ss.removeNow(s, by, force, done) })
	if err != nil {
		return fmt.Errorf("delete subscription %s: %w", s.name, err)
	}
	if s.name == edge.CompactionSubscription {
		ss.topic.compactor.DeleteLedger()
	}
	return nil
}

// removeNow takes the subscription out and has its cursor deleted in one step, so that
// one of the same name that is made next is saved behind that.
func (ss *SubscriptionSet) removeNow(s *Subscription, by *Consumer, force bool, done func(error)) {
	ss.topic.mu.Lock()
	defer ss.topic.mu.Unlock()
	s.mu.Lock()
	err := s.mayRemoveLocked(by, force)
	if err == nil {
		s.closeLocked(edge.ErrClosed, by)
		s.followLocked(nil)
	}
	s.mu.Unlock()
	if err != nil {
		done(err)
		return
	}
	ss.dropLocked(s)
	if !s.durable {
		done(nil)
		return
	}
	ss.topic.ledger.DeleteCursor(s.name, func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: %w", edge.ErrStorage, err)
		}
		done(err)
	})
}

// mayRemoveLocked says why a subscription is not removed.
func (s *Subscription) mayRemoveLocked(by *Consumer, force bool) error {
	others := len(s.consumers)
	if by != nil {
		others--
	}
	switch {
	case s.closed != nil:
		return s.closed
	case by != nil && by.removed:
		return edge.ErrConsumerNotFound
	case others > 0 && !force:
		return fmt.Errorf("%w: Subscription has active connected consumers", edge.ErrTopicInUse)
	}
	return nil
}

// removeLocked takes a subscription that is closed out of the topic, which still waits
// for its dispatch goroutine. Whoever follows it has to look for another one. t.mu is held.
func (ss *SubscriptionSet) dropLocked(s *Subscription) {
	if ss.subs[s.name] != s {
		return
	}
	delete(ss.subs, s.name)
	ss.subs = memory.ShrinkMap(ss.subs, &ss.topic.peaks.subs)
	ss.topic.env.RoleQuota.Release(catalog.Resource{ss.topic.name, s.name})
	ss.setWakesLocked()
	ss.ending = slices.DeleteFunc(append(ss.ending, s), func(s *Subscription) bool { return s.loop.runner.Stop() })
	s.dropped.Store(true)
	if list := s.followers.Load(); list != nil {
		for _, f := range *list {
			f.disconnectConsumers(edge.ErrUnloaded)
		}
	}
}

// disconnectConsumers lets all consumers go, who may come again.
func (s *Subscription) disconnectConsumers(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range slices.Clone(s.consumers) {
		s.removeConsumerLocked(c)
		c.receiver.Closed(reason)
	}
}

// forget takes back a subscription whose making failed; saved says that the store may have it.
func (ss *SubscriptionSet) forget(s *Subscription, saved bool) {
	ss.topic.mu.Lock()
	defer ss.topic.mu.Unlock()
	if ss.subs[s.name] != s {
		return
	}
	ss.dropLocked(s)
	s.mu.Lock()
	s.followLocked(nil)
	s.mu.Unlock()
	if saved {
		ss.topic.ledger.DeleteCursor(s.name, func(error) {})
	}
}

// removeIfDone drops a non-durable subscription that nobody reads any more.
func (ss *SubscriptionSet) removeIfDone(s *Subscription, now time.Time) {
	if s.durable {
		return
	}
	ss.topic.mu.Lock()
	defer ss.topic.mu.Unlock()
	s.mu.Lock()
	done := len(s.consumers) == 0 && s.fenced == nil && !now.Before(s.keptUntil) && s.closed == nil
	if done {
		s.closeLocked(edge.ErrClosed, nil)
		s.followLocked(nil)
	}
	s.mu.Unlock()
	if done {
		ss.dropLocked(s)
	}
}
