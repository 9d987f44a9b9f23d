package cli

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

// Files that hold secrets are looked at before anything is made, and named.
func TestFirstStartFailsWithoutUplinkCredentials(t *testing.T) {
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
		run(t, "", args...).want(t, exit.Usage, "", "wayside: cannot use "+named+": "+missing+": there is no such file\n")
	}
	if got := listDir(t, root); got != "" {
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
	defer func() { cloud.stop() }() // the second one, by then
	edge := filepath.Join(root, "edge")
	if err := os.Mkdir(edge, 0o700); err != nil {
		t.Fatal(err)
	}
	e := serve(t, edge, "--set", "log.level=debug", "--set", "uplink.url="+cloud.url, "--set", "uplink.routes=[{from: a, to: b}]",
		"--set", "uplink.auth.basic.user=pump-7", "--set", "uplink.auth.basic.password_file="+password)
	defer e.stop()
	shown := ""
	status := func(code int, text string) {
		t.Helper()
		for end := time.Now().Add(cmdtest.Timeout); ; {
			o := run(t, "", "status", "--admin", e.admin)
			if shown += o.stdout + o.stderr; o.code == code && strings.Contains(o.stdout, text) {
				return
			}
			if time.Now().After(end) {
				t.Fatalf("exit %d, not %d with %q:\n%s", o.code, code, text, o.stdout)
			}
		}
	}
	run(t, "", "produce", "a", "--url", e.url, "-m", "1").want(t, exit.OK, "1 confirmed", "")
	status(exit.Failure, "the credentials cannot be used: "+password+": there is no such file")
	cmdtest.WriteFile(t, password, []byte(secret))
	run(t, "", "reload", "--admin", e.admin).want(t, exit.OK, anything, "")
	status(exit.OK, "1 confirmed since the start")
	cmdtest.WriteFile(t, password, nil)
	cloud.stop()
	cloud = serve(t, filepath.Join(root, "cloud"), "--listen", strings.TrimPrefix(cloud.url, "pulsar://"))
	run(t, "", "produce", "a", "--url", e.url, "-m", "2").want(t, exit.OK, "1 confirmed", "")
	// An unusable credentials file degrades health even while the previous password still works.
	status(exit.Failure, "uplink.auth.basic.password_file: "+password+": is empty; what it held before stays in force")
	status(exit.Failure, "2 confirmed since the start")
	raw := run(t, "", "status", "--json", "--admin", e.admin).stdout
	if text := shown + raw + e.stderr(); strings.Contains(text, secret) {
		t.Errorf("the password stands in\n%s", text)
	}
}

// An issuer's token comes in at both doors, by file and by URL, and after a start without the issuer.
func TestJWKSIsCachedAcrossRestarts(t *testing.T) {
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	set := fmt.Sprintf(`{"keys":[{"kty":"RSA","n":%q,"e":"AQAB"}]}`, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	token, _ := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"sub": "pump", "aud": "edge"}).SignedString(key)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, set) }))
	defer issuer.Close()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "keys")
	cmdtest.WriteFile(t, file, []byte(set))
	for _, life := range []struct {
		from, logs, remark, answer string
		status                     int
	}{
		{"url=" + issuer.URL, "the issuer's keys are taken", "", "CONNECTED", 200},
		{"url=" + issuer.URL, "the issuer's keys cannot be fetched", "auth_credentials", "CONNECTED", 200},
		{"url=" + issuer.URL + "/other", "the issuer's keys cannot be fetched", "auth_credentials", "ERROR", 401},
		{"file=" + file, "ready", "", "CONNECTED", 200},
	} {
		g := &authBroker{serve(t, dir, setFlags("auth.enabled=true", "auth.token.audience=edge", "auth.token.jwks_"+life.from)...), map[string]string{"pump": token}}
		g.waitLog(life.logs)
		_, answer := g.dial("pump")
		status, _ := g.request("pump", "GET /admin/v2/clusters")
		if _, health := g.get("/readyz"); !strings.HasPrefix(answer, life.answer) || status != life.status || !strings.Contains(health, life.remark) {
			t.Errorf("%+v: %s, %d, %s", life, answer, status, health)
		}
		g.stop()
		issuer.Close()
	}
}

// secretMarker is in every secret of these tests.
const secretMarker = "7734290118"

func wantNoSecret(t *testing.T, said string, more ...string) {
	t.Helper()
	for _, secret := range append(more, secretMarker) {
		for line := range strings.Lines(said) {
			if strings.Contains(line, secret) {
				t.Errorf("a secret is in %q", line)
			}
		}
	}
}

