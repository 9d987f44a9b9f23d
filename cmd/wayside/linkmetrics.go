package main

import (
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

// linkColumns are the uplink's figures that no topic has: of the link that all share.
var linkColumns = []struct {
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

// linkMetrics are the families of linkColumns, and the state, whose reason is a label.
type linkMetrics struct {
	figures  []*admin.Family
	state    *admin.Family
	deferred *admin.Family
}

func newLinkMetrics() linkMetrics {
	m := linkMetrics{state: &admin.Family{Name: "wayside_uplink_state", Help: "Always 1. reason is none, unreachable, refused, paused, restricted or local; the status has the details.", Labels: []string{"reason", "remote_cluster", "state"}}}
	m.deferred = &admin.Family{Name: "wayside_uplink_deferred_topics", Help: "Routed topics that are not forwarded because limits.memory has no room for them.", Labels: []string{"remote_cluster"}}
	for _, c := range linkColumns {
		m.figures = append(m.figures, &admin.Family{Name: c.name, Help: c.help, Counts: c.counts, Labels: []string{"remote_cluster"}})
	}
	return m
}

func (m *linkMetrics) families() []*admin.Family {
	return append(m.figures[:len(m.figures):len(m.figures)], m.state, m.deferred)
}

func (m *linkMetrics) collect(to *admin.Scrape, st *uplink.Status) {
	for i, c := range linkColumns {
		to.Put(m.figures[i], float64(c.value(&st.DataCap)), st.Cluster)
	}
	to.Put(m.deferred, float64(st.Deferred), st.Cluster)
	to.Put(m.state, 1, st.ReasonCode(), st.Cluster, string(st.State))
}
