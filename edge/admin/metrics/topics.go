package metrics

import (
	"maps"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/topic"
)

// Up to Options.MaxTopics topics, each has its own series, labeled with its full name. Above that,
// the same metrics are sums per namespace without the topic label, as in Pulsar with topic-level
// metrics disabled. An unloaded topic reports its stored size, backlog and counters, but no rates
// and no clients.

// topicSample holds the values of one topic, or their sum over a namespace.
type topicSample struct {
	topics, subscriptions       int
	producers, consumers        int
	rateIn, rateOut             float64
	throughputIn, throughputOut float64
	messagesIn, bytesIn         int64
	stored, backlogBytes        int64
	backlog                     int64 // entries
}

func (s *topicSample) add(o *topicSample) {
	s.topics += o.topics
	s.subscriptions += o.subscriptions
	s.producers += o.producers
	s.consumers += o.consumers
	s.rateIn += o.rateIn
	s.rateOut += o.rateOut
	s.throughputIn += o.throughputIn
	s.throughputOut += o.throughputOut
	s.messagesIn += o.messagesIn
	s.bytesIn += o.bytesIn
	s.stored += o.stored
	s.backlogBytes += o.backlogBytes
	s.backlog += o.backlog
}

// topicMetrics are the metrics that exist per topic or per namespace.
var topicMetrics = []struct {
	name  string
	help  string
	value func(*topicSample) float64
}{
	{"pulsar_subscriptions_count", "Number of subscriptions.", func(s *topicSample) float64 { return float64(s.subscriptions) }},
	{"pulsar_producers_count", "Number of connected producers.", func(s *topicSample) float64 { return float64(s.producers) }},
	{"pulsar_consumers_count", "Number of connected consumers.", func(s *topicSample) float64 { return float64(s.consumers) }},
	{"pulsar_rate_in", "Messages published per second.", func(s *topicSample) float64 { return s.rateIn }},
	{"pulsar_rate_out", "Messages dispatched per second.", func(s *topicSample) float64 { return s.rateOut }},
	{"pulsar_throughput_in", "Bytes published per second.", func(s *topicSample) float64 { return s.throughputIn }},
	{"pulsar_throughput_out", "Bytes dispatched per second.", func(s *topicSample) float64 { return s.throughputOut }},
	{"pulsar_in_messages_total", "Messages published since the process started.", func(s *topicSample) float64 { return float64(s.messagesIn) }},
	{"pulsar_in_bytes_total", "Bytes published since the process started.", func(s *topicSample) float64 { return float64(s.bytesIn) }},
	{"pulsar_storage_size", "Bytes stored.", func(s *topicSample) float64 { return float64(s.stored) }},
	{"pulsar_storage_logical_size", "Bytes stored.", func(s *topicSample) float64 { return float64(s.stored) }},
	{"pulsar_storage_backlog_size", "Bytes that the slowest subscription has not acknowledged.", func(s *topicSample) float64 { return float64(s.backlogBytes) }},
	{"pulsar_msg_backlog", "Unacknowledged entries, summed over all subscriptions; estimated for an unloaded topic.", func(s *topicSample) float64 { return float64(s.backlog) }},
}

