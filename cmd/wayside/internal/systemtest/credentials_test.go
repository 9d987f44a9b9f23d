package systemtest

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func TestFirstStartFailsWithoutUplinkCredentials(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	missing := filepath.Join(root, "none")
	for _, keys := range [][]string{
		{"uplink.auth.token_file"},
		{"uplink.tls.ca_file"},
		{"uplink.auth.oauth2.key_file"},
		{"uplink.auth.basic.password_file", "uplink.auth.basic.user"},
		{"uplink.auth.tls.cert_file", "uplink.auth.tls.key_file"},
	} {
		args := []string{
			"serve", "--data", filepath.Join(root, "data"), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0",
			"--set", "log.level=error",
			"--set", "uplink.url=pulsar+ssl://localhost:1", "--set", "uplink.routes=[{from: a, to: b}]",
		}
		for _, key := range keys {
			args = append(args, "--set", key+"="+missing)
		}

		named := strings.TrimSuffix(keys[0], ".cert_file")
		run(t, "", args...).want(t, exit.Usage, "",
			"wayside: cannot use "+named+": "+missing+": no such file or directory\n")
	}

	if got := listDir(t, root); got != "" {
		t.Errorf("the failed start left files:\n%s", got)
	}
}

// A device that has run before keeps serving if a power cut damages a credential file. If the file
// is damaged while it runs, the previous content stays in use.
func TestServesWithoutCredentials(t *testing.T) {
	t.Parallel()
	const secret = "hunter2-hunter2"
	root := t.TempDir()
	password := filepath.Join(root, "password")
	cloud := serve(t, filepath.Join(root, "cloud"))
	defer func() { cloud.stop() }() // cloud is reassigned below

	edge := filepath.Join(root, "edge")
	if err := os.Mkdir(edge, 0o700); err != nil {
		t.Fatal(err)
	}

	e := serve(t, edge, "--set", "log.level=debug", "--set", "uplink.url="+cloud.url,
		"--set", "uplink.routes=[{from: a, to: b}]",
		"--set", "uplink.auth.basic.user=pump-7", "--set", "uplink.auth.basic.password_file="+password)
	defer e.stop()

	output := ""
	status := func(code int, text string) {
		t.Helper()

		for end := time.Now().Add(cmdtest.Timeout); ; {
			res := run(t, "", "status", "--all", "--admin", e.admin)
			if output += res.stdout + res.stderr; res.code == code && strings.Contains(res.stdout, text) {
				return
			}

			if time.Now().After(end) {
				t.Fatalf("exit %d, not %d with %q:\n%s", res.code, code, text, res.stdout)
			}
		}
	}
	run(t, "", "produce", "a", "--url", e.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	status(exit.Failure, "the credentials cannot be used: "+password+": no such file or directory")

	reload := run(t, "", "reload", "--admin", e.admin)
	reload.want(t, exit.Failure, anything, password+": no such file or directory")
	report := reload.stdout + reload.stderr
	if strings.Contains(report, "refuse") || strings.Contains(report, "new content") {
		t.Errorf("the reload misreports a missing file:\n%s", report)
	}

	cmdtest.WriteFile(t, password, []byte(secret))
	run(t, "", "reload", "--admin", e.admin).want(t, exit.OK, anything, "")
	status(exit.OK, "since start: 1 forwarded")
	cmdtest.WriteFile(t, password, nil)
	cloud.stop()
	cloud = serve(t, filepath.Join(root, "cloud"), "--listen", strings.TrimPrefix(cloud.url, "pulsar://"))
	run(t, "", "produce", "a", "--url", e.url, "-m", "2").want(t, exit.OK, "1 confirmed", "")
	// An unusable credentials file degrades health even while the previous password still works.
	status(exit.Failure, "uplink.auth.basic.password_file: "+password+": file is empty; using the previous content")
	status(exit.Failure, "since start: 2 forwarded")
	raw := run(t, "", "status", "--json", "--admin", e.admin).stdout
	if text := output + raw + e.stderr(); strings.Contains(text, secret) {
		t.Errorf("the output contains the password:\n%s", text)
	}
}

func TestReloadRefusesATokenThatCannotUseTheWorkingTopics(t *testing.T) {
	t.Parallel()

	for name, setting := range map[string]string{
		"route":    "uplink.routes=[{from: a, to: plant/line/t}, {from: unused, to: no/such/topic}]",
		"downlink": "uplink.downlinks=[{from: plant/line/t, to: commands}]",
		"status":   "uplink.status.to=plant/line/status",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name == "status" {
				skipIfShort(t) // The first record is sent ten seconds after the start.
			}

			cloud := serveWithAuth(t)
			cloud.request("root", `POST /admin/v2/namespaces/plant/line/permissions/producer ["produce","consume"]`)
			dir := t.TempDir()
			install := func(role string) string {
				return writeInto(t, dir, "token", tokenFor(t, testSecret, role, time.Now().AddDate(1, 0, 0)))
			}
			token := install("root")
			b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.auth.token_file="+token, setting)...)
			status := func() string { return run(t, "", "status", "--json", "--admin", b.admin).stdout }
			forward := func() {
				run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
				run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
			}
			forward()
			cmdtest.Eventually(t, "a cloud topic works", func() bool {
				text := status()
				return strings.Contains(text, `"connected"`) || strings.Contains(text, `"lastSent"`)
			})

			install("other") // It can log in, but has no permission.

			for range 2 {
				run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure, "reloaded", "persistent://plant/line/")
			}

			forward()
			text := status()
			if !strings.Contains(text, "uplink_credentials") || strings.Contains(text, "uplink_refused") {
				t.Errorf("health must warn of the token while the connections stay:\n%s", text)
			}

			install("producer")
			run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "the cloud accepts the new content", "")
			forward()
			if text := status(); strings.Contains(text, "uplink_credentials") {
				t.Errorf("health still warns of the token:\n%s", text)
			}
		})
	}
}

