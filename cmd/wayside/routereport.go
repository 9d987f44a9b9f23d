package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"wayside/edge/admin"
	"wayside/uplink"
)

func routeReports(all []uplink.RouteStatus) []admin.UplinkRoute {
	list := []admin.UplinkRoute{}
	for i := range all {
		r := &all[i]
		report := admin.UplinkRoute{
			Name: r.Name, State: string(r.State), Reason: r.Reason, Topics: r.Topics,
			Backlog: r.Backlog, BacklogBytes: r.BacklogBytes, Rate: r.Rate, RateLimit: r.RateLimit,
		}
		if r.Paused != nil {
			report.PausedSince = stamp(*r.Paused)
		}
		list = append(list, report)
	}
	return list
}

// routes shows what is paused, and each route where there are several.
func (w screen) routes(r *uplinkReport) {
	if r.RateLimit > 0 {
		w.line("", "at most %s/s over all routes", roughSize(r.RateLimit))
	}
	for _, text := range tariffTexts(&r.Tariff) {
		w.line("", "%s", text)
	}
	for _, f := range r.Former {
		w.line("", "%s", formerText(f))
	}
	if len(r.ByRoute) > 1 {
		table(w, "         ", routeRows(r.ByRoute))
		return
	}
	for i := range r.ByRoute {
		if p := &r.ByRoute[i]; p.PausedSince != "" {
			w.line("", "route %s is paused since %s", p.Name, p.PausedSince)
		}
	}
}

func routeRows(all []admin.UplinkRoute) [][]string {
	rows := [][]string{{"ROUTE", "STATE", "TOPICS", "BACKLOG", "BYTES", "RATE", "LIMIT", "PAUSED SINCE"}}
	for i := range all {
		r := &all[i]
		limit, paused := "-", "-"
		if r.RateLimit > 0 {
			limit = roughSize(r.RateLimit) + "/s"
		}
		if r.PausedSince != "" {
			paused = r.PausedSince
		}
		rows = append(rows, []string{
			r.Name, r.State, strconv.Itoa(r.Topics), strconv.FormatInt(r.Backlog, 10), roughSize(r.BacklogBytes),
			roughSize(int64(r.Rate)) + "/s", limit, paused,
		})
	}
	return rows
}

func tariffReport(t *uplink.TariffStatus) admin.UplinkTariff {
	r := admin.UplinkTariff{Wire: t.Wire, Budget: t.Budget, Spent: t.Spent, Later: t.Later, Hours: t.Hours}
	if !t.Ends.IsZero() {
		r.Ends = t.Ends.Format(time.RFC3339)
	}
	return r
}

// tariffTexts say what bounds the use of the link, a line each.
func tariffTexts(t *admin.UplinkTariff) (all []string) {
	if t.Budget > 0 {
		day, _, _ := strings.Cut(t.Ends, "T")
		text := fmt.Sprintf("%s of the month's %s are used, the next begins on %s", roughSize(t.Spent), roughSize(t.Budget), day)
		if t.Later > 0 {
			text += fmt.Sprintf("; about %s of what waits are for that one", roughSize(t.Later))
		}
		all = append(all, text)
	}
	if t.Hours != "" {
		all = append(all, "the link is used at "+t.Hours)
	}
	return all
}

func formerReport(f uplink.FormerRoute) admin.UplinkFormer {
	return admin.UplinkFormer{Name: f.Name, Topics: f.Topics, Messages: f.Messages, Bytes: f.Bytes}
}

func formerReports(all []uplink.FormerRoute) (list []admin.UplinkFormer) {
	for _, f := range all {
		list = append(list, formerReport(f))
	}
	return list
}

// formerText says of a route that is no more what to do about it.
func formerText(f admin.UplinkFormer) string {
	return fmt.Sprintf("route %s is no longer configured and holds %s (%s) in %s: wayside uplink routes delete %s",
		f.Name, count(int(f.Messages), "message"), roughSize(f.Bytes), count(f.Topics, "topic"), f.Name)
}
