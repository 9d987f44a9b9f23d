package cli

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/uplink"
	"wayside/uplink/api"
)

func TestStatus(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	run(t, "", "produce", "temperature", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	for _, text := range []string{"health   healthy", "topics   1 topic", "of 1.0 GiB quota", "uplink   off"} {
		run(t, "", "status", "--admin", b.admin).want(t, exit.OK, text, "")
	}
	b.stop()
	run(t, "", "status", "--admin", b.admin).want(t, exit.Unreachable, "", "wayside: broker not reachable: "+b.admin+": connect: connection refused")
	run(t, "", "status", "--admin", "http://").want(t, exit.Usage, "", "expected http://HOST:PORT")
}

func TestStatusCountsTheConnectionsOfAllProtocols(t *testing.T) {
	var s console.Status
	var out strings.Builder
	s.Clients.Total, s.Clients.ByProtocol = 1, map[string]int{"mqtt": 1}
	if (printer{&out}).status("", &s); !strings.Contains(out.String(), "clients  1 connected (1 mqtt), 0 producers") {
		t.Error(out.String())
	}
}

// A degraded broker makes status exit with 1 and print the reasons.
func TestStatusDegraded(t *testing.T) {
	refused := api.Status{URL: "pulsar://cloud:6650", EdgeID: "pump-7", State: "refused", Reason: "the token is not accepted", Topics: []api.TopicStatus{
		{Topic: "persistent://a/b/c", Target: "persistent://a/b/d", State: "refused", Backlog: 3, OldestAge: 7200, Rate: 2048, BacklogBytes: 4096, Drain: 2, RetrySeconds: 12, DeadLetters: 1},
	}, Omitted: 4}
	degraded := func(reasons ...string) (s console.Status) {
		for _, r := range reasons {
			s.Problems.Add("code", edge.SeverityWarning, "%s", r)
		}
		s.Reasons = reasons
		return s
	}
	full := console.DataDirStatus{Path: "/data", FileSystem: "tmpfs", Warnings: []string{"everything is lost"}}
	for _, c := range []struct {
		status         console.Status
		uplink         api.Status
		stdout, stderr string
	}{
		{degraded("disk failed", "quota reached"), api.Status{State: "off"}, "health   DEGRADED\n         WARNING code: disk failed\n         WARNING code: quota reached\n", "disk failed; quota reached\n"},
		{
			degraded("uplink is refused: the token is not accepted"), refused,
			"persistent://a/b/c -> persistent://a/b/d: refused, 3 messages in backlog, oldest 2h0m0s, 2.0 KiB/s, time to drain 2s, retry in 12s, 1 message dead-lettered\n         4 topics omitted\n",
			"uplink is refused: the token is not accepted\n",
		},
		{degraded("x"), api.Status{State: "off"}, "data     /data on tmpfs, 0 B free\n         WARNING: everything is lost\n", "x\n"},
	} {
		c.status.Sections = console.Sections{Uplink: &c.uplink, Data: &full}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != console.StatusPath {
				http.NotFound(w, r)
				return
			}
			w.Write(marshal(t, c.status))
		}))
		run(t, "", "status", "--admin", server.URL).want(t, exit.Failure, c.stdout, "wayside: broker is degraded: "+server.URL+": "+c.stderr)
		run(t, "", "status", "--json", "--admin", server.URL).want(t, exit.Failure, string(marshal(t, c.status))+"\n", c.stderr)
		run(t, "", "status", "--admin", server.URL+"/elsewhere").want(t, exit.Unreachable, "", "not a Wayside admin endpoint: "+server.URL+"/elsewhere: the server returned 404 Not Found")
		server.Close()
	}
}

func TestStatusPrintsLostMessages(t *testing.T) {
	st := cmdtest.UplinkStatus(3)
	if r := st.Report(100); r.Missing != nil {
		t.Errorf("%+v", r.Missing)
	}
	st.Topics[0].Missing[edge.DropFull], st.Topics[1].Missing[edge.DropFull], st.Topics[1].Missing[edge.DropAge] = 3, 4, 1
	for _, c := range []struct {
		gaps         int
		untold, want string
	}{
		{0, "", "8 messages dropped before forwarding (7 full, 1 expired)\n"},
		{2, "", "(7 full, 1 expired); gap records are pending\n"},
		{2, "not authorized", "(7 full, 1 expired); cannot send gap records: not authorized\n"},
	} {
		st.Topics[1].Gaps, st.GapError = c.gaps, c.untold
		var out strings.Builder
		printer{&out}.lost(st.Report(100).Missing)
		if !strings.HasSuffix(out.String(), c.want) {
			t.Errorf("%q, want %q", out.String(), c.want)
		}
	}
}

