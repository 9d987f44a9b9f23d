package systemtest

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func TestConnectionLimitPerAddress(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags("limits.connections_per_address=1")...)
	from := func(host byte) *wiretest.Peer {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}).Dial("tcp",
			b.address("pulsar"))
		if err != nil {
			t.Fatal(err)
		}

		p := wiretest.NewPeer(conn, cmdtest.Timeout)
		t.Cleanup(func() { _ = p.Close() })
		if _, err := p.Connect(); err != nil {
			return nil
		}

		return p
	}
	first := from(2)
	if first == nil || from(2) != nil || from(3) == nil || from(1) == nil || from(1) == nil {
		t.Fatal("want one connection per remote address and no limit for the local one")
	}

	b.waitLog("connection refused: too many connections",
		"err", "close some or raise limits.connections_per_address, which is 1")
	_ = first.Close()
	cmdtest.Eventually(t, "the slot is released", func() bool { return from(2) != nil })
}

// The limits apply to both the Pulsar protocol and the admin API.
func TestTopicAndSubscriptionLimitsPerRole(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, setFlags("limits.topics_per_role=1", "limits.subscriptions_per_role=1")...)
	p, _ := b.dial("tenantadmin")
	for i, step := range []struct{ topic, subscription, want string }{
		{"a", "", "PRODUCER_SUCCESS"}, {"b", "", "limits.topics_per_role"}, {"b", "s", "limits.topics_per_role"},
		{"a", "s", "SUCCESS"}, {"a", "other", "limits.subscriptions_per_role"}, {"t", "s", "SUCCESS"},
	} {
		id := new(uint64(i))
		topic := new("persistent://plant/line/" + step.topic)
		got := ""
		if step.subscription == "" {
			got = b.roundTrip(p, &pulsarpb.CommandProducer{Topic: topic, ProducerId: id, RequestId: id})
		} else {
			got = b.roundTrip(p, &pulsarpb.CommandSubscribe{
				Topic:        topic,
				Subscription: &step.subscription,
				SubType:      pulsarpb.CommandSubscribe_Shared.Enum(),
				ConsumerId:   id,
				RequestId:    id,
			})
		}

		if !strings.Contains(got, step.want) {
			t.Errorf("%+v: %s", step, got)
		}
	}

	status, _ := b.request("producer", `POST /admin/v2/schemas/plant/line/none/schema {"type":"STRING","schema":""}`)
	if status != 403 {
		t.Errorf("schema upload to a missing topic: got %d, want 403", status)
	}

	for _, what := range []string{"b", "b/partitions 2", "a/subscription/other"} {
		got := fmt.Sprint(b.request("tenantadmin", "PUT /admin/v2/persistent/plant/line/"+what))
		if got[0] != '4' || !strings.Contains(got, "_per_role") {
			t.Errorf("%s: %s", what, got)
		}
	}
}

func TestRefusedConnectionsDegradeHealth(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags("limits.connections=2")...)
	connect := func() (*wiretest.Peer, error) {
		conn, err := net.Dial("tcp", b.address("pulsar"))
		if err != nil {
			t.Fatal(err)
		}

		p := wiretest.NewPeer(conn, cmdtest.Timeout)
		t.Cleanup(func() { _ = p.Close() })
		_, err = p.Connect()

		return p, err
	}
	first, err1 := connect()
	if _, err2 := connect(); err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}

	b.wantHealth()
	if _, err := connect(); err == nil {
		t.Fatal("a third connection was accepted")
	}

	b.wantHealth("connections_refused")
	_ = first.Close()
	b.wantHealth()
}

func TestStatusIsReachableDespiteUnfinishedRequests(t *testing.T) {
	t.Parallel()

	for name, request := range map[string]string{
		"silent":  "",
		"header":  "GET /healthz HTTP/1.1\r\nHost: localhost\r\n",
		"body":    "PUT /admin/v2/tenants/x HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{",
		"no body": "GET /admin/v2/wayside/status HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n",
		"second":  "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\nGET /",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name != "header" && name != "body" && os.Getenv("WAYSIDE_RUN") != "full" {
				t.Skip("needs WAYSIDE_RUN=full")
			}

			if name == "body" {
				skipIfShort(t)
			}

			b := serveAsConfigured(t, t.TempDir())

			// The loop must end before the first connection times out, so it does not search the log.
			address := b.address("admin")
			for range 240 { // more than may be pending
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()

				_, _ = conn.Write([]byte(request)) // the broker may have closed it
			}

			if name == "second" { // each connection is answered and then closed, so none is refused
				b.wantHealth()
				return
			}

			b.wantHealth("connections_refused")
		})
	}
}

