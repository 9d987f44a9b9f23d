package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"wayside/edge/admin"
	"wayside/uplink"
)

// maxUplinkTopics bounds the topics of the uplink that are told by name: in the status the
// worst of them, in the metrics all or none.
const maxUplinkTopics = 100

// uplinkReport is what status says of the uplink.
type uplinkReport struct {
	URL          string           `json:"url"`
	EdgeID       string           `json:"edgeId"`
	State        string           `json:"state"` // off, or the gravest of its topics
	Reason       string           `json:"reason,omitempty"`
	Since        string           `json:"since,omitempty"`       // RFC 3339
	LastTrouble  string           `json:"lastTrouble,omitempty"` // also when all is well since
	TroubleAt    string           `json:"lastTroubleAt,omitempty"`
	Routes       int              `json:"routes"`
	Backlog      int64            `json:"backlog"` // messages
	BacklogBytes int64            `json:"backlogBytes"`
	OldestAge    float64          `json:"oldestSeconds"`
	Rate         float64          `json:"bytesPerSecond"`
	Drain        float64          `json:"drainSeconds,omitempty"` // at that rate
	Sent         int64            `json:"sent"`                   // messages confirmed by the cloud since start
	Duplicates   int64            `json:"duplicates"`             // of them the cloud had already
	Parked       int64            `json:"parked"`
	LocalOnly    int64            `json:"localOnly"`           // messages not forwarded because their producer disabled replication
	Altered      int64            `json:"altered"`             // messages forwarded with a field changed
	AlteredBy    map[string]int64 `json:"alteredBy,omitempty"` // by kind; a message may have several
	Topics       []uplinkTopic    `json:"topics"`
	Left         int              `json:"left"`                // topics beyond those named
	Uncounted    int              `json:"uncounted,omitempty"` // topics whose backlog is not known yet
	Deferred     int              `json:"deferred,omitempty"`  // of those, topics that wait for memory
	Downlinks    []downReport     `json:"downlinks"`

	RateLimit int64               `json:"rateLimit"` // over all routes, bytes a second, 0 for none
	Tariff    admin.UplinkTariff  `json:"tariff"`
	ByRoute   []admin.UplinkRoute `json:"byRoute"`

	Missing *missingReport `json:"missing,omitempty"`

	Former []admin.UplinkFormer `json:"former,omitempty"` // no longer configured, with cursors still

	Credentials []string `json:"credentials,omitempty"` // what somebody has to do about them
}

type uplinkTopic struct {
	Route        string  `json:"route"`
	Topic        string  `json:"topic"`
	Target       string  `json:"target"`
	State        string  `json:"state"`
	Since        string  `json:"since,omitempty"` // RFC 3339
	RetrySeconds float64 `json:"retrySeconds,omitempty"`
	Reason       string  `json:"reason,omitempty"`
	Backlog      int64   `json:"backlog"`
	BacklogBytes int64   `json:"backlogBytes"`
	OldestAge    float64 `json:"oldestSeconds"`
	Rate         float64 `json:"bytesPerSecond"`
	Drain        float64 `json:"drainSeconds,omitempty"` // at that rate
	Sent         int64   `json:"sent"`
	SentBytes    int64   `json:"sentBytes"`
	HandedBytes  int64   `json:"handedBytes"` // to the client, repeats included
	Duplicates   int64   `json:"duplicates"`
	Parked       int64   `json:"parked"`
	LocalOnly    int64   `json:"localOnly"`
	Altered      int64   `json:"altered"`
	Returned     int64   `json:"returned"` // had come down from the cloud, do not go up again
	Reconnects   int64   `json:"reconnects"`
	Conflicts    int64   `json:"conflicts"`
	Rivals       int64   `json:"rivals"`    // of them because somebody else sends under this device's id
	Repeated     int64   `json:"repeated"`  // sent again though they may have arrived: at least once
	Reordered    int64   `json:"reordered"` // stored after a later message because the first send was refused
	SendErrors   int64   `json:"sendErrors"`
}

