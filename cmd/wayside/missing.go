package main

import (
	"fmt"
	"strings"

	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

// missing shows it, the reasons in their order.
func (w screen) missing(r *api.Losses) {
	if r == nil {
		return
	}
	var parts []string
	sum := int64(0)
	for why := range edge.NumDropReasons {
		if n := r.Messages[why.String()]; n > 0 {
			sum += n
			parts = append(parts, fmt.Sprintf("%d %s", n, why))
		}
	}
	text := units.Count(int(sum), "message") + " will never arrive (" + strings.Join(parts, ", ") + ")"
	switch {
	case r.Untold != "":
		text += ", and the cloud cannot be told which: " + r.Untold
	case r.Gaps > 0:
		text += ": the cloud is still to be told which"
	}
	w.line("", "%s", text)
}

// missingFamily counts them by reason, for each namespace and route.
func missingFamily() *admin.Family {
	return &admin.Family{
		Name: "wayside_uplink_missing_total", Help: "Messages that the cloud will never get.", Counts: true,
		Labels: []string{"namespace", "remote_cluster", "route", "reason"},
	}
}

func collectMissing(to *admin.Scrape, f *admin.Family, st *uplink.Status) {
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
