package daemon

import (
	"wayside/edge/admin/metrics"
	kafkaapi "wayside/edge/frontend/kafka/api"
)

// kafkaMetrics lists the Kafka metrics without labels of their own.
var kafkaMetrics = []struct {
	name, help string
	counter    bool
	value      func(*kafkaapi.Status) int64
}{
	{name: "wayside_kafka_connections", help: "Connections of Kafka clients.",
		value: func(s *kafkaapi.Status) int64 { return int64(s.Connections) }},
	{name: "wayside_kafka_groups", help: "Kafka consumer groups, with or without members.",
		value: func(s *kafkaapi.Status) int64 { return int64(len(s.Groups)) }},
	{name: "wayside_kafka_in_records_total", help: "Records stored for Kafka producers.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.RecordsIn }},
	{name: "wayside_kafka_out_records_total", help: "Records sent to Kafka consumers.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.RecordsOut }},
	{name: "wayside_kafka_in_bytes_total", help: "Bytes of the record batches from Kafka producers.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.BytesIn }},
	{name: "wayside_kafka_out_bytes_total", help: "Bytes of the record batches sent to Kafka consumers.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.BytesOut }},
	{name: "wayside_kafka_refused_total", help: "Kafka connections, requests and batches that were refused.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.Refused }},
	{name: "wayside_kafka_malformed_total", help: "Kafka requests and batches that violate the protocol.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.Malformed }},
	{name: "wayside_kafka_duplicates_total", help: "Repeated batches of idempotent Kafka producers, which were stored once.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.Duplicates }},
	{name: "wayside_kafka_dropped_batches_total", help: "Refused record batches that are lost because their producer uses acks=0.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.DroppedBatches }},
	{name: "wayside_kafka_skipped_entries_total", help: "Chunked or encrypted messages that Kafka consumers have skipped.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.SkippedEntries }},
	{name: "wayside_kafka_expired_groups_total", help: "Kafka groups that were deleted after kafka.group_expiry without members.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.ExpiredGroups }},
	{name: "wayside_kafka_expired_records_total", help: "Unread records of expired Kafka groups, which are no longer kept for them.", counter: true,
		value: func(s *kafkaapi.Status) int64 { return s.ExpiredMessages }},
}

// newKafkaMetrics exports the status of the Kafka front end. The limit on groups bounds the series.
func newKafkaMetrics(status func() kafkaapi.Status) metrics.Collector {
	var plain []*metrics.Family
	for _, m := range kafkaMetrics {
		plain = append(plain, &metrics.Family{Name: m.name, Help: m.help, Counter: m.counter})
	}
	lag := &metrics.Family{Name: "wayside_kafka_group_lag", Help: "Records after the group's committed offsets, on all its partitions.", Labels: []string{"group"}}
	members := &metrics.Family{Name: "wayside_kafka_group_members", Help: "Members of the group.", Labels: []string{"group"}}
	return metrics.Collector{Families: append([]*metrics.Family{lag, members}, plain...), Collect: func(to *metrics.Scrape) {
		s := status()
		for i, m := range kafkaMetrics {
			to.Put(plain[i], float64(m.value(&s)))
		}
		for _, g := range s.Groups {
			to.Put(lag, float64(g.Lag()), g.Name)
			to.Put(members, float64(len(g.Members)), g.Name)
		}
	}}
}
