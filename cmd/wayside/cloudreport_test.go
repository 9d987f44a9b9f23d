package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

// statusOf is an uplink with so many topics, half of them in another namespace. The last
// one is refused, the one before it backs off.
func statusOf(n int) uplink.Status {
	st := uplink.Status{Cluster: "cloud", State: api.Refused, Reason: "no"}
	for i := range n {
		topic := fmt.Sprintf("persistent://public/%s/t%d", []string{"a", "b"}[i%2], i)
		st.Topics = append(st.Topics, uplink.TopicStatus{TopicStatus: api.TopicStatus{
			Route: "r", Topic: topic, State: api.Connected, Backlog: 2, BacklogBytes: int64(i), OldestAge: float64(i), Sent: 3,
		}})
	}
	st.Topics[n-1].State, st.Topics[n-1].BacklogBytes = api.Refused, 0
	st.Topics[n-2].State = api.BackingOff
	return st
}

// What is left out of a long list is never what is in trouble.
func TestReportNamesTheWorst(t *testing.T) {
	r := new(statusOf(300)).Report(maxUplinkTopics)
	if len(r.Topics) != maxUplinkTopics || r.Omitted != 200 || r.Backlog != 600 || r.Sent != 900 {
		t.Errorf("%d topics and %d more, backlog %d, sent %d", len(r.Topics), r.Omitted, r.Backlog, r.Sent)
	}
	for i, want := range []api.State{"refused", "backing off", "connected"} {
		if r.Topics[i].State != want {
			t.Errorf("topic %d is %s, want %s", i, r.Topics[i].State, want)
		}
	}
	if r.Topics[2].BacklogBytes != 297 || r.Topics[99].BacklogBytes != 200 {
		t.Errorf("backlogs from %d to %d", r.Topics[2].BacklogBytes, r.Topics[99].BacklogBytes)
	}
	few := new(statusOf(3)).Report(maxUplinkTopics)
	if len(few.Topics) != 3 || few.Omitted != 0 || few.Topics[0].Topic != "persistent://public/a/t0" {
		t.Errorf("of three: %+v", few)
	}
}

// What is missing is said with its reason, and whether the cloud knows.
func TestReportOfWhatIsMissing(t *testing.T) {
	st := statusOf(3)
	if r := st.Report(100); r.Missing != nil {
		t.Errorf("%+v", r.Missing)
	}
	st.Topics[0].Missing[edge.DropFull], st.Topics[1].Missing[edge.DropFull], st.Topics[1].Missing[edge.DropAge] = 3, 4, 1
	for _, c := range []struct {
		gaps         int
		untold, want string
	}{
		{0, "", "8 messages will never arrive (7 full, 1 expired)\n"},
		{2, "", "(7 full, 1 expired): the cloud is still to be told which\n"},
		{2, "no rights", "(7 full, 1 expired), and the cloud cannot be told which: no rights\n"},
	} {
		st.Topics[1].Gaps, st.GapError = c.gaps, c.untold
		var out strings.Builder
		screen{&out}.missing(st.Report(100).Missing)
		if !strings.HasSuffix(out.String(), c.want) {
			t.Errorf("%q, want %q", out.String(), c.want)
		}
	}
}

func TestLostMessagesMetric(t *testing.T) {
	st := statusOf(3)
	st.Topics[0].Missing[edge.DropFull], st.Topics[1].Missing[edge.DropFull] = 3, 4
	if !gathered(t, st)["wayside_uplink_missing_total cluster=standalone namespace=public/b reason=full remote_cluster=cloud route=r 4"] {
		t.Error("no metric of it")
	}
}

