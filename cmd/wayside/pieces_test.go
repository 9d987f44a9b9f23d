package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/uplink/api"
)

// A broker that is not well, or whose uplink the cloud refuses, is degraded: exit 1,
// with the reasons.
func TestStatusDegraded(t *testing.T) {
	refused := api.Status{URL: "pulsar://cloud:6650", EdgeID: "pump-7", State: "refused", Reason: "the token is not accepted", Topics: []api.TopicStatus{
		{Topic: "persistent://a/b/c", Target: "persistent://a/b/d", State: "refused", Backlog: 3, OldestAge: 7200, Rate: 2048, BacklogBytes: 4096, Drain: 2, RetrySeconds: 12, DeadLetters: 1},
	}, Omitted: 4}
	degraded := func(reasons ...string) (s admin.Status) {
		for _, r := range reasons {
			s.Problems.Add("code", edge.SeverityWarning, "%s", r)
		}
		s.Reasons = reasons
		return s
	}
	full := admin.DataDirStatus{Path: "/data", FileSystem: "tmpfs", Warnings: []string{"everything is lost"}}
	for _, c := range []struct {
		status         admin.Status
		uplink         api.Status
		stdout, stderr string
	}{
		{degraded("disk failed", "quota reached"), api.Status{State: "off"}, "health   DEGRADED\n         WARNING code: disk failed\n         WARNING code: quota reached\n", "disk failed; quota reached\n"},
		{
			degraded("uplink is refused: the token is not accepted"), refused,
			"persistent://a/b/c -> persistent://a/b/d: refused, 3 messages waiting, the oldest for 2h0m0s, 2.0 KiB/s, done in 2s, next try in 12s, 1 message parked\n         and 4 topics more\n",
			"uplink is refused: the token is not accepted\n",
		},
		{degraded("x"), api.Status{State: "off"}, "data     /data on tmpfs, 0 B free\n         WARNING: everything is lost\n", "x\n"},
	} {
		c.status.Sections = admin.Sections{Uplink: &c.uplink, Data: &full}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != admin.StatusPath {
				http.NotFound(w, r)
				return
			}
			w.Write(marshal(t, c.status))
		}))
		command(t, "", "status", "--admin", server.URL).want(t, exit.Failure, c.stdout, "wayside: broker is degraded: "+server.URL+": "+c.stderr)
		command(t, "", "status", "--json", "--admin", server.URL).want(t, exit.Failure, string(marshal(t, c.status))+"\n", c.stderr)
		command(t, "", "status", "--admin", server.URL+"/elsewhere").want(t, exit.Unreachable, "", "no Wayside answers: "+server.URL+"/elsewhere: it said 404 Not Found")
		server.Close()
	}
}

func marshal(t *testing.T, v any) []byte {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return data
}
