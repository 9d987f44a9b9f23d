package systemtest

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cli"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/uplink/api"
)

// A broker forwards to a second one, in order, including messages published while that was down. A
// route with forward: acknowledged waits for the local acknowledgement.
func TestUplink(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	cloud := serve(t, filepath.Join(root, "cloud"), "--set", "topics.deduplication=true")
	address := strings.TrimPrefix(cloud.url, "pulsar://")
	cloud.stop()

	routes := `[{from: public/default/temperature, to: "{edge}-{topic}", compression: zstd}, {from: "alarm*", to: "{edge}-{topic}", forward: acknowledged, subscription: panel}]`
	e := serve(t, filepath.Join(root, "edge"), "--set", "edge.id=pump-7", "--set", "uplink.url=pulsar://"+address,
		"--set", "uplink.routes="+routes)
	line := e.waitLog("uplink")
	if line["target"] != "pulsar://"+address || line["routes"] != 2.0 || line["edge_id"] != "pump-7" {
		t.Errorf("start line %v", line)
	}

	run(t, "1\n2\n3\n", "produce", "temperature", "--url", e.url, "-k", "sensor-1").want(t, exit.OK, "3 confirmed", "")

	for _, alarm := range []string{"fire", "smoke"} {
		run(t, "", "produce", "alarms", "--url", e.url, "-m", alarm).want(t, exit.OK, "1 confirmed", "")
	}

	run(t, "", "consume", "alarms", "--url", e.url, "-s", "panel", "--from", "earliest", "-n", "1").want(t,
		exit.OK, "fire\n", "")

	cloud = serve(t, filepath.Join(root, "cloud"), "--set", "topics.deduplication=true", "--listen", address)
	run(t, "", "consume", "pump-7-temperature", "--url", cloud.url, "-s", "check", "--from", "earliest",
		"-n", "3").want(t, exit.OK, "1\n2\n3\n", "")
	run(t, "", "consume", "pump-7-alarms", "--url", cloud.url, "-s", "check", "--from", "earliest", "-n", "1").want(t,
		exit.OK, "fire\n", "")
	run(t, "", "consume", "alarms", "--url", e.url, "-s", "panel", "-n", "1").want(t, exit.OK, "smoke\n", "")
	run(t, "", "consume", "pump-7-alarms", "--url", cloud.url, "-s", "check", "-n", "1").want(t, exit.OK, "smoke\n", "")
	checkReport(t, e)
	e.stop()
	cloud.stop()
}

func checkReport(t *testing.T, e *testBroker) {
	t.Helper()
	var r api.Status
	statusSection(t, e, "uplink", &r)
	if r.EdgeID != "pump-7" || r.Routes != 2 || len(r.Topics) != 2 || r.Sent < 4 || r.DeadLetters != 0 {
		t.Errorf("unexpected status: %+v", r)
	}

	res := run(t, "", "status", "--all", "--admin", e.admin)
	res.want(t, exit.OK, " temperature -> pump-7-temperature: ", "")
	response, err := httpClient.Get(e.admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}

	const labels = `{cluster="standalone",namespace="public/default",remote_cluster="cloud",route="public.default.temperature",topic="persistent://public/default/temperature"}`
	for _, want := range []string{
		"pulsar_replication_backlog" + labels + " 0\n", "wayside_uplink_sent_total" + labels + " 3\n",
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("metrics lack %s", want)
		}
	}
}

// serveOffline starts a broker with the given routes and an unreachable cloud.
func serveOffline(t *testing.T, file, routes string) *testBroker {
	t.Helper()
	writeUplinkConfig(t, file, routes)
	return serve(t, filepath.Join(t.TempDir(), "data"), "-c", file)
}

