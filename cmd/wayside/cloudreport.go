package main

import (
	"fmt"
	"time"

	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/units"
	"wayside/uplink"
	"wayside/uplink/api"
)

// maxUplinkTopics bounds the topics of the uplink that are told by name: in the status the
// worst of them, in the metrics all or none.
const maxUplinkTopics = 100

// reportUplink returns the uplink section of the status.
func (b *server) reportUplink() *api.Status {
	if b.uplink == nil {
		return &api.Status{State: api.Off, EdgeID: b.edgeID, Routes: len(b.Uplink.Routes), Topics: []api.TopicStatus{}, Downlinks: []api.DownlinkStatus{}, ByRoute: []api.RouteStatus{}}
	}
	st := b.uplink.Status()
	r := st.Report(maxUplinkTopics)
	r.EdgeID, r.Credentials = b.edgeID, b.uplinkCredentialWarnings(&st)
	return r
}

// uplinkCredentialWarnings reports credentials that cannot be loaded or expire soon.
func (b *server) uplinkCredentialWarnings(st *uplink.Status) (warnings []string) {
	for _, f := range b.secrets {
		if text := f.Warning(); text != "" {
			warnings = append(warnings, text)
		}
	}
	if b.Uplink.OAuth2KeyFile == "" && creds.ExpiresSoon(st.Credentials) { // OAuth2's tokens renew themselves
		warnings = append(warnings, fmt.Sprintf("%s is valid until %s: have it renewed", st.Credentials.Description, st.Credentials.NotAfter.UTC().Format(time.DateOnly)))
	}
	return warnings
}

// uplink lays the uplink's section of a status out.
func (w screen) uplink(r *api.Status) {
	if r == nil {
		return
	}
	w.uplinkHead(r)
	if r.State == api.Off {
		return
	}
	w.missing(r.Missing)
	w.fidelity(r)
	w.routes(r)
	for _, text := range unmatchedRoutes(r) {
		w.line("", "%s", text)
	}
	for _, t := range r.Topics {
		w.line("", "%s -> %s: %s", t.Topic, t.Target, describeTopic(&t))
		if t.Reason != "" && t.Reason != r.Reason {
			w.line("", "  %s", t.Reason)
		}
	}
	if r.Omitted > 0 {
		w.line("", "and %s more", units.Count(r.Omitted, "topic"))
	}
	for i := range r.Downlinks {
		d := &r.Downlinks[i]
		w.line("", "%s <- %s: %s", d.To, d.From, describeDownlink(d))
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

// uplinkHead tells how the uplink as a whole stands.
func (w screen) uplinkHead(r *api.Status) {
	if r.State == api.Off {
		w.line("uplink", "off")
		return
	}
	state := string(r.State)
	if !r.Since.IsZero() {
		state += " since " + r.Since.String()
	}
	w.line("uplink", "%s, to %s as %s", state, r.URL, r.EdgeID)
	if r.Reason != "" {
		w.line("", "%s", r.Reason)
	} else if r.LastError != "" {
		w.line("", "well again; last trouble at %s, %s", r.LastErrorAt, r.LastError)
	}
	for _, text := range r.Credentials {
		w.line("", "%s", text)
	}
	w.line("", "%s waiting (%s)%s", units.Count(int(r.Backlog), "message"), units.HumanBytes(r.BacklogBytes), pace(r.OldestAge, r.Rate, r.Drain))
	w.line("", "%d confirmed since the start, %d more there already, %d parked", r.Sent, r.Duplicates, r.DeadLetters)
}

func describeTopic(t *api.TopicStatus) string {
	text := string(t.State) + ", " + units.Count(int(t.Backlog), "message") + " waiting" + pace(t.OldestAge, t.Rate, t.Drain)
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

// pace tells of a backlog how old it is, at what rate it goes, and for how long still.
func pace(oldest, rate, drain float64) (text string) {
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
