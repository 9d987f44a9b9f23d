package systemtest

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/cli"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin/rest"
)

// adminPasswords has the superuser admin with the password "password".
const adminPasswords = "admin:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"

// securedConfig writes a configuration with authentication and the given listen section, and returns it with its
// data directory, whose path is too long for a socket address.
func securedConfig(t *testing.T, listen string) (file, data string) {
	t.Helper()
	dir := t.TempDir()
	file = filepath.Join(dir, "wayside.yaml")
	data = filepath.Join(dir, strings.Repeat("d", 120))
	text := fmt.Sprintf("storage: {path: %s}\nlog: {format: json}\nlisten: %s\n"+
		"auth: {enabled: true, superuser_roles: [admin], basic: {htpasswd_file: %s/passwd}}\n", data, listen, dir)
	if strings.Contains(listen, "_tls") {
		cert, key := cmdtest.SelfSignedCert(t, "gateway.example.com")
		cmdtest.WriteFile(t, dir+"/cert", cert)
		cmdtest.WriteFile(t, dir+"/key", key)
		text += fmt.Sprintf("tls: {cert_file: %s/cert, key_file: %[1]s/key}\n", dir)
	}

	cmdtest.WriteFile(t, dir+"/passwd", []byte(adminPasswords))
	cmdtest.WriteFile(t, file, []byte(text))

	return file, data
}

const plainListeners = `{pulsar: "127.0.0.1:0", admin: "127.0.0.1:0", http_origins: ["*"]}`

func TestLocalOwnerNeedsNoCredentialsWithOnlyTLSListeners(t *testing.T) {
	t.Parallel()
	file, data := securedConfig(t, `{pulsar: "", admin: "", pulsar_tls: "127.0.0.1:0"}`)
	socket := host.SocketPath(data)
	if err := os.Mkdir(data, 0o755); err != nil {
		t.Fatal(err)
	}

	if err := unix.Mknod(socket, unix.S_IFSOCK|0o777, 0); err != nil { // as after kill -9
		t.Fatal(err)
	}

	b := &testBroker{process: start(t, cmdtest.Env(), "serve", "-c", file)}
	b.waitLog("ready")
	if info, err := os.Stat(socket); err != nil || info.Mode() != fs.ModeSocket|0o600 {
		t.Fatal(info, err)
	}

	run(t, "", "produce", "t", "-m", "hello", "-c", file).want(t, exit.OK, "1 confirmed", anything)
	run(t, "", "topics", "stats", "t", "-c", file).want(t, exit.OK, anything, "")
	run(t, "", "backup", filepath.Join(t.TempDir(), "copy"), "-c", file).want(t, exit.OK, "Wrote", anything)
	cmdtest.WriteFile(t, file, fmt.Appendf(nil, "storage: {path: %s}\nmistake: 1\n", data))
	run(t, "", "reload", "-c", file).want(t, exit.Usage, "", "nothing was reloaded")
	b.stop()
	if _, err := os.Lstat(socket); err == nil {
		t.Error("the socket remains")
	}
}

func TestBrokerStartsWithoutItsSocket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cmdtest.WriteFile(t, host.SocketPath(dir), []byte("not ours"))
	b := serve(t, dir)
	b.stop()
	_, err := os.Stat(host.SocketPath(dir))
	if err != nil || !strings.Contains(b.stderr(), "failed to create the local socket") {
		t.Error(err, b.stderr())
	}
}