func TestReloadRefusesATokenWithoutPermissionsWhileNoTopicWorks(t *testing.T) {
	t.Parallel()

	for name, setting := range map[string]string{
		"route":    "uplink.routes=[{from: a, to: plant/line/t}, {from: b, to: no/such/topic}]",
		"downlink": "uplink.downlinks=[{from: plant/line/t, to: commands}]",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := serveWithAuth(t)
			cloud.request("root", `POST /admin/v2/namespaces/plant/line/permissions/producer ["produce","consume"]`)
			dir := t.TempDir()
			install := func(role string) string {
				return writeInto(t, dir, "token", tokenFor(t, testSecret, role, time.Now().AddDate(1, 0, 0)))
			}
			token := install("revoked")
			b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.auth.token_file="+token, setting)...)
			run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
			cmdtest.Eventually(t, "the cloud refuses the topic", func() bool {
				return strings.Contains(run(t, "", "status", "--json", "--admin", b.admin).stdout, "uplink_refused")
			})

			install("other") // It can log in, but has no permission.

			for range 2 {
				run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure, "reloaded", "plant/line/t is refused")
			}

			install("producer")
			run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "the cloud accepts the new content", "")
		})
	}
}

func TestReloadAcceptsAGoodTokenWhileTheCloudLacksItsTopics(t *testing.T) {
	t.Parallel()

	for name, setting := range map[string]string{
		"route":    "uplink.routes=[{from: a, to: plant/missing/t}]",
		"downlink": "uplink.downlinks=[{from: no/such/topic, to: commands}]",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := serveWithAuth(t)
			dir := t.TempDir()
			token := writeInto(t, dir, "token", tokenFor(t, testSecret, "root", time.Now().AddDate(1, 0, 0)))
			b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.auth.token_file="+token, setting)...)
			run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
			cmdtest.Eventually(t, "the cloud refuses the topic", func() bool {
				return strings.Contains(run(t, "", "status", "--json", "--admin", b.admin).stdout, "uplink_refused")
			})

			writeInto(t, dir, "token", tokenFor(t, testSecret, "root", time.Now().AddDate(2, 0, 0)))
			run(t, "", "reload", "--admin", b.admin).want(t, exit.OK, "the cloud accepts the new content", "")
		})
	}
}

