package metrics

import (
	"maps"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/health"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/broker"
)

// brokerCollector reports the metrics of the broker core.
type brokerCollector struct {
	backend  *backend.Backend
	opts     Options
	families map[string]*Family
	topics   topicFamilies
}

// brokerMetrics are the broker's metrics that have a single series.
var brokerMetrics = []struct {
	counter bool
	name    string
	help    string
	value   func(*brokerSample) float64
}{
	{false, "pulsar_broker_topics_count", "Number of topics, counting each partition.", func(s *brokerSample) float64 { return float64(s.stats.Topics) }},
	{false, "pulsar_broker_subscriptions_count", "Number of subscriptions on all topics.", func(s *brokerSample) float64 { return float64(s.stats.Subscriptions) }},
	{false, "pulsar_broker_producers_count", "Number of connected producers.", func(s *brokerSample) float64 { return float64(s.stats.Producers) }},
	{false, "pulsar_broker_consumers_count", "Number of connected consumers.", func(s *brokerSample) float64 { return float64(s.stats.Consumers) }},
	{false, "pulsar_broker_rate_in", "Messages published per second.", func(s *brokerSample) float64 { return s.stats.RateIn }},
	{false, "pulsar_broker_rate_out", "Messages dispatched per second.", func(s *brokerSample) float64 { return s.stats.RateOut }},
	{false, "pulsar_broker_throughput_in", "Bytes published per second.", func(s *brokerSample) float64 { return s.stats.ThroughputIn }},
	{false, "pulsar_broker_throughput_out", "Bytes dispatched per second.", func(s *brokerSample) float64 { return s.stats.ThroughputOut }},
	{false, "pulsar_broker_storage_size", "Bytes stored for all topics.", func(s *brokerSample) float64 { return s.stored }},
	{false, "pulsar_broker_storage_logical_size", "Bytes stored for all topics.", func(s *brokerSample) float64 { return s.stored }},

	{false, "wayside_topics_open", "Number of loaded topics.", func(s *brokerSample) float64 { return float64(s.stats.Open) }},
	{false, "wayside_healthy", "1 if the broker is healthy, 0 if it is degraded; see wayside_health_problem.", func(s *brokerSample) float64 { return oneIf(s.health.Healthy) }},
	{false, "wayside_ready", "1 if the broker accepts publishes, 0 if not.", func(s *brokerSample) float64 { return oneIf(s.health.Ready) }},
	{true, "wayside_producer_names_evicted_total", "Unused producer names whose deduplication state was evicted because of a limit.", func(s *brokerSample) float64 { return float64(s.stats.EvictedProducerNames) }},
	{true, "wayside_memory_evictions_total", "Connections closed because smaller clients needed their memory.", func(s *brokerSample) float64 { return float64(s.stats.MemoryEvictions) }},
	{true, "wayside_memory_refusals_total", "Objects and acknowledgments rejected because of limits.memory.", func(s *brokerSample) float64 { return float64(s.stats.MemoryRefusals) }},
	{true, "wayside_messages_in_total", "Messages published.", func(s *brokerSample) float64 { return float64(s.stats.MsgIn) }},
	{true, "wayside_bytes_in_total", "Bytes published.", func(s *brokerSample) float64 { return float64(s.stats.BytesIn) }},
	{true, "wayside_messages_out_total", "Messages dispatched.", func(s *brokerSample) float64 { return float64(s.stats.MsgOut) }},
	{true, "wayside_bytes_out_total", "Bytes dispatched.", func(s *brokerSample) float64 { return float64(s.stats.BytesOut) }},
	{true, "wayside_lost_ranges_total", "Ranges of entries found to be missing or corrupt.", func(s *brokerSample) float64 { return float64(s.stats.Lost) }},
	{true, "wayside_store_lost_messages_total", "Stored messages found to be lost to storage damage.", func(s *brokerSample) float64 { return float64(s.stats.Store.Damage.Messages) }},
	{true, "wayside_store_lost_metadata_total", "Metadata records found to be lost to storage damage.", func(s *brokerSample) float64 { return float64(s.stats.Store.Damage.Metadata) }},
	{false, "wayside_store_loss_uncounted", "1 if storage damage may have lost more messages than could be counted.", func(s *brokerSample) float64 { return oneIf(s.stats.Store.Damage.Uncounted) }},
	{false, "wayside_store_commit_discarded", "1 if an incomplete last commit was discarded at startup, which is normal after a power cut.", func(s *brokerSample) float64 { return oneIf(s.stats.Store.Damage.TornCommit) }},
	{true, "wayside_duplicates_total", "Messages dropped by deduplication.", func(s *brokerSample) float64 { return float64(s.stats.Duplicates) }},
	{true, "wayside_dropped_entries_total", "Entries dropped because of a backlog quota or a full store.", func(s *brokerSample) float64 { return float64(s.stats.Dropped) }},

	{false, "wayside_clock_trusted", "1 if the wall clock is trusted, 0 if not; wayside status shows the reason.", func(s *brokerSample) float64 { return oneIf(s.stats.Clock.Trusted) }},
	{false, "wayside_clock_behind_seconds", "Seconds by which the wall clock is earlier than the latest recorded time.", func(s *brokerSample) float64 { return s.stats.Clock.Behind.Seconds() }},
	{true, "wayside_clock_steps_total", "Steps of the wall clock.", func(s *brokerSample) float64 { return float64(s.stats.Clock.Steps) }},
	{false, "wayside_clock_last_step_seconds", "Size of the latest wall clock step in seconds; negative if the clock moved backward.", func(s *brokerSample) float64 { return s.stats.Clock.LastStep.Seconds() }},

	{false, "wayside_store_live_bytes", "Bytes that count toward the storage quota: unacknowledged or retained data.", func(s *brokerSample) float64 { return float64(s.stats.Store.BacklogBytes) }},
	{false, "wayside_store_quota_bytes", "Storage quota in bytes; 0 means no limit.", func(s *brokerSample) float64 { return float64(s.stats.Store.Quota) }},
	{false, "wayside_store_file_bytes", "Total size of the store's files in bytes.", func(s *brokerSample) float64 { return float64(s.stats.Store.FileBytes) }},
	{false, "wayside_store_file_limit_bytes", "Limit on the total size of the store's files in bytes; 0 means no limit.", func(s *brokerSample) float64 { return float64(s.stats.Store.FileLimit) }},
	{false, "wayside_store_recovery_notes", "Number of recovery events at startup, such as damage found or files reset; wayside status lists them.", func(s *brokerSample) float64 { return float64(len(s.stats.Store.RecoveryNotes)) }},
	{true, "wayside_store_commits_total", "Commits of the store.", func(s *brokerSample) float64 { return float64(s.stats.Store.Commits) }},
	{true, "wayside_store_syncs_total", "Syncs of the store to disk.", func(s *brokerSample) float64 { return float64(s.stats.Store.Syncs) }},
	{true, "wayside_store_written_bytes_total", "Bytes of entries committed.", func(s *brokerSample) float64 { return float64(s.stats.Store.WrittenData) }},
}

