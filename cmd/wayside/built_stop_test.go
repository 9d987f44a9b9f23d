package main

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// proxyBefore starts a proxy in front of a broker's Pulsar listener.
func proxyBefore(t *testing.T, b *testBroker) *wiretest.Proxy {
	t.Helper()
	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: strings.TrimPrefix(b.url, "pulsar://")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { link.Close() })
	return link
}

// SIGTERM ends the process with exit code 0 within 5 seconds, whichever request
// to the cloud is unanswered. The next start delivers the backlog exactly once.
func TestBuiltStopsWhileUplinkIsStuck(t *testing.T) {
	provided(t, "WAYSIDE_BINARY")
	for _, request := range []pulsarpb.BaseCommand_Type{
		pulsarpb.BaseCommand_CONNECT, pulsarpb.BaseCommand_LOOKUP, pulsarpb.BaseCommand_PRODUCER,
		pulsarpb.BaseCommand_SEND, pulsarpb.BaseCommand_CLOSE_PRODUCER,
	} {
		t.Run(request.String(), func(t *testing.T) {
			t.Parallel()
			stopWhileStuck(t, request)
		})
	}
}

func stopWhileStuck(t *testing.T, request pulsarpb.BaseCommand_Type) {
	cloud := serve(t, t.TempDir(), sets("topics.deduplication=true")...)
	reader := consumerOf(t, cloud.official(), "in", "check")
	link := proxyBefore(t, cloud)
	var stuck atomic.Bool // the request has reached the cloud, whose replies are lost from then on
	link.Swallow(func(d wiretest.Direction, f wire.Frame) bool {
		if c, err := wire.Decode(f.CommandBytes); err == nil && c.GetType() == request {
			stuck.Store(true)
		}
		return d == wiretest.Down && stuck.Load()
	})
	dir, args := t.TempDir(), sets("uplink.url=pulsar://"+link.Addr(), "uplink.routes=[{from: in}]")
	p := launch(t, dir, args...)
	command(t, "", "produce", "in", "-m", "one", "--url", p.url).want(t, exit.OK, anything, anything)
	cmdtest.Eventually(t, "the request is sent", func() bool {
		return stuck.Load() || request == pulsarpb.BaseCommand_CLOSE_PRODUCER && p.figure("wayside_uplink_sent_total") == 1
	})
	begin := time.Now()
	p.end()
	took := time.Since(begin)
	if t.Logf("stopped in %v", took); took > 5*time.Second {
		t.Error("want at most 5s")
	}

	link.Swallow(nil)
	p = launch(t, dir, args...)
	defer p.end()
	command(t, "", "produce", "in", "-m", "two", "--url", p.url).want(t, exit.OK, anything, anything)
	if got := strings.Join(take(t, reader, 2), " "); got != "one two" {
		t.Errorf("the cloud has %q", got)
	}
}
