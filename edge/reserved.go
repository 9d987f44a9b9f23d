package edge

import (
	"context"
	"slices"
)

// SystemSubscription says how the broker's rules treat a subscription.
type SystemSubscription struct {
	// Protected is set of one that is not a client's, but holds what has to leave the device, or
	// waits for a person. What is asked for all subscriptions at once leaves it alone.
	Protected bool
	// AllowExpiry lets messages become too old for it all the same.
	AllowExpiry bool
	// TrackGaps keeps what is dropped of it as gaps, until its consumer has told of them.
	TrackGaps bool
	// Active is set while somebody is at work on it, or will be: then nobody else removes it.
	Active bool
}

// reservation asks whoever may have reserved it.
func (t *Topic) reservation(subscription string) SystemSubscription {
	if ask := t.broker.opts.Reserved; ask != nil {
		return ask(t.name, subscription)
	}
	return SystemSubscription{}
}

// Reserved reports whether a subscription is left alone by what is asked for all of them.
func (t *Topic) Reserved(subscription string) bool { return t.reservation(subscription).Protected }

// ExemptFromTTL reports whether nothing becomes too old for a subscription.
func (t *Topic) ExemptFromTTL(subscription string) bool {
	r := t.reservation(subscription)
	return r.Protected && !r.AllowExpiry
}

// ageing are the subscriptions for which messages become too old.
func (t *Topic) ageing() []*Subscription {
	return slices.DeleteFunc(slices.Clone(*t.wakes.Load()), func(s *Subscription) bool { return t.ExemptFromTTL(s.name) })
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
		return WithHint(ErrUnforwardedBacklog, "Topic %s holds messages that were put aside (backlog %d): see wayside uplink dlq list, or delete by force", s.topic.name, n)
	}
	return WithHint(ErrUnforwardedBacklog, "Topic %s holds messages for the cloud (subscription %s, backlog %d): let the uplink bring them, or delete by force", s.topic.name, s.name, n)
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
		return WithHint(ErrUnforwardedBacklog, "Subscription %s is the uplink's: take its route out of uplink.routes, reload, and use wayside uplink routes delete", s.name)
	case r.Active:
		return WithHint(ErrUnforwardedBacklog, "Subscription %s retains dead letters and cannot be deleted: use wayside uplink dlq drop", s.name)
	}
	return nil
}

// logDiscarded logs that an administrator discarded entries of a held subscription.
func (s *Subscription) logDiscarded(ctx context.Context, entries int64) {
	if entries > 0 && s.topic.Reserved(s.name) {
		s.topic.broker.opts.Logger.Error("administrator discarded undelivered messages",
			"topic", s.topic.name.String(), "subscription", s.name, "entries", entries, "role", RoleOf(ctx))
	}
}

// DropReserved removes a reserved subscription for who has reserved it, whatever waits there.
// It may wait.
func (t *Topic) DropReserved(ctx context.Context, name string) error {
	s, err := t.subscription(ctx, name)
	if err != nil {
		return err
	}
	return t.remove(ctx, s, nil, false)
}
