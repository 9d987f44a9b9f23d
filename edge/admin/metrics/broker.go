package metrics

import (
	"slices"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/broker"
)

// brokerSample is the snapshot of the broker core. Most of its metrics are declared by broker.Stats.
type brokerSample struct {
	Stats    broker.Stats
	Memory   []backend.PoolUsage
	Problems []problemSample
	Topics   []topicSample

	Version     map[string]int `metric:"wayside_version_info" by:"version" help:"Always 1; the version label is the Wayside version."`
	Healthy     bool           `metric:"wayside_healthy" help:"1 if the broker is healthy, 0 if it is degraded; see wayside_health_problem."`
	Ready       bool           `metric:"wayside_ready" help:"1 if the broker accepts publishes, 0 if not."`
	Connections *int           `metric:"wayside_connections" help:"Number of Pulsar client connections."`

	Paused map[string]int   `metric:"wayside_subscriptions_paused" by:"reason" help:"Number of subscriptions whose delivery is paused by a limit."`
	Pauses map[string]int64 `metric:"wayside_subscription_pauses_total" by:"reason" help:"Times that a limit paused the delivery of a subscription."`

	TopicCounts map[string]int `metric:"pulsar_topics_count" by:"namespace" help:"Number of topics, counting each partition."`
	Stored      int64          `metric:"pulsar_broker_storage_size" help:"Bytes stored for all topics."`
	Logical     int64          `metric:"pulsar_broker_storage_logical_size" help:"Bytes stored for all topics."`
}

type problemSample struct {
	Code     string        `label:"code"`
	Severity edge.Severity `label:"severity"`
	Present  bool          `metric:"wayside_health_problem" merge:"max" help:"1 for each current health problem."`
}

// sampleBroker takes a snapshot of the broker. It loads no topic.
func sampleBroker(b *backend.Backend, opts *Options) *brokerSample {
	report := opts.Health()
	s := &brokerSample{
		Stats:       b.Broker.Stats(),
		Memory:      b.MemoryUsage(),
		Version:     map[string]int{opts.Version: 1},
		Healthy:     report.Healthy,
		Ready:       report.Ready,
		Paused:      map[string]int{},
		Pauses:      map[string]int64{},
		TopicCounts: map[string]int{},
	}
	for _, p := range report.Problems {
		s.Problems = append(s.Problems, problemSample{p.Code, p.Severity, true})
	}

	if n := opts.Clients(); n >= 0 {
		s.Connections = &n
	}

	for reason := edge.NotPaused + 1; reason < edge.NumPauseReasons; reason++ {
		s.Paused[reason.Label()] = s.Stats.Paused[reason]
		s.Pauses[reason.Label()] = s.Stats.Pauses[reason]
	}

	s.addTopics(b.Broker, opts)

	return s
}

// BuiltinFamilies describes the metrics that every server exposes, apart from those of the
// Prometheus client's Go and process collectors.
func BuiltinFamilies() []Family {
	return slices.Concat(Families(brokerSample{}), Families(scrapeStats{}))
}
