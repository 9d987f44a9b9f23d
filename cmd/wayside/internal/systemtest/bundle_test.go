package systemtest

import (
	"archive/tar"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// unpackBundle returns the files of a support archive by their base names.
func unpackBundle(t *testing.T, archive string) map[string]string {
	t.Helper()
	plain, err := gzip.NewReader(strings.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}

	files := map[string]string{}
	for r := tar.NewReader(plain); ; {
		header, err := r.Next()
		if err == io.EOF {
			return files
		}

		text, readErr := io.ReadAll(r)
		if err != nil || readErr != nil {
			t.Fatal(err, readErr)
		}

		if strings.HasSuffix(header.Name, ".json") && !json.Valid(text) {
			t.Errorf("%s is not valid JSON", header.Name)
		}

		files[path.Base(header.Name)] = string(text)
	}
}

// fakeJournal installs a journalctl that prints text.
func fakeJournal(t *testing.T, text string) {
	dir := t.TempDir()
	cmdtest.WriteFile(t, filepath.Join(dir, "journalctl.out"), []byte(text))
	err := os.WriteFile(filepath.Join(dir, "journalctl"), []byte("#!/bin/sh\nexec cat \"$0.out\"\n"), 0o700)
	if err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func TestBundleHoldsNoPlantedSecret(t *testing.T) {
	t.Chdir(t.TempDir())
	file := func(name, text string) string {
		cmdtest.WriteFile(t, name, []byte(text))
		return name
	}
	cert, key := cmdtest.SelfSignedCert(t, "broker")
	secret := strings.Repeat(secretMarker, 4)
	cloud := unusedAddress(t)
	root := tokenFor(t, []byte(secret), "root", time.Now().Add(time.Hour))
	device := tokenFor(t, []byte(secret), "device", time.Now().Add(time.Hour))
	common := []string{
		"log.level=debug",
		"auth.enabled=true",
		"auth.superuser_roles=[root]",
		"auth.token.secret_key_file=" + file("secret", secret),
		"auth.basic.htpasswd_file=" + file("users", "pump:{SHA}"+secretMarker),
		"listen.admin_tls=" + anyPort,
		"listen.mqtt=" + anyPort,
		"tls.cert_file=" + file("cert", string(cert)),
		"tls.key_file=" + file("key", string(key)),
		"uplink.url=pulsar://" + cloud,
		"uplink.routes=[{from: t}]",
	}
	for name, credentials := range map[string][]string{
		"token": {"WAYSIDE_UPLINK_AUTH_TOKEN", "token" + secretMarker},
		"reference": {
			"WAYSIDE_CONFIG",
			file("f.yaml", "# "+secretMarker+"\nuplink: {auth: {basic: {user: pump, password: '${OTHER}'}}}"),
		},
		"token file": {"WAYSIDE_UPLINK_AUTH_TOKEN_FILE", file("token", "file"+secretMarker)},
		"oauth2": {
			"WAYSIDE_UPLINK_AUTH_OAUTH2_ISSUER",
			"http://" + cloud + "/?key=" + secretMarker,
			"WAYSIDE_UPLINK_AUTH_OAUTH2_KEY_FILE",
			file("client", `{"client_id":"pump","client_secret":"oauth`+secretMarker+`"}`),
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "token" {
				skipIfShort(t)
			}

			variables := append(credentials, "OTHER", "other"+secretMarker, "WAYSIDE_TOKEN_FILE", file("root", root))
			args := serveArgs(t.TempDir(), setFlags(common...)...)
			b := &authBroker{
				start(t, cmdtest.Env(variables...), args...).ready(),
				map[string]string{"root": root, "wrong": root + secretMarker},
			}
			env := cmdtest.Env(append(variables, "WAYSIDE_ADMIN_URL",
				strings.Replace(b.admin, "://", "://me:url"+secretMarker+"@", 1))...)

			runWithEnv(t, env, "", "produce", "t", "-k", "key"+secretMarker, "-m", "payload"+secretMarker,
				"--url", b.url).want(t, exit.OK, anything, anything)
			b.request("wrong", "POST /publish/t?key="+secretMarker+" "+secretMarker)
			allowed := b.connectMQTT("allowed", root)
			allowed.Subscribe("filter/"+secretMarker, 1)
			allowed.Publish(mqtttest.Packet{
				Topic:   "topic/" + secretMarker,
				Payload: secretMarker,
				QoS:     1,
				Retain:  true,
			})
			denied := mqtttest.Connect(t, b.address("mqtt"), mqtttest.V311, mqtttest.Packet{
				ClientID:   "denied",
				CleanStart: true,
				UserName:   "device",
				Password:   device,
			})
			denied.Send(mqtttest.Packet{
				Type:    mqtttest.SUBSCRIBE,
				ID:      2,
				Filters: []mqtttest.Filter{{Topic: "denied/" + secretMarker}},
			})
			denied.Expect(mqtttest.SUBACK)
			denied.Send(mqtttest.Packet{
				Type:    mqtttest.PUBLISH,
				Topic:   "denied/" + secretMarker,
				Payload: secretMarker,
				QoS:     1,
				ID:      1,
			})
			denied.ExpectClosed()
			refused := mqtttest.Open(t, b.address("mqtt"), mqtttest.V311)
			refused.Send(mqtttest.Packet{
				Type:       mqtttest.CONNECT,
				ClientID:   "refused",
				CleanStart: true,
				UserName:   "pump",
				Password:   "wrong" + secretMarker,
			})
			refused.ExpectClosed()
			b.waitFor("a key in the log", func() bool {
				return strings.Contains(strings.Join(b.lines, ""), "denied/"+secretMarker)
			})
			fakeJournal(t, b.stderr())

			collect := func(want ...string) map[string]string {
				files := unpackBundle(t,
					runWithEnv(t, env, "", append([]string{"doctor", "--bundle", "-"}, args[1:]...)...).stdout)
				for _, text := range files {
					wantNoSecret(t, text, root[len(root)-20:], device[len(device)-20:],
						strings.Split(string(key), "\n")[1],
						base64.StdEncoding.EncodeToString([]byte("pump:other"+secretMarker)))
				}

				for _, name := range append(want, "doctor.json", "version.txt", "machine.txt",
					"config.yaml", "journal.txt") {
					if files[name] == "" {
						t.Errorf("the archive lacks %s:\n%s", name, files["README.txt"])
					}
				}

				return files
			}
			files := collect("status.json", "metrics.txt", "broker-config.json", "history-24h.json",
				"clients.json", "refusals.json")
			if !strings.Contains(files["clients.json"], `"allowed"`) ||
				!strings.Contains(files["refusals.json"], "authentication") {
				t.Errorf("too much is redacted:\n%s%s", files["clients.json"], files["refusals.json"])
			}

			b.stop()
			files = collect("store.json")
			if !strings.Contains(files["README.txt"], "refusals.json: broker not reachable") {
				t.Errorf("README.txt does not say what is missing:\n%s", files["README.txt"])
			}
		})
	}
}

func TestBundleIsPrivateAndReplacesNoFile(t *testing.T) {
	t.Chdir(t.TempDir())
	fakeJournal(t, "")
	const misplaced = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0." + secretMarker // a token instead of its file's name
	args := append([]string{
		"doctor", "--bundle", "b.tar.gz", "--data", "data", "--listen", anyPort, "--admin", unusedAddress(t),
	},
		setFlags("uplink.url=pulsar://"+unusedAddress(t), "uplink.routes=[{from: t}]",
			"uplink.auth.token_file="+misplaced)...)
	run(t, "", args...).want(t, exit.Failure, "BAD", "without journal.txt: the journal has no lines")
	archive, err := os.ReadFile("b.tar.gz")
	if err != nil {
		t.Fatal(err)
	}

	for _, text := range unpackBundle(t, string(archive)) {
		wantNoSecret(t, text)
	}

	if info, err := os.Stat("b.tar.gz"); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got %v, %v, want mode 0600", info, err)
	}

	run(t, "", args...).want(t, exit.Failure, anything, "cannot write the support archive: b.tar.gz: file exists")
}

func TestHealthcheckNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	_, port, _ := strings.Cut(b.address("admin"), ":")
	runWithEnv(t, cmdtest.Env("WAYSIDE_LISTEN_ADMIN", ":"+port), "", "healthcheck").want(t, exit.OK, "ok\n", "")
	run(t, "", "healthcheck", "--admin", unusedAddress(t)).want(t, exit.Failure, "", "broker not reachable")
	run(t, "", "healthcheck", "--admin", "").want(t, exit.Usage, "", "listen.admin is disabled")
}
