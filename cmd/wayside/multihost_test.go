package main

import (
	"path/filepath"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/exit"
)

// The uplink, doctor and the client commands all use the one host of a service
// URL that works.
func TestServiceURLWithDeadHosts(t *testing.T) {
	cloud := serve(t, t.TempDir())
	defer cloud.end()
	reader := consumerOf(t, cloud.official(), "in", "check")
	defer reader.Close()
	url := "pulsar://127.0.0.1:1,[::1]:1," + strings.TrimPrefix(cloud.url, "pulsar://")
	args := sets("uplink.url="+url, "uplink.routes=[{from: in}]")

	report := doctorOf(t, exit.OK, append(args, "--data", filepath.Join(t.TempDir(), "d"), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0")...)
	wantLine(t, report, "warn", "uplink", "127.0.0.1:1 does not answer")

	command(t, "", "produce", "in", "-m", "direct", "--url", url).want(t, exit.OK, anything, anything)
	b := serve(t, t.TempDir(), args...)
	defer b.end()
	command(t, "", "produce", "in", "-m", "forwarded", "--url", b.url).want(t, exit.OK, anything, anything)
	if got := strings.Join(take(t, reader, 2), " "); got != "direct forwarded" {
		t.Errorf("the cloud has %q", got)
	}
}
