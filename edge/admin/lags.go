package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

// countTimeout bounds the disk reads that one request spends on counting backlogs in messages.
const countTimeout = time.Second

// LagReport is how far a subscription lies behind.
type LagReport struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Backlog      int64  `json:"backlog"` // messages
	BacklogBytes int64  `json:"backlogBytes"`
	MessagesOut  int64  `json:"messagesOut"` // since the process started
	Consumers    int    `json:"consumers"`
}

// lags are those of the subscriptions that lie furthest behind, on the topics named that are
// loaded, as many as there are topics in a status.
func (s *Server) lags(topics []TopicReport) []LagReport {
	named := map[string]bool{}
	for i := range topics {
		named[topics[i].Name] = true
	}
	all, open := []LagReport{}, map[string]*topic.Topic{}
	for _, t := range s.broker.OpenTopics() {
		topic := t.Name().String()
		if !named[topic] {
			continue
		}
		open[topic] = t
		for name, sub := range t.Stats().Subscriptions {
			if sub.Backlog > 0 {
				all = append(all, LagReport{topic, name, sub.Backlog, sub.BacklogBytes, sub.MsgOut, len(sub.Consumers)})
			}
		}
	}
	slices.SortFunc(all, func(a, b LagReport) int {
		return cmp.Or(cmp.Compare(b.BacklogBytes, a.BacklogBytes), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Subscription, b.Subscription))
	})
	all = all[:min(len(all), max(s.opts.StatusTopics, 0))]
	ctx, cancel := context.WithTimeout(context.Background(), countTimeout)
	defer cancel()
	for i := range all {
		all[i].Backlog = open[all[i].Topic].BacklogMessages(ctx, all[i].Subscription)
	}
	return all
}

// countMessages replaces the backlogs in view, which count entries as Pulsar's do, with messages.
func (s *Server) countMessages(ctx context.Context, name edge.TopicName, view *topicStats) error {
	return s.withTopic(ctx, name, func(t *topic.Topic) error {
		ctx, cancel := context.WithTimeout(ctx, countTimeout)
		defer cancel()
		for subscription, stats := range view.Subscriptions {
			stats.Backlog = t.BacklogMessages(ctx, subscription)
			view.Subscriptions[subscription] = stats
		}
		return nil
	})
}
