package systemtest

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/uplink/api"
)

func TestStartupLogLines(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir)
	for message, attributes := range map[string][]string{
		"starting":       {"version", "commit", "go", "platform"},
		"configuration":  {"from"},
		"data directory": {"path", "file_system", "free", "quota"},
		"listening":      {"for", "address", "reach", "auth"},
		"uplink":         {"state"},
	} {
		line := b.waitLog(message)
		for _, a := range attributes {
			if line[a] == nil || line[a] == "" {
				t.Errorf("line %q has no %s: %v", message, a, line)
			}
		}
	}

	if got := b.waitLog("listening", "for", "admin")["reach"]; got != "this machine only" {
		t.Errorf("reach = %v, want this machine only", got)
	}
}

// A second instance on the same data directory fails at once and changes nothing.
func TestSecondInstanceFailsOnALockedDataDir(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir)
	second := filepath.Join(dir, "journal-000002.seg") // preallocated in the background after startup
	cmdtest.Eventually(t, "the second segment exists", func() bool {
		_, err := os.Stat(second)
		return err == nil
	})

	before := listDir(t, dir)
	res := run(t, "", "serve", "--data", dir, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0",
		"--set", "log.level=error")
	res.want(t, exit.InUse, "", "wayside: data directory is in use: "+dir+": locked by process ")
	if !strings.Contains(res.stderr, fmt.Sprintf("locked by process %d;", os.Getpid())) {
		t.Errorf("the error does not name the process: %s", res.stderr)
	}

	// If the port is also taken, the error is still about the directory.
	run(t, "", "serve", "--data", dir, "--listen", strings.TrimPrefix(b.url, "pulsar://"), "--set", "log.level=error").
		want(t, exit.InUse, "", "data directory is in use")
	if after := listDir(t, dir); after != before {
		t.Errorf("the second instance changed the directory:\n%s\nwas\n%s", after, before)
	}

	run(t, "", "status", "--admin", b.admin).want(t, exit.OK, "healthy", "")
}

func TestStartFailsIfAPortIsInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	taken := l.Addr().String()
	dir := filepath.Join(t.TempDir(), "data")
	for _, args := range [][]string{
		{"--listen", taken, "--admin", "127.0.0.1:0"},
		{"--listen", "127.0.0.1:0", "--admin", taken},
	} {
		res := run(t, "", append([]string{"serve", "--data", dir, "--set", "log.level=error"}, args...)...)
		res.want(t, exit.Failure, "",
			"wayside: address already in use: "+taken+": stop the process that listens there, or set listen.")
		if strings.Count(res.stderr, "\n") != 1 {
			t.Errorf("more than one line: %s", res.stderr)
		}
	}

	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the data directory was created: %v", err)
	}
}

func TestBadDataDirectory(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	file := filepath.Join(root, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ dir, want string }{
		{
			filepath.Join(root, "missing", "data"),
			"wayside: parent of the data directory is missing: " + filepath.Join(root, "missing") +
				": create it, or mount the missing volume\n",
		},
		{file, "wayside: data directory is a file: " + file + ": specify a directory with --data or storage.path\n"},
		{
			filepath.Join(file, "data"),
			"wayside: cannot use the data directory: " + filepath.Join(file, "data") + ": not a directory\n",
		},
		{"/proc/wayside", "wayside: cannot create the data directory: /proc/wayside: "},
		{"/sys/kernel", "wayside: cannot "},
	} {
		res := run(t, "", "serve", "--data", c.dir, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0",
			"--set", "log.level=error")
		res.want(t, exit.Failure, "", c.want)
	}

	if got := listDir(t, root); strings.Count(got, "\n") != 1 {
		t.Errorf("the failed starts left files:\n%s", got)
	}
}

