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
type topicFigures struct {
	topics, subscriptions       int
	producers, consumers        int
	rateIn, rateOut             float64
	throughputIn, throughputOut float64
	messagesIn, bytesIn         int64
	stored, backlogBytes        int64
	backlog                     int64 // entries
}

func (f *topicFigures) add(o *topicFigures) {
	f.topics += o.topics
	f.subscriptions += o.subscriptions
	f.producers += o.producers
	f.consumers += o.consumers
	f.rateIn += o.rateIn
	f.rateOut += o.rateOut
	f.throughputIn += o.throughputIn
	f.throughputOut += o.throughputOut
	f.messagesIn += o.messagesIn
	f.bytesIn += o.bytesIn
	f.stored += o.stored
	f.backlogBytes += o.backlogBytes
	f.backlog += o.backlog
}

// topicMetrics are the metrics that exist per topic or per namespace.
var topicColumns = []struct {
	name  string
	help  string
	value func(*topicFigures) float64
}{
	{"pulsar_subscriptions_count", "Number of subscriptions.", func(f *topicFigures) float64 { return float64(f.subscriptions) }},
	{"pulsar_producers_count", "Number of connected producers.", func(f *topicFigures) float64 { return float64(f.producers) }},
	{"pulsar_consumers_count", "Number of connected consumers.", func(f *topicFigures) float64 { return float64(f.consumers) }},
	{"pulsar_rate_in", "Messages published per second.", func(f *topicFigures) float64 { return f.rateIn }},
	{"pulsar_rate_out", "Messages dispatched per second.", func(f *topicFigures) float64 { return f.rateOut }},
	{"pulsar_throughput_in", "Bytes published per second.", func(f *topicFigures) float64 { return f.throughputIn }},
	{"pulsar_throughput_out", "Bytes dispatched per second.", func(f *topicFigures) float64 { return f.throughputOut }},
	{"pulsar_in_messages_total", "Messages published since the process started.", func(f *topicFigures) float64 { return float64(f.messagesIn) }},
	{"pulsar_in_bytes_total", "Bytes published since the process started.", func(f *topicFigures) float64 { return float64(f.bytesIn) }},
	{"pulsar_storage_size", "Bytes stored.", func(f *topicFigures) float64 { return float64(f.stored) }},
	{"pulsar_storage_logical_size", "Bytes stored.", func(f *topicFigures) float64 { return float64(f.stored) }},
	{"pulsar_storage_backlog_size", "Bytes that the slowest subscription has not acknowledged.", func(f *topicFigures) float64 { return float64(f.backlogBytes) }},
	{"pulsar_msg_backlog", "Unacknowledged entries, summed over all subscriptions; estimated for an unloaded topic.", func(f *topicFigures) float64 { return float64(f.backlog) }},
}

// subscriptionMetrics are the metrics that exist per subscription.
var subscriptionColumns = []struct {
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
	for _, c := range topicColumns {
		f.topic = append(f.topic, &Family{Name: c.name, Help: c.help, Labels: []string{"namespace", "topic"}})
		f.namespace = append(f.namespace, &Family{Name: c.name, Help: c.help, Labels: []string{"namespace"}})
	}
	for _, c := range subscriptionColumns {
		f.subscriptions = append(f.subscriptions, &Family{Name: c.name, Help: c.help, Labels: []string{"namespace", "topic", "subscription"}})
	}
	return f
}

// collectTopics reports each topic, or the sums per namespace if there are too many topics.
func (c *brokerCollector) collectTopics(out *Scrape, now *brokerNow) {
	sums := map[string]*topicFigures{}
	single := len(now.records) <= c.opts.MaxTopics
	perSubscription := single && now.stats.Subscriptions <= c.opts.MaxSubscriptions
	open := map[edge.TopicName]*topic.Topic{}
	for _, t := range c.backend.Broker.OpenTopics() {
		open[t.Name()] = t
	}
	for i := range now.records { // one topic's snapshot at a time, to bound memory
		record := &now.records[i]
		ns, figures := record.Name.NamespaceName(), figuresOf(record)
		if t := open[record.Name]; t != nil {
			stats := t.Stats()
			figures = figuresOfOpen(&stats)
			if perSubscription {
				c.collectSubscriptions(out, ns, record.Name.String(), stats.Subscriptions)
			}
		} else {
			totals := c.backend.Broker.Totals(record.Name)
			figures.messagesIn, figures.bytesIn = totals.MsgIn, totals.BytesIn
			if perSubscription {
				c.collectSubscriptionTotals(out, ns, record.Name.String(), totals.Subscriptions)
			}
		}
		if sums[ns] == nil {
			sums[ns] = &topicFigures{}
		}
		sums[ns].add(&figures)
		if single {
			name := record.Name.String()
			for j, column := range topicColumns {
				out.Put(c.topics.topic[j], column.value(&figures), ns, name)
			}
		}
	}
	c.collectSums(out, sums, single)
}

func (c *brokerCollector) collectSubscriptions(out *Scrape, ns, topic string, subs map[string]edge.SubscriptionStats) {
	for _, name := range slices.Sorted(maps.Keys(subs)) {
		stats := subs[name]
		if !stats.Durable { // each reader has a new random name
			continue
		}
		for j, column := range subscriptionColumns {
			out.Put(c.topics.subscriptions[j], column.value(&stats), ns, topic, name)
		}
	}
}

// collectSubscriptionTotals reports the counters of the subscriptions of an unloaded topic.
func (c *brokerCollector) collectSubscriptionTotals(out *Scrape, ns, topic string, subs []topic.SubscriptionTotals) {
	for _, sub := range subs {
		stats := edge.SubscriptionStats{MsgOut: sub.MsgOut, BytesOut: sub.BytesOut}
		for j, column := range subscriptionColumns {
			if strings.HasSuffix(column.name, "_total") {
				out.Put(c.topics.subscriptions[j], column.value(&stats), ns, topic, sub.Name)
			}
		}
	}
}

func (c *brokerCollector) collectSums(out *Scrape, sums map[string]*topicFigures, single bool) {
	for _, ns := range slices.Sorted(maps.Keys(sums)) {
		figures := sums[ns]
		out.Put(c.topics.count, float64(figures.topics), ns)
		if single {
			continue
		}
		for j, column := range topicColumns {
			out.Put(c.topics.namespace[j], column.value(figures), ns)
		}
	}
}

func figuresOf(record *edge.TopicSummary) topicFigures {
	return topicFigures{
		topics:        1,
		subscriptions: record.Subscriptions,
		stored:        record.Bytes,
		backlogBytes:  record.BacklogBytes,
		backlog:       backend.EstimateBacklog(record),
	}
}

func figuresOfOpen(stats *edge.TopicStats) topicFigures {
	f := topicFigures{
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
		f.consumers += len(sub.Consumers)
		f.backlog += sub.Backlog
	}
	return f
}
