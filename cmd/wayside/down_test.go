package main

import (
	"path/filepath"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
)

// One broker brings down what is published on another that plays the cloud, also what was
// published while it was away; status and metrics tell.
func TestDownlink(t *testing.T) {
	root := t.TempDir()
	cloud := serve(t, filepath.Join(root, "cloud"))
	run := func() *testBroker {
		return serve(t, filepath.Join(root, "edge"), "--set", "edge.id=pump-7", "--set", "uplink.url="+cloud.url,
			"--set", "uplink.downlinks=[{from: settings, to: \"{edge}-{topic}\", start: earliest}]")
	}
	command(t, "1\n2\n", "produce", "settings", "--url", cloud.url).want(t, exit.OK, "2 confirmed", "")
	command(t, "", "consume", "settings", "--url", cloud.url, "-s", "keeper", "--from", "earliest", "-n", "1").want(t, exit.OK, "1\n", "")
	e := run()
	if line := e.logged("uplink"); line["downlinks"] != 1.0 || line["routes"] != 0.0 {
		t.Errorf("start line %v", line)
	}
	command(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "--from", "earliest", "-n", "2").want(t, exit.OK, "1\n2\n", "")
	var r api.Status
	for late := time.Now().Add(cmdtest.Timeout); time.Now().Before(late); { // it is counted behind its receipt
		if section(t, e, "uplink", &r); len(r.Downlinks) == 1 && r.Downlinks[0].Received == 2 {
			break
		}
	}
	if len(r.Downlinks) != 1 || r.Downlinks[0].Received != 2 || r.Downlinks[0].State != "connected" || r.Downlinks[0].Subscription != "wayside.pump-7" || r.State != "connected" {
		t.Errorf("status says %+v", r)
	}
	command(t, "", "status", "--admin", e.admin).want(t, exit.OK, "persistent://public/default/pump-7-settings <- persistent://public/default/settings: connected, 2 messages received since the start", "")
	e.end()
	command(t, "3\n", "produce", "settings", "--url", cloud.url).want(t, exit.OK, "1 confirmed", "")
	e = run()
	command(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "-n", "1").want(t, exit.OK, "3\n", "")
	e.end()
	cloud.end()
}

func TestDownlinkMetrics(t *testing.T) {
	st := statusOf(2)
	st.Downlinks = []api.DownlinkStatus{{From: "persistent://a/b/c", To: "persistent://d/e/f", State: api.Connected, Received: 7}}
	all := gathered(t, st)
	for _, want := range []string{
		"wayside_downlink_received_total cluster=standalone from=persistent://a/b/c remote_cluster=cloud topic=persistent://d/e/f 7",
		"wayside_downlink_connected cluster=standalone from=persistent://a/b/c remote_cluster=cloud topic=persistent://d/e/f 1",
	} {
		if !all[want] {
			t.Errorf("%s is missing in %v", want, all)
		}
	}
}
