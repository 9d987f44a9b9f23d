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
func (t *Topic) DeleteSubscription(ctx context.Context, name string, force bool) error {
	s, err := t.subscription(ctx, name)
	if err == nil {
		err = s.removable(force)
	}
	if err != nil {
		return err
	}
	_, backlog, _ := s.standing()
	if err := t.remove(ctx, s, nil, force); err != nil {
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
	return c.sub.topic.remove(ctx, c.sub, c, force)
}

// remove deletes a subscription. by, if not nil, is the one consumer that may be
// connected without force; it is not told.
func (t *Topic) remove(ctx context.Context, s *Subscription, by *Consumer, force bool) error {
	err := async.Wait(ctx, func(done func(error)) { t.removeNow(s, by, force, done) })
	if err != nil {
		return fmt.Errorf("delete subscription %s: %w", s.name, err)
	}
	if s.name == edge.CompactionSubscription {
		t.compactor.DeleteLedger()
	}
	return nil
}

// removeNow takes the subscription out and has its cursor deleted in one step, so that
// one of the same name that is made next is saved behind that.
func (t *Topic) removeNow(s *Subscription, by *Consumer, force bool, done func(error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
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
	t.dropLocked(s)
	if !s.durable {
		done(nil)
		return
	}
	t.ledger.DeleteCursor(s.name, func(err error) {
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
func (t *Topic) dropLocked(s *Subscription) {
	if t.subs[s.name] != s {
		return
	}
	delete(t.subs, s.name)
	t.subs = memory.ShrinkMap(t.subs, &t.peaks.subs)
	t.env.RoleQuota.Release(catalog.Resource{t.name, s.name})
	t.setWakesLocked()
	t.ending = slices.DeleteFunc(append(t.ending, s), func(s *Subscription) bool { return s.loop.runner.Stop() })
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
func (t *Topic) forget(s *Subscription, saved bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.subs[s.name] != s {
		return
	}
	t.dropLocked(s)
	s.mu.Lock()
	s.followLocked(nil)
	s.mu.Unlock()
	if saved {
		t.ledger.DeleteCursor(s.name, func(error) {})
	}
}

// removeIfDone drops a non-durable subscription that nobody reads any more.
func (t *Topic) removeIfDone(s *Subscription, now time.Time) {
	if s.durable {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s.mu.Lock()
	done := len(s.consumers) == 0 && s.fenced == nil && !now.Before(s.keptUntil) && s.closed == nil
	if done {
		s.closeLocked(edge.ErrClosed, nil)
		s.followLocked(nil)
	}
	s.mu.Unlock()
	if done {
		t.dropLocked(s)
	}
}
