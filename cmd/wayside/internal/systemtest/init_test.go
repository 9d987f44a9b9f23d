package systemtest

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cli"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

// filesIn returns the content of each file in a directory.
func filesIn(dir string) map[string]string {
	files := map[string]string{}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		content, _ := os.ReadFile(filepath.Join(dir, e.Name()))
		files[e.Name()] = string(content)
	}

	return files
}

func writeInto(t *testing.T, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}

	return path
}

func TestInitSaysHowToAdmitASensorWithoutTLS(t *testing.T) {
	t.Parallel()
	advice := regexp.MustCompile(`sensor without TLS, set listen\.mqtt to ":\d*1883" in `)

	for flag, want := range map[string]bool{"--yes": true, "--plain-mqtt": false, "--protocols=pulsar": false} {
		dir := t.TempDir()
		r := runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--dir", dir, flag)
		r.want(t, exit.OK, anything, anything)
		if advice.MatchString(r.stdout) != want {
			t.Errorf("init %s has printed:\n%s", flag, r.stdout)
		}
	}
}

func TestInitMakesASecuredBrokerAndKeepsItsCredentials(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeInto(t, dir, "wayside.yaml", "# Of an older package.\n"+config.DefaultFile())
	r := runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--dir", dir, "--name", "pump-7", "--host", "192.0.2.7")
	r.want(t, exit.OK, "wayside serve -c "+dir+"/wayside.yaml\n", anything)
	password := regexp.MustCompile(`Password: (\w+)`).FindStringSubmatch(r.stdout)
	first := filesIn(dir)
	if password == nil || strings.Contains(first["passwd"], password[1]) {
		t.Fatalf("the password is not printed, or not hashed:\n%s", r.stdout)
	}

	for name, forbidden := range map[string]os.FileMode{"ca.key": 0o077, "server.key": 0o027, "passwd": 0o027} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode()&forbidden != 0 {
			t.Errorf("%s is missing or not private: %v", name, err)
		}
	}

	b := serveAsConfigured(t, filepath.Join(dir, "data"), "-c", dir+"/wayside.yaml",
		"--set", "listen.admin_tls=127.0.0.1:0", "--set", "listen.mqtt_tls=127.0.0.1:0", "--set", "listen.mqtt=")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(first["ca.crt"]))
	status := func(hostName, password string, clientTime time.Time) int {
		t.Helper()
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true,
			TLSClientConfig: &tls.Config{
				RootCAs:    roots,
				ServerName: hostName,
				Time:       func() time.Time { return clientTime },
			}}}
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet,
			"https://"+b.address("admin_tls")+"/admin/v2/wayside/status", nil)
		request.SetBasicAuth("admin", password)
		response, err := client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()

		return response.StatusCode
	}
	for name, clientTime := range map[string]time.Time{
		"pump-7.local": time.Unix(1, 0),
		"192.0.2.7":    time.Now(),
		"localhost":    time.Unix(1<<31, 0),
	} {
		if got := status(name, password[1], clientTime); got != http.StatusOK {
			t.Errorf("the administrator gets status %d at %s", got, name)
		}
	}

	if got := status("localhost", "wrong", time.Now()); got != http.StatusUnauthorized {
		t.Errorf("a wrong password gets status %d", got)
	}

	wantUnchanged := func(names ...string) {
		t.Helper()

		for _, name := range names {
			if filesIn(dir)[name] != first[name] {
				t.Errorf("%s has changed", name)
			}
		}
	}
	run(t, "", "init", "--dir", dir).want(t, exit.Failure, "", "already configured")
	wantUnchanged("wayside.yaml", "server.crt")
	run(t, "", "init", "--dir", dir, "--renew", "--host", "gateway.example.com").want(t, exit.OK, "192.0.2.7", "")
	wantUnchanged("wayside.yaml", "ca.crt", "ca.key", "server.key", "passwd")

	run(t, "", "init", "--dir", dir, "--force", "--when-full", "fail").want(t, exit.OK,
		"passwd are unchanged", "wayside.yaml.old")
	wantUnchanged("ca.crt", "ca.key", "server.key", "passwd")
	now := filesIn(dir)
	if now["wayside.yaml.old"] != first["wayside.yaml"] || !strings.Contains(now["wayside.yaml"], `id: "pump-7"`) {
		t.Errorf("--force has lost the name or the old file:\n%s", now["wayside.yaml"])
	}

	b.stop()

	if err := os.Remove(filepath.Join(dir, "ca.key")); err != nil {
		t.Fatal(err)
	}

	run(t, "", "init", "--dir", dir, "--force").want(t, exit.Failure, "", "the CA's private key is missing")
	wantUnchanged("ca.crt")
}

func TestInitWithWrongInputChangesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	notPEM := writeInto(t, dir, "wayside.yaml", "edge: {id: mine}\n")
	writeInto(t, dir, "ca.crt", "damaged")
	before := filesIn(dir)
	for args, want := range map[string]string{
		"--name a/b":                         "--name",
		"--protocols mqt":                    "did you mean mqtt?",
		"--protocols pulsar --plain-mqtt":    "requires mqtt",
		"--when-full drop":                   "--when-full",
		"--host gateway:8883":                "without a port",
		"--cloud https://pulsar.example.com": "--cloud",
		"--cloud-token-file token":           "require --cloud",
		"--renew --name pump-7":              "renew",
		"--cloud pulsar://pulsar.example.com --cloud-token-file missing":    "no such file",
		"--cloud pulsar+ssl://pulsar.example.com --cloud-ca-file " + notPEM: "uplink.tls.ca_file",
		"--yes": "ca.crt: expected a certificate",
	} {
		r := run(t, "", append([]string{"init", "--force", "--dir", dir}, strings.Fields(args)...)...)
		if r.code == exit.OK || !strings.Contains(r.stderr, want) || !maps.Equal(filesIn(dir), before) {
			t.Errorf("%s: exit %d and %q, want %q and no change", args, r.code, r.stderr, want)
		}
	}
}

func TestInitAsksAgainAfterAWrongAnswerAndTestsTheCloud(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new")
	cloud := serve(t, t.TempDir())
	keys, terminal, _ := openPty(t)
	answers := []string{
		"pump 7", "pump-7", "mqtt, pulsar", "maybe", "y", cloud.url,
		writeInto(t, t.TempDir(), "token", "secret-token\n"), "",
	}
	if _, err := io.WriteString(keys, strings.Join(answers, "\n")+"\n\x04"); err != nil { // Ctrl-D ends the last read
		t.Fatal(err)
	}

	var out bytes.Buffer
	code := cli.Run(t.Context(), command.Env{Stdin: terminal, Stdout: &out, Stderr: &out, LookupEnv: cmdtest.Env()},
		[]string{"init", "--dir", dir})
	result{code, out.String(), ""}.want(t, exit.OK, "The cloud accepted the connection.", "")
	files := filesIn(dir)
	for _, want := range []string{
		`id: "pump-7"`, `mqtt: ":`, "pulsar_tls: ", "when_full: drop-oldest", dir + "/cloud.token", dir + "/data",
	} {
		if !strings.Contains(files["wayside.yaml"], want) {
			t.Errorf("the configuration lacks %s:\n%s", want, files["wayside.yaml"])
		}
	}

	if files["cloud.token"] != "secret-token\n" || strings.Contains(out.String(), "secret-token") {
		t.Errorf("the token is not copied, or is printed:\n%s", &out)
	}

	cloud.stop()
	run(t, "", "init", "--dir", dir, "--force", "--cloud", cloud.url).want(t, exit.OK, "Start the broker",
		"the cloud test failed")
}

func TestStatusWithoutAConfigurationSuggestsOne(t *testing.T) {
	t.Parallel()
	env := cmdtest.Env("WAYSIDE_STORAGE_PATH", t.TempDir(), "WAYSIDE_LISTEN_ADMIN", unusedAddress(t))

	runWithEnv(t, env, "", "status").want(t, exit.Unreachable, "", "-c DIR/wayside.yaml")
}

func TestDoctorExplainsTheProblemsOfASecuredBroker(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	secret := writeInto(t, t.TempDir(), "secret", strings.Repeat("s", 32))
	settings := setFlags("auth.enabled=true", "auth.token.secret_key_file="+secret,
		"expect=[{from: boiler, every: 1s}]")
	b := serve(t, data, settings...)

	args := append([]string{"doctor", "--data", data, "--listen", anyPort, "--admin", b.address("admin")}, settings...)
	explained := regexp.MustCompile(`sensors_silent: .*boiler`)
	cmdtest.Eventually(t, "doctor names the silent sensor", func() bool {
		return explained.MatchString(run(t, "", args...).stdout)
	})
}
