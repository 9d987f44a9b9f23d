package systemtest

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"wayside/cmd/wayside/internal/cli"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
)

func TestClientCommandsReadTheEnvironment(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	tokenFile := filepath.Join(t.TempDir(), "token")
	cmdtest.WriteFile(t, tokenFile, []byte(b.tokens["root"]))
	env := cmdtest.Env("WAYSIDE_URL", b.url, "WAYSIDE_ADMIN_URL", b.admin, "WAYSIDE_TOKEN_FILE", tokenFile)
	runWithEnv(t, env, "", "produce", "t", "-m", "x").want(t, exit.OK, anything, anything)
	runWithEnv(t, env, "", "status", "acknowledge").want(t, exit.OK, "0 incidents", "")

	runWithEnv(t, env, "", "status", "--token-file", "").want(t, exit.Failure, "", "access denied")
	runWithEnv(t, cmdtest.Env("WAYSIDE_URL", "broker"), "", "produce", "t", "-m", "x").
		want(t, exit.Usage, "", "--url was set by the environment variable WAYSIDE_URL")
}

func TestDegradedStatusDoesNotBlameTheEnvironment(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"healthy":false,"reasons":["disk failed"]}`)
	}))
	defer server.Close()

	res := runWithEnv(t, cmdtest.Env("WAYSIDE_ADMIN_URL", server.URL), "", "status")
	if want := "wayside: broker is degraded: " + server.URL + ": disk failed\n"; res.stderr != want {
		t.Errorf("stderr = %q, want %q", res.stderr, want)
	}
}

func TestDoctorDoesNotSendTheBrokersTokenToTheCloud(t *testing.T) {
	requests := make(chan string, 100)
	cloud := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Header.Get("Authorization")
		w.WriteHeader(http.StatusForbidden)
	}))
	defer cloud.Close()

	cmdtest.ChdirWithConfig(t, "a-token")
	env := cmdtest.Env("WAYSIDE_TOKEN_FILE", "f.yaml", "WAYSIDE_UPLINK_URL", "pulsar://"+unusedAddress(t),
		"WAYSIDE_UPLINK_ROUTES", "[{from: t}]")
	res := runWithEnv(t, env, "", "doctor", "--data", t.TempDir(), "--cloud-admin", cloud.URL)
	if len(requests) == 0 {
		t.Fatalf("doctor sent no request: %v", res)
	}

	if header := <-requests; header != "" {
		t.Errorf("the cloud received %q", header)
	}
}

func TestVariablesOverrideTheFileAfterAReload(t *testing.T) {
	const text = "storage: {quota: %s}\nlimits: {connections: %d}\n"
	cmdtest.ChdirWithConfig(t, fmt.Sprintf(text, "2GiB", 10))
	b := startFunc(t, cmdtest.Env("WAYSIDE_CONFIG", "f.yaml", "WAYSIDE_STORAGE_QUOTA", "64MiB"),
		func(ctx context.Context, app command.Env) int {
			app.Environ = []string{"WAYSIDE_LOG_LEVEX=debug"}
			return cli.Run(ctx, app, serveArgs(t.TempDir()))
		}).ready()
	b.waitLog("part of the configuration is ignored",
		"problem", "unknown environment variable WAYSIDE_LOG_LEVEX is ignored, did you mean WAYSIDE_LOG_LEVEL?")
	cmdtest.WriteFile(t, "f.yaml", fmt.Appendf(nil, text, "3GiB", 20))
	run(t, "", "reload", "--admin", b.admin).want(t, exit.OK,
		"f.yaml and environment: reloaded\nrestart required to apply: limits.connections\n", "")
}

func TestATokenInPlaceOfItsFileIsNotRepeated(t *testing.T) {
	t.Parallel()
	got := runWithEnv(t, cmdtest.Env("WAYSIDE_TOKEN_FILE", "eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmF0dXJl"), "", "status")
	got.want(t, exit.Usage, "", "cannot read the token: [redacted]: expected the name of a file")
}

func TestAPasswordInTheAdminURLIsNotRepeated(t *testing.T) {
	t.Parallel()
	got := runWithEnv(t, cmdtest.Env("WAYSIDE_ADMIN_URL", "http://me:"+secretMarker+"%@127.0.0.1:1"), "", "status")
	got.want(t, exit.Usage, "", "--admin http://127.0.0.1:1")
	wantNoSecret(t, got.stderr)
}
