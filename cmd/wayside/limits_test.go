package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func TestConnectionsOfOneAddress(t *testing.T) {
	b := serve(t, t.TempDir(), sets("limits.connections_per_address=1")...)
	from := func(host byte) *wiretest.Peer {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}).Dial("tcp", b.address("pulsar"))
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
		t.Fatal("want one of each other host, and any of this machine")
	}
	b.logged("too many connections, one more closed", "key", "limits.connections_per_address")
	_ = first.Close()
	cmdtest.Eventually(t, "its place is free", func() bool { return from(2) != nil })
}

// Both doors count what a role makes.
func TestWhatARoleMakesIsBounded(t *testing.T) {
	g := guard(t, sets("limits.topics_per_role=1", "limits.subscriptions_per_role=1")...)
	p, _ := g.dial("boss")
	for i, step := range []struct{ topic, subscription, want string }{
		{"a", "", "PRODUCER_SUCCESS"}, {"b", "", "limits.topics_per_role"}, {"b", "s", "limits.topics_per_role"},
		{"a", "s", "SUCCESS"}, {"a", "other", "limits.subscriptions_per_role"}, {"t", "s", "SUCCESS"},
	} {
		id, topic, got := new(uint64(i)), new("persistent://plant/line/"+step.topic), ""
		if step.subscription == "" {
			got = g.tell(p, &pulsarpb.CommandProducer{Topic: topic, ProducerId: id, RequestId: id})
		} else {
			got = g.tell(p, &pulsarpb.CommandSubscribe{Topic: topic, Subscription: &step.subscription, SubType: pulsarpb.CommandSubscribe_Shared.Enum(), ConsumerId: id, RequestId: id})
		}
		if !strings.Contains(got, step.want) {
			t.Errorf("%+v: %s", step, got)
		}
	}
	if status, _ := g.as("maker", `POST /admin/v2/schemas/plant/line/none/schema {"type":"STRING","schema":""}`); status != 403 {
		t.Errorf("a producer's schema for a topic that is not there: %d", status)
	}
	for _, what := range []string{"b", "b/partitions 2", "a/subscription/other"} {
		if got := fmt.Sprint(g.as("boss", "PUT /admin/v2/persistent/plant/line/"+what)); got[0] != '4' || !strings.Contains(got, "_per_role") {
			t.Errorf("%s: %s", what, got)
		}
	}
}

func TestRefusedConnectionsDegradeHealth(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), sets("limits.connections=2")...)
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
			b := serve(t, t.TempDir())
			for range 120 { // above the limit of 64, and within the smallest usual listen backlog
				conn, err := net.Dial("tcp", b.address("admin"))
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				_, _ = conn.Write([]byte(request)) // the broker may have closed it
			}
			command(t, "", "status", "--admin", b.admin).want(t, exit.OK, "health   healthy", anything)
		})
	}
}

func TestStatusDoesNotCountTheUplinkAsAConsumer(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	b := serve(t, t.TempDir(), sets("uplink.url="+cloud.url, "uplink.routes=[{from: a}]")...)
	c := b.official()
	consumerOf(t, c, "a", "s")
	publish(t, producerOf(t, c, pulsarProducer("a")), "x")
	cmdtest.Eventually(t, "the uplink has forwarded the message", func() bool { return b.figure("wayside_uplink_sent_total") == 1 })
	command(t, "", "status", "--admin", b.admin).want(t, exit.OK, "1 producer, 1 consumer\n", anything)
}

func TestBacklogQuotaEvictionNamesTheQuota(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), sets(looksOften)...)
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+b.address("admin")+"/admin/v2/namespaces/public/default/backlogQuota",
		strings.NewReader(`{"limitSize":2000,"policy":"consumer_backlog_eviction"}`))
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil || response.StatusCode != http.StatusNoContent {
		t.Fatal(response, err)
	}
	_ = response.Body.Close()
	c := b.official()
	consumerOf(t, c, "a", "s")
	p := producerOf(t, c, pulsarProducer("a"))
	for range 5 {
		publish(t, p, strings.Repeat("x", 1000))
	}
	b.wantHealth("backlog_dropped")
	command(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "backlog quota", anything)
	b.logged("backlog quota exceeded; dropped the oldest messages", "topic", "persistent://public/default/a")
}
