//go:build !lean

package systemtest

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/units"
)

// initHub runs wayside init --hub over the package's configuration, and returns the directory and the output.
func initHub(t *testing.T) (dir, printed string) {
	t.Helper()
	dir = t.TempDir()

	return dir, initHubIn(t, dir)
}

func initHubIn(t *testing.T, dir string) (printed string) {
	t.Helper()
	writeInto(t, dir, "wayside.yaml", config.DefaultFile())
	r := runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--hub", "--host", "hub.example.com", "--dir", dir)
	r.want(t, exit.OK, "wayside serve -c "+dir+"/wayside.yaml\n", anything)

	return r.stdout
}

// sharedKeys returns a private key for each key file of wayside init.
var sharedKeys = sync.OnceValue(func() map[string]string {
	files := map[string]string{}
	for _, name := range []string{"ca.key", "server.key"} {
		key, _ := rsa.GenerateKey(rand.Reader, 2048) // fails only for other sizes
		der, _ := x509.MarshalPKCS8PrivateKey(key)   // fails only for other types
		files[name] = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	}

	return files
})

// dirWithSharedKeys returns a new directory in which wayside init need not generate RSA keys, which is slow.
func dirWithSharedKeys(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range sharedKeys() {
		writeInto(t, dir, name, content)
	}

	return dir
}

func wantAdminToken(t *testing.T, dir string) {
	t.Helper()
	run(t, "", "token", "verify", dir+"/admin.token", "--key", dir+"/token.key").want(t, exit.OK, "role hub-admin", "")
}

func TestInitHubPrintsTheCommandsOfItsGuide(t *testing.T) {
	t.Parallel()
	_, printed := initHub(t)
	guide := readRepoFile(t, "docs/guides/hub.md")

	for _, start := range []string{"wayside users add app ", "wayside fleet add pump-7 --forward "} {
		line := regexp.MustCompile(regexp.QuoteMeta(start) + ".*").FindString(guide)
		if line == "" || !strings.Contains(printed, line) {
			t.Errorf("the guide's command %q is not in:\n%s", line, printed)
		}
	}
}

func TestUsersAddOnAHubSuggestsNoCommandToTheGateways(t *testing.T) {
	t.Parallel()
	dir, _ := initHub(t)

	for args, want := range map[string]string{
		"app --read site/# --mqtt all/#":       "-t 'site/#' -v\n",
		"panel --mqtt all/lamp --mqtt notes/#": "-t notes/test -m hello\n",
		"timer --mqtt all/#":                   "Password: ",
	} {
		r := run(t, "", append(strings.Fields("users add "+args), "-c", dir+"/wayside.yaml")...)
		r.want(t, exit.OK, want, anything)

		if strings.Contains(r.stdout, "-t all/") {
			t.Errorf("users add %s suggests a command to every gateway:\n%s", args, r.stdout)
		}
	}
}

// A hub's mqtt.mappings creates the namespaces plant and commands before the first fleet add.
func TestFleetAddSetsThePoliciesThatAHubsNamespacesLack(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")

	h.mustCall("POST", "namespaces/acme/status/retention", `{"retentionTimeInMinutes":60,"retentionSizeInMB":-1}`)
	h.add("pump-8")

	for policy, want := range map[string]string{
		"plant/deduplication": "true",
		"plant/retention":     `"retentionTimeInMinutes":10080,`,
		"commands/retention":  `"retentionTimeInMinutes":10080,`,
		"commands/messageTTL": "604800",
		"status/retention":    `"retentionTimeInMinutes":60,`, // the administrator's own value stays
	} {
		if got := h.mustCall("GET", "namespaces/acme/"+policy, ""); !strings.Contains(got, want) {
			t.Errorf("%s is %q, want %s", policy, got, want)
		}
	}
}

func TestInitHubWritesSafeSettings(t *testing.T) {
	t.Parallel()
	dir, printed := initHub(t)
	cfg, err := config.Load(dir+"/wayside.yaml", nil, cmdtest.Env())
	if err != nil {
		t.Fatal(err)
	}

	for key, want := range map[string]string{
		"storage.when_full":        "hold",
		"storage.commit_delay":     "100ms",
		"auth.enabled":             "true",
		"auth.default_permissions": "[]",
		"mqtt.queue_quota":         units.FormatSize(cfg.Storage.Quota / 2),
	} {
		if got := cfg.Settings().Text(key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}

	if l := cfg.Limits; min(l.Connections, l.PerAddress) <= 500*5 {
		t.Errorf("the limits %+v refuse the five connections of 500 gateways", l)
	}

	for _, l := range cfg.Listeners() {
		isPublic := l.Key == "listen.pulsar_tls" || l.Key == "listen.mqtt_tls"
		if strings.HasPrefix(l.Address, "127.0.0.1:") == isPublic {
			t.Errorf("%s is %s", l.Key, l.Address)
		}
	}

	for name, forbidden := range map[string]os.FileMode{"admin.token": 0o077, "token.key": 0o027} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode()&forbidden != 0 {
			t.Errorf("%s is missing or not private: %v", name, err)
		}
	}

	wantAdminToken(t, dir)

	if want := "pulsar+ssl://hub.example.com" + cfg.Listen.PulsarTLS + ","; !strings.Contains(printed, want) {
		t.Errorf("want %q in:\n%s", want, printed)
	}

	for _, want := range []string{"ADMIN_URL=http://" + cfg.Listen.Admin, "SERVICE_URL=pulsar://" + cfg.Listen.Pulsar} {
		if variables := filesIn(dir)["admin.env"]; !strings.Contains(variables, want+"\n") {
			t.Errorf("want %q in:\n%s", want, variables)
		}
	}
}

