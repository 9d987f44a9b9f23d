package main

import (
	"context"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// A drain shows on a terminal what waits and why, and ends when that has gone.
func TestDrainOnATerminal(t *testing.T) {
	cloud := serve(t, t.TempDir())
	command(t, "", "uplink", "wait", "--admin", cloud.admin).want(t, exit.Failure, "", "the broker has no uplink")
	b := serve(t, t.TempDir(), sets("uplink.url="+cloud.url, "uplink.routes=[{from: t}]")...)
	command(t, "", "uplink", "pause", "--admin", b.admin).want(t, exit.OK, "paused", "")
	command(t, "a\nb\nc\n", "produce", "t", "--url", b.url).want(t, exit.OK, anything, anything)
	command(t, "", "uplink", "wait", "--timeout", "100ms", "--admin", b.admin).want(t, exit.Failure, "", "timed out")
	_, terminal, shown := openPty(t)
	drain := startBy(t, cmdtest.Env(), func(ctx context.Context, m *Main) int {
		m.Stderr = terminal
		return m.Run(ctx, []string{"uplink", "wait", "--admin", b.admin})
	})
	cmdtest.Eventually(t, "the bar", func() bool { return strings.Contains(shown.text(), " B left  paused by hand") })
	command(t, "", "uplink", "resume", "--admin", b.admin).want(t, exit.OK, "resumed", "")
	if code := drain.wait(); code != exit.OK || cloud.figure("wayside_messages_in_total") != 3 {
		t.Errorf("exit %d with %v messages in the cloud", code, cloud.figure("wayside_messages_in_total"))
	}
}

// Just behind a start nothing is known of any backlog, which is not the same as none.
func TestDrainWaitsForTopicsThatAreNotCounted(t *testing.T) {
	dir := t.TempDir()
	b := serve(t, dir)
	b.answers("PUT /admin/v2/persistent/public/default/a/partitions 100", 204, "")
	command(t, "last\n", "produce", "z", "--url", b.url).want(t, exit.OK, anything, anything)
	b.end()
	cloud := serve(t, t.TempDir())
	b = serve(t, dir, sets("uplink.url="+cloud.url, `uplink.routes=[{from: "*"}]`)...)
	command(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, "nothing waits", "")
	if n := cloud.figure("wayside_messages_in_total"); n != 1 {
		t.Errorf("%v messages are in the cloud", n)
	}
}
