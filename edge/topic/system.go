package topic

import (
	"context"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/cursor"
)

// systemSubscription asks whoever may have reserved it.
func (t *Topic) systemSubscription(subscription string) edge.SystemSubscription {
	if ask := t.env.cfg.SystemSubscription; ask != nil {
		return ask(t.name, subscription)
	}
	return edge.SystemSubscription{}
}

// IsProtected reports whether a subscription is left alone by what is asked for all of them.
func (t *Topic) IsProtected(subscription string) bool {
	return t.systemSubscription(subscription).Protected
}

// ExemptFromTTL reports whether nothing becomes too old for a subscription.
func (t *Topic) ExemptFromTTL(subscription string) bool {
	r := t.systemSubscription(subscription)
	return r.Protected && !r.AllowExpiry
}

// expirable are the subscriptions for which messages become too old.
func (re *Retention) expirable() []*Subscription {
	return slices.DeleteFunc(slices.Clone(*re.topic.subs.snapshot.Load()), func(s *Subscription) bool { return re.topic.ExemptFromTTL(s.name) })
}

// checkForwarded says why a reserved subscription is not removed without force: what it holds would be
// lost.
func (s *Subscription) checkForwarded() error {
	r := s.topic.systemSubscription(s.name)
	if !r.Protected {
		return nil
	}
	s.mu.Lock()
	n := s.cursor.Backlog(s.topic.log.Ledgers())
	s.mu.Unlock()
	switch {
	case n == 0:
		return nil
	case !r.TrackGaps:
		return edge.WithHint(edge.ErrUnforwardedBacklog, "Topic %s holds messages that were put aside (backlog %d): see wayside uplink dlq list, or delete by force", s.topic.name, n)
	}
	return edge.WithHint(edge.ErrUnforwardedBacklog, "Topic %s holds messages for the cloud (subscription %s, backlog %d): let the uplink bring them, or delete by force", s.topic.name, s.name, n)
}

// checkDeletable says why a person may not remove a subscription. What the uplink is at work on
// would come again, and be sent again.
func (s *Subscription) checkDeletable(force bool) error {
	r := s.topic.systemSubscription(s.name)
	if err := s.checkForwarded(); err != nil && !force {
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
	if entries > 0 && s.topic.IsProtected(s.name) {
		s.topic.env.cfg.Logger.Error("administrator discarded undelivered messages",
			"topic", s.topic.name.String(), "subscription", s.name, "entries", entries, "role", catalog.RoleFrom(ctx))
	}
}

// DeleteSystem removes a reserved subscription for who has reserved it, whatever waits there.
// It may wait.
func (ss *SubscriptionSet) DeleteSystem(ctx context.Context, name string) error {
	s, err := ss.get(ctx, name)
	if err != nil {
		return err
	}
	return ss.deleteAndWait(ctx, s, nil, false)
}

// DropSystemBacklogs lets everything go that reserved subscriptions still wait for.
func (ss *SubscriptionSet) DropSystemBacklogs() {
	for _, s := range *ss.snapshot.Load() {
		if ss.topic.systemSubscription(s.name).TrackGaps {
			s.drop(edge.Latest, edge.DropDeleted, nil)
		}
	}
}

// PendingGaps returns the gaps that the subscriptions of a closed topic have not reported, by
// subscription name.
func (ss *SubscriptionSet) PendingGaps() map[string][]edge.Gap {
	all := map[string][]edge.Gap{}
	for _, s := range *ss.snapshot.Load() {
		if gaps := s.cursor.Gaps; len(gaps) > 0 {
			all[s.name] = gaps.All()
		}
	}
	return all
}

// checkProducerName rejects a client's producer that claims an internal name.
func checkProducerName(o *edge.ProducerOptions) error {
	if !o.System && strings.HasPrefix(o.Name, edge.InternalProducerPrefix) {
		return edge.WithHint(edge.ErrNotAllowed, "Producer names starting with %s are reserved for the broker: use another name", edge.InternalProducerPrefix)
	}
	return nil
}

// checkPropertyKeys rejects the subscription property in which cursors store their gaps.
func checkPropertyKeys(properties map[string]string) error {
	if _, ok := properties[cursor.GapsProperty]; ok {
		return edge.WithHint(edge.ErrBadRequest, "Subscription property %s is reserved for the broker: use another key", cursor.GapsProperty)
	}
	return nil
}
