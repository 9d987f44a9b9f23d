package cli

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/uplink/api"
)

func TestStatus(t *testing.T) {
	t.Parallel()
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	run(t, "", "produce", "temperature", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	for _, text := range []string{"health   healthy", "topics   1 topic", "of 1.0 GiB quota", "uplink   off"} {
		run(t, "", "status", "--admin", b.admin).want(t, exit.OK, text, "")
	}
	b.stop()
	run(t, "", "status", "--admin", b.admin).want(t, exit.Unreachable, "", "wayside: broker not reachable: "+b.admin+": connect: connection refused")
	run(t, "", "status", "--admin", "http://").want(t, exit.Usage, "", "expected http://HOST:PORT")
}

// A degraded broker makes status exit with 1 and print the reasons.
func TestStatusDegraded(t *testing.T) {
	t.Parallel()
	refused := api.Status{URL: "pulsar://cloud:6650", EdgeID: "pump-7", State: "refused", Reason: "the token is not accepted", Topics: []api.TopicStatus{
		{
			Topic: "persistent://a/b/c", Target: "persistent://a/b/d", State: "refused", Backlog: 3, OldestAge: 7200, Rate: 2048, BacklogBytes: 4096, Drain: 2, RetrySeconds: 12,
			TopicCounters: api.TopicCounters{DeadLetters: 1},
		},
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

func TestBacklogsCountMessagesNotBatches(t *testing.T) {
	t.Parallel()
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
	if l := s.Topics.Largest; len(l) != 1 || l[0].BacklogMessages != 112 {
		t.Fatalf("largest backlogs: %+v", l)
	}
	var page struct {
		Subscriptions map[string]struct{ MsgBacklog int64 }
	}
	b.getJSON("/admin/v2/persistent/public/default/t/stats?waysideCountMessages=true", &page)
	if all := page.Subscriptions; len(all) != 2 || all["local"].MsgBacklog != 9 || all["wayside.uplink.t"].MsgBacklog != 112 {
		t.Errorf("backlogs on the topic page: %+v, want 9 and 112", all)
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
