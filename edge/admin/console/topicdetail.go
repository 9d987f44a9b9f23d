package console

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/conn/clients"
	"wayside/edge/topic"
)

const maxSubscriptionRows = 100

// TopicDetail describes one topic and its subscriptions.
type TopicDetail struct {
	TopicRow
	Producers int `json:"producers"`
	// SubscriptionRows lists at most 100 subscriptions, the largest backlog first.
	SubscriptionRows []SubscriptionRow `json:"subscriptionRows"`
}

// SubscriptionRow describes one subscription of a topic.
type SubscriptionRow struct {
	Name         string  `json:"name"`
	Type         string  `json:"type,omitempty"` // "" until a consumer has subscribed
	System       bool    `json:"system"`         // the subscription belongs to the broker, for example to the uplink
	Backlog      int64   `json:"backlog"`        // messages
	BacklogBytes int64   `json:"backlogBytes"`
	Unacked      int64   `json:"unacked"` // messages that were delivered but not acknowledged
	Consumers    int     `json:"consumers"`
	RateOut      float64 `json:"rateOut"` // messages per second, averaged over one to two minutes
	// StuckSeconds is how long messages have waited while its consumers acknowledged none. It is 0
	// if that is less than 30 seconds.
	StuckSeconds int64 `json:"stuckSeconds,omitempty"`
}

// Endpoint GET /wayside/summary (lookup): Returns the topic's row of the topic list, and up to 100 subscriptions with
// their backlog in messages.

func (s *service) topicDetail(r *http.Request, name edge.TopicName) (any, error) {
	if !s.Broker.Exists(name) {
		return nil, s.notATopic(name)
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) {
		ctx, cancel := context.WithTimeout(r.Context(), backend.CountTimeout)
		defer cancel()

		stats := t.Stats()
		silent, _ := s.opts.Activity.SilentKeys(0)
		rows := []TopicRow{s.newTopicRow(s.listedTopic(name), silent)}
		rows[0].addStats(&stats)
		s.completeRows(ctx, rest.Role(r), rows)

		return TopicDetail{
			TopicRow:         rows[0],
			Producers:        len(stats.Publishers),
			SubscriptionRows: s.subscriptionRows(ctx, t, stats.Subscriptions),
		}, nil
	})
}

func (s *service) subscriptionRows(
	ctx context.Context, t *topic.Topic, all map[string]edge.SubscriptionStats,
) []SubscriptionRow {
	names := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(cmp.Compare(all[b].Backlog, all[a].Backlog), cmp.Compare(a, b))
	})
	rows := []SubscriptionRow{}
	for _, name := range names[:min(len(names), maxSubscriptionRows)] {
		sub := all[name]
		row := SubscriptionRow{
			Name:         name,
			System:       t.IsProtected(name),
			Backlog:      t.Subscriptions().BacklogMessages(ctx, name),
			BacklogBytes: sub.BacklogBytes,
			Consumers:    len(sub.Consumers),
			RateOut:      sub.RateOut,
		}
		if sub.Typed {
			row.Type = sub.Type.String()
		}

		row.Unacked = backend.Unacked(t, &sub, row.Backlog)
		if !row.System {
			row.StuckSeconds = int64(s.stuckFor(ctx, t, name, &sub) / time.Second)
		}

		rows = append(rows, row)
	}

	return rows
}

// stuckFor returns how long a subscription has been stuck, or 0 if it is not.
func (s *service) stuckFor(
	ctx context.Context, t *topic.Topic, name string, sub *edge.SubscriptionStats,
) time.Duration {
	if len(sub.Consumers) == 0 || sub.Backlog <= sub.Delayed {
		return 0
	}

	oldest := slices.MinFunc(sub.Consumers, func(a, b edge.ConsumerStats) int {
		return a.Connected.Compare(b.Connected)
	})
	stuck := min(s.opts.Clock().Sub(oldest.Connected), time.Since(sub.AckedAt))
	if stuck >= clients.StuckAfter { // The only message of a quiet topic may have just arrived.
		stuck = min(stuck, t.Subscriptions().BacklogAge(ctx, name))
	}

	if stuck < clients.StuckAfter {
		return 0
	}

	return stuck
}
