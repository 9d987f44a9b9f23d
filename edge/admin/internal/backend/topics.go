package backend

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
	"wayside/edge/topic"
)

// WithTopic calls broker.Broker.WithTopic for an existing topic.
func (b *Backend) WithTopic(ctx context.Context, name edge.TopicName, fn func(*topic.Topic) error) error {
	return b.Broker.WithTopic(ctx, name, broker.MustExist, fn)
}

// Expand returns the partitions of a partitioned topic, or else name itself.
func (b *Backend) Expand(name edge.TopicName) []edge.TopicName {
	n, ok := b.Broker.Catalog().Partitions(name)
	if !ok {
		return []edge.TopicName{name}
	}

	names := make([]edge.TopicName, n)
	for i := range names {
		names[i] = name.WithPartition(i)
	}

	return names
}

// IsPartitioned reports whether name is a partitioned topic.
func (b *Backend) IsPartitioned(name edge.TopicName) bool {
	_, ok := b.Broker.Catalog().Partitions(name)
	return ok
}

// ForEachPartition calls WithTopic for each name in Expand(name) and stops at the first error,
// which it rewords for that name, and for the subscription unless that is "".
func (b *Backend) ForEachPartition(
	r *http.Request, name edge.TopicName, subscription string, fn func(*topic.Topic) error,
) error {
	for _, n := range b.Expand(name) {
		switch err := b.WithTopic(r.Context(), n, fn); {
		case err != nil && subscription == "":
			return rest.TopicError(err, n)
		case err != nil:
			return rest.SubscriptionError(err, n, subscription)
		}
	}

	return nil
}

// CheckTopicExists returns edge.ErrTopicNotFound unless name is a topic or a partitioned topic.
func (b *Backend) CheckTopicExists(name edge.TopicName) error {
	if !b.IsPartitioned(name) && !b.Broker.Exists(name) {
		return edge.ErrTopicNotFound
	}

	return nil
}

// IsGone reports whether err means that the topic or subscription no longer exists.
func IsGone(err error) bool {
	return errors.Is(err, edge.ErrTopicNotFound) || errors.Is(err, edge.ErrSubscriptionNotFound)
}

// ClearBacklog acknowledges all messages of the subscription named only. If only is "", it does so
// for every subscription except the uplink's.
func ClearBacklog(ctx context.Context, t *topic.Topic, only string) error {
	for _, sub := range t.Subscriptions().Names() {
		selected := sub == only || (only == "" && !t.IsProtected(sub))
		if !selected {
			continue
		}

		if err := t.Subscriptions().SkipAll(ctx, sub); err != nil && !IsGone(err) {
			return err
		}
	}

	return nil
}

// VisibleNames returns the full names of the topics in a domain, or in both if domain is "". It
// omits system topics, whose names start with "__".
func VisibleNames(names []edge.TopicName, domain string) []string {
	full := make([]string, 0, len(names))
	for _, n := range names {
		inDomain := domain == "" || n.Domain == domain
		if inDomain && !strings.HasPrefix(n.Local, "__") && !n.IsRouteQueue() {
			full = append(full, n.String())
		}
	}

	return full
}

// NthPosition returns the position of the n-th entry from the start or the end, for n >= 1. If
// there are fewer entries, it returns the one at the other end. It returns false if there are none.
func NthPosition(ledgers edge.LedgerList, n int64, fromStart bool) (edge.Position, bool) {
	total, _, _ := ledgers.Totals()
	if total == 0 {
		return edge.Position{}, false
	}

	n = min(n, total)
	if !fromStart {
		n = total - n + 1
	}

	return ledgers.Nth(edge.Earliest, n)
}

// Query returns the response that fn computes from an existing topic. See WithTopic.
func (b *Backend) Query(
	r *http.Request, name edge.TopicName, fn func(*topic.Topic) (any, error),
) (response any, err error) {
	err = b.WithTopic(r.Context(), name, func(t *topic.Topic) (err error) {
		response, err = fn(t)
		return err
	})

	return response, err
}
