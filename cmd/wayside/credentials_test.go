package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// Files that hold secrets are looked at before anything is made, and named.
func TestUplinkFiles(t *testing.T) {
	root := t.TempDir()
	missing := filepath.Join(root, "none")
	for _, keys := range [][]string{
		{"uplink.auth.token_file"}, {"uplink.tls.ca_file"}, {"uplink.auth.oauth2.key_file"}, {"uplink.auth.basic.password_file", "uplink.auth.basic.user"},
		{"uplink.auth.tls.cert_file", "uplink.auth.tls.key_file"},
	} {
		args := []string{"serve", "--data", filepath.Join(root, "data"), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--set", "log.level=error",
			"--set", "uplink.url=pulsar+ssl://localhost:1", "--set", "uplink.routes=[{from: a, to: b}]"}
		for _, key := range keys {
			args = append(args, "--set", key+"="+missing)
		}
		named := strings.TrimSuffix(keys[0], ".cert_file")
		command(t, "", args...).want(t, exit.Usage, "", "wayside: cannot use "+named+": "+missing+": there is no such file\n")
	}
	if got := tree(t, root); got != "" {
		t.Errorf("left behind:\n%s", got)
	}
}

// A device that has run before goes on serving its sensors without them: nobody is there to
// put a file back that a power cut has torn. What is torn later leaves the old one in force.
func TestServesWithoutCredentials(t *testing.T) {
	const secret = "hunter2-hunter2"
	root := t.TempDir()
	password := filepath.Join(root, "password")
	cloud := serve(t, filepath.Join(root, "cloud"))
	defer func() { cloud.end() }() // the second one, by then
	edge := filepath.Join(root, "edge")
	if err := os.Mkdir(edge, 0o700); err != nil {
		t.Fatal(err)
	}
	e := serve(t, edge, "--set", "log.level=debug", "--set", "uplink.url="+cloud.url, "--set", "uplink.routes=[{from: a, to: b}]",
		"--set", "uplink.auth.basic.user=pump-7", "--set", "uplink.auth.basic.password_file="+password)
	defer e.end()
	shown := ""
	status := func(code int, text string) {
		t.Helper()
		for end := time.Now().Add(cmdtest.Timeout); ; {
			o := command(t, "", "status", "--admin", e.admin)
			if shown += o.stdout + o.stderr; o.code == code && strings.Contains(o.stdout, text) {
				return
			}
			if time.Now().After(end) {
				t.Fatalf("exit %d, not %d with %q:\n%s", o.code, code, text, o.stdout)
			}
		}
	}
	command(t, "", "produce", "a", "--url", e.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	status(exit.Failure, "the credentials cannot be used: "+password+": there is no such file")
	cmdtest.WriteFile(t, password, []byte(secret))
	command(t, "", "reload", "--admin", e.admin).want(t, exit.OK, anything, "")
	status(exit.OK, "1 confirmed since the start")
	cmdtest.WriteFile(t, password, nil)
	cloud.end()
	cloud = serve(t, filepath.Join(root, "cloud"), "--listen", strings.TrimPrefix(cloud.url, "pulsar://"))
	command(t, "", "produce", "a", "--url", e.url, "-m", "2").want(t, exit.OK, "1 confirmed", "")
	// An unusable credentials file degrades health even while the previous password still works.
	status(exit.Failure, "uplink.auth.basic.password_file: "+password+": is empty; what it held before stays in force")
	status(exit.Failure, "2 confirmed since the start")
	raw := command(t, "", "status", "--json", "--admin", e.admin).stdout
	if text := shown + raw + e.stderr(); strings.Contains(text, secret) {
		t.Errorf("the password stands in\n%s", text)
	}
}

// The doctor looks at the files before he dials.
func TestDoctorLooksAtCredentials(t *testing.T) {
	root := t.TempDir()
	token := filepath.Join(root, "token")
	args := []string{"--data", filepath.Join(root, "data"), "--set", "uplink.url=pulsar://localhost:1", "--set", "uplink.routes=[{from: a, to: b}]", "--set", "uplink.auth.token_file=" + token}
	wantLine(t, doctorOf(t, exit.Failure, args...), "BAD", "credentials", "uplink.auth.token_file: "+token+": there is no such file")
	cmdtest.WriteFile(t, token, []byte("x"))
	if err := os.Chmod(token, 0o644); err != nil {
		t.Fatal(err)
	}
	text := doctorOf(t, exit.Failure, args...)
	wantLine(t, text, "ok", "uplink.auth.token_file can be used")
	wantLine(t, text, "warn", "can be read by everybody on this machine")
	wantLine(t, text, "warn", "go to pulsar://localhost:1 for everybody on the way to read")
}
