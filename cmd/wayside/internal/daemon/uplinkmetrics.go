package daemon

import (
	"wayside/edge"
	"wayside/edge/admin/metrics"
	"wayside/uplink"
	"wayside/uplink/api"
)

// uplinkMetrics are the uplink's figures under the names that Pulsar has for
// replication, and our own where it has none. With more than maxUplinkTopics topics they
// are sums per namespace and route, without the label of the topic, like those of topics.
type uplinkMetrics struct {
	status    func() uplink.Status
	families  []uplinkFamily
	downlinks []downlinkFamily
	missing   *metrics.Family
	link      linkMetrics
}

// uplinkFamily is one metric in both forms.
type uplinkFamily struct {
	perTopic, perNamespace *metrics.Family
	value                  func(*uplink.TopicStatus) float64
	useMax                 bool // the sum is none, but the largest value
}

// uplinkTopicMetrics are the families: a gauge unless it counts.
var uplinkTopicMetrics = []struct {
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
		value: func(t *uplink.TopicStatus) float64 { return oneIf(t.State == api.Connected) }},
	{name: "pulsar_replication_disconnected_count", help: "Topics that something keeps from the cloud.",
		value: func(t *uplink.TopicStatus) float64 {
			return oneIf(t.State == api.BackingOff || t.State == api.Refused)
		}},
	{name: "wayside_uplink_queued_topics", help: "Topics that wait for a producer because limits.memory allows no more.",
		value: func(t *uplink.TopicStatus) float64 { return oneIf(t.Queued) }},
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

func newUplinkMetrics(status func() uplink.Status) metrics.Collector {
	m, all := &uplinkMetrics{status: status}, metrics.Collector{}
	for _, c := range uplinkTopicMetrics {
		f := uplinkFamily{
			perTopic:     &metrics.Family{Name: c.name, Help: c.help, Counter: c.counts, Labels: []string{"namespace", "remote_cluster", "route", "topic"}},
			perNamespace: &metrics.Family{Name: c.name, Help: c.help, Counter: c.counts, Labels: []string{"namespace", "remote_cluster", "route"}},
			value:        c.value, useMax: c.oldest,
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

// collect takes a snapshot.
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
	type place struct{ namespace, route string }
	sums := map[place][]float64{}
	for i := range st.Topics {
		t := &st.Topics[i]
		at := place{namespaceName(t), t.Route}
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

// namespaceName of a topic that the broker itself has named, "" for none.
func namespaceName(t *uplink.TopicStatus) string {
	name, err := edge.ParseTopicName(t.Topic)
	if err != nil {
		return ""
	}
	return name.NamespaceName()
}

// dataCapMetrics are the uplink's figures that no topic has: of the link that all share.
var dataCapMetrics = []struct {
	name, help string
	counts     bool
	value      func(*api.DataCapStatus) int64
}{
	{name: "wayside_uplink_wire_bytes_total", help: "Bytes on the wire to and from the cloud, IP headers and what was sent again included.", counts: true,
		value: func(t *api.DataCapStatus) int64 { return t.Wire }},
	{name: "wayside_uplink_data_cap_bytes", help: "Bytes that may go over the wire in a month, 0 for no bound.",
		value: func(t *api.DataCapStatus) int64 { return t.Monthly }},
	{name: "wayside_uplink_data_cap_spent_bytes", help: "Bytes of the month's budget that are used.",
		value: func(t *api.DataCapStatus) int64 { return t.Spent }},
	{name: "wayside_uplink_data_cap_later_bytes", help: "Bytes that wait and will not fit into this month's budget, about.",
		value: func(t *api.DataCapStatus) int64 { return t.Later }},
}

// linkMetrics are the families of dataCapMetrics, and the state, whose reason is a label.
type linkMetrics struct {
	dataCap  []*metrics.Family
	state    *metrics.Family
	deferred *metrics.Family
}

func newLinkMetrics() linkMetrics {
	m := linkMetrics{state: &metrics.Family{Name: "wayside_uplink_state", Help: "Always 1. reason is none, unreachable, refused, paused, restricted or local; the status has the details.", Labels: []string{"reason", "remote_cluster", "state"}}}
	m.deferred = &metrics.Family{Name: "wayside_uplink_deferred_topics", Help: "Routed topics that are not forwarded because limits.memory has no room for them.", Labels: []string{"remote_cluster"}}
	for _, c := range dataCapMetrics {
		m.dataCap = append(m.dataCap, &metrics.Family{Name: c.name, Help: c.help, Counter: c.counts, Labels: []string{"remote_cluster"}})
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

// missingFamily counts them by reason, for each namespace and route.
func missingFamily() *metrics.Family {
	return &metrics.Family{
		Name: "wayside_uplink_missing_total", Help: "Messages that the cloud will never get.", Counter: true,
		Labels: []string{"namespace", "remote_cluster", "route", "reason"},
	}
}

func collectMissing(to *metrics.Scrape, f *metrics.Family, st *uplink.Status) {
	type place struct{ namespace, route string }
	sums := map[place]*[edge.NumDropReasons]int64{}
	for _, d := range st.Deleted {
		sums[place{d.Namespace, d.Route}] = &d.Missing
	}
	for i := range st.Topics {
		t := &st.Topics[i]
		at := place{namespaceName(t), t.Route}
		if sums[at] == nil {
			sums[at] = &[edge.NumDropReasons]int64{}
		}
		for why, n := range t.Missing {
			sums[at][why] += n
		}
	}
	for at, all := range sums {
		for why, n := range all {
			to.Put(f, float64(n), at.namespace, st.Cluster, at.route, edge.DropReason(why).String())
		}
	}
}

// downlinkFamily is one metric of downlinks.
type downlinkFamily struct {
	*metrics.Family
	value func(*api.DownlinkStatus) float64
}

func downlinkFamilies() []downlinkFamily {
	family := func(name, help string, counts bool, value func(*api.DownlinkStatus) float64) downlinkFamily {
		return downlinkFamily{&metrics.Family{Name: name, Help: help, Counter: counts, Labels: []string{"from", "remote_cluster", "topic"}}, value}
	}
	return []downlinkFamily{
		family("wayside_downlink_connected", "1 while the cloud topic is being read.", false, func(d *api.DownlinkStatus) float64 { return oneIf(d.State == api.Connected) }),
		family("wayside_downlink_received_total", "Messages from the cloud stored here.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Received) }),
		family("wayside_downlink_received_bytes_total", "Bytes of them.", true, func(d *api.DownlinkStatus) float64 { return float64(d.ReceivedBytes) }),
		family("wayside_downlink_duplicates_total", "Messages that came again and were here already.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Duplicates) }),
		family("wayside_downlink_own_total", "Messages that this edge had sent up, not taken down.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Own) }),
		family("wayside_downlink_dead_letters_total", "Cloud messages and invalid cloud entries that were dead-lettered.", true, func(d *api.DownlinkStatus) float64 { return float64(d.DeadLetters) }),
		family("wayside_downlink_without_schema_total", "Messages stored without their schema version, which the cloud does not have.", true, func(d *api.DownlinkStatus) float64 { return float64(d.WithoutSchema) }),
		family("wayside_downlink_reconnects_total", "Consumers that ended and were opened again.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Reconnects) }),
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
