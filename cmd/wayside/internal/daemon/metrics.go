package daemon

import (
	"slices"

	"wayside/edge/admin"
	"wayside/edge/admin/metrics"
	"wayside/uplink"
)

// collectors returns the metrics that the daemon adds to those of the admin server.
func (s *server) collectors() []metrics.Collector {
	all := []metrics.Collector{s.certificateCollector(), s.diskCollector(), s.clientCollector(), s.forecastCollector(), s.ruleCollector()}
	if s.uplink != nil {
		all = append(all, newUplinkMetrics(s.uplink.Status))
	}
	if server := s.mqttServer.Load(); server != nil {
		all = append(all, newMQTTMetrics(server.Stats))
	}
	if server := s.kafkaServer.Load(); server != nil {
		all = append(all, newKafkaMetrics(server.Status))
	}
	return all
}

// MetricFamilies describes the metrics of a broker with all features enabled. docs/reference/metrics.md is
// generated from it.
func MetricFamilies() []*metrics.Family {
	families := slices.Concat(metrics.BuiltinFamilies(), admin.DataMetricFamilies())
	for _, c := range append((&server{uplink: new(uplink.Uplink)}).collectors(), newMQTTMetrics(nil), newKafkaMetrics(nil)) {
		families = append(families, c.Families...)
	}
	return families
}