func (b *server) reportUplink() any {
	if b.uplink == nil {
		return uplinkReport{State: "off", EdgeID: b.edgeID, Routes: len(b.Uplink.Routes), Topics: []uplinkTopic{}, Downlinks: []downReport{}, ByRoute: []admin.UplinkRoute{}}
	}
	st := b.uplink.Status()
	r := reportOf(st, time.Now())
	r.EdgeID, r.Routes = b.edgeID, len(st.Routes)
	r.Credentials = b.uplinkCredentialWarnings(&st)
	return r
}

// uplinkCredentialWarnings reports credentials that cannot be loaded or expire soon.
func (b *server) uplinkCredentialWarnings(st *uplink.Status) (warnings []string) {
	for _, f := range b.secrets {
		if text := f.complaint(); text != "" {
			warnings = append(warnings, text)
		}
	}
	if b.Uplink.ClientFile == "" && endsSoon(st.Own) { // OAuth2's tokens renew themselves
		warnings = append(warnings, fmt.Sprintf("%s is valid until %s: have it renewed", st.Own.What, st.Own.Until.UTC().Format(time.DateOnly)))
	}
	return warnings
}

// reportOf adds the topics up, and names as many as may be.
func reportOf(st uplink.Status, now time.Time) uplinkReport {
	r := uplinkReport{URL: st.URL, State: string(st.State), Reason: st.Reason, Uncounted: st.Uncounted, Deferred: st.Deferred, Topics: []uplinkTopic{}, Downlinks: downReports(st.Downlinks, now),
		RateLimit: st.RateLimit, Tariff: tariffReport(&st.Tariff), ByRoute: routeReports(st.Routes), Former: formerReports(st.Former), Missing: missingIn(&st)}
	if !st.Since.IsZero() {
		r.Since = stamp(st.Since)
	}
	if !st.Last.At.IsZero() {
		r.LastTrouble, r.TroubleAt = st.Last.Topic+": "+st.Last.Reason, stamp(st.Last.At)
	}
	named := st.Topics
	if len(named) > maxUplinkTopics {
		named = worst(named)
		r.Left = len(st.Topics) - len(named)
	}
	for i := range named {
		r.Topics = append(r.Topics, topicReport(&named[i], now))
	}
	for i := range st.Topics {
		t := &st.Topics[i]
		r.Backlog += t.Backlog
		r.BacklogBytes += t.BacklogBytes
		r.OldestAge = max(r.OldestAge, t.OldestAge.Seconds())
		r.Rate += t.Rate
		r.Sent += t.Sent
		r.Duplicates += t.Duplicates
		r.Parked += t.Parked
		r.addFidelity(t)
	}
	if r.Rate > 0 {
		r.Drain = float64(r.BacklogBytes) / r.Rate
	}
	return r
}

// worst are the topics of which somebody has to know: those in trouble, the refused ones
// first, then those with the most that waits.
func worst(all []uplink.TopicStatus) []uplink.TopicStatus {
	grave := func(t *uplink.TopicStatus) int {
		return slices.Index([]uplink.State{uplink.BackingOff, uplink.Refused}, t.State)
	}
	sorted := slices.Clone(all)
	slices.SortStableFunc(sorted, func(a, b uplink.TopicStatus) int {
		return cmp.Or(cmp.Compare(grave(&b), grave(&a)), cmp.Compare(b.BacklogBytes, a.BacklogBytes))
	})
	return sorted[:maxUplinkTopics]
}

func topicReport(t *uplink.TopicStatus, now time.Time) uplinkTopic {
	r := uplinkTopic{
		Route: t.Route, Topic: t.Topic, Target: t.Target, State: string(t.State), Reason: t.Reason,
		Backlog: t.Backlog, BacklogBytes: t.BacklogBytes, OldestAge: t.OldestAge.Seconds(), Rate: t.Rate,
		Sent: t.Sent, SentBytes: t.SentBytes, HandedBytes: t.Handed, Duplicates: t.Duplicates,
		LocalOnly: t.LocalOnly, Altered: t.Altered,
		Parked: t.Parked, Returned: t.Returned, Reconnects: t.Reconnects, Conflicts: t.Conflicts, Rivals: t.Rivals, Repeated: t.Repeated,
		Reordered: t.Reordered, SendErrors: t.Refusals,
	}
	if !t.Since.IsZero() {
		r.Since = t.Since.UTC().Format(time.RFC3339)
	}
	if left := t.Until.Sub(now); !t.Until.IsZero() && left > 0 {
		r.RetrySeconds = left.Seconds()
	}
	if t.Rate > 0 {
		r.Drain = float64(t.BacklogBytes) / t.Rate
	}
	return r
}