func writeUplinkConfig(t *testing.T, file, routes string) {
	t.Helper()
	err := os.WriteFile(file,
		[]byte("edge: {id: e1}\nuplink:\n  url: pulsar://127.0.0.1:1\n  routes: "+routes+"\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
}

// routeTable returns the lines of the table of routes in the output of uplink status.
func routeTable(status result) []string {
	return strings.Split(strings.TrimSpace(strings.Split(status.stdout, "\n\n")[1]), "\n")
}

func TestUplinkControl(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file, "[{name: a, from: in-a, rate_limit: 2KiB}, {name: b, from: in-b}]")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause", "b").want(t, exit.OK, "route b: paused\n", "")
	up("resume").want(t, exit.OK, "all routes: resumed\n", "")
	if o := up("status"); strings.Contains(o.stdout, "paused") {
		t.Errorf("after the resume:\n%s", o.stdout)
	}

	up("pause", "a").want(t, exit.OK, "route a: paused\n", "") // before the route has a topic to connect
	run(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("pause", "c").want(t, exit.Failure, "",
		"wayside: request rejected: "+b.admin+": no route c is configured; configured routes: a, b\n")
	o := up("status")
	o.want(t, exit.OK, "ROUTE  STATE   TOPICS  BACKLOG  BYTES", "")
	lines := routeTable(o)
	f := strings.Fields(lines[1])
	if len(lines) != 3 || f[0] != "a" || f[1] != "paused" || f[2] != "1" || f[3] != "1" ||
		!strings.Contains(lines[1], "2.0 KiB/s") || !strings.Contains(lines[1], "Z  in-a") {
		t.Errorf("routes:\n%s", o.stdout)
	}

	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.OK, "         a      paused ", "")
	up("rate", "64KiB").want(t, exit.OK, "all routes: limited to 64.0 KiB/s, until the next reload or restart\n", "")
	up("status").want(t, exit.OK, "global rate limit: 64.0 KiB/s\n", "")
	up("rate", "off").want(t, exit.OK, "all routes: no limit, until the next reload or restart\n", "")
	if o := up("status"); strings.Contains(o.stdout, "global rate limit") {
		t.Errorf("without a limit:\n%s", o.stdout)
	}

	up("rate", "64kib").want(t, exit.Usage, "", "did you mean KiB?")
	up("rate", "0").want(t, exit.Usage, "", "use off to remove the limit")
	up("rate").want(t, exit.Usage, "", "missing BYTES|off: see wayside uplink rate --help")
	up("pause", "a", "b").want(t, exit.Usage, "",
		"a b: wayside uplink pause takes at most one ROUTE; see wayside uplink pause --help")

	up("rate", "64KiB").want(t, exit.OK, anything, "")
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]\nstorage: {keep_acked: 16MiB}")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "restart required to apply: storage.keep_acked\n", "")
	if o := up("status"); len(routeTable(o)) != 2 || strings.Contains(o.stdout, "global rate limit") {
		t.Errorf("after the reload:\n%s", o.stdout)
	}

	up("pause").want(t, exit.OK, "all routes: paused\n", "")
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.OK, "route a paused since ", "")
	writeUplinkConfig(t, file, "[{form: in-a}, {from: x, forward: no}]")
	o = run(t, "", "reload", "--admin", b.admin)
	o.want(t, exit.Usage, "", "wayside: request rejected: "+b.admin+": "+file)
	if strings.Count(o.stderr, "request rejected") != 2 ||
		!strings.Contains(o.stderr, "did you mean uplink.routes[0].from?") {
		t.Errorf("errors of the file:\n%s", o.stderr)
	}

	b.stop()
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Unreachable, "", "broker not reachable")
}

// Without an uplink, the uplink commands fail and reload still works.
func TestControlWithoutUplink(t *testing.T) {
	t.Parallel()
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	for _, args := range []string{"pause", "resume", "rate off"} {
		run(t, "", append(strings.Fields("uplink "+args), "--admin", b.admin)...).want(t, exit.Failure, "",
			"the uplink is off: set uplink.url")
	}

	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "built-in defaults: reloaded\n", "")
	run(t, "", "uplink", "puase").want(t, exit.Usage, "",
		"unknown command: uplink puase: did you mean wayside uplink pause?")
}

