package main

import (
	"fmt"
	"net"
	"strings"
	"testing"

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
		p := wiretest.NewPeer(conn, patience)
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
	comes(t, "its place is free", func() bool { return from(2) != nil })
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
