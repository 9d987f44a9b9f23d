package cli

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/uplink/api"
)

// One broker forwards to another that plays the cloud: what was published before the
// cloud could be reached arrives too, in order, and what only counts when acknowledged
// waits for that.
func TestUplink(t *testing.T) {
	root := t.TempDir()
	cloud := serve(t, filepath.Join(root, "cloud"), "--set", "topics.deduplication=true")
	address := strings.TrimPrefix(cloud.url, "pulsar://")
	cloud.stop()

	routes := `[{from: public/default/temperature, to: "{edge}-{topic}", compression: zstd}, {from: "alarm*", to: "{edge}-{topic}", forward: acknowledged, subscription: panel}]`
	e := serve(t, filepath.Join(root, "edge"), "--set", "edge.id=pump-7", "--set", "uplink.url=pulsar://"+address, "--set", "uplink.routes="+routes)
	if line := e.waitLog("uplink"); line["target"] != "pulsar://"+address || line["routes"] != 2.0 || line["edge_id"] != "pump-7" {
		t.Errorf("start line %v", line)
	}
	run(t, "1\n2\n3\n", "produce", "temperature", "--url", e.url, "-k", "sensor-1").want(t, exit.OK, "3 confirmed", "")
	for _, alarm := range []string{"fire", "smoke"} {
		run(t, "", "produce", "alarms", "--url", e.url, "-m", alarm).want(t, exit.OK, "1 confirmed", "")
	}
	run(t, "", "consume", "alarms", "--url", e.url, "-s", "panel", "--from", "earliest", "-n", "1").want(t, exit.OK, "fire\n", "")

	cloud = serve(t, filepath.Join(root, "cloud"), "--set", "topics.deduplication=true", "--listen", address)
	run(t, "", "consume", "pump-7-temperature", "--url", cloud.url, "-s", "check", "--from", "earliest", "-n", "3").want(t, exit.OK, "1\n2\n3\n", "")
	run(t, "", "consume", "pump-7-alarms", "--url", cloud.url, "-s", "check", "--from", "earliest", "-n", "1").want(t, exit.OK, "fire\n", "")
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
		t.Errorf("status says %+v", r)
	}
	o := run(t, "", "status", "--admin", e.admin)
	o.want(t, exit.OK, "persistent://public/default/temperature -> persistent://public/default/pump-7-temperature: ", "")
	response, err := http.Get(e.admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	const labels = `{cluster="standalone",namespace="public/default",remote_cluster="cloud",route="public.default.temperature",topic="persistent://public/default/temperature"}`
	for _, want := range []string{"pulsar_replication_backlog" + labels + " 0\n", "wayside_uplink_sent_total" + labels + " 3\n"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("metrics lack %s", want)
		}
	}
}

// serveOffline serves an uplink whose cloud nobody reaches, from a file with these routes.
func serveOffline(t *testing.T, file, routes string) *testBroker {
	t.Helper()
	writeUplinkConfig(t, file, routes)
	return serve(t, filepath.Join(t.TempDir(), "data"), "-c", file)
}

