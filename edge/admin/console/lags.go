package console

import (
	"cmp"
	"context"
	"slices"

	"wayside/edge/admin/internal/backend"
	"wayside/edge/topic"
)

// SubscriptionLag is the backlog of one subscription.
type SubscriptionLag struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Backlog      int64  `json:"backlog"` // messages
	BacklogBytes int64  `json:"backlogBytes"`
	MessagesOut  int64  `json:"messagesOut"` // since the process started
	Consumers    int    `json:"consumers"`
}

// lags returns up to Options.StatusTopics subscriptions of the given topics, largest backlog first.
// It skips topics that are not loaded. For the others, it replaces the estimated backlog in topics.
func (s *service) lags(topics []TopicStatus) []SubscriptionLag {
	listed := map[string]bool{}
	for i := range topics {
		listed[topics[i].Name] = true
	}
	all, loaded := []SubscriptionLag{}, map[string]*topic.Topic{}
	for _, t := range s.Broker.OpenTopics() {
		topic := t.Name().String()
		if !listed[topic] {
			continue
		}
		loaded[topic] = t
		for name, sub := range t.Stats().Subscriptions {
			if sub.Backlog > 0 {
				all = append(all, SubscriptionLag{topic, name, sub.Backlog, sub.BacklogBytes, sub.MsgOut, len(sub.Consumers)})
			}
		}
	}
	slices.SortFunc(all, func(a, b SubscriptionLag) int {
		return cmp.Or(cmp.Compare(b.BacklogBytes, a.BacklogBytes), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Subscription, b.Subscription))
	})
	all = all[:min(len(all), max(s.opts.StatusTopics, 0))]
	ctx, cancel := context.WithTimeout(context.Background(), backend.CountTimeout)
	defer cancel()
	for i := range all {
		all[i].Backlog = loaded[all[i].Topic].Subscriptions().BacklogMessages(ctx, all[i].Subscription)
	}
	for i := range topics {
		if t := loaded[topics[i].Name]; t != nil {
			topics[i].BacklogMessages, topics[i].BacklogEstimated = t.Subscriptions().LargestBacklog(ctx), ctx.Err() != nil
		}
	}
	return all
}
