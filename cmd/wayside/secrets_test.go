package main

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// planted is in every secret of these tests.
const planted = "7734290118"

func noSecretIn(t *testing.T, said string, more ...string) {
	t.Helper()
	for _, secret := range append(more, planted) {
		for line := range strings.Lines(said) {
			if strings.Contains(line, secret) {
				t.Errorf("a secret is in %q", line)
			}
		}
	}
}

// A device shows each kind of credentials to a cloud that refuses them, and is shown wrong ones
// itself. Neither side repeats any, whatever it is asked and however much it logs.
func TestSecretsAreToldNowhere(t *testing.T) {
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
	secret, password := strings.Repeat(planted, 4), "pump:"+planted
	root := tokenFor(t, []byte(secret), "root", time.Now().Add(time.Hour))
	doors := []string{"log.level=debug", "auth.enabled=true", "auth.superuser_roles=[root]", "auth.token.secret_key_file=" + file("secret", secret),
		"auth.basic.htpasswd_file=" + file("users", "pump:{SHA}"+planted), "listen.admin_tls=127.0.0.1:0",
		"tls.cert_file=" + file("cert", string(cert)), "tls.key_file=" + file("key", string(key))}
	cloud, env := serve(t, t.TempDir(), sets(doors...)...), cmdtest.Env("SECRET", planted)
	for _, way := range [][]string{
		{"uplink.auth.token=${SECRET}"}, {"uplink.auth.token_file=" + file("token", root+planted)},
		{"uplink.auth.basic.user=pump", "uplink.auth.basic.password=${SECRET}"},
		{"uplink.auth.oauth2.issuer=" + issuer.URL, "uplink.auth.oauth2.key_file=" + file("client", `{"client_id":"pump","client_secret":"`+planted+`"}`)},
	} {
		args := serving(t.TempDir(), sets(append(append(way, doors...), "uplink.url="+cloud.url, "uplink.routes=[{from: t}]")...)...)
		g := &guarded{start(t, env, args...).ready(), map[string]string{"root": root, "wrong": root + planted}}
		said := fmt.Sprintln(command(t, "", "produce", "t", "-m", "x", "--url", g.url, "--token-file", file("root", root)))
		cmdtest.Eventually(t, "the cloud refuses", func() bool {
			_, status := g.as("root", "GET "+admin.StatusPath)
			return strings.Contains(status, `"state":"refused"`)
		})
		for method, data := range map[string]string{"token": root + planted, "basic": password, "other": planted} {
			p, err := wiretest.Dial(g.address("pulsar"), cmdtest.Timeout)
			if err != nil {
				t.Fatal(err)
			}
			said += g.tell(p, &pulsarpb.CommandConnect{ClientVersion: new("x"), AuthMethodName: &method, AuthData: []byte(data)})
			_ = p.Close()
		}
		for _, path := range []string{admin.StatusPath, "/readyz", "/metrics", "/admin/v2/brokers/configuration/runtime", "/admin/v2/persistent/public/default/t/stats"} {
			said += fmt.Sprintln(g.as("root", "GET "+path)) + fmt.Sprintln(g.as("wrong", "GET "+path))
		}
		for _, words := range [][]string{{"config", "show"}, {"doctor"}} {
			said += fmt.Sprintln(commandIn(t, env, "", append(words, args[1:]...)...))
		}
		said += fmt.Sprintln(command(t, "", "status", "--admin", g.admin, "--token-file", file("root", root)))
		g.end()
		noSecretIn(t, said+g.stderr()+cloud.stderr(), root[len(root)-20:], strings.Split(string(key), "\n")[1], base64.StdEncoding.EncodeToString([]byte(password)))
	}
}

func TestSecretsInTheWrongPlaceAreNotRepeated(t *testing.T) {
	for _, text := range []string{
		"uplink: {auth: {token: x%s}}", "uplink: {auth: {basic: {password: %s}}}", `uplink: {url: "pulsar://me:%s%%@cloud"}`,
		`uplink: {url: "me:%s@cloud"}`, `auth: {token: {jwks_url: "https://me:%s@issuer"}}`,
	} {
		cmdtest.ChdirWithConfig(t, fmt.Sprintf(text, planted))
		got := command(t, "", "config", "check", "-c", "f.yaml")
		got.want(t, exit.Usage, "", "f.yaml:1:")
		noSecretIn(t, got.stderr)
	}
}