func writeUplinkConfig(t *testing.T, file, routes string) {
	t.Helper()
	if err := os.WriteFile(file, []byte("edge: {id: e1}\nuplink:\n  url: pulsar://127.0.0.1:1\n  routes: "+routes+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// What a person does to a running uplink: status and the table of routes tell it.
func TestUplinkControl(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file, "[{name: a, from: in-a, rate_limit: 2KiB}, {name: b, from: in-b}]")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause", "b").want(t, exit.OK, "route b: paused\n", "")
	up("resume").want(t, exit.OK, "all routes: resumed\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "paused") {
		t.Errorf("after the resume:\n%s", o.stdout)
	}
	up("pause", "a").want(t, exit.OK, "route a: paused\n", "") // before there is anything to connect for
	run(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("pause", "c").want(t, exit.Failure, "", "wayside: refused by the broker: "+b.admin+": no route c is configured: there are a, b\n")
	o := up("routes")
	o.want(t, exit.OK, "ROUTE  STATE   TOPICS  BACKLOG  BYTES", "")
	lines := strings.Split(o.stdout, "\n")
	if f := strings.Fields(lines[1]); len(lines) != 4 || f[0] != "a" || f[1] != "paused" || f[2] != "1" || f[3] != "1" || !strings.Contains(lines[1], "2.0 KiB/s") || !strings.HasSuffix(lines[1], "Z") {
		t.Errorf("routes:\n%s", o.stdout)
	}
	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, "         a      paused ", "")
	up("rate", "64KiB").want(t, exit.OK, "all routes: at most 64.0 KiB/s, until the next reload or restart\n", "")
	up("routes").want(t, exit.OK, "all routes together: at most 64.0 KiB/s\n", "")
	up("rate", "off").want(t, exit.OK, "all routes: no limit, until the next reload or restart\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "together") {
		t.Errorf("without a limit:\n%s", o.stdout)
	}
	up("rate", "64kib").want(t, exit.Usage, "", "did you mean KiB?")
	up("rate", "0").want(t, exit.Usage, "", "expected off for no limit")
	up("rate").want(t, exit.Usage, "", "no BYTES, or off: see wayside uplink rate --help")
	up("pause", "a", "b").want(t, exit.Usage, "", "a b: wayside uplink pause takes one ROUTE at most, see wayside uplink pause --help")

	up("rate", "64KiB").want(t, exit.OK, anything, "")
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]\nstorage: {keep_acked: 16MiB}")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, file+": reloaded\nchanged, but takes effect only after a restart: storage.keep_acked\n", "")
	if o := up("routes"); strings.Count(o.stdout, "\n") != 2 {
		t.Errorf("after the reload:\n%s", o.stdout)
	}
	up("pause").want(t, exit.OK, "all routes: paused\n", "")
	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, "route a is paused since ", "")
	writeUplinkConfig(t, file, "[{form: in-a}, {from: x, forward: no}]")
	o = run(t, "", "reload", "--admin", b.admin)
	o.want(t, exit.Usage, "", "wayside: refused by the broker: "+b.admin+": "+file)
	if strings.Count(o.stderr, "\n") != 2 || !strings.Contains(o.stderr, "did you mean uplink.routes[0].from?") {
		t.Errorf("errors of the file:\n%s", o.stderr)
	}
	b.stop()
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Unreachable, "", "broker not reachable")
}

// Without an uplink what there is to control says so; the rest is reloaded all the same.
func TestControlWithoutUplink(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	for _, args := range []string{"pause", "resume", "rate off", "routes"} {
		run(t, "", append(strings.Fields("uplink "+args), "--admin", b.admin)...).want(t, exit.Failure, "", "the uplink is off: set uplink.url")
	}
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "built-in defaults: reloaded\n", "")
	run(t, "", "uplink", "puase").want(t, exit.Usage, "", "unknown command: uplink puase: did you mean wayside uplink pause?")
}

// A route that is taken out is told of by status, health and the list of routes, until it
// is forgotten.
func TestDeleteOrphanedRoute(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file, "[{name: a, from: in-a}, {name: b, from: in-b}]")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause").want(t, exit.OK, anything, "")
	run(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("routes", "delete", "a").want(t, exit.Failure, "", "route a is configured: take it out of uplink.routes and reload before\n")
	up("routes", "delete").want(t, exit.Usage, "", "no ROUTE: see wayside uplink routes delete --help")
	writeUplinkConfig(t, file, "[{name: b, from: in-b}]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, anything, "")
	const text = "route a is no longer configured and holds 1 message ("
	for end := time.Now().Add(cmdtest.Timeout); !strings.Contains(up("routes").stdout, text); {
		if time.Now().After(end) {
			t.Fatalf("%s", up("routes").stdout)
		}
	}
	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, text, "")
	response, err := http.Get(b.admin + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(body), text) {
		t.Errorf("%s, %v", body, err)
	}
	up("routes", "delete", "a").want(t, exit.OK, "route a: forgotten, with 1 message (", "")
	up("routes", "delete", "a").want(t, exit.Failure, "", "no former route a is known: there are none")
	if o := up("routes"); strings.Contains(o.stdout, "no longer") {
		t.Errorf("%s", o.stdout)
	}
	b.stop()
}

// What bounds the use of the link is told, and changes by a reload.
func TestDataCapIsShownAndReloaded(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := serveOffline(t, file, "[{name: a, from: in-a}]\n  data_cap: {monthly: 500MB, reset_day: 15}\n  schedule: \"00:00-24:00\"")
	up := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	for _, o := range []result{up("routes"), run(t, "", "status", "--admin", b.admin)} {
		o.want(t, exit.OK, " of the month's 476.8 MiB are used, the next begins on 20", "")
		o.want(t, exit.OK, "-15\n", "")
		o.want(t, exit.OK, "the link is used at 00:00-24:00\n", "")
	}
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]\n  schedule: 22-6")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Usage, "", `"22-6" is not a time of day such as 22:00-06:00`)
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]")
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, file+": reloaded\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "month") || strings.Contains(o.stdout, "link") {
		t.Errorf("without a tariff:\n%s", o.stdout)
	}
	b.stop()
}

