package main

import (
	"fmt"
	"strings"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink"
)

// missingReport are messages that the cloud will never get.
type missingReport struct {
	Messages map[string]int64 `json:"messages"`         // by reason
	Gaps     int              `json:"gaps"`             // ranges that the cloud is to be told of still
	Untold   string           `json:"untold,omitempty"` // why it cannot be told
}

// missingIn adds up what is missing of all topics, nil for nothing.
func missingIn(st *uplink.Status) *missingReport {
	r := missingReport{Messages: map[string]int64{}, Untold: st.Untold}
	for i := range st.Topics {
		r.Gaps += st.Topics[i].Gaps
		for why, n := range st.Topics[i].Missing {
			if n > 0 {
				r.Messages[edge.DropReason(why).String()] += n
			}
		}
	}
	for _, d := range st.Deleted {
		for why, n := range d.Missing {
			if n > 0 {
				r.Messages[edge.DropReason(why).String()] += n
			}
		}
	}
	if len(r.Messages) == 0 {
		return nil
	}
	return &r
}

// missing shows it, the reasons in their order.
func (w screen) missing(r *missingReport) {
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
	text := count(int(sum), "message") + " will never arrive (" + strings.Join(parts, ", ") + ")"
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