// A device shows each kind of credentials to a cloud that refuses them, and is shown wrong ones
// itself. Neither side repeats any, whatever it is asked and however much it logs.
func TestSecretsNeverAppearInOutput(t *testing.T) {
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprintf(w, `{"token_endpoint":"http://%s/","error_description":"%s is wrong"}`, r.Host, r.FormValue("client_secret"))
	}))
	defer issuer.Close()
	dir := t.TempDir()
	file := func(name, text string) string {
		cmdtest.WriteFile(t, filepath.Join(dir, name), []byte(text))
		return filepath.Join(dir, name)
	}
	cert, key := cmdtest.SelfSignedCert(t, "broker")
	secret, password := strings.Repeat(secretMarker, 4), "pump:"+secretMarker
	root := tokenFor(t, []byte(secret), "root", time.Now().Add(time.Hour))
	doors := []string{"log.level=debug", "auth.enabled=true", "auth.superuser_roles=[root]", "auth.token.secret_key_file=" + file("secret", secret),
		"auth.basic.htpasswd_file=" + file("users", "pump:{SHA}"+secretMarker), "listen.admin_tls=127.0.0.1:0",
		"tls.cert_file=" + file("cert", string(cert)), "tls.key_file=" + file("key", string(key))}
	cloud, env := serve(t, t.TempDir(), setFlags(doors...)...), cmdtest.Env("SECRET", secretMarker)
	for _, way := range [][]string{
		{"uplink.auth.token=${SECRET}"}, {"uplink.auth.token_file=" + file("token", root+secretMarker)},
		{"uplink.auth.basic.user=pump", "uplink.auth.basic.password=${SECRET}"},
		{"uplink.auth.oauth2.issuer=" + issuer.URL, "uplink.auth.oauth2.key_file=" + file("client", `{"client_id":"pump","client_secret":"`+secretMarker+`"}`)},
	} {
		args := serveArgs(t.TempDir(), setFlags(append(append(way, doors...), "uplink.url="+cloud.url, "uplink.routes=[{from: t}]")...)...)
		g := &authBroker{start(t, env, args...).ready(), map[string]string{"root": root, "wrong": root + secretMarker}}
		said := fmt.Sprintln(run(t, "", "produce", "t", "-m", "x", "--url", g.url, "--token-file", file("root", root)))
		cmdtest.Eventually(t, "the cloud refuses", func() bool {
			_, status := g.request("root", "GET "+console.StatusPath)
			return strings.Contains(status, `"state":"refused"`)
		})
		for method, data := range map[string]string{"token": root + secretMarker, "basic": password, "other": secretMarker} {
			p, err := wiretest.Dial(g.address("pulsar"), cmdtest.Timeout)
			if err != nil {
				t.Fatal(err)
			}
			said += g.roundTrip(p, &pulsarpb.CommandConnect{ClientVersion: new("x"), AuthMethodName: &method, AuthData: []byte(data)})
			_ = p.Close()
		}
		for _, path := range []string{console.StatusPath, "/readyz", "/metrics", "/admin/v2/brokers/configuration/runtime", "/admin/v2/persistent/public/default/t/stats"} {
			said += fmt.Sprintln(g.request("root", "GET "+path)) + fmt.Sprintln(g.request("wrong", "GET "+path))
		}
		for _, words := range [][]string{{"config", "show"}, {"doctor"}} {
			said += fmt.Sprintln(runWithEnv(t, env, "", append(words, args[1:]...)...))
		}
		said += fmt.Sprintln(run(t, "", "status", "--admin", g.admin, "--token-file", file("root", root)))
		g.stop()
		wantNoSecret(t, said+g.stderr()+cloud.stderr(), root[len(root)-20:], strings.Split(string(key), "\n")[1], base64.StdEncoding.EncodeToString([]byte(password)))
	}
}

func TestSecretsInTheWrongPlaceAreNotRepeated(t *testing.T) {
	for _, text := range []string{
		"uplink: {auth: {token: x%s}}", "uplink: {auth: {basic: {password: %s}}}", `uplink: {url: "pulsar://me:%s%%@cloud"}`,
		`uplink: {url: "me:%s@cloud"}`, `auth: {token: {jwks_url: "https://me:%s@issuer"}}`,
	} {
		cmdtest.ChdirWithConfig(t, fmt.Sprintf(text, secretMarker))
		got := run(t, "", "config", "check", "-c", "f.yaml")
		got.want(t, exit.Usage, "", "f.yaml:1:")
		wantNoSecret(t, got.stderr)
	}
}