// uplink lays the uplink's section of a status out.
func (w screen) uplink(raw json.RawMessage) {
	var r uplinkReport
	if raw == nil || json.Unmarshal(raw, &r) != nil {
		return
	}
	w.uplinkHead(&r)
	if r.State == "off" {
		return
	}
	w.missing(r.Missing)
	w.fidelity(&r)
	w.routes(&r)
	for _, text := range r.unmatched() {
		w.line("", "%s", text)
	}
	for _, t := range r.Topics {
		w.line("", "%s -> %s: %s", t.Topic, t.Target, t.describe())
		if t.Reason != "" && t.Reason != r.Reason {
			w.line("", "  %s", t.Reason)
		}
	}
	if r.Left > 0 {
		w.line("", "and %s more", count(r.Left, "topic"))
	}
	for i := range r.Downlinks {
		d := &r.Downlinks[i]
		w.line("", "%s <- %s: %s", d.To, d.From, d.describe())
	}
}

// unmatched tells of routes that no topic takes, as happens by a slip in one.
func (r *uplinkReport) unmatched() (texts []string) {
	for _, route := range r.ByRoute {
		if route.Topics == 0 && r.Uncounted == 0 {
			texts = append(texts, "route "+route.Name+" matches no topic so far: is its from right?")
		}
	}
	return texts
}

// uplinkHead tells how the uplink as a whole stands.
func (w screen) uplinkHead(r *uplinkReport) {
	if r.State == "off" {
		w.line("uplink", "off")
		return
	}
	state := r.State
	if r.Since != "" {
		state += " since " + r.Since
	}
	w.line("uplink", "%s, to %s as %s", state, r.URL, r.EdgeID)
	if r.Reason != "" {
		w.line("", "%s", r.Reason)
	} else if r.LastTrouble != "" {
		w.line("", "well again; last trouble at %s, %s", r.TroubleAt, r.LastTrouble)
	}
	for _, text := range r.Credentials {
		w.line("", "%s", text)
	}
	w.line("", "%s waiting (%s)%s", count(int(r.Backlog), "message"), roughSize(r.BacklogBytes), pace(r.OldestAge, r.Rate, r.Drain))
	w.line("", "%d confirmed since the start, %d more there already, %d parked", r.Sent, r.Duplicates, r.Parked)
}

func (t *uplinkTopic) describe() string {
	text := t.State + ", " + count(int(t.Backlog), "message") + " waiting" + pace(t.OldestAge, t.Rate, t.Drain)
	if t.RetrySeconds > 0 {
		text += ", next try in " + seconds(t.RetrySeconds)
	}
	if t.Repeated > 0 {
		text += ", " + count(int(t.Repeated), "message") + " at least once"
	}
	if t.Reordered > 0 {
		text += ", " + count(int(t.Reordered), "message") + " out of order"
	}
	if t.Altered > 0 {
		text += ", " + count(int(t.Altered), "message") + " altered"
	}
	if t.Parked > 0 {
		text += ", " + count(int(t.Parked), "message") + " parked"
	}
	return text
}

// pace tells of a backlog how old it is, at what rate it goes, and for how long still.
func pace(oldest, rate, drain float64) (text string) {
	if oldest > 0 {
		text += ", the oldest for " + seconds(oldest)
	}
	if rate > 0 {
		text += ", " + roughSize(int64(rate)) + "/s"
	}
	if drain >= 1 {
		text += ", done in " + seconds(drain)
	}
	return text
}

func seconds(s float64) string {
	return (time.Duration(s * float64(time.Second))).Round(time.Second).String()
}