// A failed first start removes the data directory that it created.
func TestFailedStartRemovesTheDataDir(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	dir := filepath.Join(root, "data")
	res := run(t, "", "serve", "--data", dir, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0",
		"--set", "log.level=error",
		"--set", "uplink.url=pulsar+ssl://cloud:6651", "--set", "uplink.routes=[{from: a, to: b}]",
		"--set", "uplink.tls.ca_file="+filepath.Join(root, "none.pem"))
	res.want(t, exit.Usage, "",
		"wayside: cannot use uplink.tls.ca_file: "+filepath.Join(root, "none.pem")+": no such file or directory")
	if got := listDir(t, root); got != "" {
		t.Errorf("the failed start left files:\n%s", got)
	}
}

func TestBadConfigurationTouchesNothing(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	file := filepath.Join(root, "f.yaml")
	if err := os.WriteFile(file, []byte("storage:\n  qouta: 1GiB\nlog:\n  level: loud\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	dir := filepath.Join(root, "data")
	for _, name := range []string{"serve", "config check"} {
		args := append(strings.Fields(name), "-c", file, "--data", dir)
		run(t, "", args...).want(t, exit.Usage, "",
			"wayside: "+file+":2:3: storage.qouta: unknown setting, did you mean storage.quota?\nwayside: "+file+
				":4:10: log.level: \"loud\" is not one of debug, info, warn, error\n")
	}

	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the data directory was created: %v", err)
	}
}

// The edge ID is generated once and saved in the store. A configured ID overrides it.
func TestEdgeIDIsPersistent(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	first := edgeIDOf(t, dir)
	machine, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}

	if !strings.HasPrefix(first, machine+"-") || len(first) != len(machine)+9 {
		t.Errorf("edge id %q of machine %q", first, machine)
	}

	if again := edgeIDOf(t, dir); again != first {
		t.Errorf("edge id %q after a restart, was %q", again, first)
	}

	if got := edgeIDOf(t, dir, "--set", "edge.id=pump-7"); got != "pump-7" {
		t.Errorf("edge id %q, configured is pump-7", got)
	}

	if other := edgeIDOf(t, filepath.Join(t.TempDir(), "data")); other == first {
		t.Errorf("two devices have the ID %q", first)
	}
}

func edgeIDOf(t *testing.T, dir string, args ...string) string {
	t.Helper()
	b := serve(t, dir, args...)
	defer b.stop()

	var data console.DataDirStatus
	statusSection(t, b, "data", &data)

	return data.EdgeID
}

func TestSIGINTAndCancellationStopTheBroker(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir)
	b.signals <- syscall.SIGINT
	if code := b.wait(); code != exit.OK {
		t.Errorf("exit %d after SIGINT", code)
	}

	b.waitLog("stopped")
	b = serve(t, dir)
	b.cancel()
	if code := b.wait(); code != exit.OK {
		t.Errorf("exit %d after the context was canceled", code)
	}
}

func TestSlowUploadDoesNotAbortTheStop(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	b := serve(t, t.TempDir())
	address := strings.TrimPrefix(b.admin, "http://")
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	fmt.Fprintf(conn, "POST /publish/public/default/t HTTP/1.1\r\nHost: %s\r\n"+
		"Content-Length: 4000000\r\nExpect: 100-continue\r\n\r\n", address)
	if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "100 Continue") {
		t.Fatalf("the broker does not wait for the body: %q, %v", line, err)
	}

	go func() { // it would take a minute
		for err := error(nil); err == nil; time.Sleep(100 * time.Millisecond) {
			_, err = conn.Write(make([]byte, 6000))
		}
	}()

	b.signals <- syscall.SIGTERM
	if code := b.wait(); code != exit.OK {
		t.Errorf("exit %d after SIGTERM", code)
	}
}

