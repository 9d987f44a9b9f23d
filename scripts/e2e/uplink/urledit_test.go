package uplink

import (
	"net/http"
	"strings"
	"testing"

	"wayside/scripts/e2e/harness"
)

// At each edit, the cloud has readings without a receipt, and the gateway has commands without an acknowledgement.
func TestCloudUnderAnotherURLRepeatsNothing(t *testing.T) {
	t.Parallel()
	s := newMixedSite(t, "{}")
	link := s.startLink()
	otherLink := s.startLink()
	caFile := "uplink.tls.ca_file=" + harness.Env(t, "WAYSIDE_PULSAR_KEYS") + "/cloud.pem"

	var want []string
	exchange := func(payload string) {
		t.Helper()
		want = append(want, payload)
		s.publish(payload, nil)
		s.command(payload, nil)
		s.wantReadings(want...)
		s.wantCommands(want...)
	}
	s.start(link.url)
	s.TopicRequest(t, http.MethodPut, "commands/subscription/keeper", "")

	for _, edit := range []struct {
		name, url, scheme string
		settings          []string
		stop, unload      bool
	}{
		{name: "full topic names", url: link.url, scheme: "persistent://"},
		{name: "host name", url: strings.Replace(link.url, "127.0.0.1", "localhost", 1)},
		{name: "slash", url: link.url + "/", unload: true},
		{name: "other proxy", url: otherLink.url, stop: true},
		{name: "list", url: "pulsar://127.0.0.1:1," + link.Addr()},
		{name: "TLS", url: harness.Env(t, "WAYSIDE_PULSAR_TLS"), settings: []string{caFile}},
	} {
		link.losing.Store(true)
		otherLink.losing.Store(true)
		if edit.unload { // the next command begins a ledger
			s.cloud.Request(t, http.MethodPut, "/admin/v2/persistent/"+s.namespace+"/commands/unload", "")
		}

		exchange("before " + edit.name)
		if edit.stop {
			s.Stop()
		} else {
			s.Kill()
		}

		harness.Eventually(t, "closed connections", func() bool { return link.Open()+otherLink.Open() == 0 })
		link.losing.Store(false)
		otherLink.losing.Store(false)
		s.scheme = edit.scheme
		s.start(edit.url, edit.settings...)
		exchange("after " + edit.name)
		s.drain()

		status := s.UplinkStatus()
		sawCommand := status.Downlinks[0].Duplicates > 0 || edit.stop // a stop saves the position
		if status.Duplicates == 0 || !sawCommand {
			t.Errorf("%s: nothing was unconfirmed: %+v", edit.name, status)
		}

		if s.hasProblem("uplink_possible_duplicates", "") {
			t.Errorf("%s: health warns of duplicates", edit.name)
		}
	}
}

// Two new Waysides stand for two clusters that use the same message IDs.
func TestCloudReplacedByAnotherLosesNothing(t *testing.T) {
	t.Parallel()
	s := newMixedSite(t, "{}")
	clouds := []harness.Endpoint{{}, {}, s.cloud}
	for i := range 2 {
		clouds[i] = harness.StartBroker(t, t.TempDir(), harness.Set("topics.deduplication=true")...).Endpoint
		s.useCloud(clouds[i], "{}")
	}

	var commands, ids, unconfirmed []string
	for _, cloud := range clouds {
		s.cloud = cloud
		commands = append(commands, cloud.URL)
		ids = append(ids, s.command(cloud.URL, nil).String())

		link := s.startLink()
		s.start(link.url)
		s.wantCommands(commands...)
		s.wantReadings(unconfirmed...)
		s.drain()

		link.losing.Store(true)
		s.publish(cloud.URL, nil)
		s.wantReadings(append(unconfirmed, cloud.URL)...)
		unconfirmed = []string{cloud.URL}
		s.Stop()
	}

	if ids[0] != ids[1] {
		t.Errorf("the message IDs are %v, and the test needs equal ones", ids[:2])
	}
}
