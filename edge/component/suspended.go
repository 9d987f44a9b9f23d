package component

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/edge/units"
)

// Subscriptions are those that a component has on any topic. While the component is off they are suspended, so
// that one start without it neither loses their position and backlog nor lets them fill the quota.
type Subscriptions struct {
	Prefix string // Prefix starts their names.
	// Owns distinguishes them from a client's subscriptions with the same prefix. If it is nil, the prefix suffices.
	Owns func(*edge.CursorState) bool

	mu        sync.Mutex
	suspended map[edge.TopicName]string // one suspended subscription of each topic that has any
}

// Each calls visit with each stored subscription. It loads no topic, and blocks on the store.
func (s *Subscriptions) Each(
	b *broker.Broker, visit func(name edge.TopicName, subscription string, suspended bool),
) error {
	return b.EachCursor(context.Background(),
		s.Prefix, func(name edge.TopicName, subscription string, c *edge.CursorState) {
			if s.Owns == nil || s.Owns(c) {
				visit(name, subscription, c.Suspended())
			}
		})
}

// Switch suspends the subscriptions for which suspend returns true, and resumes the others. It loads only the
// topics that it changes, and continues after an error.
func (s *Subscriptions) Switch(b *broker.Broker, suspend func(name edge.TopicName, suspended bool) bool) error {
	ctx := context.Background()
	kept := map[edge.TopicName]string{}
	var changeErr error
	err := s.Each(b, func(name edge.TopicName, subscription string, suspended bool) {
		wanted := suspend(name, suspended)
		change := (*topic.SubscriptionSet).Resume
		if wanted {
			kept[name] = subscription
			change = (*topic.SubscriptionSet).Suspend
		}

		if wanted == suspended {
			return
		}

		t, err := b.Open(ctx, name, broker.MustExist)
		if err == nil {
			err = change(t.Subscriptions(), ctx, subscription)
		}

		changeErr = cmp.Or(changeErr, err)
	})
	s.mu.Lock()
	defer s.mu.Unlock()

	s.suspended = kept

	return cmp.Or(err, changeErr)
}

// DescribeSuspended says where the subscriptions are that Switch has suspended, or returns "" once all of them
// have been deleted. It loads no topic: deleting a subscription does.
// It ends with remedy, and the command that deletes one of them.
func (s *Subscriptions) DescribeSuspended(b *broker.Broker, remedy string, force bool) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.suspended) == 0 {
		return ""
	}

	for _, t := range b.OpenTopics() {
		if s.suspended[t.Name()] != "" {
			s.suspended[t.Name()] = s.first(t)
		}
	}

	maps.DeleteFunc(s.suspended, func(name edge.TopicName, subscription string) bool {
		return subscription == "" || !b.Exists(name)
	})
	if len(s.suspended) == 0 {
		return ""
	}

	first := slices.MinFunc(slices.Collect(maps.Keys(s.suspended)), edge.TopicName.Compare)

	return fmt.Sprintf(
		"keep their backlog on %s and collect nothing new, including subscription %q of %s; %s, or run %s",
		units.Count(len(s.suspended), "topic"), s.suspended[first], first, remedy,
		DeleteCommand(broker.Holder{Name: s.suspended[first], Largest: first}, force))
}

// first returns the first subscription of t that has the prefix, or "".
func (s *Subscriptions) first(t *topic.Topic) string {
	for _, name := range t.Subscriptions().Names() {
		if strings.HasPrefix(name, s.Prefix) {
			return name
		}
	}

	return ""
}