// SIGHUP applies reloadable keys and logs the others. An invalid file changes nothing.
func TestReload(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	file := filepath.Join(root, "f.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("limits: {connections: 10}\n")
	b := serve(t, filepath.Join(root, "data"), "-c", file)
	write("limits: {conections: 10}\n")
	b.signals <- syscall.SIGHUP
	p := b.waitLog("failed to reload the configuration")["problem"]
	if p != file+":1:10: limits.conections: unknown setting, did you mean limits.connections?" {
		t.Errorf("problem %v", p)
	}

	write("limits: {connections: 20}\nlog: {level: debug}\n")
	b.signals <- syscall.SIGHUP
	b.waitLog("configuration reloaded")
	if keys := b.waitLog("some configuration changes require a restart")["keys"]; keys != "limits.connections" {
		t.Errorf("keys that need a restart = %v, want limits.connections", keys)
	}

	b.stop()
}

// SIGHUP applies new routes. An invalid set changes nothing.
func TestReloadRoutes(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	file := filepath.Join(root, "f.yaml")
	cloud := serve(t, filepath.Join(root, "cloud"), "--set", "topics.deduplication=true")
	write := func(routes string) {
		text := "uplink: {url: \"" + cloud.url + "\", routes: [" + routes + "]}\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("{name: a, from: a}")
	b := serve(t, filepath.Join(root, "data"), "-c", file)
	write("{name: a, from: a}, {name: a, from: b}")
	b.signals <- syscall.SIGHUP
	p := b.waitLog("failed to reload the configuration")["problem"]
	if !strings.Contains(fmt.Sprint(p), "route a: duplicate name") {
		t.Errorf("problem %v", p)
	}

	write("{name: a, from: a, rate_limit: 2KiB}, {name: b, from: b, to: arrived}")
	b.signals <- syscall.SIGHUP
	if line := b.waitLog("configuration changed"); !strings.Contains(fmt.Sprint(line["change"]), "uplink.routes") {
		t.Errorf("%v", line)
	}

	b.waitLog("configuration reloaded")
	run(t, "", "produce", "b", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	run(t, "", "consume", "arrived", "--url", cloud.url, "-s", "check", "--from", "earliest", "-n", "1").want(t,
		exit.OK, "1\n", "")
	var r api.Status
	if statusSection(t, b, "uplink", &r); r.Routes != 2 {
		t.Errorf("unexpected status: %+v", r)
	}

	b.stop()
	if strings.Contains(b.stderr(), "require a restart") {
		t.Error("changing routes must not require a restart")
	}

	cloud.stop()
}

func TestListensOnLoopbackByDefault(t *testing.T) {
	t.Parallel()

	for _, address := range []string{config.Default().Listen.Pulsar, config.Default().Listen.Admin} {
		if !strings.HasPrefix(address, "127.0.0.1:") {
			t.Errorf("default address %q is not on loopback", address)
		}
	}

	const hint = `listen.pulsar to ":6650"`
	b := serve(t, t.TempDir())
	if got, _ := b.waitLog("listening", "for", "pulsar")["hint"].(string); !strings.Contains(got, hint) {
		t.Errorf("the start line does not say how to accept remote clients: %q", got)
	}

	wantLine(t, runDoctor(t, exit.OK, "--data", t.TempDir()), hint, "auth.enabled")
}

func TestSystemdNotifications(t *testing.T) {
	m := cmdtest.ListenNotifySocket(t, "40000")
	b := start(t, cmdtest.Env(), "serve", "--data", filepath.Join(t.TempDir(), "data"), "--listen", "127.0.0.1:0",
		"--admin", "", "--set", "log.format=json")
	for _, want := range []string{"READY=1", "WATCHDOG=1", "WATCHDOG=1"} {
		if got := m.Receive(cmdtest.Timeout); got != want {
			t.Fatalf("got %q, want %s\n%s", got, want, b.stderr())
		}
	}

	b.signals <- syscall.SIGTERM

	// The test must keep reading, because a full socket blocks the shutdown.
	got := ""
	for got = m.Receive(cmdtest.Timeout); got == "WATCHDOG=1"; got = m.Receive(cmdtest.Timeout) {
	}

	if got != "STOPPING=1" {
		t.Errorf("got %q, want STOPPING=1", got)
	}

	b.wait()
}