// Status, health and the route list report a removed route until it is deleted.
func TestDeleteOrphanedRoute(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file, "[{name: a, from: in-a}, {name: b, from: in-b}]")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause").want(t, exit.OK, anything, "")
	run(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("routes", "delete", "a").want(t, exit.Failure, "",
		"route a is configured; remove it from uplink.routes and reload first\n")
	up("routes", "delete").want(t, exit.Usage, "", "missing ROUTE: see wayside uplink routes delete --help")
	writeUplinkConfig(t, file, "[{name: b, from: in-b}]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure, "reloaded", "active topics have lost their route")
	const text = "route a is no longer configured and holds 1 message ("
	for end := time.Now().Add(cmdtest.Timeout); !strings.Contains(up("status").stdout, text); {
		if time.Now().After(end) {
			t.Fatalf("%s", up("status").stdout)
		}
	}

	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.Failure, text, anything)
	up("wait").want(t, exit.Failure, "", text)
	response, err := httpClient.Get(b.admin + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	if body, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(body), text) {
		t.Errorf("%s, %v", body, err)
	}

	b.command("subscriptions delete in-a wayside.uplink.a").want(t, exit.Failure, "",
		"command that wayside status shows\n")
	up("routes", "delete", "a").want(t, exit.Usage, "", "discards 1 message")
	up("routes", "delete", "a", "--yes").want(t, exit.OK, "backlog of route a deleted, discarding 1 message (",
		"did NOT reach the cloud")
	up("routes", "delete", "a").want(t, exit.Failure, "", anything)
	if o := up("status"); strings.Contains(o.stdout, "no longer") {
		t.Errorf("%s", o.stdout)
	}

	b.stop()
}

func TestDataCapIsShownAndReloaded(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file,
		"[{name: a, from: in-a}]\n  data_cap: {monthly: 500MB, reset_day: 15}\n  schedule: \"00:00-24:00\"")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	for _, o := range []result{up("status"), run(t, "", "status", "--all", "--admin", b.admin)} {
		o.want(t, exit.OK, " of 476.8 MiB used, resets on 20", "")
		o.want(t, exit.OK, "-15\n", "")
		o.want(t, exit.OK, "schedule: 00:00-24:00\n", "")
	}

	writeUplinkConfig(t, file, "[{name: a, from: in-a}]\n  schedule: 22-6")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Usage, "", `"22-6" is not a time of day such as 22:00-06:00`)
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, file+": reloaded\n", "")
	if o := up("status"); strings.Contains(o.stdout, "data cap") || strings.Contains(o.stdout, "schedule") {
		t.Errorf("without a data cap:\n%s", o.stdout)
	}

	b.stop()
}

func TestUplinkWaitShowsProgress(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	run(t, "", "uplink", "wait", "--admin", cloud.admin).want(t, exit.Failure, "", "the broker has no uplink")
	b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.routes=[{from: t}]")...)
	run(t, "", "uplink", "pause", "--admin", b.admin).want(t, exit.OK, "paused", "")
	run(t, "a\nb\nc\n", "produce", "t", "--url", b.url).want(t, exit.OK, anything, anything)
	run(t, "", "uplink", "wait", "--timeout", "100ms", "--admin", b.admin).want(t, exit.Failure, "", "timed out")
	_, terminal, output := openPty(t)
	drain := startFunc(t, cmdtest.Env(), func(ctx context.Context, app command.Env) int {
		app.Stderr = terminal
		return cli.Run(ctx, app, []string{"uplink", "wait", "--admin", b.admin})
	})
	cmdtest.Eventually(t, "the progress bar", func() bool {
		return strings.Contains(output.text(), " B left  paused by an operator")
	})
	run(t, "", "uplink", "resume", "--admin", b.admin).want(t, exit.OK, "resumed", "")
	if code := drain.wait(); code != exit.OK || cloud.metricValue("wayside_messages_in_total") != 3 {
		t.Errorf("exit %d with %v messages in the cloud", code, cloud.metricValue("wayside_messages_in_total"))
	}
}

func TestUplinkWaitOutlastsARefusalThatIsBeingRetried(t *testing.T) {
	t.Parallel()
	var polls atomic.Int32
	admin := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var s console.Status
		s.Sections.Uplink = &api.Status{State: api.Refused}
		if polls.Add(1) <= 2 {
			s.Sections.Uplink.Backlog = 1
		}

		_ = json.NewEncoder(w).Encode(s)
	}))
	defer admin.Close()

	run(t, "", "uplink", "wait", "--admin", admin.URL).want(t, exit.OK, "backlog is empty", "")
}

