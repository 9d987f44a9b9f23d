package main

import (
	"net/http"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

func TestListensOnLoopbackByDefault(t *testing.T) {
	for _, address := range []string{config.Default().Listen.Pulsar, config.Default().Listen.Admin} {
		if !strings.HasPrefix(address, "127.0.0.1:") {
			t.Errorf("default address %q is not on loopback", address)
		}
	}
	const hint = `listen.pulsar to ":6650"`
	b := serve(t, t.TempDir())
	if got, _ := b.logged("listening", "for", "pulsar")["hint"].(string); !strings.Contains(got, hint) {
		t.Errorf("the start line does not say how to accept remote clients: %q", got)
	}
	wantLine(t, doctorOf(t, exit.OK, "--data", t.TempDir()), hint, "auth.enabled")
}

func TestConsumeWaitsForAMissingTopicAndCreatesNothing(t *testing.T) {
	for _, partitions := range []string{"0", "2"} {
		b := serve(t, t.TempDir(), sets("topics.auto_partitions="+partitions)...)
		c := start(t, cmdtest.Env(), "consume", "temprature", "-n", "1", "--url", b.url)
		cmdtest.Eventually(t, "consume starts", func() bool { return c.stderr() != "" || b.metric("pulsar_broker_consumers_count") != "0" })
		if code, topics := b.get("/admin/v2/persistent/public/default"); code != http.StatusOK || topics != "[]" {
			t.Fatalf("reading created topics: %d %s", code, topics)
		}
		if !strings.Contains(c.stderr(), "persistent://public/default/temprature does not exist yet") {
			t.Errorf("consume says %q", c.stderr())
		}
		command(t, "", "produce", "temprature", "-m", "first", "--url", b.url).want(t, exit.OK, anything, "")
		if code := c.wait(); code != exit.OK || c.stdout.String() != "first\n" {
			t.Errorf("exit %d, output %q, want the first message", code, c.stdout.String())
		}
	}
}