func TestCommandsWithAnAddressNeedAPassword(t *testing.T) {
	t.Parallel()
	file, _ := securedConfig(t, plainListeners)
	b := start(t, cmdtest.Env(), "serve", "-c", file).ready()
	defer b.stop()

	password := filepath.Join(t.TempDir(), "password")
	cmdtest.WriteFile(t, password, []byte("password\n"))

	for _, args := range [][]string{
		{"topics", "list", "-c", file, "--admin", b.admin},
		{"produce", "t", "-m", "1", "-c", file, "--url", b.url},
	} {
		run(t, "", args...).want(t, exit.Failure, "", "--user NAME")
		args = append(args, "--user", "admin")
		run(t, "", args...).want(t, exit.Usage, "", "pass --password-file or set WAYSIDE_PASSWORD")
		runWithEnv(t, cmdtest.Env("WAYSIDE_PASSWORD", "wrong"), "", args...).want(t, exit.Failure, "", anything)
		runWithEnv(t, cmdtest.Env("WAYSIDE_PASSWORD", "password"), "", args...).want(t, exit.OK, anything, anything)
		run(t, "", append(args, "--password-file", password)...).want(t, exit.OK, anything, anything)
	}

	keys, terminal, output := openPty(t)
	code := make(chan int, 1)
	go func() {
		env := command.Env{Stdin: terminal, Stdout: terminal, Stderr: terminal, LookupEnv: cmdtest.Env()}
		code <- cli.Run(t.Context(), env, []string{"topics", "list", "--admin", b.admin, "--user", "admin"})
	}()
	cmdtest.Eventually(t, "a prompt without echo", func() bool {
		state, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
		return err == nil && state.Lflag&unix.ECHO == 0 && strings.Contains(output.text(), "Password for admin: ")
	})
	fmt.Fprintln(keys, "password")
	if got := <-code; got != exit.OK {
		t.Errorf("exit %d: %s", got, output.text())
	}
}

func TestSessionNeedsItsCookieAndItsHeader(t *testing.T) {
	t.Parallel()
	file, _ := securedConfig(t, plainListeners)
	b := start(t, cmdtest.Env(), "serve", "-c", file).ready()
	defer b.stop()

	var session struct{ Key string }
	want := func(status int, method, path string, headers ...string) *http.Response {
		t.Helper()
		request, _ := http.NewRequestWithContext(t.Context(), method, b.admin+path, nil)
		for i := 0; i < len(headers); i += 2 {
			request.Header.Set(headers[i], headers[i+1])
		}

		response, err := httpClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()

		_ = json.NewDecoder(response.Body).Decode(&session) // Only a sign-in has a key.
		if response.StatusCode != status || response.Header.Get("WWW-Authenticate") != "" {
			t.Fatalf("%s %s with %q: %s, %v", method, path, headers, response.Status, response.Header)
		}

		return response
	}
	const basic, status = "Basic YWRtaW46cGFzc3dvcmQ=", "/admin/v2/wayside/status"
	want(403, "POST", rest.SessionPath, "Authorization", basic, "Origin", "http://example.com")
	want(403, "GET", "/admin/v2/wayside/local-login", "Authorization", basic)
	c := want(200, "POST", rest.SessionPath, "Authorization", basic).Cookies()[0]
	if !c.HttpOnly || c.SameSite != http.SameSiteStrictMode ||
		!strings.HasSuffix(b.admin, ":"+strings.TrimPrefix(c.Name, "wayside")) {
		t.Errorf("cookie %v", c)
	}

	cookie := c.Name + "=" + c.Value
	both := []string{"Cookie", cookie, "Wayside-Session", session.Key}
	want(200, "GET", status, both...)
	want(401, "GET", status, both[:2]...)
	want(401, "GET", status, both[2:]...)
	want(401, "POST", "/publish/t", "Cookie", cookie, "Origin", "http://example.com")
	want(400, "POST", rest.SessionPath, both...) // A session cannot extend itself.
	want(204, "DELETE", rest.SessionPath, both...)
	want(401, "GET", status, both...)
}

func TestCommandsFindTheInstalledBroker(t *testing.T) {
	t.Parallel()
	file, _ := securedConfig(t, plainListeners)
	b := startFunc(t, cmdtest.Env(), func(ctx context.Context, env command.Env) int {
		env.InstalledConfig = file
		return cli.Run(ctx, env, []string{"serve"})
	}).ready()
	defer b.stop()

	for _, args := range [][]string{{"reload"}, {"config", "check", "--against-running"}, {"produce", "t", "-m", "1"}} {
		var out strings.Builder
		code := cli.Run(t.Context(), command.Env{
			Stdout:          &out,
			Stderr:          &out,
			LookupEnv:       cmdtest.Env(),
			InstalledConfig: file,
		}, args)
		if code != exit.OK {
			t.Errorf("%s: exit %d: %s", args, code, &out)
		}
	}
}