// subscriptionMetrics are the metrics that exist per subscription.
var subscriptionMetrics = []struct {
	name  string
	help  string
	value func(*edge.SubscriptionStats) float64
}{
	{"pulsar_subscription_back_log", "Unacknowledged entries.", func(s *edge.SubscriptionStats) float64 { return float64(s.Backlog) }},
	{"pulsar_subscription_back_log_no_delayed", "Unacknowledged entries that are not delayed.", func(s *edge.SubscriptionStats) float64 { return float64(s.Backlog - s.Delayed) }},
	{"pulsar_subscription_delayed", "Entries whose delivery is delayed.", func(s *edge.SubscriptionStats) float64 { return float64(s.Delayed) }},
	{"pulsar_subscription_in_replay", "Entries awaiting redelivery.", func(s *edge.SubscriptionStats) float64 { return float64(s.Replay) }},
	{"pulsar_subscription_unacked_messages", "Messages delivered and not acknowledged.", func(s *edge.SubscriptionStats) float64 { return float64(s.Unacked) }},
	{"pulsar_subscription_blocked_on_unacked_messages", "1 if delivery is blocked by the limit on unacknowledged messages.", func(s *edge.SubscriptionStats) float64 { return oneIf(s.Blocked) }},
	{"pulsar_subscription_consumers_count", "Number of connected consumers.", func(s *edge.SubscriptionStats) float64 { return float64(len(s.Consumers)) }},
	{"pulsar_subscription_msg_rate_out", "Messages dispatched per second.", func(s *edge.SubscriptionStats) float64 { return s.RateOut }},
	{"pulsar_subscription_msg_throughput_out", "Bytes dispatched per second.", func(s *edge.SubscriptionStats) float64 { return s.ThroughputOut }},
	{"pulsar_out_messages_total", "Messages dispatched since the process started.", func(s *edge.SubscriptionStats) float64 { return float64(s.MsgOut) }},
	{"pulsar_out_bytes_total", "Bytes dispatched since the process started.", func(s *edge.SubscriptionStats) float64 { return float64(s.BytesOut) }},
	{"pulsar_subscription_last_acked_timestamp", "Time of the latest acknowledgment in Unix milliseconds.", func(s *edge.SubscriptionStats) float64 { return float64(s.LastAck) }},
	{"pulsar_subscription_last_consumed_timestamp", "Time of the latest dispatch in Unix milliseconds.", func(s *edge.SubscriptionStats) float64 { return float64(s.LastSent) }},
	{"pulsar_subscription_last_consumed_flow_timestamp", "Time of the latest flow permits in Unix milliseconds.", func(s *edge.SubscriptionStats) float64 { return float64(s.LastFlow) }},
	{"pulsar_subscription_last_mark_delete_advanced_timestamp", "Time at which the mark-delete position last advanced, in Unix milliseconds.", func(s *edge.SubscriptionStats) float64 { return float64(s.LastMove) }},
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// topicFamilies holds the families of topicMetrics and subscriptionMetrics, in the same order.
type topicFamilies struct {
	count         *Family // pulsar_topics_count, always per namespace
	topic         []*Family
	namespace     []*Family
	subscriptions []*Family
}

func newTopicFamilies() topicFamilies {
	f := topicFamilies{count: &Family{Name: "pulsar_topics_count", Help: "Number of topics, counting each partition.", Labels: []string{"namespace"}}}
	for _, metric := range topicMetrics {
		f.topic = append(f.topic, &Family{Name: metric.name, Help: metric.help, Labels: []string{"namespace", "topic"}})
		f.namespace = append(f.namespace, &Family{Name: metric.name, Help: metric.help, Labels: []string{"namespace"}})
	}
	for _, metric := range subscriptionMetrics {
		f.subscriptions = append(f.subscriptions, &Family{Name: metric.name, Help: metric.help, Labels: []string{"namespace", "topic", "subscription"}})
	}
	return f
}

// collectTopics reports each topic, or the sums per namespace if there are too many topics.
func (c *brokerCollector) collectTopics(out *Scrape, snapshot *brokerSample) {
	sums := map[string]*topicSample{}
	perTopic := len(snapshot.summaries) <= c.opts.MaxTopics
	perSubscription := perTopic && snapshot.stats.Subscriptions <= c.opts.MaxSubscriptions
	open := map[edge.TopicName]*topic.Topic{}
	for _, t := range c.backend.Broker.OpenTopics() {
		open[t.Name()] = t
	}
	for i := range snapshot.summaries { // one topic's snapshot at a time, to bound memory
		summary := &snapshot.summaries[i]
		ns, values := summary.Name.NamespaceName(), sampleUnloaded(summary)
		if t := open[summary.Name]; t != nil {
			stats := t.Stats()
			values = sampleLoaded(&stats)
			if perSubscription {
				c.collectSubscriptions(out, ns, summary.Name.String(), stats.Subscriptions)
			}
		} else {
			totals := c.backend.Broker.Totals(summary.Name)
			values.messagesIn, values.bytesIn = totals.MsgIn, totals.BytesIn
			if perSubscription {
				c.collectSubscriptionTotals(out, ns, summary.Name.String(), totals.Subscriptions)
			}
		}
		if sums[ns] == nil {
			sums[ns] = &topicSample{}
		}
		sums[ns].add(&values)
		if perTopic {
			name := summary.Name.String()
			for j, metric := range topicMetrics {
				out.Put(c.topics.topic[j], metric.value(&values), ns, name)
			}
		}
	}
	c.collectSums(out, sums, perTopic)
}

func (c *brokerCollector) collectSubscriptions(out *Scrape, ns, topic string, subs map[string]edge.SubscriptionStats) {
	for _, name := range slices.Sorted(maps.Keys(subs)) {
		stats := subs[name]
		if !stats.Durable { // each reader has a new random name
			continue
		}
		for j, metric := range subscriptionMetrics {
			out.Put(c.topics.subscriptions[j], metric.value(&stats), ns, topic, name)
		}
	}
}

// collectSubscriptionTotals reports the counters of the subscriptions of an unloaded topic.
func (c *brokerCollector) collectSubscriptionTotals(out *Scrape, ns, topic string, subs []topic.SubscriptionTotals) {
	for _, sub := range subs {
		stats := edge.SubscriptionStats{MsgOut: sub.MsgOut, BytesOut: sub.BytesOut}
		for j, metric := range subscriptionMetrics {
			if strings.HasSuffix(metric.name, "_total") {
				out.Put(c.topics.subscriptions[j], metric.value(&stats), ns, topic, sub.Name)
			}
		}
	}
}

func (c *brokerCollector) collectSums(out *Scrape, sums map[string]*topicSample, perTopic bool) {
	for _, ns := range slices.Sorted(maps.Keys(sums)) {
		values := sums[ns]
		out.Put(c.topics.count, float64(values.topics), ns)
		if perTopic {
			continue
		}
		for j, metric := range topicMetrics {
			out.Put(c.topics.namespace[j], metric.value(values), ns)
		}
	}
}

func sampleUnloaded(summary *edge.TopicSummary) topicSample {
	return topicSample{
		topics:        1,
		subscriptions: summary.Subscriptions,
		stored:        summary.Bytes,
		backlogBytes:  summary.BacklogBytes,
		backlog:       backend.EstimateBacklog(summary),
	}
}

func sampleLoaded(stats *edge.TopicStats) topicSample {
	s := topicSample{
		topics:        1,
		subscriptions: len(stats.Subscriptions),
		producers:     len(stats.Publishers),
		rateIn:        stats.RateIn,
		rateOut:       stats.RateOut,
		throughputIn:  stats.ThroughputIn,
		throughputOut: stats.ThroughputOut,
		messagesIn:    stats.MsgIn,
		bytesIn:       stats.BytesIn,
		stored:        stats.StorageSize,
		backlogBytes:  stats.BacklogSize,
	}
	for _, sub := range stats.Subscriptions {
		s.consumers += len(sub.Consumers)
		s.backlog += sub.Backlog
	}
	return s
}