// Right after a start, the backlog is unknown rather than empty.
func TestUplinkWaitIncludesUncountedTopics(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir)
	b.wantResponse("PUT /admin/v2/persistent/public/default/a/partitions 100", 204, "")
	run(t, "last\n", "produce", "z", "--url", b.url).want(t, exit.OK, anything, anything)
	b.stop()
	cloud := serve(t, t.TempDir())
	b = serve(t, dir, setFlags("uplink.url="+cloud.url, `uplink.routes=[{from: "*"}]`)...)
	run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, "backlog is empty", "")
	if n := cloud.metricValue("wayside_messages_in_total"); n != 1 {
		t.Errorf("the cloud has %v messages, want 1", n)
	}
}

func TestRouteMistakesAreDiagnosed(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	args := serveArgs(t.TempDir(),
		setFlags("uplink.url="+cloud.url, `uplink.routes=[{from: tmep}, {from: "h*", to: "public/plant/{topic}"}]`)...)
	run(t, "", append([]string{"doctor"}, args[1:]...)...).want(t, exit.Failure,
		"public/plant/wayside.gaps: the namespace or topic does not exist", anything)
	b := start(t, cmdtest.Env(), args...).ready()
	run(t, "x\n", "produce", "humidity", "--url", b.url).want(t, exit.OK, anything, anything)
	waited := run(t, "", "uplink", "wait", "--admin", b.admin)
	waited.want(t, exit.Failure, "", "namespace or topic does not exist")
	waited.want(t, exit.Failure, "", "public/plant/humidity")
	status := run(t, "", "status", "--all", "--admin", b.admin)
	status.want(t, exit.Failure, "health   DEGRADED", anything)
	status.want(t, exit.Failure, "matches no topic", anything)
	// Each reload triggers a retry, and each failure lengthens the backoff.
	cmdtest.Eventually(t, "a long backoff", func() bool {
		var s struct{ Sections struct{ Uplink api.Status } }
		b.getJSON(console.StatusPath, &s)
		if s.Sections.Uplink.Topics[0].RetrySeconds > 2*cmdtest.Timeout.Seconds() {
			return true
		}

		run(t, "", "reload", "--admin", b.admin)

		return false
	})
	cloud.wantResponse("PUT /admin/v2/namespaces/public/plant", 204, "")
	cmdtest.Eventually(t, "the message is forwarded", func() bool {
		return strings.Contains(run(t, "", "reload", "--admin", b.admin).stdout, "reloaded") &&
			cloud.metricValue("wayside_messages_in_total") == 1
	})
}

// Without the uplink section, the backlog is kept and named, collects nothing, and can be deleted.
func TestBacklogOfRemovedUplinkIsNamedAndCanBeDeleted(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "w.yaml")
	dir := filepath.Join(t.TempDir(), "data")
	writeUplinkConfig(t, file, "[{from: '*'}]")
	b := serve(t, dir, "-c", file)
	run(t, "", "produce", "a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	writeUplinkConfig(t, file, "[]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure,
		"route any no longer forwards public/default/a: its backlog of 1 message is kept", "lost their route")
	writeUplinkConfig(t, file, "[{from: a}]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "route a forwards public/default/a again", "")
	b.stop()
	b = serve(t, dir)
	run(t, "", "produce", "a", "-m", "y", "--url", b.url).want(t, exit.OK, anything, anything)
	const warning = "route a is no longer configured and holds 1 message ("
	b.command("status --all").want(t, exit.Failure, warning, anything)
	b.command("uplink status").want(t, exit.OK, warning, "")
	run(t, "", "uplink", "routes", "delete", "a", "--yes", "--admin", b.admin).want(t, exit.OK,
		"route a deleted, discarding 1 message (", anything)
	if o := run(t, "", "status", "--all", "--admin", b.admin); strings.Contains(o.stdout, "no longer") {
		t.Errorf("%s", o.stdout)
	}

	b.stop()
}
