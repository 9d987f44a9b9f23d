package metrics

import (
	"slices"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/broker"
)

// topicSample holds the metrics of one topic. An unloaded topic has its stored size, backlog and counters,
// but no rates and no clients.
type topicSample struct {
	Namespace string `label:"namespace"`
	// Topic is empty above Options.MaxTopics topics. The metrics are then sums per namespace, as in Pulsar
	// with topic-level metrics disabled.
	Topic string `label:"topic"`

	SubscriptionCount int     `metric:"pulsar_subscriptions_count" help:"Number of subscriptions."`
	Producers         int     `metric:"pulsar_producers_count" help:"Number of connected producers."`
	Consumers         int     `metric:"pulsar_consumers_count" help:"Number of connected consumers."`
	RateIn            float64 `metric:"pulsar_rate_in" help:"Messages published per second."`
	RateOut           float64 `metric:"pulsar_rate_out" help:"Messages dispatched per second."`
	ThroughputIn      float64 `metric:"pulsar_throughput_in" help:"Bytes published per second."`
	ThroughputOut     float64 `metric:"pulsar_throughput_out" help:"Bytes dispatched per second."`
	MsgIn             int64   `metric:"pulsar_in_messages_total" help:"Messages published since the process started."`
	BytesIn           int64   `metric:"pulsar_in_bytes_total" help:"Bytes published since the process started."`
	Stored            int64   `metric:"pulsar_storage_size" help:"Bytes stored."`
	Logical           int64   `metric:"pulsar_storage_logical_size" help:"Bytes stored."`
	BacklogBytes      int64   `metric:"pulsar_storage_backlog_size" help:"Bytes that the slowest subscription has not acknowledged."`
	Backlog           int64   `metric:"pulsar_msg_backlog" help:"Unacknowledged entries, summed over all subscriptions; estimated for an unloaded topic."`

	Subscriptions []subscriptionSample
}

// subscriptionSample holds the metrics of one durable subscription.
type subscriptionSample struct {
	Name     string `label:"subscription"`
	MsgOut   int64  `metric:"pulsar_out_messages_total" help:"Messages dispatched since the process started."`
	BytesOut int64  `metric:"pulsar_out_bytes_total" help:"Bytes dispatched since the process started."`
	Loaded   *dispatchSample
}

// dispatchSample holds the metrics that a subscription has only while its topic is loaded.
type dispatchSample struct {
	Backlog       int64   `metric:"pulsar_subscription_back_log" help:"Unacknowledged entries."`
	Undelayed     int64   `metric:"pulsar_subscription_back_log_no_delayed" help:"Unacknowledged entries that are not delayed."`
	Delayed       int64   `metric:"pulsar_subscription_delayed" help:"Entries whose delivery is delayed."`
	Replay        int64   `metric:"pulsar_subscription_in_replay" help:"Entries awaiting redelivery."`
	Unacked       int64   `metric:"pulsar_subscription_unacked_messages" help:"Messages delivered and not acknowledged."`
	Blocked       bool    `metric:"pulsar_subscription_blocked_on_unacked_messages" help:"1 if the limit on unacknowledged messages blocks delivery."`
	Consumers     int     `metric:"pulsar_subscription_consumers_count" help:"Number of connected consumers."`
	RateOut       float64 `metric:"pulsar_subscription_msg_rate_out" help:"Messages dispatched per second."`
	ThroughputOut float64 `metric:"pulsar_subscription_msg_throughput_out" help:"Bytes dispatched per second."`
	LastAck       int64   `metric:"pulsar_subscription_last_acked_timestamp" help:"Time of the latest acknowledgment in Unix milliseconds."`
	LastSent      int64   `metric:"pulsar_subscription_last_consumed_timestamp" help:"Time of the latest dispatch in Unix milliseconds."`
	LastFlow      int64   `metric:"pulsar_subscription_last_consumed_flow_timestamp" help:"Time of the latest flow permits in Unix milliseconds."`
	LastMove      int64   `metric:"pulsar_subscription_last_mark_delete_advanced_timestamp" help:"Time at which the mark-delete position last advanced, in Unix milliseconds."`
}

func (s *brokerSample) addTopics(b *broker.Broker, opts *Options) {
	summaries := slices.DeleteFunc(b.Summaries(), func(summary edge.TopicSummary) bool {
		return summary.Name.IsRouteQueue()
	})
	perTopic := len(summaries) <= opts.MaxTopics
	perSubscription := perTopic && s.Stats.Subscriptions <= opts.MaxSubscriptions
	s.Topics = make([]topicSample, len(summaries))
	for i := range summaries {
		summary := &summaries[i]
		sample := &s.Topics[i]
		if t := b.Loaded(summary.Name); t != nil {
			*sample = sampleLoaded(new(t.Stats()))
		} else {
			*sample = sampleUnloaded(b, summary)
		}

		sample.Namespace = summary.Name.NamespaceName()
		sample.Logical = sample.Stored
		if perTopic {
			sample.Topic = summary.Name.String()
		}

		if !perSubscription {
			sample.Subscriptions = nil
		}

		s.TopicCounts[sample.Namespace]++
		s.Stored += summary.Bytes
	}

	s.Logical = s.Stored
}

func sampleUnloaded(b *broker.Broker, summary *edge.TopicSummary) topicSample {
	totals := b.Totals(summary.Name)
	s := topicSample{
		SubscriptionCount: summary.Subscriptions, MsgIn: totals.MsgIn, BytesIn: totals.BytesIn,
		Stored: summary.Bytes, BacklogBytes: summary.BacklogBytes, Backlog: backend.EstimateBacklog(summary),
	}
	for _, sub := range totals.Subscriptions {
		if !edge.IsCopier(sub.Name) {
			s.Subscriptions = append(s.Subscriptions, subscriptionSample{
				Name:     sub.Name,
				MsgOut:   sub.MsgOut,
				BytesOut: sub.BytesOut,
			})
		}
	}

	return s
}

func sampleLoaded(stats *edge.TopicStats) topicSample {
	s := topicSample{
		SubscriptionCount: len(stats.Subscriptions),
		Producers:         len(stats.Publishers),
		RateIn:            stats.RateIn,
		RateOut:           stats.RateOut,
		ThroughputIn:      stats.ThroughputIn,
		ThroughputOut:     stats.ThroughputOut,
		MsgIn:             stats.MsgIn,
		BytesIn:           stats.BytesIn,
		Stored:            stats.StorageSize,
		BacklogBytes:      stats.BacklogSize,
	}
	for name, sub := range stats.Subscriptions {
		s.Consumers += len(sub.Consumers)
		s.Backlog += sub.Backlog
		if !sub.Durable { // Each reader has a new random name.
			continue
		}

		s.Subscriptions = append(s.Subscriptions, subscriptionSample{name, sub.MsgOut, sub.BytesOut, &dispatchSample{
			Backlog:       sub.Backlog,
			Undelayed:     sub.Backlog - sub.Delayed,
			Delayed:       sub.Delayed,
			Replay:        sub.Replay,
			Unacked:       sub.Unacked,
			Blocked:       sub.Blocked,
			Consumers:     len(sub.Consumers),
			RateOut:       sub.RateOut,
			ThroughputOut: sub.ThroughputOut,
			LastAck:       sub.LastAck,
			LastSent:      sub.LastSent,
			LastFlow:      sub.LastFlow,
			LastMove:      sub.LastMove,
		}})
	}

	return s
}