func TestBacklogQuotaEvictionNamesTheQuota(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags(fastMaintenance)...)
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost,
		"http://"+b.address("admin")+"/admin/v2/namespaces/public/default/backlogQuota",
		strings.NewReader(`{"limitSize":2000,"policy":"consumer_backlog_eviction"}`))
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := httpClient.Do(request)
	if err != nil || response.StatusCode != http.StatusNoContent {
		t.Fatal(response, err)
	}

	_ = response.Body.Close()
	c := b.client()
	newConsumer(t, c, "a", "s")
	p := newProducer(t, c, producerOptions("a"))
	for range 5 {
		publish(t, p, strings.Repeat("x", 1000))
	}

	b.wantHealth("backlog_dropped")
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.Failure, "backlog quota", anything)
	b.waitLog("backlog quota exceeded; dropped the oldest messages", "topic", "persistent://public/default/a")
}

func TestOfflineSubscriptionDoesNotSlowOthers(t *testing.T) {
	skipIfShort(t) // It compares durations, so it is not parallel either.
	const rounds, each = 30, 1000
	b := serve(t, t.TempDir())
	c := b.client()
	subscribe := func(name string) pulsar.Consumer {
		s, err := c.Subscribe(pulsar.ConsumerOptions{Topic: "fanout", SubscriptionName: name})
		if err != nil {
			t.Fatal(err)
		}

		return s
	}
	subscribe("away").Close()
	here := subscribe("here")
	p := newProducer(t, c, producerOptions("fanout"))
	padding := strings.Repeat("x", 1000)
	var took []time.Duration
	for round := range rounds {
		want := bodies(fmt.Sprintf("%s%02d", padding, round), each)
		start := time.Now()
		publish(t, p, want...)
		if got := receive(t, here, each); !slices.Equal(got, want) {
			t.Fatalf("round %d: received messages differ from those published", round)
		}

		took = append(took, time.Since(start))
		b.wantPoolsWithinLimits()
	}

	first := slices.Min(took[:rounds/3])
	last := slices.Min(took[rounds*2/3:])
	t.Logf("the fastest %d messages took %v at the beginning, %v at the end", each, first, last)
	if last > 3*first {
		t.Errorf("the online consumer slowed down: %d messages took %v at first and %v at the end", each, first, last)
	}

	var stats struct {
		Subscriptions map[string]struct{ MsgBacklog int }
	}
	b.getJSON("/admin/v2/persistent/public/default/fanout/stats", &stats)
	if n := stats.Subscriptions["away"].MsgBacklog; n < rounds {
		t.Errorf("offline subscription's backlog = %d entries, want at least one per round", n)
	}

	away := subscribe("away")
	for round := range rounds {
		if got := receive(t, away, each); !slices.Equal(got, bodies(fmt.Sprintf("%s%02d", padding, round), each)) {
			t.Fatalf("round %d: received messages differ from those published", round)
		}
	}

	b.wantPoolsWithinLimits()
	c.Close()
	b.stop()
}

// wantPoolsWithinLimits checks that no memory pool exceeds its limit.
func (b *testBroker) wantPoolsWithinLimits() {
	b.t.Helper()
	var st console.Status
	b.getJSON(console.StatusPath, &st)

	for _, s := range st.Memory.Shares {
		if s.Used > s.Limit {
			b.t.Errorf("pool %s uses %d bytes, want at most %d", s.Name, s.Used, s.Limit)
		}
	}
}

func TestStatsReportAnExceededQuota(t *testing.T) {
	t.Parallel()
	const topic = "/admin/v2/persistent/public/default/"
	b := serve(t, t.TempDir(), setFlags("topics.backlog_check_interval=1h")...)
	c := b.client()
	for name, quota := range map[string]string{
		"destination_storage": `"limitSize":1000`,
		"message_age":         `"limitTime":1`,
	} {
		s := newConsumer(t, c, name, "s")
		b.wantResponse(fmt.Sprintf(`POST %s%s/backlogQuota?backlogQuotaType=%[2]s {%s,"policy":"producer_exception"}`,
			topic, name, quota), 204, "")
		b.wantResponse("GET "+topic+name+"/stats", 200, `"backlogQuotaVerdict":"kept"`)
		publish(t, newProducer(t, c, producerOptions(name)), strings.Repeat("x", 1000))
		var stats struct {
			BacklogQuotaVerdict                                                       string
			BacklogSize, OldestBacklogMessageAgeSeconds, BacklogQuotaNextCheckSeconds int64
		}
		cmdtest.Eventually(t, "the stats report the exceeded quota", func() bool {
			b.getJSON(topic+name+"/stats", &stats)
			return stats.BacklogQuotaVerdict == name+" exceeded: producer_exception" &&
				stats.OldestBacklogMessageAgeSeconds >= 1
		})
		if next := stats.BacklogQuotaNextCheckSeconds; stats.BacklogSize < 1000 || next < 3400 || next >= 3600 {
			t.Errorf("%+v", stats)
		}

		_, err := c.CreateProducer(pulsar.ProducerOptions{Topic: name})
		if err == nil || !strings.Contains(err.Error(), "Quota") {
			t.Errorf("new producer: got %v, want a quota error", err)
		}

		receive(t, s, 1)
		newProducer(t, c, producerOptions(name))
	}
}
