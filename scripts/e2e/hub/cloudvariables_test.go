package hub

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"wayside/scripts/e2e/harness"
)

const exitUsage = 2

// shell runs commands in a directory, with only the given variables.
type shell struct {
	t         *testing.T
	dir       string
	variables []string
}

// shell returns a shell in the directory of ops.token, with the variables of wayside fleet add.
func (h *hub) shell() shell {
	return shell{t: h.t, dir: h.Dir, variables: []string{
		"ADMIN_URL=" + h.AdminURL, "SERVICE_URL=pulsar+ssl://" + h.PulsarTLS, "CURL_CA_BUNDLE=" + h.Path("ca.crt"),
		"ADMIN_TOKEN_FILE=" + h.token("admin"), "TOKEN_KEY_FILE=" + h.Path("token.key"), "TENANT=acme",
	}}
}

func (s shell) with(variables ...string) shell {
	s.variables = slices.Concat(s.variables, variables)
	return s
}

func (s shell) in(dir string) shell {
	s.dir = dir
	return s
}

func (s shell) run(args ...string) harness.Result {
	s.t.Helper()

	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Timeout)
	defer cancel()

	// A command that falls back on the local broker must not find another one at the default ports.
	noBroker := []string{"WAYSIDE_LISTEN_PULSAR=" + harness.FreeAddr(), "WAYSIDE_LISTEN_ADMIN=" + harness.FreeAddr()}

	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, harness.Env(s.t, "WAYSIDE_BINARY"), args...)
	cmd.Dir = s.dir
	cmd.Env = append(noBroker, s.variables...)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		s.t.Fatal(err)
	}

	return harness.Result{Code: cmd.ProcessState.ExitCode(), Stdout: stdout.String(), Stderr: stderr.String()}
}

// adminProxy returns a proxy for the hub's admin API.
func (h *hub) adminProxy() *httputil.ReverseProxy {
	target, err := url.Parse(h.AdminURL)
	harness.Must(h.t, err)

	return httputil.NewSingleHostReverseProxy(target)
}

func startServer(t *testing.T, handler http.Handler) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)

	return server.URL
}

func TestBuiltFleetAndLoadNeedOnlyTheVariablesAndTheOperatorsToken(t *testing.T) {
	h := startHub(t)
	north := h.shell().with("TENANT=north").in(t.TempDir())
	north.run("fleet").Want(t, harness.ExitFailed, "", "ops.token")

	h.mustPrepare("fleet", "north", filepath.Join(north.dir, "ops.token"))
	h.mustPrepare("gateway", "north", "pump-7", h.token("pump-7"))
	h.runAs("admin", "pub", "north/plant/readings", "-m", "1").Want(t, harness.ExitOK, harness.Any, "")

	north.run("fleet").Want(t, harness.ExitFailed, "pump-7", "north/status/wayside.status")
	north.with("TENANT=").run("fleet", "--tenant", "north").Want(t, harness.ExitFailed, "pump-7", "no status records")
	north.with("SERVICE_URL=").run("fleet").Want(t, exitUsage, "", "SERVICE_URL")
	north.with("ADMIN_URL=http://"+harness.FreeAddr()).run("fleet").
		Want(t, harness.ExitFailed, "pump-7", "connection refused")

	db := harness.StartPostgreSQL(t)
	north.run("load", db.URL, "--once").Want(t, harness.ExitOK, "1 readings are stored", harness.Any)

	// The token goes to no other address than SERVICE_URL.
	north.run("fleet", "--url", h.URL).Want(t, harness.ExitFailed, "", "no credentials are set")
}

func TestBuiltCommandSendsTheOperatorsTokenToNoOtherCloud(t *testing.T) {
	h := startHub(t)
	harness.Must(t, os.Remove(h.token("ops")))

	s := h.shell().in(t.TempDir())
	foreign := s.run("token", "create", "acme.ops.1", "--key", h.Path("ca.key"))
	foreign.Want(t, harness.ExitOK, harness.Any, harness.Any)
	harness.PutFile(t, filepath.Join(s.dir, "ops.token"), foreign.Stdout)

	s.run("fleet").Want(t, harness.ExitFailed, "", "no credentials are set")
	s.with("TOKEN_KEY_FILE=").run("fleet").Want(t, harness.ExitFailed, "", "no credentials are set")
}

func TestBuiltFleetUsesTheSocketOfAHubThatTheVariablesName(t *testing.T) {
	h := startHub(t)
	h.mustPrepare("gateway", "acme", "pump-7", h.token("pump-7"))

	listener := "WAYSIDE_LISTEN_PULSAR=" + strings.TrimPrefix(h.URL, "pulsar://")
	h.shell().with("SERVICE_URL="+h.URL, "TENANT=", listener).in(t.TempDir()).run("fleet").
		Want(t, harness.ExitFailed, "pump-7", "no status records")
}

