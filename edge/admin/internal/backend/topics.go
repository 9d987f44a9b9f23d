package backend

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// attempts bounds how often a topic is asked for anew that is unloaded under our hands.
const attempts = 5

// WithTopic opens an existing topic and does something with it; if it is unloaded
// meanwhile, again with the one that then is open.
func (b *Backend) WithTopic(ctx context.Context, name edge.TopicName, do func(*topic.Topic) error) error {
	return b.WithTopicOrCreate(ctx, name, false, do)
}

func (b *Backend) WithTopicOrCreate(ctx context.Context, name edge.TopicName, create bool, do func(*topic.Topic) error) error {
	var err error
	for range attempts {
		var t *topic.Topic
		if t, err = b.Broker.Open(ctx, name, create); err != nil {
			return err
		}
		if err = do(t); !errors.Is(err, edge.ErrUnloaded) {
			return err
		}
	}
	return err
}

// Expand lists what a name stands for: its partitions, or the topic itself.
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

// ForEachPartition does something to the subscription on every topic that a name stands for, up to
// the first failure.
func (b *Backend) ForEachPartition(r *http.Request, name edge.TopicName, subscription string, do func(*topic.Topic) error) error {
	for _, n := range b.Expand(name) {
		if err := b.WithTopic(r.Context(), n, do); err != nil {
			return rest.SubscriptionError(err, n, subscription)
		}
	}
	return nil
}

// CheckTopicExists refuses topics that there are not.
func (b *Backend) CheckTopicExists(name edge.TopicName) error {
	if _, ok := b.Broker.Catalog().Partitions(name); !ok && !b.Broker.Exists(name) {
		return edge.ErrTopicNotFound
	}
	return nil
}

// IsGone reports whether what was to be changed went away meanwhile.
func IsGone(err error) bool {
	return errors.Is(err, edge.ErrTopicNotFound) || errors.Is(err, edge.ErrSubscriptionNotFound)
}

// ClearBacklog acknowledges everything of one subscription, or for "" of all but the uplink'b.
func ClearBacklog(ctx context.Context, t *topic.Topic, only string) error {
	for _, sub := range t.Subscriptions() {
		if only != "" && sub != only || only == "" && t.Reserved(sub) {
			continue
		}
		if err := t.SkipAll(ctx, sub); err != nil && !IsGone(err) {
			return err
		}
	}
	return nil
}

// VisibleNames are the full names of a domain, of both for "". Topics that the broker keeps
// for itself are left out.
func VisibleNames(names []edge.TopicName, domain string) []string {
	full := make([]string, 0, len(names))
	for _, n := range names {
		if (domain == "" || n.Domain == domain) && !strings.HasPrefix(n.Local, "__") {
			full = append(full, n.String())
		}
	}
	return full
}

// NthPosition is the n-th entry from an end, n ≥ 1, or the last one in that direction; false
// if there is none.
func NthPosition(spans edge.LedgerList, n int64, fromStart bool) (edge.Position, bool) {
	total, _, _ := spans.Totals()
	if total == 0 {
		return edge.Position{}, false
	}
	before := min(n, total) - 1
	if !fromStart {
		before = total - min(n, total)
	}
	for i := range spans.Len() {
		span := spans.At(i)
		if before < span.Entries() {
			return edge.Position{Ledger: span.Ledger, Entry: span.First + before}, true
		}
		before -= span.Entries()
	}
	return edge.Position{}, false
}