// Up to the bound every topic has its own figures, above it namespaces have sums.
func TestUplinkMetricsAreBounded(t *testing.T) {
	lines := gathered(t, statusOf(maxUplinkTopics))
	if want := maxUplinkTopics*len(uplinkColumns) + 2*int(edge.NumDropReasons) + len(linkColumns) + 2; len(lines) != want {
		t.Errorf("%d figures, want %d", len(lines), want)
	}
	lines = gathered(t, statusOf(300))
	if want := 2*len(uplinkColumns) + 2*int(edge.NumDropReasons) + len(linkColumns) + 2; len(lines) != want {
		t.Errorf("%d figures, want %d", len(lines), want)
	}
	for _, want := range []string{
		"pulsar_replication_backlog cluster=standalone namespace=public/a remote_cluster=cloud route=r 300",
		"pulsar_replication_connected_count cluster=standalone namespace=public/a remote_cluster=cloud route=r 149",
		"pulsar_replication_disconnected_count cluster=standalone namespace=public/b remote_cluster=cloud route=r 1",
		"pulsar_replication_delay_in_seconds cluster=standalone namespace=public/b remote_cluster=cloud route=r 299",
		"wayside_uplink_state cluster=standalone reason=refused remote_cluster=cloud state=refused 1",
		"wayside_uplink_sent_total cluster=standalone namespace=public/b remote_cluster=cloud route=r 450",
	} {
		if !lines[want] {
			t.Errorf("lacks %s in %v", want, lines)
		}
	}
}

// gathered are the figures of a scrape, a line each.
func gathered(t *testing.T, st uplink.Status) map[string]bool {
	t.Helper()
	registry, err := admin.NewRegistry("standalone", newUplinkMetrics(func() uplink.Status { return st }))
	if err != nil {
		t.Fatal(err)
	}
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(&text, f); err != nil {
			t.Fatal(err)
		}
	}
	lines := map[string]bool{}
	for line := range strings.Lines(text.String()) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), "{")
		labels, value, ok := strings.Cut(rest, "} ")
		if ok {
			all := strings.Split(strings.ReplaceAll(labels, `"`, ""), ",")
			slices.Sort(all)
			lines[strings.Join(append(append([]string{name}, all...), value), " ")] = true
		}
	}
	return lines
}

// What a person wants to know of the uplink stands on the screen, in words.
func TestUplinkOnTheScreen(t *testing.T) {
	since := time.Date(2026, 12, 24, 10, 0, 0, 0, time.UTC)
	st := statusOf(2)
	st.State, st.Reason, st.Since, st.URL = api.Waiting, "the month's budget is used up", since, "pulsar://cloud"
	st.Topics[0] = uplink.TopicStatus{TopicStatus: api.TopicStatus{
		Topic: "t", Target: "u", State: api.Connected, Backlog: 10, BacklogBytes: 60 << 10, Rate: 1 << 10, OldestAge: 7200, Sent: 7, Duplicates: 3, DeadLetters: 1,
	}}
	st.Topics[1].Reason = "no such namespace"
	st.DataCap = api.DataCapStatus{Monthly: 100 << 20, Spent: 99 << 20, Ends: since.AddDate(0, 0, 8), Later: 5 << 20}
	show := func(wants ...string) {
		t.Helper()
		var r api.Status
		if err := json.Unmarshal(marshal(t, st.Report(100)), &r); err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		screen{&out}.uplink(&r)
		for _, want := range wants {
			if !strings.Contains(out.String(), want) {
				t.Errorf("lacks %q:\n%s", want, out.String())
			}
		}
	}
	show("uplink   waiting since 2026-12-24T10:00:00Z, to pulsar://cloud", "the month's budget is used up\n",
		"12 messages waiting (60.0 KiB), the oldest for 2h0m0s, 1.0 KiB/s, done in 1m0s\n",
		"10 confirmed since the start, 3 more there already, 1 parked\n",
		"99.0 MiB of the month's 100.0 MiB are used, the next begins on 2027-01-01; about 5.0 MiB of what waits are for that one\n",
		"t -> u: connected, 10 messages waiting", "  no such namespace\n")
	st.State, st.Reason, st.LastError = api.Connected, "", uplink.LastError{At: since, Topic: "t", Reason: "the cloud cannot be reached"}
	show("well again; last trouble at 2026-12-24T10:00:00Z, t: the cloud cannot be reached\n")
}