// A drain shows on a terminal what waits and why, and ends when that has gone.
func TestUplinkWaitShowsProgress(t *testing.T) {
	cloud := serve(t, t.TempDir())
	run(t, "", "uplink", "wait", "--admin", cloud.admin).want(t, exit.Failure, "", "the broker has no uplink")
	b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.routes=[{from: t}]")...)
	run(t, "", "uplink", "pause", "--admin", b.admin).want(t, exit.OK, "paused", "")
	run(t, "a\nb\nc\n", "produce", "t", "--url", b.url).want(t, exit.OK, anything, anything)
	run(t, "", "uplink", "wait", "--timeout", "100ms", "--admin", b.admin).want(t, exit.Failure, "", "timed out")
	_, terminal, shown := openPty(t)
	drain := startFunc(t, cmdtest.Env(), func(ctx context.Context, m *App) int {
		m.Stderr = terminal
		return m.Run(ctx, []string{"uplink", "wait", "--admin", b.admin})
	})
	cmdtest.Eventually(t, "the bar", func() bool { return strings.Contains(shown.text(), " B left  paused by hand") })
	run(t, "", "uplink", "resume", "--admin", b.admin).want(t, exit.OK, "resumed", "")
	if code := drain.wait(); code != exit.OK || cloud.metricValue("wayside_messages_in_total") != 3 {
		t.Errorf("exit %d with %v messages in the cloud", code, cloud.metricValue("wayside_messages_in_total"))
	}
}

// Just behind a start nothing is known of any backlog, which is not the same as none.
func TestUplinkWaitIncludesUncountedTopics(t *testing.T) {
	dir := t.TempDir()
	b := serve(t, dir)
	b.wantResponse("PUT /admin/v2/persistent/public/default/a/partitions 100", 204, "")
	run(t, "last\n", "produce", "z", "--url", b.url).want(t, exit.OK, anything, anything)
	b.stop()
	cloud := serve(t, t.TempDir())
	b = serve(t, dir, setFlags("uplink.url="+cloud.url, `uplink.routes=[{from: "*"}]`)...)
	run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, "nothing waits", "")
	if n := cloud.metricValue("wayside_messages_in_total"); n != 1 {
		t.Errorf("%v messages are in the cloud", n)
	}
}

func TestRouteMistakesAreDiagnosed(t *testing.T) {
	cloud := serve(t, t.TempDir())
	args := serveArgs(t.TempDir(), setFlags("uplink.url="+cloud.url, `uplink.routes=[{from: tmep}, {from: "h*", to: "public/plant/{topic}"}]`)...)
	run(t, "", append([]string{"doctor"}, args[1:]...)...).want(t, exit.Failure, "public/plant/hwayside: the cloud lacks the namespace", anything)
	b := start(t, cmdtest.Env(), args...).ready()
	run(t, "x\n", "produce", "humidity", "--url", b.url).want(t, exit.OK, anything, anything)
	run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.Failure, "", "lacks the namespace")
	status := run(t, "", "status", "--admin", b.admin)
	status.want(t, exit.Failure, "health   DEGRADED", anything)
	status.want(t, exit.Failure, "matches no topic", anything)
	// Each reload is a try, and each try makes the next pause longer: up to minutes.
	cmdtest.Eventually(t, "a long pause", func() bool {
		var s struct{ Sections struct{ Uplink api.Status } }
		b.getJSON(console.StatusPath, &s)
		if s.Sections.Uplink.Topics[0].RetrySeconds > 2*cmdtest.Timeout.Seconds() {
			return true
		}
		run(t, "", "reload", "--admin", b.admin)
		return false
	})
	cloud.wantResponse("PUT /admin/v2/namespaces/public/plant", 204, "")
	cmdtest.Eventually(t, "it arrives", func() bool {
		return strings.Contains(run(t, "", "reload", "--admin", b.admin).stdout, "reloaded") && cloud.metricValue("wayside_messages_in_total") == 1
	})
}
