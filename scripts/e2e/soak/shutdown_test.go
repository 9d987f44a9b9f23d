package soak

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// SIGTERM ends the process with exit code 0 within 5 seconds, whichever request
// to the cloud is unanswered. The next start delivers the backlog exactly once.
func TestBuiltStopsWhileUplinkIsStuck(t *testing.T) {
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
	cloud := harness.StartBroker(t, t.TempDir(), harness.Set("topics.deduplication=true")...)
	reader := harness.NewConsumer(t, cloud.Client(), "in", "check")
	link := cloud.Proxy()
	var stuck atomic.Bool // the request has reached the cloud, whose replies are lost from then on
	link.DropFrames(func(d wiretest.Direction, f wire.Frame) bool {
		if c, err := wire.Decode(f.CommandBytes); err == nil && c.GetType() == request {
			stuck.Store(true)
		}

		return d == wiretest.Down && stuck.Load()
	})
	dir := t.TempDir()
	args := harness.Set("uplink.url=pulsar://"+link.Addr(), "uplink.routes=[{from: in}]")
	p := harness.StartBroker(t, dir, args...)
	harness.Run(t, "produce", "in", "-m", "one", "--url", p.URL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	harness.Eventually(t, "the request is sent", func() bool {
		return stuck.Load() ||
			(request == pulsarpb.BaseCommand_CLOSE_PRODUCER && p.Metric("wayside_uplink_sent_total") == 1)
	})
	begin := time.Now()
	p.Stop()
	took := time.Since(begin)
	if t.Logf("stopped in %v", took); took > 5*time.Second {
		t.Error("want at most 5s")
	}

	link.DropFrames(nil)
	p = harness.StartBroker(t, dir, args...)
	defer p.Stop()

	harness.Run(t, "produce", "in", "-m", "two", "--url", p.URL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	if got := strings.Join(harness.Receive(t, reader, 2), " "); got != "one two" {
		t.Errorf("the cloud has %q", got)
	}
}
