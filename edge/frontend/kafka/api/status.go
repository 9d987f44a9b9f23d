package api

// SubscriptionPrefix precedes a group's name in the subscriptions that hold its offsets.
const SubscriptionPrefix = "kafka."

// Status is a snapshot of the Kafka server. Counters start at 0 with the process.
type Status struct {
	Connections int `json:"connections"`

	// "In" is from producers and "out" is to consumers. Bytes are those of the record batches.
	RecordsIn  int64 `json:"recordsIn" metric:"wayside_kafka_in_records_total" help:"Records stored for Kafka producers."`
	RecordsOut int64 `json:"recordsOut" metric:"wayside_kafka_out_records_total" help:"Records sent to Kafka consumers."`
	BytesIn    int64 `json:"bytesIn"`
	BytesOut   int64 `json:"bytesOut"`

	Refused         int64 `json:"refused" metric:"wayside_kafka_refused_total" help:"Kafka connections, requests and batches that were refused."`
	Malformed       int64 `json:"malformed" metric:"wayside_kafka_malformed_total" help:"Kafka requests and batches that violate the protocol."`
	Duplicates      int64 `json:"duplicates" metric:"wayside_kafka_duplicates_total" help:"Repeated batches of idempotent producers, which were stored once."`
	DroppedBatches  int64 `json:"droppedBatches" metric:"wayside_kafka_dropped_batches_total" help:"Refused batches that are lost because of acks=0."`
	SkippedEntries  int64 `json:"skippedEntries" metric:"wayside_kafka_skipped_entries_total" help:"Chunked or encrypted messages that consumers skipped."`
	ExpiredMessages int64 `json:"expiredMessages" metric:"wayside_kafka_expired_records_total" help:"Unread records of expired groups, no longer kept for them."`

	Groups []Group `json:"groups"`
}

// Group describes a consumer group.
type Group struct {
	Name       string   `json:"name" label:"group"`
	State      string   `json:"state"`              // Kafka's name for it, such as "Stable" or "Empty"
	Protocol   string   `json:"protocol,omitempty"` // the partition assignor
	Generation int32    `json:"generation"`
	Members    []Member `json:"members" metric:"wayside_kafka_group_members" help:"Members of the group."`
	Offsets    []Offset `json:"offsets"`
	// ExpiresInSeconds is the time until a group without members is deleted, or 0 if it does not expire.
	ExpiresInSeconds int64 `json:"expiresInSeconds,omitempty"`
}

// Lag returns the sum of the lags of the group's offsets.
func (g *Group) Lag() (records int64) {
	for _, o := range g.Offsets {
		records += o.Lag
	}

	return records
}

// Member describes a member of a consumer group.
type Member struct {
	ID       string `json:"id"`
	ClientID string `json:"clientId"`
	Address  string `json:"address"`
}

// Offset is a group's committed offset on one partition.
type Offset struct {
	Topic     string `json:"topic"` // the name that Kafka clients use
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	Lag       int64  `json:"lag" metric:"wayside_kafka_group_lag" help:"Records after the group's committed offsets, on all its partitions."`
}
