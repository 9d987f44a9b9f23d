package cli

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/daemon"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/uplink/api"
)

// uplink lays the uplink's section of a status out.
func (p printer) uplink(r *api.Status) {
	if r == nil {
		return
	}
	p.uplinkSummary(r)
	if r.State == api.Off {
		return
	}
	p.lost(r.Missing)
	p.altered(r)
	p.routes(r)
	for _, text := range unmatchedRoutes(r) {
		p.line("", "%s", text)
	}
	for _, t := range r.Topics {
		p.line("", "%s -> %s: %s", t.Topic, t.Target, describeTopic(&t))
		if t.Reason != "" && t.Reason != r.Reason {
			p.line("", "  %s", t.Reason)
		}
	}
	if r.Omitted > 0 {
		p.line("", "and %s more", units.Count(r.Omitted, "topic"))
	}
	for i := range r.Downlinks {
		d := &r.Downlinks[i]
		p.line("", "%s <- %s: %s", d.To, d.From, describeDownlink(d))
	}
}

// unmatchedRoutes tells of routes that no topic takes, as happens by a slip in one.
func unmatchedRoutes(r *api.Status) (texts []string) {
	for _, route := range r.ByRoute {
		if route.Topics == 0 && r.Uncounted == 0 {
			texts = append(texts, "route "+route.Name+" matches no topic so far: is its from right?")
		}
	}
	return texts
}

// uplinkSummary tells how the uplink as a whole stands.
func (p printer) uplinkSummary(r *api.Status) {
	if r.State == api.Off {
		p.line("uplink", "off")
		return
	}
	state := string(r.State)
	if !r.Since.IsZero() {
		state += " since " + r.Since.String()
	}
	p.line("uplink", "%s, to %s as %s", state, r.URL, r.EdgeID)
	if r.Reason != "" {
		p.line("", "%s", r.Reason)
	} else if r.LastError != "" {
		p.line("", "well again; last trouble at %s, %s", r.LastErrorAt, r.LastError)
	}
	for _, text := range r.Credentials {
		p.line("", "%s", text)
	}
	p.line("", "%s waiting (%s)%s", units.Count(int(r.Backlog), "message"), units.HumanBytes(r.BacklogBytes), describeDrain(r.OldestAge, r.Rate, r.Drain))
	p.line("", "%d confirmed since the start, %d more there already, %d parked", r.Sent, r.Duplicates, r.DeadLetters)
}

func describeTopic(t *api.TopicStatus) string {
	text := string(t.State) + ", " + units.Count(int(t.Backlog), "message") + " waiting" + describeDrain(t.OldestAge, t.Rate, t.Drain)
	if t.RetrySeconds > 0 {
		text += ", next try in " + units.Seconds(t.RetrySeconds)
	}
	if t.Repeated > 0 {
		text += ", " + units.Count(int(t.Repeated), "message") + " at least once"
	}
	if t.Reordered > 0 {
		text += ", " + units.Count(int(t.Reordered), "message") + " out of order"
	}
	if t.Altered > 0 {
		text += ", " + units.Count(int(t.Altered), "message") + " altered"
	}
	if t.DeadLetters > 0 {
		text += ", " + units.Count(int(t.DeadLetters), "message") + " parked"
	}
	return text
}

// describeDrain tells of a backlog how old it is, at what rate it goes, and for how long still.
func describeDrain(oldest, rate, drain float64) (text string) {
	if oldest > 0 {
		text += ", the oldest for " + units.Seconds(oldest)
	}
	if rate > 0 {
		text += ", " + units.HumanBytes(int64(rate)) + "/s"
	}
	if drain >= 1 {
		text += ", done in " + units.Seconds(drain)
	}
	return text
}

// routes shows what is paused, and each route where there are several.
func (p printer) routes(r *api.Status) {
	if r.RateLimit > 0 {
		p.line("", "at most %s/s over all routes", units.HumanBytes(r.RateLimit))
	}
	for _, text := range describeDataCap(&r.DataCap) {
		p.line("", "%s", text)
	}
	for _, f := range r.OrphanedRoutes {
		p.line("", "%s", daemon.DescribeOrphanedRoute(f))
	}
	if len(r.ByRoute) > 1 {
		tty.Table(p, "         ", routeRows(r.ByRoute))
		return
	}
	for i := range r.ByRoute {
		if item := &r.ByRoute[i]; !item.PausedSince.IsZero() {
			p.line("", "route %s is paused since %s", item.Name, item.PausedSince)
		}
	}
}

func routeRows(all []api.RouteStatus) [][]string {
	rows := [][]string{{"ROUTE", "STATE", "TOPICS", "BACKLOG", "BYTES", "RATE", "LIMIT", "PAUSED SINCE"}}
	for i := range all {
		r := &all[i]
		limit, paused := "-", "-"
		if r.RateLimit > 0 {
			limit = units.HumanBytes(r.RateLimit) + "/s"
		}
		if !r.PausedSince.IsZero() {
			paused = r.PausedSince.String()
		}
		rows = append(rows, []string{
			r.Name, string(r.State), strconv.Itoa(r.Topics), strconv.FormatInt(r.Backlog, 10), units.HumanBytes(r.BacklogBytes),
			units.HumanBytes(int64(r.Rate)) + "/s", limit, paused,
		})
	}
	return rows
}

// describeDataCap say what bounds the use of the link, a line each.
func describeDataCap(t *api.DataCapStatus) (all []string) {
	if t.Monthly > 0 {
		day := t.Ends.Format(time.DateOnly)
		text := fmt.Sprintf("%s of the month's %s are used, the next begins on %s", units.HumanBytes(t.Spent), units.HumanBytes(t.Monthly), day)
		if t.Later > 0 {
			text += fmt.Sprintf("; about %s of what waits are for that one", units.HumanBytes(t.Later))
		}
		all = append(all, text)
	}
	if t.Schedule != "" {
		all = append(all, "the link is used at "+t.Schedule)
	}
	return all
}

// lost shows it, the reasons in their order.
func (p printer) lost(r *api.Losses) {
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
	p.line("", "%s", text)
}

// altered prints the numbers of messages that were not forwarded as published.
func (p printer) altered(r *api.Status) {
	if r.Altered > 0 {
		var kinds []string
		for _, kind := range slices.Sorted(maps.Keys(r.AlteredBy)) {
			kinds = append(kinds, fmt.Sprintf("%d %s", r.AlteredBy[kind], kind))
		}
		p.line("", "%s altered and marked with the property wayside.altered (%s)", units.Count(int(r.Altered), "message"), strings.Join(kinds, ", "))
	}
	if r.LocalOnly > 0 {
		p.line("", "%s not forwarded because the producer disabled replication", units.Count(int(r.LocalOnly), "message"))
	}
}

func describeDownlink(d *api.DownlinkStatus) string {
	text := string(d.State) + ", " + units.Count(int(d.Received), "message") + " received since the start"
	if d.RetrySeconds > 0 {
		text += ", next try in " + units.Seconds(d.RetrySeconds)
	}
	if d.DeadLetters > 0 {
		text += ", " + units.Count(int(d.DeadLetters), "message") + " dead-lettered (latest: " + d.DeadLetterReason + ")"
	}
	if d.Own > 0 {
		text += ", " + units.Count(int(d.Own), "message") + " of this device skipped"
	}
	if d.WithoutSchema > 0 {
		text += ", " + units.Count(int(d.WithoutSchema), "message") + " stored without a schema"
	}
	if d.Reason != "" {
		text += ": " + d.Reason
	}
	return text
}
