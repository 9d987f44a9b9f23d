package main

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink"
	"wayside/uplink/api"
)

// statusWithHost sends "METHOD PATH" as a browser does after DNS rebinding, and returns the status.
func (g *guarded) statusWithHost(role, host, request string) int {
	g.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequest(method, g.admin+path, nil)
	if err != nil {
		g.t.Fatal(err)
	}
	r.Host, r.Close = host, true
	r.Header.Set("Origin", "http://"+host)
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	if token := g.tokens[role]; token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		g.t.Fatal(err)
	}
	defer response.Body.Close()
	return response.StatusCode
}

func TestForeignHostIsRefusedWithoutAuthentication(t *testing.T) {
	t.Parallel()
	g := &guarded{serve(t, filepath.Join(t.TempDir(), "data"), sets("listen.advertised=edge.example:6650")...), map[string]string{"any": "ignored"}}
	t.Cleanup(g.end)
	for _, host := range []string{"evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example", "edge.example.evil.example", "2130706433"} {
		for _, request := range []string{"GET /", "GET /metrics", "GET /readyz", "GET /admin/v2/tenants", "PUT /admin/v2/persistent/public/default/t", "POST /admin/v2/wayside/backup"} {
			if status := g.statusWithHost("any", host, request); status != http.StatusForbidden {
				t.Errorf("%s with host %s: %d, want 403", request, host, status)
			}
		}
	}
	for _, host := range []string{"localhost", "LocalHost.:1", "192.0.2.7", "192.0.2.7:8080", "[::1]", "[2001:db8::1]:8080", "Edge.Example:8080"} {
		if status := g.statusWithHost("", host, "GET /admin/v2/tenants"); status != http.StatusOK {
			t.Errorf("host %s: %d, want 200", host, status)
		}
	}
}

func TestForeignHostGetsNoAnonymousRole(t *testing.T) {
	t.Parallel()
	g := guard(t, sets("auth.anonymous_role=root", "listen.admin_hosts=[pump.example]")...)
	for _, c := range []struct {
		role, host string
		want       int
	}{
		{"none", "evil.example", http.StatusForbidden},
		{"wrong", "evil.example", http.StatusUnauthorized},
		{"root", "evil.example", http.StatusOK},
		{"none", "pump.example:8080", http.StatusOK},
	} {
		if status := g.statusWithHost(c.role, c.host, "GET /admin/v2/tenants"); status != c.want {
			t.Errorf("%+v: %d", c, status)
		}
	}
}

func TestMetricsCanRequireAuthentication(t *testing.T) {
	t.Parallel()
	g := guard(t, sets("auth.authenticate_metrics=true", "auth.anonymous_role=guest")...)
	g.expect("none", "GET /metrics", http.StatusUnauthorized)
	g.expect("expired", "GET /metrics", http.StatusUnauthorized)
	g.expect("other", "GET /metrics", http.StatusOK)
	g.expect("none", "GET /healthz", http.StatusOK)
	command(t, "", append([]string{"serve", "--data", t.TempDir()}, sets("auth.authenticate_metrics=true")...)...).want(t, exit.Usage, "", "auth.enabled")
}

func TestUplinkStateMetricHasFixedReasons(t *testing.T) {
	for state, want := range map[api.State]string{
		api.Connected: "none", api.BackingOff: "unreachable", api.Refused: "refused", api.Waiting: "local", api.Paused: "paused",
	} {
		line := "wayside_uplink_state cluster=standalone reason=" + want + " remote_cluster=cloud state="
		found := false
		for got := range gathered(t, uplink.Status{Cluster: "cloud", State: state, Reason: "dial tcp 192.0.2.1:6650: secret"}) {
			found = found || strings.HasPrefix(got, line)
			if strings.Contains(got, "secret") {
				t.Errorf("error text in a label: %s", got)
			}
		}
		if !found {
			t.Errorf("state %s lacks reason %s", state, want)
		}
	}
}