func TestRefusedTokenStaysRefusedAfterTheConnectionsHaveEnded(t *testing.T) {
	t.Parallel()
	cloud := serveWithAuth(t)
	dir := t.TempDir()
	token := writeInto(t, dir, "token", cloud.tokens["producer"])
	b := serve(t, t.TempDir(), setFlags("uplink.url="+cloud.url, "uplink.auth.token_file="+token,
		"uplink.routes=[{from: a, to: plant/line/t}]")...)
	run(t, "", "produce", "a", "--url", b.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)

	writeInto(t, dir, "token", cloud.tokens["other"])
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure, "reloaded", "plant/line/t is refused")

	cloud.request("root", "DELETE /admin/v2/namespaces/plant/line/permissions/producer")
	run(t, "", "produce", "a", "--url", b.url, "-m", "2").want(t, exit.OK, "1 confirmed", "")
	cmdtest.Eventually(t, "the cloud refuses the route", func() bool {
		return strings.Contains(run(t, "", "status", "--json", "--admin", b.admin).stdout, "uplink_refused")
	})
	run(t, "", "reload", "--admin", b.admin).want(t, exit.Failure, "reloaded", "plant/line/t is refused")
}

// Both listeners accept an issuer's token, with the JWKS from a file, from a URL, or from the cache
// while the issuer is down.
func TestJWKSIsCachedAcrossRestarts(t *testing.T) {
	t.Parallel()
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	set := fmt.Sprintf(`{"keys":[{"kty":"RSA","n":%q,"e":"AQAB"}]}`,
		base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	token, _ := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"sub": "pump", "aud": "edge"}).SignedString(key)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, set) }))
	defer issuer.Close()

	dir := t.TempDir()
	file := filepath.Join(t.TempDir(), "keys")
	cmdtest.WriteFile(t, file, []byte(set))

	for _, tc := range []struct {
		from, logs, remark, answer string
		status                     int
	}{
		{"url=" + issuer.URL, "updated the JWKS", "", "CONNECTED", 200},
		{"url=" + issuer.URL, "failed to fetch the JWKS", "auth_credentials", "CONNECTED", 200},
		{"url=" + issuer.URL + "/other", "failed to fetch the JWKS", "auth_credentials", "ERROR", 401},
		{"file=" + file, "ready", "", "CONNECTED", 200},
	} {
		b := &authBroker{
			serve(t, dir, setFlags("auth.enabled=true", "auth.token.audience=edge", "auth.token.jwks_"+tc.from)...),
			map[string]string{"pump": token},
		}
		b.waitLog(tc.logs)
		_, answer := b.dial("pump")
		status, _ := b.request("pump", "GET /admin/v2/clusters")
		_, health := b.get("/readyz")
		if !strings.HasPrefix(answer, tc.answer) || status != tc.status || !strings.Contains(health, tc.remark) {
			t.Errorf("%+v: %s, %d, %s", tc, answer, status, health)
		}

		b.stop()
		issuer.Close()
	}
}

// secretMarker is in every secret of these tests.
const secretMarker = "7734290118"

func wantNoSecret(t *testing.T, output string, more ...string) {
	t.Helper()

	for _, secret := range append(more, secretMarker) {
		for line := range strings.Lines(output) {
			if strings.Contains(line, secret) {
				t.Errorf("the output contains a secret: %q", line)
			}
		}
	}
}

