package systemtest

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/edgetest"
)

// runDoctor runs doctor with free ports, checks its exit code and returns its output.
func runDoctor(t *testing.T, code int, args ...string) string {
	t.Helper()
	res := run(t, "", append([]string{"doctor", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"}, args...)...)
	if res.code != code {
		t.Errorf("exit %d, want %d: %s%s", res.code, code, res.stdout, res.stderr)
	}

	return res.stdout
}

func wantLine(t *testing.T, text string, words ...string) {
	t.Helper()
	if !slices.ContainsFunc(strings.Split(text, "\n"), func(line string) bool {
		return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) })
	}) {
		t.Errorf("no line with %q in\n%s", words, text)
	}
}

func TestDoctorPassesOnAFreshInstallation(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	text := runDoctor(t, exit.OK, "--data", dir)
	for _, thing := range []string{
		"data directory", "mount", "space", "sync", "recycling", "open files", "memory", "clock", "listen.pulsar",
		"listen.admin", "uplink",
	} {
		wantLine(t, text, thing)
	}

	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("doctor created the data directory: %v", err)
	}

	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(dir), ".*")); len(left) > 0 {
		t.Errorf("doctor left files: %q", left)
	}
}

func TestDoctorWithARunningBroker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir)
	defer b.stop()

	address := strings.TrimPrefix(b.url, "pulsar://")
	wantLine(t, runDoctor(t, exit.OK, "--data", dir, "--listen", address), "ok", "listen.pulsar",
		"in use by the running broker")
	wantLine(t, runDoctor(t, exit.Failure, "--data", filepath.Join(dir, "other"), "--listen", address), "BAD",
		"listen.pulsar", "address already in use")
	wantLine(t, runDoctor(t, exit.OK, "--data", dir, "--listen", ":0"), "warn", "all addresses",
		"without authentication")

	// The running broker also serves as the cloud.
	cloud := filepath.Join(dir, "cloud.yaml")
	write := func(url string) {
		text := "uplink: {url: \"" + url + "\", routes: [{from: a/b/c, to: public/default/up}]}\n"
		if err := os.WriteFile(cloud, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(b.url)
	wantLine(t, runDoctor(t, exit.OK, "-c", cloud, "--data", filepath.Join(dir, "other")), "ok", "uplink",
		"accepted the connection", "public/default/up")
	write("pulsar://localhost:1")
	wantLine(t, runDoctor(t, exit.Failure, "-c", cloud, "--data", filepath.Join(dir, "other")), "BAD",
		"uplink", "is not reachable")
	write("pulsar://cloud.invalid:6650")
	wantLine(t, runDoctor(t, exit.Failure, "-c", cloud, "--data", filepath.Join(dir, "other")), "BAD",
		"the host name cloud.invalid")
}

// A server that does not speak TLS is distinguished from an unreachable one.
func TestDoctorDetectsAWrongProtocol(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}

			c.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			c.Close()
		}
	}()
	dir := t.TempDir()
	file := filepath.Join(dir, "c.yaml")
	text := "uplink: {url: \"pulsar+ssl://" + l.Addr().String() + "\", routes: [{from: a}]}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	wantLine(t, runDoctor(t, exit.Failure, "-c", file, "--data", filepath.Join(dir, "d")), "BAD", "uplink",
		"TLS with "+l.Addr().String())
}

func TestDoctorOnBadDisks(t *testing.T) {
	// Root passes the permission check on /proc, so only the trial write fails.
	if text := runDoctor(t, exit.Failure, "--data", "/proc/none"); unix.Access("/proc", unix.W_OK) == nil {
		wantLine(t, text, "BAD", "sync", "cannot write and sync")
	} else {
		wantLine(t, text, "BAD", "cannot create the data directory")
	}

	wantLine(t, runDoctor(t, exit.Failure, "--data", filepath.Join(t.TempDir(), "no", "parent")), "BAD",
		"parent of the data directory is missing")
	wantLine(t, runDoctor(t, exit.OK, "--data", filepath.Join(t.TempDir(), "d"), "--set", "storage.quota=1000TiB"),
		"warn", "space", "may grow to")
	edgetest.OnSmallDisk(t, 1<<20, func(t *testing.T, dir string) {
		text := runDoctor(t, exit.Failure, "--data", dir)
		wantLine(t, text, "BAD", "tmpfs", "lost on reboot")
		edgetest.FillDisk(t, dir)
		wantLine(t, runDoctor(t, exit.Failure, "--data", dir), "BAD", "sync", "no space left")
	})
}