func TestInitHubKeepsTheKeyForTokens(t *testing.T) {
	t.Parallel()
	dir, _ := initHub(t)
	first := filesIn(dir)

	for args, want := range map[string]string{
		"--hub --host hub.example.com": "already configured",
		"--force":                      "the configuration of a hub",
		"--force --hub":                "also pass --host",
		"--force --hub --host a --when-full drop-oldest":        "when-full",
		"--force --hub --host a --cloud pulsar://example.com":   "cloud",
		"--force --hub --host a --protocols kafka --plain-mqtt": "hub",
	} {
		r := run(t, "", append([]string{"init", "--dir", dir}, strings.Fields(args)...)...)
		if r.code == exit.OK || !strings.Contains(r.stderr, want) || !maps.Equal(filesIn(dir), first) {
			t.Errorf("%s: exit %d and %q, want %q and no change", args, r.code, r.stderr, want)
		}
	}

	for _, args := range []string{"--renew", "--renew --hub", "--force --hub"} {
		if err := os.Remove(dir + "/admin.token"); err != nil {
			t.Fatal(err)
		}

		r := run(t, "", append([]string{"init", "--dir", dir, "--host", "new.example.com"}, strings.Fields(args)...)...)
		r.want(t, exit.OK, "token.key is unchanged", anything)
		wantAdminToken(t, dir)

		for _, name := range []string{"token.key", "ca.crt", "passwd"} {
			if filesIn(dir)[name] != first[name] {
				t.Errorf("%s has changed %s", args, name)
			}
		}
	}

	// A new key needs a new administrator's token.
	if err := os.Remove(dir + "/token.key"); err != nil {
		t.Fatal(err)
	}

	run(t, "", "init", "--dir", dir, "--renew").want(t, exit.OK, "token.key is new", "")
	wantAdminToken(t, dir)
}

func TestInitHubWarnsOfAnUnsafeDropIn(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/wayside.d", 0o755); err != nil {
		t.Fatal(err)
	}

	writeInto(t, dir, "wayside.d/old.yaml", "auth: {default_permissions: [consume]}\nstorage: {when_full: drop-oldest}\n")

	r := runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--hub", "--host", "hub.example.com", "--dir", dir)
	got := regexp.MustCompile(`a drop-in changes (\S+),`).FindAllStringSubmatch(r.stderr, -1)
	if len(got) != 2 || got[0][1] != "storage.when_full" || got[1][1] != "auth.default_permissions" {
		t.Errorf("the warnings are:\n%s", r.stderr)
	}
}

func TestInitHubWarnsOfADropInWithoutTLSOrCredentials(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/wayside.d", 0o755); err != nil {
		t.Fatal(err)
	}

	writeInto(t, dir, "wayside.d/old.yaml",
		"auth: {anonymous_role: guest}\nlisten: {pulsar: ':6650', mqtt: ':1883', http: ':8081'}\n")

	r := runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--hub", "--host", "hub.example.com", "--dir", dir)
	for _, key := range []string{"auth.anonymous_role", "listen.pulsar", "listen.mqtt", "listen.http"} {
		if !strings.Contains(r.stderr, "a drop-in changes "+key+",") {
			t.Errorf("no warning names %s:\n%s", key, r.stderr)
		}
	}
}

func TestRestoredHubHasTheFilesForPrepareCloud(t *testing.T) {
	t.Parallel()
	dir, _ := initHub(t)
	if err := os.Mkdir(dir+"/data", 0o700); err != nil {
		t.Fatal(err)
	}

	before := filesIn(dir)
	archive := filepath.Join(t.TempDir(), "hub.tar")
	run(t, "", "backup", archive, "--only", "config", "-c", dir+"/wayside.yaml").want(t, exit.OK, anything, "")
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}

	run(t, "", "restore", archive, "--dir", dir).want(t, exit.OK, anything, anything)

	for name, content := range before {
		if filesIn(dir)[name] != content {
			t.Errorf("%s is not restored", name)
		}
	}
}