func TestStatusPrintsUplink(t *testing.T) {
	since := time.Date(2026, 12, 24, 10, 0, 0, 0, time.UTC)
	st := cmdtest.UplinkStatus(2)
	st.State, st.Reason, st.Since, st.URL = api.Waiting, "the data cap is reached", since, "pulsar://cloud"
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
		printer{&out}.uplink(&r)
		for _, want := range wants {
			if !strings.Contains(out.String(), want) {
				t.Errorf("lacks %q:\n%s", want, out.String())
			}
		}
	}
	show("uplink   waiting since 2026-12-24T10:00:00Z, to pulsar://cloud", "the data cap is reached\n",
		"backlog: 12 messages (60.0 KiB), oldest 2h0m0s, 1.0 KiB/s, time to drain 1m0s\n",
		"since start: 10 forwarded, 3 deduplicated, 1 dead-lettered\n",
		"data cap: 99.0 MiB of 100.0 MiB used, resets on 2027-01-01; about 5.0 MiB of backlog must wait for the reset\n",
		"t -> u: connected, 10 messages in backlog", "  no such namespace\n")
	st.State, st.Reason, st.LastError = api.Connected, "", uplink.LastError{At: since, Topic: "t", Reason: "the cloud cannot be reached"}
	show("recovered; last error at 2026-12-24T10:00:00Z: t: the cloud cannot be reached\n")
}

func TestLagsCountMessagesNotBatches(t *testing.T) {
	b := serve(t, t.TempDir(), setFlags("uplink.url=pulsar://"+unusedAddress(t), "uplink.routes=[{from: t}]")...)
	c := b.client()
	newConsumer(t, c, "t", "local").Close()
	p := newProducer(t, c, pulsar.ProducerOptions{Topic: "t", BatchingMaxPublishDelay: time.Hour})
	for _, size := range []int{100, 10, 1, 1} {
		for range size {
			p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte("x")}, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
		}
		if err := p.FlushWithCtx(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	run(t, "", "consume", "t", "-s", "local", "-n", "103", "--url", b.url).want(t, exit.OK, anything, "")
	var s struct {
		Topics   console.TopicTotals
		Sections struct{ Uplink api.Status }
	}
	cmdtest.Eventually(t, "the uplink counts its backlog", func() bool {
		b.getJSON(console.StatusPath, &s)
		return s.Sections.Uplink.Backlog == 112
	})
	if len(s.Topics.Lags) != 2 {
		t.Fatalf("lags: %+v", s.Topics.Lags)
	}
	var page struct {
		Subscriptions map[string]struct{ MsgBacklog int64 }
	}
	b.getJSON("/admin/v2/persistent/public/default/t/stats?waysideCountMessages=true", &page)
	for _, lag := range s.Topics.Lags {
		want := int64(9)
		if strings.HasPrefix(lag.Subscription, "wayside.uplink") {
			want = 112
		}
		if onPage := page.Subscriptions[lag.Subscription].MsgBacklog; lag.Backlog != want || onPage != want {
			t.Errorf("lag of %s: %d in the status, %d on the topic page, want %d", lag.Subscription, lag.Backlog, onPage, want)
		}
	}
}

func TestFlashLifeText(t *testing.T) {
	for years, want := range map[float64]string{5.48: "5.5 years", 70.1: "over 20 years"} {
		want = "4.0 GiB written per day by all processes; a device rated for 1.0 TiB lasts " + want
		if got := describeFlashLife(&console.DataDirStatus{PerDay: 4 << 30, Endurance: 1 << 40, Years: years}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestStatusDoesNotCountTheUplinkAsAConsumer(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.routes=[{from: a}]")...)
	c := b.client()
	newConsumer(t, c, "a", "s")
	publish(t, newProducer(t, c, producerOptions("a")), "x")
	cmdtest.Eventually(t, "the uplink has forwarded the message", func() bool { return b.metricValue("wayside_uplink_sent_total") == 1 })
	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, "1 producer, 1 consumer\n", anything)
}
