package daemon

import (
	"strconv"

	"wayside/edge/admin/metrics"
	mqttapi "wayside/edge/frontend/mqtt/api"
)

// mqttMetrics lists the MQTT metrics without labels of their own.
var mqttMetrics = []struct {
	name, help string
	counter    bool
	value      func(*mqttapi.Stats) int64
}{
	{name: "wayside_mqtt_connections", help: "Connected MQTT clients.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.Connections) }},
	{name: "wayside_mqtt_sessions", help: "MQTT sessions, connected or not.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.Sessions) }},
	{name: "wayside_mqtt_persistent_sessions", help: "MQTT sessions that outlive their connection.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.PersistentSessions) }},
	{name: "wayside_mqtt_subscriptions", help: "Topic filters of all MQTT sessions.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.Subscriptions) }},
	{name: "wayside_mqtt_held_messages", help: "QoS 1 and 2 publishes that wait, unacknowledged, for space in the store.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.Held) }},
	{name: "wayside_mqtt_queued_messages", help: "Messages in the queues of sessions and shared subscriptions.",
		value: func(s *mqttapi.Stats) int64 { return s.QueuedMessages }},
	{name: "wayside_mqtt_queued_bytes", help: "Bytes in the queues of sessions and shared subscriptions.",
		value: func(s *mqttapi.Stats) int64 { return s.QueuedBytes }},
	{name: "wayside_mqtt_queue_quota_bytes", help: "The effective mqtt.queue_quota.",
		value: func(s *mqttapi.Stats) int64 { return s.QueueQuota }},
	{name: "wayside_mqtt_retained_messages", help: "MQTT topics that have a retained message.",
		value: func(s *mqttapi.Stats) int64 { return int64(s.RetainedMessages) }},
	{name: "wayside_mqtt_retained_bytes", help: "Bytes of all retained messages.",
		value: func(s *mqttapi.Stats) int64 { return s.RetainedBytes }},
	{name: "wayside_mqtt_retained_quota_bytes", help: "The effective mqtt.retained_quota.",
		value: func(s *mqttapi.Stats) int64 { return s.RetainedQuota }},
	{name: "wayside_mqtt_refused_connections_total", help: "MQTT connections that were not accepted.", counter: true,
		value: func(s *mqttapi.Stats) int64 { return s.Refused }},
	{name: "wayside_mqtt_protocol_errors_total", help: "MQTT connections that were closed for a protocol violation.", counter: true,
		value: func(s *mqttapi.Stats) int64 { return s.ProtocolErrors }},
	{name: "wayside_mqtt_rejected_total", help: "MQTT publishes that were not authorized or that the store refused.", counter: true,
		value: func(s *mqttapi.Stats) int64 { return s.Rejected }},
	{name: "wayside_mqtt_takeovers_total", help: "MQTT connections that were replaced by one with the same client ID.", counter: true,
		value: func(s *mqttapi.Stats) int64 { return s.Takeovers }},
}

// newMQTTMetrics exports the statistics of the MQTT front end. Sessions have no series of their own,
// because clients choose their number and names.
func newMQTTMetrics(stats func() mqttapi.Stats) metrics.Collector {
	var plain []*metrics.Family
	for _, m := range mqttMetrics {
		plain = append(plain, &metrics.Family{Name: m.name, Help: m.help, Counter: m.counter})
	}
	received := &metrics.Family{Name: "wayside_mqtt_received_total", Help: "PUBLISH packets received from MQTT clients.", Counter: true, Labels: []string{"qos"}}
	sent := &metrics.Family{Name: "wayside_mqtt_sent_total", Help: "PUBLISH packets sent to MQTT clients.", Counter: true, Labels: []string{"qos"}}
	dropped := &metrics.Family{Name: "wayside_mqtt_dropped_total", Help: "Messages that were not stored, not retained or not delivered to an MQTT subscriber. The MQTT guide lists the reasons.", Counter: true, Labels: []string{"reason"}}
	return metrics.Collector{Families: append([]*metrics.Family{received, sent, dropped}, plain...), Collect: func(to *metrics.Scrape) {
		s := stats()
		for i, m := range mqttMetrics {
			to.Put(plain[i], float64(m.value(&s)))
		}
		for qos := range s.Received {
			to.Put(received, float64(s.Received[qos]), strconv.Itoa(qos))
			to.Put(sent, float64(s.Sent[qos]), strconv.Itoa(qos))
		}
		for reason, n := range s.Dropped.All() {
			to.Put(dropped, float64(n), reason)
		}
	}}
}
