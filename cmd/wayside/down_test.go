package main

import (
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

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
	command(t, "1\n2\n", "produce", "settings", "--url", cloud.url).want(t, exitDone, "2 confirmed", "")
	command(t, "", "consume", "settings", "--url", cloud.url, "-s", "keeper", "--from", "earliest", "-n", "1").want(t, exitDone, "1\n", "")
	e := run()
	if line := e.logged("uplink"); line["downlinks"] != 1.0 || line["routes"] != 0.0 {
		t.Errorf("start line %v", line)
	}
	command(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "--from", "earliest", "-n", "2").want(t, exitDone, "1\n2\n", "")
	var r api.Status
	for late := time.Now().Add(patience); time.Now().Before(late); { // it is counted behind its receipt
		if section(t, e, "uplink", &r); len(r.Downlinks) == 1 && r.Downlinks[0].Received == 2 {
			break
		}
	}
	if len(r.Downlinks) != 1 || r.Downlinks[0].Received != 2 || r.Downlinks[0].State != "connected" || r.Downlinks[0].Subscription != "wayside.pump-7" || r.State != "connected" {
		t.Errorf("status says %+v", r)
	}
	command(t, "", "status", "--admin", e.admin).want(t, exitDone, "persistent://public/default/pump-7-settings <- persistent://public/default/settings: connected, 2 messages received since the start", "")
	e.end()
	command(t, "3\n", "produce", "settings", "--url", cloud.url).want(t, exitDone, "1 confirmed", "")
	e = run()
	command(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "-n", "1").want(t, exitDone, "3\n", "")
	e.end()
	cloud.end()
}

// Downlinks are read as strictly as routes, with the place of each mistake.
func TestDownlinkConfig(t *testing.T) {
	inDirectory(t, "edge: {id: e1}\nuplink:\n  url: pulsar://cloud:6650\n  downlinks:\n    - {from: a}\n    - {from: x/y/b, to: \"n/s/{edge}-{topic}\", subscription: mine, start: earliest}\n")
	s, err := loadConfig("f.yaml", nil, environment())
	if err != nil {
		t.Fatal(err.(*fault).lines)
	}
	want := []Downlink{
		{From: "a", To: "{tenant}/{namespace}/{topic}", Subscription: "wayside.{edge}", Start: "latest"},
		{From: "x/y/b", To: "n/s/{edge}-{topic}", Subscription: "mine", Start: "earliest"},
	}
	if !reflect.DeepEqual(s.Uplink.Downlinks, want) || s.origin("uplink.downlinks[1]").String() != "f.yaml:6:7" {
		t.Errorf("%+v at %v", s.Uplink.Downlinks, s.origin("uplink.downlinks[1]"))
	}
	other := s.Config
	other.Uplink.Downlinks = want[:1]
	if got := changedKeys(&s.Config, &other); !reflect.DeepEqual(got, []string{"uplink.downlinks"}) {
		t.Errorf("changed: %v", got)
	}
	for text, wrong := range map[string]string{
		"{to: b}":                "uplink.downlinks[0]: lacks from",
		"{form: a}":              "uplink.downlinks[0].form: unknown key, did you mean uplink.downlinks[0].from?",
		"{from: \"a*\"}":         "one topic, no pattern",
		"{from: a, to: \"{1}\"}": "uplink.downlinks[0]: downlink a: to:",
		"{from: a, start: now}":  "uplink.downlinks[0].start:",
		"{from: a}, {from: a}":   "uplink.downlinks: downlink a: there are two",
	} {
		_, err := loadConfig("", []override{{"--set", "uplink.url", "pulsar://c:1"}, {"--set", "uplink.downlinks", "[" + text + "]"}}, environment())
		f, ok := err.(*fault)
		if !ok || !strings.Contains(strings.Join(f.lines, "\n"), wrong) {
			t.Errorf("%s: %v", text, err)
		}
	}
	_, err = loadConfig("", []override{{"--set", "uplink.downlinks", "[{from: a}]"}}, environment())
	wantFault(t, err, exitUsage, "--set: uplink.downlinks: come from nowhere, set uplink.url (\"\" keeps them at rest)")
	_, err = loadConfig("", []override{{"--set", "uplink.url", "pulsar://c:1"}, {"--set", "uplink.routes", "[{from: \"*\"}]"}, {"--set", "uplink.downlinks", "[{from: a}]"}}, environment())
	if f, ok := err.(*fault); !ok || !strings.Contains(strings.Join(f.lines, "\n"), "a loop") {
		t.Errorf("both ways: %v", err)
	}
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
