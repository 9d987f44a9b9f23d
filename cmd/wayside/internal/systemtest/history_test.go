package systemtest

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/edge/admin/history"
)

func TestHistorySurvivesRestartsAndCrashes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := setFlags("uplink.url=pulsar://127.0.0.1:1", "uplink.routes=[{from: t}]")
	report := func(b *testBroker) (r history.Report, kinds []history.Kind) {
		b.getJSON(history.Path, &r)

		for _, e := range r.Events {
			kinds = append(kinds, e.Kind)
		}

		return r, kinds
	}
	b := serve(t, dir, args...)
	producer := newProducer(t, b.client(), producerOptions("t"))
	publish(t, producer, bodies("m", 3)...)
	producer.Close()
	b.waitFor("the outage and the forecast", func() bool {
		var s console.Status
		r, kinds := report(b)
		b.getJSON(console.StatusPath, &s)

		return slices.Contains(kinds, history.KindOutage) && *r.Backlog[len(r.Backlog)-1] == 3 &&
			s.Forecast.SecondsUntilFull != nil && s.Memory.RSS > 0
	})
	if out := run(t, "", "status", "--admin", b.admin).stdout; !strings.Contains(out, "buffer   full in ") {
		t.Errorf("the status has no forecast:\n%s", out)
	}

	run(t, "", "uplink", "retry", "--admin", b.admin).want(t, exit.OK, "all routes: retrying now\n", "")
	b.stop()

	b = serve(t, dir, args...)
	crashed := serve(t, crashImage(t, dir), args...)
	out := run(t, "", "history", "--admin", crashed.admin).stdout
	for _, want := range []string{
		"| 3 messages", "the uplink is down: ", "the broker stopped", "ERROR    crash", "started after a gap of ",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the history lacks %q:\n%s", want, out)
		}
	}

	b.stop()

	editFiles(t, dir, "wayside.history", func(b []byte) []byte { return bytes.Repeat([]byte("?"), len(b)) })
	run(t, "", "store", "check", dir).want(t, exit.OK, anything, "")
	run(t, "", "backup", t.TempDir()+"/b", "--data", dir).want(t, exit.OK, anything, anything)

	// This start has no uplink, so health warns of the backlog.
	b = serve(t, dir)
	b.waitFor("only the events since the corruption", func() bool {
		_, kinds := report(b)
		return slices.Equal(kinds, []history.Kind{history.KindHealth, history.KindStart})
	})
}

func TestConfigEndpointMasksSecrets(t *testing.T) {
	t.Parallel()
	env := func(name string) (string, bool) {
		if name == "CLOUD_TOKEN" {
			return "hunter2", true
		}

		return cmdtest.Env()(name)
	}
	b := start(t, env, serveArgs(t.TempDir(), setFlags("uplink.url=pulsar://127.0.0.1:1", "uplink.routes=[{from: t}]",
		"uplink.auth.token=${CLOUD_TOKEN}")...)...).ready()
	var config console.Config
	b.getJSON(console.ConfigPath, &config)
	if !strings.Contains(config.YAML, `token: "***"`) || strings.Contains(config.YAML, "hunter2") {
		t.Errorf("want the configuration with a masked token, got\n%s", config.YAML)
	}
}

func TestHistoryDatesACrashByTheLastStoredMessage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir)
	later := time.Now().Truncate(time.Second).Add(time.Second) // events have whole seconds
	cmdtest.Eventually(t, "the next second", func() bool { return time.Now().After(later) })
	publish(t, newProducer(t, b.client(), producerOptions("t")), "m")
	image := crashImage(t, dir)
	copied := time.Now()
	cmdtest.Eventually(t, "the next second", func() bool { return time.Since(copied) > time.Second })
	var r history.Report
	serve(t, image).getJSON(history.Path, &r)
	i := slices.IndexFunc(r.Events, func(e history.Event) bool { return e.Kind == history.KindCrash })
	if i < 0 || r.Events[i].Time.Before(later) || r.Events[i].Time.After(copied) {
		t.Errorf("got the events %v, want a crash between %v and %v", r.Events, later, copied)
	}
}
