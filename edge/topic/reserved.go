package topic

import (
	"context"
	"slices"

	"wayside/edge"
	"wayside/edge/catalog"
)

// reservation asks whoever may have reserved it.
func (t *Topic) reservation(subscription string) edge.SystemSubscription {
	if ask := t.env.cfg.Reserved; ask != nil {
		return ask(t.name, subscription)
	}
	return edge.SystemSubscription{}
}

// Reserved reports whether a subscription is left alone by what is asked for all of them.
func (t *Topic) Reserved(subscription string) bool { return t.reservation(subscription).Protected }

// ExemptFromTTL reports whether nothing becomes too old for a subscription.
func (t *Topic) ExemptFromTTL(subscription string) bool {
	r := t.reservation(subscription)
	return r.Protected && !r.AllowExpiry
}

// ageing are the subscriptions for which messages become too old.
func (re *Retention) ageing() []*Subscription {
	return slices.DeleteFunc(slices.Clone(*re.topic.subs.wakes.Load()), func(s *Subscription) bool { return re.topic.ExemptFromTTL(s.name) })
}

// waits says why a reserved subscription is not removed without force: what it holds would be
// lost.
func (s *Subscription) waits() error {
	r := s.topic.reservation(s.name)
	if !r.Protected {
		return nil
	}
	s.mu.Lock()
	n := s.cursor.Backlog(s.topic.ledger.Ledgers())
	s.mu.Unlock()
	switch {
	case n == 0:
		return nil
	case !r.TrackGaps:
		return edge.WithHint(edge.ErrUnforwardedBacklog, "Topic %s holds messages that were put aside (backlog %d): see wayside uplink dlq list, or delete by force", s.topic.name, n)
	}
	return edge.WithHint(edge.ErrUnforwardedBacklog, "Topic %s holds messages for the cloud (subscription %s, backlog %d): let the uplink bring them, or delete by force", s.topic.name, s.name, n)
}

// removable says why a person may not remove a subscription. What the uplink is at work on
// would come again, and be sent again.
func (s *Subscription) removable(force bool) error {
	r := s.topic.reservation(s.name)
	if err := s.waits(); err != nil && !force {
		return err
	}
	switch {
	case r.Active && r.TrackGaps:
		return edge.WithHint(edge.ErrUnforwardedBacklog, "Subscription %s is the uplink's: take its route out of uplink.routes, reload, and use wayside uplink routes delete", s.name)
	case r.Active:
		return edge.WithHint(edge.ErrUnforwardedBacklog, "Subscription %s retains dead letters and cannot be deleted: use wayside uplink dlq drop", s.name)
	}
	return nil
}

// logDiscarded logs that an administrator discarded entries of a held subscription.
func (s *Subscription) logDiscarded(ctx context.Context, entries int64) {
	if entries > 0 && s.topic.Reserved(s.name) {
		s.topic.env.cfg.Logger.Error("administrator discarded undelivered messages",
			"topic", s.topic.name.String(), "subscription", s.name, "entries", entries, "role", catalog.RoleFrom(ctx))
	}
}

// DropReserved removes a reserved subscription for who has reserved it, whatever waits there.
// It may wait.
func (ss *SubscriptionSet) DropReserved(ctx context.Context, name string) error {
	s, err := ss.subscription(ctx, name)
	if err != nil {
		return err
	}
	return ss.remove(ctx, s, nil, false)
}

// DropSystemBacklogs lets everything go that reserved subscriptions still wait for.
func (ss *SubscriptionSet) DropSystemBacklogs() {
	for _, s := range *ss.wakes.Load() {
		if ss.topic.reservation(s.name).TrackGaps {
			s.drop(edge.Latest, edge.DropDeleted, nil)
		}
	}
}

// PendingGaps returns the gaps that the subscriptions of a closed topic have not reported, by
// subscription name.
func (ss *SubscriptionSet) PendingGaps() map[string][]edge.Gap {
	all := map[string][]edge.Gap{}
	for _, s := range *ss.wakes.Load() {
		if gaps := s.cursor.Gaps; len(gaps) > 0 {
			all[s.name] = gaps.All()
		}
	}
	return all
}
