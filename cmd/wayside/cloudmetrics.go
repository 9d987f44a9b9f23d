package main

import (
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

// uplinkMetrics are the uplink's figures under the names that Pulsar has for
// replication, and our own where it has none. With more than maxUplinkTopics topics they
// are sums per namespace and route, without the label of the topic, like those of topics.
type uplinkMetrics struct {
	status   func() uplink.Status
	families []uplinkFamily
	down     []downFamily
	missing  *admin.Family
	link     linkMetrics
}

// uplinkFamily is one metric in both forms.
type uplinkFamily struct {
	single, sum *admin.Family
	value       func(*uplink.TopicStatus) float64
	largest     bool // the sum is none, but the largest value
}

// uplinkColumns are the families: a gauge unless it counts.
var uplinkColumns = []struct {
	name, help     string
	counts, oldest bool
	value          func(*uplink.TopicStatus) float64
}{
	{name: "pulsar_replication_backlog", help: "Messages that the cloud has not confirmed.",
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Backlog) }},
	{name: "wayside_uplink_backlog_bytes", help: "Bytes that the cloud has not confirmed, about.",
		value: func(t *uplink.TopicStatus) float64 { return float64(t.BacklogBytes) }},
	{name: "wayside_uplink_drain_seconds", help: "Time until nothing waits at the present rate, +Inf while nothing goes.", oldest: true,
		value: func(t *uplink.TopicStatus) float64 {
			if t.BacklogBytes == 0 {
				return 0
			}
			return float64(t.BacklogBytes) / t.Rate
		}},
	{name: "pulsar_replication_throughput_out", help: "Bytes per second confirmed lately, before compression.",
		value: func(t *uplink.TopicStatus) float64 { return t.Rate }},
	{name: "pulsar_replication_connected_count", help: "Topics with an open producer in the cloud.",
		value: func(t *uplink.TopicStatus) float64 { return truth(t.State == api.Connected) }},
	{name: "pulsar_replication_disconnected_count", help: "Topics that something keeps from the cloud.",
		value: func(t *uplink.TopicStatus) float64 {
			return truth(t.State == api.BackingOff || t.State == api.Refused)
		}},
	{name: "wayside_uplink_queued_topics", help: "Topics that wait for a producer because limits.memory allows no more.",
		value: func(t *uplink.TopicStatus) float64 { return truth(t.Queued) }},
	{name: "pulsar_replication_delay_in_seconds", help: "Age of the oldest message that is on its way.", oldest: true,
		value: func(t *uplink.TopicStatus) float64 { return t.OldestAge }},
	{name: "wayside_uplink_sent_total", help: "Messages confirmed by the cloud.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Sent) }},
	{name: "wayside_uplink_handed_bytes_total", help: "Bytes handed to the client, repeats included.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Handed) }},
	{name: "wayside_uplink_duplicates_total", help: "Messages that the cloud had already.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Duplicates) }},
	{name: "wayside_uplink_dead_letters_total", help: "Messages that the cloud will never take.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.DeadLetters) }},
	{name: "wayside_uplink_altered_total", help: "Messages forwarded with a field changed and marked with the property wayside.altered.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Altered) }},
	{name: "wayside_uplink_local_only_total", help: "Messages not forwarded because their producer disabled replication.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.LocalOnly) }},
	{name: "wayside_uplink_returned_total", help: "Messages that had come down from the cloud and do not go up again.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Returned) }},
	{name: "wayside_uplink_reconnects_total", help: "Producers opened in the cloud.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Reconnects) }},
	{name: "wayside_uplink_conflicts_total", help: "Times that the producer name was changed because another sender had used it.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Conflicts) }},
	{name: "wayside_uplink_repeated_total", help: "Messages that were resent although they may have arrived, and may be in the cloud twice.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Repeated) }},
	{name: "wayside_uplink_reordered_total", help: "Messages that the cloud stored after a later one because it refused their first send.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Reordered) }},
	{name: "wayside_uplink_send_errors_total", help: "Sends that the cloud answered with an error.", counts: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Refusals) }},
}

func newUplinkMetrics(status func() uplink.Status) admin.Collector {
	m, all := &uplinkMetrics{status: status}, admin.Collector{}
	for _, c := range uplinkColumns {
		f := uplinkFamily{
			single: &admin.Family{Name: c.name, Help: c.help, Counts: c.counts, Labels: []string{"namespace", "remote_cluster", "route", "topic"}},
			sum:    &admin.Family{Name: c.name, Help: c.help, Counts: c.counts, Labels: []string{"namespace", "remote_cluster", "route"}},
			value:  c.value, largest: c.oldest,
		}
		m.families = append(m.families, f)
		all.Families = append(all.Families, f.single, f.sum)
	}
	m.down = downFamilies()
	for _, f := range m.down {
		all.Families = append(all.Families, f.Family)
	}
	m.missing = missingFamily()
	all.Families = append(all.Families, m.missing)
	m.link = newLinkMetrics()
	all.Families = append(all.Families, m.link.families()...)
	all.Collect = m.collect
	return all
}

func truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// collect takes a snapshot.
func (m *uplinkMetrics) collect(to *admin.Scrape) {
	st := m.status()
	collectDown(to, m.down, &st)
	collectMissing(to, m.missing, &st)
	m.link.collect(to, &st)
	if len(st.Topics) > maxUplinkTopics {
		m.collectSums(to, &st)
		return
	}
	for i := range st.Topics {
		t := &st.Topics[i]
		for _, f := range m.families {
			to.Put(f.single, f.value(t), namespaceName(t), st.Cluster, t.Route, t.Topic)
		}
	}
}

func (m *uplinkMetrics) collectSums(to *admin.Scrape, st *uplink.Status) {
	type place struct{ namespace, route string }
	sums := map[place][]float64{}
	for i := range st.Topics {
		t := &st.Topics[i]
		at := place{namespaceName(t), t.Route}
		if sums[at] == nil {
			sums[at] = make([]float64, len(m.families))
		}
		for j, f := range m.families {
			if v := f.value(t); f.largest {
				sums[at][j] = max(sums[at][j], v)
			} else {
				sums[at][j] += v
			}
		}
	}
	for at, values := range sums {
		for j, f := range m.families {
			to.Put(f.sum, values[j], at.namespace, st.Cluster, at.route)
		}
	}
}

// namespaceName of a topic that the broker itself has named, "" for none.
func namespaceName(t *uplink.TopicStatus) string {
	name, err := edge.ParseTopicName(t.Topic)
	if err != nil {
		return ""
	}
	return name.NamespaceName()
}