func TestBuiltSubAndPubUseTheCloudOnlyIfTheyAreTold(t *testing.T) {
	h := startHub(t)
	local := harness.StartBroker(t, t.TempDir())
	s := h.shell().with("WAYSIDE_STORAGE_PATH=" + local.Config.Dir)

	s.run("pub", "t", "-m", "local").Want(t, harness.ExitOK, harness.Any, "")
	s.run("sub", "t", "--from", "earliest", "-n", "1").Want(t, harness.ExitOK, "local", harness.Any)

	s.run("pub", "acme/status/t", "-m", "cloud", "--url", "pulsar+ssl://"+h.PulsarTLS).
		Want(t, harness.ExitOK, harness.Any, "")

	read := []string{"sub", "acme/status/t", "--from", "earliest", "-n", "1"}
	harness.Must(t, os.WriteFile(h.Path("cloud.env"), []byte(strings.Join(h.shell().variables, "\n")), 0o600))
	shell{t: t, dir: t.TempDir()}.with("WAYSIDE_URL="+local.URL).run(append(read, "--cloud", h.Path("cloud.env"))...).
		Want(t, harness.ExitOK, "cloud", harness.Any)

	withURL := append(read, "--url", "pulsar+ssl://"+h.PulsarTLS, "--token-file", h.token("ops"))
	s.with("SERVICE_URL=").run(withURL...).Want(t, harness.ExitOK, "cloud", harness.Any)
	s.with("CURL_CA_BUNDLE=").run(withURL...).Want(t, harness.ExitFailed, "", "CURL_CA_BUNDLE")
}

func TestBuiltFleetAddNamesTheVariableForAPrivateCA(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()

	shell{t: t, dir: t.TempDir()}.with("ADMIN_URL="+server.URL).run("fleet", "add", "pump-7", "--tenant", "acme").
		Want(t, harness.ExitFailed, "", "set CURL_CA_BUNDLE")
}

func TestBuiltAdministratorsTokenStaysAwayFromTheTargetOfAnIngress(t *testing.T) {
	h := startHub(t)
	h.mustPrepare("gateway", "acme", "pump-7", h.token("pump-7"))

	login := strings.Replace(startServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the other host has got a request for %s; with a token: %t", r.URL, r.Header["Authorization"] != nil)
	})), "127.0.0.1", "localhost", 1)

	ingress := http.NewServeMux()
	ingress.Handle("/admin/", h.adminProxy())
	ingress.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if r.Header["Authorization"] != nil {
			t.Errorf("the request for %s has a token", r.URL)
		}

		http.Redirect(w, r, login, http.StatusFound)
	})

	revoke := []string{"fleet", "revoke", "pump-7"}
	h.shell().with("ADMIN_URL="+startServer(t, ingress)).run(revoke...).Want(t, harness.ExitOK, "is revoked", "")
	h.shell().with("ADMIN_URL="+startServer(t, http.RedirectHandler(login, http.StatusFound))).run(revoke...).
		Want(t, harness.ExitFailed, "", "redirects to "+login)
}

func TestBuiltCommandRunsNothingInTheFileOfTheCloud(t *testing.T) {
	t.Parallel()
	s := shell{t: t, dir: t.TempDir()}

	for _, line := range []string{">ran", "TENANT=$(echo >ran)"} {
		file := harness.TempFile(t, []byte("export ADMIN_URL=http://"+harness.FreeAddr()+"\n"+line+"\n"))
		s.run("fleet", "revoke", "pump-7", "--cloud", file).
			Want(t, harness.ExitFailed, "", "line 2: expected NAME=VALUE")

		if _, err := os.Stat(filepath.Join(s.dir, "ran")); err == nil {
			t.Fatalf("%s has run", line)
		}
	}
}

func TestBuiltJoinedGatewayStatesItsRoleOnEveryTopicThatItReceives(t *testing.T) {
	h := startHub(t)
	h.shell().run("fleet", "add", "pump-7", "--forward", "home/#", "--gateway-url", "pulsar+ssl://"+h.PulsarTLS).
		Want(t, harness.ExitOK, harness.Any, harness.Any)

	dir := t.TempDir()
	harness.Run(t, "join", h.Path("pump-7.join"), "--dir", dir).Want(t, harness.ExitOK, harness.Any, harness.Any)
	harness.StartBroker(t, dir+"/data", "-c", dir+"/wayside.yaml", "--mqtt", harness.FreeAddr())

	for _, topic := range []string{"commands/pump-7", "commands/all", "config/pump-7"} {
		harness.Eventually(t, "the stated role on "+topic, func() bool {
			request, _ := http.NewRequest(http.MethodGet, h.AdminURL+"/admin/v2/persistent/acme/"+topic+"/stats", nil)
			request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(h.read(h.token("admin"))))
			response, err := http.DefaultClient.Do(request)
			harness.Must(t, err)
			defer response.Body.Close()

			stats, _ := io.ReadAll(response.Body)

			return bytes.Contains(stats, []byte(`"wayside.role":"acme.pump-7.join_`))
		})
	}
}

func TestBuiltRotationEndsAlthoughTheStatisticsShowNoRole(t *testing.T) {
	h := startHub(t)
	g := h.startGateway("pump-7")

	// Pulsar 3.0 lacks this field.
	proxy := h.adminProxy()
	proxy.ModifyResponse = func(r *http.Response) error {
		body, err := io.ReadAll(r.Body)
		r.Body.Close()
		r.Body = io.NopCloser(bytes.NewReader(bytes.ReplaceAll(body, []byte(`"appId"`), []byte(`"other"`))))

		return err
	}

	h.mustPrepare("gateway", "acme", "pump-7", h.token("pump-7"))
	harness.Run(t, "reload", "--admin", g.wayside.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	h.shell().with("ADMIN_URL="+startServer(t, proxy)).
		run("fleet", "finish-rotation", "pump-7", "--token", h.token("pump-7")).
		Want(t, harness.ExitOK, "now has only the role", "")
}
