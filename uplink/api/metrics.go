package api

// Metrics is the snapshot whose tags declare the uplink's metrics. Pulsar's names for replication are used
// where they exist.
type Metrics struct {
	Cluster   string `label:"remote_cluster"`
	Deferred  int    `metric:"wayside_uplink_deferred_topics" help:"Routed topics that are not forwarded because limits.memory has no room for them."`
	State     StateMetric
	DataCap   DataCapStatus
	Records   *RecordStatus
	Topics    []TopicMetrics
	Missing   []MissingMetric
	Downlinks []DownlinkMetrics
}

// StateMetric has the state of the whole uplink in its labels.
type StateMetric struct {
	State  State  `label:"state"`
	Reason string `label:"reason"`
	One    int    `metric:"wayside_uplink_state" help:"Always 1. reason is none, unreachable, refused, paused, restricted or local; see the status for details."`
}

// TopicMetrics describes one topic on one route. If Topic is empty, it is part of a sum over its namespace.
type TopicMetrics struct {
	Namespace string `label:"namespace"`
	Route     string `label:"route"`
	Topic     string `label:"topic"`
	Status    *TopicStatus

	Drain        float64 `metric:"wayside_uplink_drain_seconds" merge:"max" help:"Time to send the messages that are due, at the current rate; +Inf if the rate is zero."`
	Connected    bool    `metric:"pulsar_replication_connected_count" help:"Topics with an open producer in the cloud."`
	Disconnected bool    `metric:"pulsar_replication_disconnected_count" help:"Topics that are backing off or refused by the cloud."`
	Queued       bool    `metric:"wayside_uplink_queued_topics" help:"Topics that wait for a producer because limits.memory allows no more."`
}

// MissingMetric counts lost messages of a topic, which may have been deleted. It is part of a sum over its namespace.
type MissingMetric struct {
	Namespace string `label:"namespace"`
	Route     string `label:"route"`
	Reason    string `label:"reason"`
	Messages  int64  `metric:"wayside_uplink_missing_total" help:"Messages that were dropped before they could be forwarded."`
}

// DownlinkMetrics describes one downlink.
type DownlinkMetrics struct {
	From      string `label:"from"`
	To        string `label:"topic"`
	Connected bool   `metric:"wayside_downlink_connected" help:"1 while the cloud topic is being read."`
	Status    *DownlinkStatus
}