func TestDoctorFindsADamagedStore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := serve(t, dir)
	run(t, "", "produce", "a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, "")
	b.stop()
	wantLine(t, runDoctor(t, exit.OK, "--data", dir), "ok", "store", "1 topic")
	editFiles(t, dir, "wayside-*.db", func(data []byte) []byte { return make([]byte, len(data)) })
	wantLine(t, runDoctor(t, exit.Failure, "--data", dir), "BAD", "store", "wayside-000001.db")

	var report struct {
		OK       bool
		Findings []struct{ Level, Check, Message string }
	}
	if err := json.Unmarshal([]byte(runDoctor(t, exit.Failure, "--data", dir, "--json")), &report); err != nil {
		t.Fatal(err)
	}

	if report.OK || !slices.ContainsFunc(report.Findings, func(f struct{ Level, Check, Message string }) bool {
		return f.Level == "bad" && f.Check == "store"
	}) {
		t.Errorf("--json: %+v", report)
	}

	// A running broker has the store locked, and is asked instead.
	b = serve(t, dir)
	wantLine(t, runDoctor(t, exit.Failure, "--data", dir, "--admin", strings.TrimPrefix(b.admin, "http://")),
		"BAD", "storage_damaged")
}

func TestDoctorChecksTheAdvertisedHostAgainstTheCertificate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := cmdtest.SelfSignedCert(t, "broker") // valid for 127.0.0.1
	cmdtest.WriteFile(t, filepath.Join(dir, "cert"), cert)
	cmdtest.WriteFile(t, filepath.Join(dir, "key"), key)
	args := append(setFlags("listen.pulsar_tls=127.0.0.1:0", "tls.cert_file="+filepath.Join(dir, "cert"),
		"tls.key_file="+filepath.Join(dir, "key")),
		"--data", filepath.Join(dir, "data"), "--set")
	wantLine(t, runDoctor(t, exit.OK, append(args, "listen.advertised=127.0.0.1:7000")...), "ok",
		"certificate", "covers 127.0.0.1")
	wantLine(t, runDoctor(t, exit.Failure, append(args, "listen.advertised=localhost")...), "BAD", "certificate",
		"does not cover localhost")
}

func TestDoctorReportsUnverifiedCloudPolicies(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	args := append(setFlags("uplink.url="+cloud.url, "uplink.routes=[{from: a}]"), "--data", t.TempDir())
	// Only a check that was asked for and has failed is a warning.
	unreachable := []string{"--cloud-admin", "http://" + unusedAddress(t)}
	for severity, extra := range map[string][]string{"note": nil, "warn": unreachable} {
		text := runDoctor(t, exit.OK, append(extra, args...)...)
		wantLine(t, text, severity, "retention", "not verified")
		wantLine(t, text, severity, "deduplication", "not verified")
		wantLine(t, text, "prepare-cloud", "public/default", "--cloud-admin", "--token-file")
		wantLine(t, text, "on a hub", "wayside fleet add")
	}
}

func TestDoctorChecksCredentialFiles(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	token := filepath.Join(root, "token")
	args := []string{
		"--data", filepath.Join(root, "data"), "--set", "uplink.url=pulsar://localhost:1",
		"--set", "uplink.routes=[{from: a, to: b}]", "--set", "uplink.auth.token_file=" + token,
	}
	wantLine(t, runDoctor(t, exit.Failure, args...), "BAD", "credentials",
		"uplink.auth.token_file: "+token+": no such file or directory")
	cmdtest.WriteFile(t, token, []byte("x"))
	if err := os.Chmod(token, 0o644); err != nil {
		t.Fatal(err)
	}

	text := runDoctor(t, exit.Failure, args...)
	wantLine(t, text, "ok", "uplink.auth.token_file is valid")
	wantLine(t, text, "warn", "is world-readable")
	wantLine(t, text, "warn", "sent to pulsar://localhost:1 without encryption")
}
