package daemon

import (
	"wayside/edge"
	"wayside/edge/admin/metrics"
	"wayside/uplink"
	"wayside/uplink/api"
)

// uplinkMetrics exports the uplink's status, using Pulsar's replication metric names where they
// exist. Above maxUplinkTopics topics, it exports sums by namespace and route without the topic
// label.
type uplinkMetrics struct {
	status    func() uplink.Status
	families  []uplinkFamily
	downlinks []downlinkFamily
	missing   *metrics.Family
	link      linkMetrics
}

// uplinkFamily is one metric in its per-topic and per-namespace forms.
type uplinkFamily struct {
	perTopic, perNamespace *metrics.Family
	value                  func(*uplink.TopicStatus) float64
	useMax                 bool // aggregate with max instead of sum
}

// uplinkTopicMetrics lists the per-topic metrics.
var uplinkTopicMetrics = []struct {
	name, help      string
	counter, useMax bool
	value           func(*uplink.TopicStatus) float64
}{
	{name: "pulsar_replication_backlog", help: "Messages not yet acknowledged by the cloud.",
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Backlog) }},
	{name: "wayside_uplink_backlog_bytes", help: "Approximate bytes not yet acknowledged by the cloud.",
		value: func(t *uplink.TopicStatus) float64 { return float64(t.BacklogBytes) }},
	{name: "wayside_uplink_drain_seconds", help: "Estimated time to drain the backlog at the current rate, without lingering messages; +Inf if the rate is zero.", useMax: true,
		value: func(t *uplink.TopicStatus) float64 {
			if t.DueBytes() == 0 {
				return 0
			}
			return float64(t.DueBytes()) / t.Rate
		}},
	{name: "wayside_uplink_lingering_messages", help: "Messages of the backlog that wait for the linger time of their route to end.",
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Lingering) }},
	{name: "pulsar_replication_throughput_out", help: "Recent rate of bytes per second acknowledged by the cloud, before compression.",
		value: func(t *uplink.TopicStatus) float64 { return t.Rate }},
	{name: "pulsar_replication_connected_count", help: "Topics with an open producer in the cloud.",
		value: func(t *uplink.TopicStatus) float64 { return oneIf(t.State == api.Connected) }},
	{name: "pulsar_replication_disconnected_count", help: "Topics that are backing off or refused by the cloud.",
		value: func(t *uplink.TopicStatus) float64 {
			return oneIf(t.State == api.BackingOff || t.State == api.Refused)
		}},
	{name: "wayside_uplink_queued_topics", help: "Topics that wait for a producer because limits.memory allows no more.",
		value: func(t *uplink.TopicStatus) float64 { return oneIf(t.Queued) }},
	{name: "pulsar_replication_delay_in_seconds", help: "Age of the oldest message that is being forwarded, in seconds.", useMax: true,
		value: func(t *uplink.TopicStatus) float64 { return t.OldestAge }},
	{name: "wayside_uplink_sent_total", help: "Messages acknowledged by the cloud.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Sent) }},
	{name: "wayside_uplink_handed_bytes_total", help: "Bytes passed to the Pulsar client for sending, including resends.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.SubmittedBytes) }},
	{name: "wayside_uplink_duplicates_total", help: "Messages that the cloud had already stored.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Duplicates) }},
	{name: "wayside_uplink_dead_letters_total", help: "Messages dead-lettered because they cannot be delivered to the cloud.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.DeadLetters) }},
	{name: "wayside_uplink_altered_total", help: "Messages forwarded with a field changed and marked with the property wayside.altered.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Altered) }},
	{name: "wayside_uplink_local_only_total", help: "Messages not forwarded because their producer disabled replication.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.LocalOnly) }},
	{name: "wayside_uplink_returned_total", help: "Messages not forwarded because they arrived through a downlink.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Returned) }},
	{name: "wayside_uplink_reconnects_total", help: "Producers opened in the cloud.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Reconnects) }},
	{name: "wayside_uplink_conflicts_total", help: "Times that the producer name was changed because another sender had used it.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Conflicts) }},
	{name: "wayside_uplink_repeated_total", help: "Messages that were resent although they may have arrived, and may be in the cloud twice.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Repeated) }},
	{name: "wayside_uplink_reordered_total", help: "Messages that the cloud stored after a later one because it refused their first send.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Reordered) }},
	{name: "wayside_uplink_send_errors_total", help: "Sends that the cloud answered with an error.", counter: true,
		value: func(t *uplink.TopicStatus) float64 { return float64(t.Refusals) }},
}

func newUplinkMetrics(status func() uplink.Status) metrics.Collector {
	m, all := &uplinkMetrics{status: status}, metrics.Collector{}
	for _, c := range uplinkTopicMetrics {
		f := uplinkFamily{
			perTopic:     &metrics.Family{Name: c.name, Help: c.help, Counter: c.counter, Labels: []string{"namespace", "remote_cluster", "route", "topic"}},
			perNamespace: &metrics.Family{Name: c.name, Help: c.help, Counter: c.counter, Labels: []string{"namespace", "remote_cluster", "route"}},
			value:        c.value, useMax: c.useMax,
		}
		m.families = append(m.families, f)
		all.Families = append(all.Families, f.perTopic, f.perNamespace)
	}
	m.downlinks = downlinkFamilies()
	for _, f := range m.downlinks {
		all.Families = append(all.Families, f.Family)
	}
	m.missing = missingFamily()
	all.Families = append(all.Families, m.missing)
	m.link = newLinkMetrics()
	all.Families = append(all.Families, m.link.families()...)
	all.Collect = m.collect
	return all
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// collect exports one snapshot of the status.
func (m *uplinkMetrics) collect(to *metrics.Scrape) {
	st := m.status()
	collectDownlinks(to, m.downlinks, &st)
	collectMissing(to, m.missing, &st)
	m.link.collect(to, &st)
	if len(st.Topics) > maxUplinkTopics {
		m.collectSums(to, &st)
		return
	}
	for i := range st.Topics {
		t := &st.Topics[i]
		for _, f := range m.families {
			to.Put(f.perTopic, f.value(t), namespaceName(t), st.Cluster, t.Route, t.Topic)
		}
	}
}

func (m *uplinkMetrics) collectSums(to *metrics.Scrape, st *uplink.Status) {
	type seriesKey struct{ namespace, route string }
	sums := map[seriesKey][]float64{}
	for i := range st.Topics {
		t := &st.Topics[i]
		at := seriesKey{namespaceName(t), t.Route}
		if sums[at] == nil {
			sums[at] = make([]float64, len(m.families))
		}
		for j, f := range m.families {
			if v := f.value(t); f.useMax {
				sums[at][j] = max(sums[at][j], v)
			} else {
				sums[at][j] += v
			}
		}
	}
	for at, values := range sums {
		for j, f := range m.families {
			to.Put(f.perNamespace, values[j], at.namespace, st.Cluster, at.route)
		}
	}
}

// namespaceName returns the namespace of t, or "" if its name is invalid.
func namespaceName(t *uplink.TopicStatus) string {
	name, err := edge.ParseTopicName(t.Topic)
	if err != nil {
		return ""
	}
	return name.NamespaceName()
}

// dataCapMetrics lists the metrics of the link that all topics share.
var dataCapMetrics = []struct {
	name, help string
	counter    bool
	value      func(*api.DataCapStatus) int64
}{
	{name: "wayside_uplink_wire_bytes_total", help: "Bytes sent to and received from the cloud, including IP headers and retransmissions.", counter: true,
		value: func(t *api.DataCapStatus) int64 { return t.Wire }},
	{name: "wayside_uplink_data_cap_bytes", help: "Monthly data cap in bytes; 0 if there is none.",
		value: func(t *api.DataCapStatus) int64 { return t.Monthly }},
	{name: "wayside_uplink_data_cap_spent_bytes", help: "Bytes of the data cap used in the current month.",
		value: func(t *api.DataCapStatus) int64 { return t.Spent }},
	{name: "wayside_uplink_data_cap_forecast_bytes", help: "Bytes that the current month would use by its end at the average rate so far; 0 if unknown.",
		value: func(t *api.DataCapStatus) int64 { return t.Forecast }},
	{name: "wayside_uplink_data_cap_later_bytes", help: "Approximate backlog bytes that exceed the rest of this month's data cap.",
		value: func(t *api.DataCapStatus) int64 { return t.Later }},
}

// linkMetrics holds the families that describe the uplink as a whole.
type linkMetrics struct {
	dataCap  []*metrics.Family
	state    *metrics.Family
	deferred *metrics.Family
}

func newLinkMetrics() linkMetrics {
	m := linkMetrics{state: &metrics.Family{Name: "wayside_uplink_state", Help: "Always 1. reason is none, unreachable, refused, paused, restricted or local; the status has the details.", Labels: []string{"reason", "remote_cluster", "state"}}}
	m.deferred = &metrics.Family{Name: "wayside_uplink_deferred_topics", Help: "Routed topics that are not forwarded because limits.memory has no room for them.", Labels: []string{"remote_cluster"}}
	for _, c := range dataCapMetrics {
		m.dataCap = append(m.dataCap, &metrics.Family{Name: c.name, Help: c.help, Counter: c.counter, Labels: []string{"remote_cluster"}})
	}
	return m
}

func (m *linkMetrics) families() []*metrics.Family {
	return append(m.dataCap[:len(m.dataCap):len(m.dataCap)], m.state, m.deferred)
}

func (m *linkMetrics) collect(to *metrics.Scrape, st *uplink.Status) {
	for i, c := range dataCapMetrics {
		to.Put(m.dataCap[i], float64(c.value(&st.DataCap)), st.Cluster)
	}
	to.Put(m.deferred, float64(st.Deferred), st.Cluster)
	to.Put(m.state, 1, st.ReasonCode(), st.Cluster, string(st.State))
}

// missingFamily returns the counter of dropped messages by namespace, route and reason.
func missingFamily() *metrics.Family {
	return &metrics.Family{
		Name: "wayside_uplink_missing_total", Help: "Messages that were dropped before they could be forwarded.", Counter: true,
		Labels: []string{"namespace", "remote_cluster", "route", "reason"},
	}
}

func collectMissing(to *metrics.Scrape, f *metrics.Family, st *uplink.Status) {
	type seriesKey struct{ namespace, route string }
	sums := map[seriesKey]*[edge.NumDropReasons]int64{}
	for _, d := range st.Deleted {
		sums[seriesKey{d.Namespace, d.Route}] = &d.Missing
	}
	for i := range st.Topics {
		t := &st.Topics[i]
		at := seriesKey{namespaceName(t), t.Route}
		if sums[at] == nil {
			sums[at] = &[edge.NumDropReasons]int64{}
		}
		for reason, n := range t.Missing {
			sums[at][reason] += n
		}
	}
	for at, all := range sums {
		for reason, n := range all {
			to.Put(f, float64(n), at.namespace, st.Cluster, at.route, edge.DropReason(reason).String())
		}
	}
}

// downlinkFamily is one metric of downlinks.
type downlinkFamily struct {
	*metrics.Family
	value func(*api.DownlinkStatus) float64
}

func downlinkFamilies() []downlinkFamily {
	family := func(name, help string, counter bool, value func(*api.DownlinkStatus) float64) downlinkFamily {
		return downlinkFamily{&metrics.Family{Name: name, Help: help, Counter: counter, Labels: []string{"from", "remote_cluster", "topic"}}, value}
	}
	return []downlinkFamily{
		family("wayside_downlink_connected", "1 while the cloud topic is being read.", false, func(d *api.DownlinkStatus) float64 { return oneIf(d.State == api.Connected) }),
		family("wayside_downlink_received_total", "Messages received from the cloud and stored.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Received) }),
		family("wayside_downlink_received_bytes_total", "Bytes received from the cloud and stored.", true, func(d *api.DownlinkStatus) float64 { return float64(d.ReceivedBytes) }),
		family("wayside_downlink_duplicates_total", "Redelivered cloud messages that were already stored.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Duplicates) }),
		family("wayside_downlink_own_total", "Cloud messages skipped because this device had forwarded them.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Own) }),
		family("wayside_downlink_dead_letters_total", "Cloud messages and invalid cloud entries that were dead-lettered.", true, func(d *api.DownlinkStatus) float64 { return float64(d.DeadLetters) }),
		family("wayside_downlink_without_schema_total", "Messages stored without their schema version, which the cloud does not have.", true, func(d *api.DownlinkStatus) float64 { return float64(d.WithoutSchema) }),
		family("wayside_downlink_reconnects_total", "Times that the cloud consumer was reopened.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Reconnects) }),
	}
}

func collectDownlinks(to *metrics.Scrape, families []downlinkFamily, st *uplink.Status) {
	for i := range st.Downlinks[:min(len(st.Downlinks), maxUplinkTopics)] {
		d := &st.Downlinks[i]
		for _, f := range families {
			to.Put(f.Family, f.value(d), d.From, st.Cluster, d.To)
		}
	}
}
