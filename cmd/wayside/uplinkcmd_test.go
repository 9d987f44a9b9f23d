package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// lonely serves an uplink whose cloud nobody reaches, from a file with these routes.
func lonely(t *testing.T, file, routes string) *testBroker {
	t.Helper()
	write(t, file, routes)
	return serve(t, filepath.Join(t.TempDir(), "data"), "-c", file)
}

func write(t *testing.T, file, routes string) {
	t.Helper()
	if err := os.WriteFile(file, []byte("edge: {id: e1}\nuplink:\n  url: pulsar://127.0.0.1:1\n  routes: "+routes+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// What a person does to a running uplink: status and the table of routes tell it.
func TestUplinkControl(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := lonely(t, file, "[{name: a, from: in-a, rate_limit: 2KiB}, {name: b, from: in-b}]")
	up := func(args ...string) outcome {
		return command(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause", "b").want(t, exit.OK, "route b: paused\n", "")
	up("resume").want(t, exit.OK, "all routes: resumed\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "paused") {
		t.Errorf("after the resume:\n%s", o.stdout)
	}
	up("pause", "a").want(t, exit.OK, "route a: paused\n", "") // before there is anything to connect for
	command(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("pause", "c").want(t, exit.Failure, "", "wayside: refused by the broker: "+b.admin+": no route c is configured: there are a, b\n")
	o := up("routes")
	o.want(t, exit.OK, "ROUTE  STATE   TOPICS  BACKLOG  BYTES", "")
	lines := strings.Split(o.stdout, "\n")
	if f := strings.Fields(lines[1]); len(lines) != 4 || f[0] != "a" || f[1] != "paused" || f[2] != "1" || f[3] != "1" || !strings.Contains(lines[1], "2.0 KiB/s") || !strings.HasSuffix(lines[1], "Z") {
		t.Errorf("routes:\n%s", o.stdout)
	}
	command(t, "", "status", "--admin", b.admin).want(t, exit.OK, "         a      paused ", "")
	up("rate", "64KiB").want(t, exit.OK, "all routes: at most 64.0 KiB/s, until the next reload or restart\n", "")
	up("routes").want(t, exit.OK, "all routes together: at most 64.0 KiB/s\n", "")
	up("rate", "off").want(t, exit.OK, "all routes: no limit, until the next reload or restart\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "together") {
		t.Errorf("without a limit:\n%s", o.stdout)
	}
	up("rate", "64kib").want(t, exit.Usage, "", "did you mean KiB?")
	up("rate", "0").want(t, exit.Usage, "", "write off for no limit")
	up("rate").want(t, exit.Usage, "", "no BYTES, or off: see wayside uplink rate --help")
	up("pause", "a", "b").want(t, exit.Usage, "", "a b: wayside uplink pause takes one ROUTE at most, see wayside uplink pause --help")

	up("rate", "64KiB").want(t, exit.OK, anything, "")
	write(t, file, "[{name: a, from: in-a}]\nstorage: {keep_acked: 16MiB}")
	command(t, "", "reload", "--admin", b.admin).want(t, exit.OK, file+": reloaded\nchanged, but takes effect only after a restart: storage.keep_acked\n", "")
	if o := up("routes"); strings.Count(o.stdout, "\n") != 2 {
		t.Errorf("after the reload:\n%s", o.stdout)
	}
	up("pause").want(t, exit.OK, "all routes: paused\n", "")
	command(t, "", "status", "--admin", b.admin).want(t, exit.OK, "route a is paused since ", "")
	write(t, file, "[{form: in-a}, {from: x, forward: no}]")
	o = command(t, "", "reload", "--admin", b.admin)
	o.want(t, exit.Usage, "", "wayside: refused by the broker: "+b.admin+": "+file)
	if strings.Count(o.stderr, "\n") != 2 || !strings.Contains(o.stderr, "did you mean uplink.routes[0].from?") {
		t.Errorf("errors of the file:\n%s", o.stderr)
	}
	b.end()
	command(t, "", "reload", "--admin", b.admin).want(t, exit.Unreachable, "", "broker not reachable")
}

// Without an uplink what there is to control says so; the rest is reloaded all the same.
func TestControlWithoutUplink(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	for _, args := range []string{"pause", "resume", "rate off", "routes"} {
		command(t, "", append(strings.Fields("uplink "+args), "--admin", b.admin)...).want(t, exit.Failure, "", "the uplink is off: set uplink.url")
	}
	command(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "built-in defaults: reloaded\n", "")
	command(t, "", "uplink", "puase").want(t, exit.Usage, "", "unknown command: uplink puase: did you mean wayside uplink pause?")
}

// A route that is taken out is told of by status, health and the list of routes, until it
// is forgotten.
func TestForgetRoute(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := lonely(t, file, "[{name: a, from: in-a}, {name: b, from: in-b}]")
	up := func(args ...string) outcome {
		return command(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	up("pause").want(t, exit.OK, anything, "")
	command(t, "", "produce", "in-a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	up("routes", "delete", "a").want(t, exit.Failure, "", "route a is configured: take it out of uplink.routes and reload before\n")
	up("routes", "delete").want(t, exit.Usage, "", "no ROUTE: see wayside uplink routes delete --help")
	write(t, file, "[{name: b, from: in-b}]")
	command(t, "", "reload", "--admin", b.admin).want(t, exit.OK, anything, "")
	const text = "route a is no longer configured and holds 1 message ("
	for end := time.Now().Add(cmdtest.Timeout); !strings.Contains(up("routes").stdout, text); {
		if time.Now().After(end) {
			t.Fatalf("%s", up("routes").stdout)
		}
	}
	command(t, "", "status", "--admin", b.admin).want(t, exit.OK, text, "")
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
	b.end()
}

// What bounds the use of the link is told, and changes by a reload.
func TestTariff(t *testing.T) {
	file := filepath.Join(t.TempDir(), "w.yaml")
	b := lonely(t, file, "[{name: a, from: in-a}]\n  data_cap: {monthly: 500MB, reset_day: 15}\n  schedule: \"00:00-24:00\"")
	up := func(args ...string) outcome {
		return command(t, "", append(append([]string{"uplink"}, args...), "--admin", b.admin)...)
	}
	for _, o := range []outcome{up("routes"), command(t, "", "status", "--admin", b.admin)} {
		o.want(t, exit.OK, " of the month's 476.8 MiB are used, the next begins on 20", "")
		o.want(t, exit.OK, "-15\n", "")
		o.want(t, exit.OK, "the link is used at 00:00-24:00\n", "")
	}
	write(t, file, "[{name: a, from: in-a}]\n  schedule: 22-6")
	command(t, "", "reload", "--admin", b.admin).want(t, exit.Usage, "", `"22-6" is not a time of day such as 22:00-06:00`)
	write(t, file, "[{name: a, from: in-a}]")
	command(t, "", "reload", "--admin", b.admin).want(t, exit.OK, file+": reloaded\n", "")
	if o := up("routes"); strings.Contains(o.stdout, "month") || strings.Contains(o.stdout, "link") {
		t.Errorf("without a tariff:\n%s", o.stdout)
	}
	b.end()
}