// brokerSample is the snapshot of the broker that one scrape reports.
type brokerSample struct {
	stats     broker.Stats
	summaries []edge.TopicSummary
	stored    float64
	health    health.Report
}

func newBrokerCollector(b *backend.Backend, opts Options) *brokerCollector {
	c := &brokerCollector{backend: b, opts: opts, families: map[string]*Family{}, topics: newTopicFamilies()}
	for _, f := range brokerMetrics {
		c.families[f.name] = &Family{Name: f.name, Help: f.help, Counter: f.counter}
	}
	c.families[versionInfo] = &Family{Name: versionInfo, Help: "Always 1; the version label is the Wayside version.", Labels: []string{"version"}}
	c.families[healthProblem] = &Family{Name: healthProblem, Help: "1 for each current health problem.", Labels: []string{"code", "severity"}}
	c.families[pausedCount] = &Family{Name: pausedCount, Help: "Number of subscriptions whose delivery is paused by a limit.", Labels: []string{"reason"}}
	c.families[pausesTotal] = &Family{Name: pausesTotal, Help: "Times that a limit paused the delivery of a subscription.", Labels: []string{"reason"}, Counter: true}
	c.families[connections] = &Family{Name: connections, Help: "Number of Pulsar client connections."}
	c.families[memoryUsed] = &Family{Name: memoryUsed, Help: "Bytes in use in one share of the memory limit.", Labels: []string{"share"}}
	c.families[memoryLimit] = &Family{Name: memoryLimit, Help: "Size of one share of the memory limit in bytes.", Labels: []string{"share"}}
	return c
}

// Names of the metrics that have labels or are optional, and so are not in brokerMetrics.
const (
	versionInfo   = "wayside_version_info"
	healthProblem = "wayside_health_problem"
	connections   = "wayside_connections"
	pausedCount   = "wayside_subscriptions_paused"
	pausesTotal   = "wayside_subscription_pauses_total"
	memoryUsed    = "wayside_memory_share_used_bytes"
	memoryLimit   = "wayside_memory_share_limit_bytes"
)

// collector returns c as a Collector.
func (c *brokerCollector) collector() Collector {
	all := slices.Collect(maps.Values(c.families))
	all = slices.Concat(all, []*Family{c.topics.count}, c.topics.topic, c.topics.namespace, c.topics.subscriptions)
	return Collector{all, c.collect}
}

// collect reports a snapshot of the broker. It loads no topic.
func (c *brokerCollector) collect(out *Scrape) {
	snapshot := brokerSample{stats: c.backend.Broker.Stats(), summaries: c.backend.Broker.Summaries(), health: c.opts.Health()}
	reported := map[string]bool{}
	for _, p := range snapshot.health.Problems {
		if !reported[p.Code] {
			reported[p.Code] = true
			out.Put(c.families[healthProblem], 1, p.Code, string(p.Severity))
		}
	}
	for _, summary := range snapshot.summaries {
		snapshot.stored += float64(summary.Bytes)
	}
	for _, f := range brokerMetrics {
		out.Put(c.families[f.name], f.value(&snapshot))
	}
	out.Put(c.families[versionInfo], 1, c.opts.Version)
	if n := c.opts.Clients(); n >= 0 {
		out.Put(c.families[connections], float64(n))
	}
	for _, u := range c.backend.MemoryUsage() {
		out.Put(c.families[memoryUsed], float64(u.Used), u.Name)
		out.Put(c.families[memoryLimit], float64(u.Limit), u.Name)
	}
	for reason := edge.NotPaused + 1; reason < edge.NumPauseReasons; reason++ {
		out.Put(c.families[pausedCount], float64(snapshot.stats.Paused[reason]), reason.Label())
		out.Put(c.families[pausesTotal], float64(snapshot.stats.Pauses[reason]), reason.Label())
	}
	c.collectTopics(out, &snapshot)
}

// BuiltinFamilies describes the metrics that every server exposes, apart from those of the
// Prometheus client's Go and process collectors.
func BuiltinFamilies() []*Family {
	return slices.Concat(newBrokerCollector(nil, Options{}).collector().Families, gcCollector().Families, []*Family{omittedSeries})
}
