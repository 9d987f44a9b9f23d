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

// uplink prints the uplink section of a status.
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
		p.line("", "%s omitted", units.Count(r.Omitted, "topic"))
	}
	for i := range r.Downlinks {
		d := &r.Downlinks[i]
		p.line("", "%s <- %s: %s", d.To, d.From, describeDownlink(d))
	}
}

// unmatchedRoutes returns a warning for each route that matches no topic, which suggests a typo.
func unmatchedRoutes(r *api.Status) (texts []string) {
	for _, route := range r.ByRoute {
		if route.Topics == 0 && r.Uncounted == 0 {
			texts = append(texts, "route "+route.Name+" matches no topic yet; check its from pattern")
		}
	}
	return texts
}

// uplinkSummary prints the uplink's state and totals.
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
		p.line("", "recovered; last error at %s: %s", r.LastErrorAt, r.LastError)
	}
	for _, text := range r.Credentials {
		p.line("", "%s", text)
	}
	p.line("", "backlog: %s (%s)%s", units.Count(int(r.Backlog), "message"), units.HumanBytes(r.BacklogBytes), describeDrain(r.OldestAge, r.Rate, r.Drain))
	p.line("", "since start: %d forwarded, %d deduplicated, %d dead-lettered", r.Sent, r.Duplicates, r.DeadLetters)
}

func describeTopic(t *api.TopicStatus) string {
	text := string(t.State) + ", " + units.Count(int(t.Backlog), "message") + " in backlog" + describeDrain(t.OldestAge, t.Rate, t.Drain)
	if t.RetrySeconds > 0 {
		text += ", retry in " + units.Seconds(t.RetrySeconds)
	}
	if t.Repeated > 0 {
		text += ", " + units.Count(int(t.Repeated), "message") + " possibly duplicated"
	}
	if t.Reordered > 0 {
		text += ", " + units.Count(int(t.Reordered), "message") + " out of order"
	}
	if t.Altered > 0 {
		text += ", " + units.Count(int(t.Altered), "message") + " altered"
	}
	if t.DeadLetters > 0 {
		text += ", " + units.Count(int(t.DeadLetters), "message") + " dead-lettered"
	}
	return text
}

// describeDrain formats a backlog's age in seconds, its drain rate in bytes per second and the
// remaining seconds.
func describeDrain(oldest, rate, drain float64) (text string) {
	if oldest > 0 {
		text += ", oldest " + units.Seconds(oldest)
	}
	if rate > 0 {
		text += ", " + units.HumanBytes(int64(rate)) + "/s"
	}
	if drain >= 1 {
		text += ", time to drain " + units.Seconds(drain)
	}
	return text
}

// routes prints limits and paused routes, and a table if there are several routes.
func (p printer) routes(r *api.Status) {
	if r.RateLimit > 0 {
		p.line("", "global rate limit: %s/s", units.HumanBytes(r.RateLimit))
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
			p.line("", "route %s paused since %s", item.Name, item.PausedSince)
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

// describeDataCap returns a line each for the data cap and the schedule, if they are set.
func describeDataCap(t *api.DataCapStatus) (all []string) {
	if t.Monthly > 0 {
		day := t.Ends.Format(time.DateOnly)
		text := fmt.Sprintf("data cap: %s of %s used, resets on %s", units.HumanBytes(t.Spent), units.HumanBytes(t.Monthly), day)
		if t.Later > 0 {
			text += fmt.Sprintf("; about %s of backlog must wait for the reset", units.HumanBytes(t.Later))
		}
		all = append(all, text)
	}
	if t.Schedule != "" {
		all = append(all, "schedule: "+t.Schedule)
	}
	return all
}

// lost prints the number of dropped messages by reason.
func (p printer) lost(r *api.Losses) {
	if r == nil {
		return
	}
	var parts []string
	sum := int64(0)
	for reason := range edge.NumDropReasons {
		if n := r.Messages[reason.String()]; n > 0 {
			sum += n
			parts = append(parts, fmt.Sprintf("%d %s", n, reason))
		}
	}
	text := units.Count(int(sum), "message") + " dropped before forwarding (" + strings.Join(parts, ", ") + ")"
	switch {
	case r.GapError != "":
		text += "; cannot send gap records: " + r.GapError
	case r.Gaps > 0:
		text += "; gap records are pending"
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
	text := string(d.State) + ", " + units.Count(int(d.Received), "message") + " received since start"
	if d.RetrySeconds > 0 {
		text += ", retry in " + units.Seconds(d.RetrySeconds)
	}
	if d.DeadLetters > 0 {
		text += ", " + units.Count(int(d.DeadLetters), "message") + " dead-lettered (latest: " + d.DeadLetterReason + ")"
	}
	if d.Own > 0 {
		text += ", " + units.Count(int(d.Own), "message") + " from this device skipped"
	}
	if d.WithoutSchema > 0 {
		text += ", " + units.Count(int(d.WithoutSchema), "message") + " stored without a schema"
	}
	if d.Reason != "" {
		text += ": " + d.Reason
	}
	return text
}