// The device presents each kind of credential to a cloud that rejects it, and receives invalid
// credentials itself. Neither side may reveal them in responses or debug logs.
func TestSecretsNeverAppearInOutput(t *testing.T) {
	t.Parallel()
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusUnauthorized)
		}

		fmt.Fprintf(w, `{"token_endpoint":"http://%s/","error_description":"%s is wrong"}`,
			r.Host, r.FormValue("client_secret"))
	}))
	defer issuer.Close()

	dir := t.TempDir()
	file := func(name, text string) string {
		cmdtest.WriteFile(t, filepath.Join(dir, name), []byte(text))
		return filepath.Join(dir, name)
	}
	cert, key := cmdtest.SelfSignedCert(t, "broker")
	secret := strings.Repeat(secretMarker, 4)
	password := "pump:" + secretMarker
	root := tokenFor(t, []byte(secret), "root", time.Now().Add(time.Hour))
	listenerConfig := []string{
		"log.level=debug",
		"auth.enabled=true",
		"auth.superuser_roles=[root]",
		"auth.token.secret_key_file=" + file("secret", secret),
		"auth.basic.htpasswd_file=" + file("users", "pump:{SHA}"+secretMarker),
		"listen.admin_tls=127.0.0.1:0",
		"tls.cert_file=" + file("cert", string(cert)),
		"tls.key_file=" + file("key", string(key)),
	}
	cloud := serve(t, t.TempDir(), setFlags(listenerConfig...)...)
	env := cmdtest.Env("SECRET", secretMarker)
	for _, credential := range [][]string{
		{"uplink.auth.token=${SECRET}"}, {"uplink.auth.token_file=" + file("token", root+secretMarker)},
		{"uplink.auth.basic.user=pump", "uplink.auth.basic.password=${SECRET}"},
		{
			"uplink.auth.oauth2.issuer=" + issuer.URL,
			"uplink.auth.oauth2.key_file=" + file("client", `{"client_id":"pump","client_secret":"`+secretMarker+`"}`),
		},
	} {
		args := serveArgs(t.TempDir(), setFlags(append(append(credential, listenerConfig...), "uplink.url="+cloud.url,
			"uplink.routes=[{from: t}]")...)...)
		b := &authBroker{start(t, env, args...).ready(), map[string]string{"root": root, "wrong": root + secretMarker}}
		output := fmt.Sprintln(run(t, "", "produce", "t", "-m", "x", "--url", b.url,
			"--token-file", file("root", root)))
		cmdtest.Eventually(t, "the cloud refuses", func() bool {
			_, status := b.request("root", "GET "+console.StatusPath)
			return strings.Contains(status, `"state":"refused"`)
		})

		for method, data := range map[string]string{
			"token": root + secretMarker,
			"basic": password,
			"other": secretMarker,
		} {
			p, err := wiretest.Dial(b.address("pulsar"), cmdtest.Timeout)
			if err != nil {
				t.Fatal(err)
			}

			output += b.roundTrip(p, &pulsarpb.CommandConnect{
				ClientVersion:  new("x"),
				AuthMethodName: &method,
				AuthData:       []byte(data),
			})
			_ = p.Close()
		}

		for _, path := range []string{
			console.StatusPath, "/readyz", "/metrics", "/admin/v2/brokers/configuration/runtime",
			"/admin/v2/persistent/public/default/t/stats",
		} {
			output += fmt.Sprintln(b.request("root", "GET "+path)) + fmt.Sprintln(b.request("wrong", "GET "+path))
		}

		for _, words := range [][]string{{"config", "show"}, {"doctor"}} {
			output += fmt.Sprintln(runWithEnv(t, env, "", append(words, args[1:]...)...))
		}

		output += fmt.Sprintln(run(t, "", "status", "--all", "--admin", b.admin, "--token-file", file("root", root)))
		b.stop()
		wantNoSecret(t, output+b.stderr()+cloud.stderr(), root[len(root)-20:], strings.Split(string(key), "\n")[1],
			base64.StdEncoding.EncodeToString([]byte(password)))
	}
}

func TestSecretsInTheWrongPlaceAreNotRepeated(t *testing.T) {
	for _, text := range []string{
		"uplink: {auth: {token: x%s}}",
		"uplink: {auth: {basic: {password: %s}}}",
		`uplink: {url: "pulsar://me:%s%%@cloud"}`,
		`uplink: {url: "me:%s@cloud"}`,
		`auth: {token: {jwks_url: "https://me:%s@issuer"}}`,
	} {
		cmdtest.ChdirWithConfig(t, fmt.Sprintf(text, secretMarker))
		got := run(t, "", "config", "check", "-c", "f.yaml")
		got.want(t, exit.Usage, "", "f.yaml:1:")
		wantNoSecret(t, got.stderr)
	}
}
