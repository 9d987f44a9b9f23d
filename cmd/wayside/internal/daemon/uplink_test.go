package daemon

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/expfmt"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge"
	"wayside/edge/admin/metrics"
	"wayside/uplink"
	"wayside/uplink/api"
)

func TestStatusListsFailingTopicsFirst(t *testing.T) {
	r := new(cmdtest.UplinkStatus(300)).Report(maxUplinkTopics)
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

	few := new(cmdtest.UplinkStatus(3)).Report(maxUplinkTopics)
	if len(few.Topics) != 3 || few.Omitted != 0 || few.Topics[0].Topic != "persistent://public/a/t0" {
		t.Errorf("of three: %+v", few)
	}
}

func TestLostMessagesMetric(t *testing.T) {
	st := cmdtest.UplinkStatus(3)
	st.Topics[0].Missing[edge.DropFull] = 3
	st.Topics[1].Missing[edge.DropFull] = 4
	if !scrapeLines(t,
		st)["wayside_uplink_missing_total cluster=standalone namespace=public/b reason=full remote_cluster=cloud route=r 4"] {
		t.Error("the metric is missing")
	}
}

// Above maxUplinkTopics, per-topic series are replaced by sums per namespace.
func TestUplinkMetricsAreBounded(t *testing.T) {
	perTopic := len(metrics.Families(api.TopicMetrics{}))
	fixed := 2*int(edge.NumDropReasons) + len(metrics.Families(api.DataCapStatus{})) + 3
	lines := scrapeLines(t, cmdtest.UplinkStatus(maxUplinkTopics))
	if want := maxUplinkTopics*perTopic + fixed; len(lines) != want {
		t.Errorf("got %d series, want %d", len(lines), want)
	}

	lines = scrapeLines(t, cmdtest.UplinkStatus(300))
	if want := 2*perTopic + fixed; len(lines) != want {
		t.Errorf("got %d series, want %d", len(lines), want)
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

// scrapeLines returns the series of a scrape, with sorted labels.
func scrapeLines(t *testing.T, st uplink.Status) map[string]bool {
	t.Helper()
	families, err := metrics.NewGatherer("standalone", func() any { return st.Metrics(maxUplinkTopics) }).Gather()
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

func TestDownlinkMetrics(t *testing.T) {
	st := cmdtest.UplinkStatus(2)
	st.Downlinks = []api.DownlinkStatus{
		{From: "persistent://a/b/c", To: "persistent://d/e/f", State: api.Connected, Received: 7},
	}
	all := scrapeLines(t, st)

	for _, want := range []string{
		"wayside_downlink_received_total cluster=standalone from=persistent://a/b/c remote_cluster=cloud topic=persistent://d/e/f 7",
		"wayside_downlink_connected cluster=standalone from=persistent://a/b/c remote_cluster=cloud topic=persistent://d/e/f 1",
	} {
		if !all[want] {
			t.Errorf("%s is missing in %v", want, all)
		}
	}
}

func TestUplinkStateMetricHasFixedReasons(t *testing.T) {
	for state, want := range map[api.State]string{
		api.Connected:  "none",
		api.BackingOff: "unreachable",
		api.Refused:    "refused",
		api.Waiting:    "local",
		api.Paused:     "paused",
	} {
		line := "wayside_uplink_state cluster=standalone reason=" + want + " remote_cluster=cloud state="
		found := false
		for got := range scrapeLines(t, uplink.Status{State: state, Reason: "dial tcp 192.0.2.1:6650: secret"}) {
			found = found || strings.HasPrefix(got, line)
			if strings.Contains(got, "secret") {
				t.Errorf("error text in a label: %s", got)
			}
		}

		if !found {
			t.Errorf("state %s lacks reason %s", state, want)
		}
	}
}
