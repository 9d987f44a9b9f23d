package main

import (
	"fmt"
	"strconv"
	"time"

	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/uplink/api"
)

// routes shows what is paused, and each route where there are several.
func (w screen) routes(r *api.Status) {
	if r.RateLimit > 0 {
		w.line("", "at most %s/s over all routes", units.HumanBytes(r.RateLimit))
	}
	for _, text := range tariffTexts(&r.DataCap) {
		w.line("", "%s", text)
	}
	for _, f := range r.OrphanedRoutes {
		w.line("", "%s", formerText(f))
	}
	if len(r.ByRoute) > 1 {
		tty.Table(w, "         ", routeRows(r.ByRoute))
		return
	}
	for i := range r.ByRoute {
		if p := &r.ByRoute[i]; !p.PausedSince.IsZero() {
			w.line("", "route %s is paused since %s", p.Name, p.PausedSince)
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

// tariffTexts say what bounds the use of the link, a line each.
func tariffTexts(t *api.DataCapStatus) (all []string) {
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

// formerText says of a route that is no more what to do about it.
func formerText(f api.OrphanedRoute) string {
	return fmt.Sprintf("route %s is no longer configured and holds %s (%s) in %s: wayside uplink routes delete %s",
		f.Name, units.Count(int(f.Messages), "message"), units.HumanBytes(f.Bytes), units.Count(f.Topics, "topic"), f.Name)
}
