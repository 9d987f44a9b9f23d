package main

import "testing"

func TestSelectScenarios(t *testing.T) {
	for names, want := range map[string]string{
		"drain":                     "drain-singles, drain-batches",
		"publish-1":                 "publish-1",
		"publish-batches":           "publish-pipelined, publish-batches",
		"fanout-each-stopped":       "fanout-each, fanout-each-stopped",
		"drain-singles,publish-256": "publish-256, drain-singles",
		"all":                       scenarioNames(scenarios()),
	} {
		chosen, err := selectScenarios(names)
		if got := scenarioNames(chosen); err != nil || got != want {
			t.Errorf("selectScenarios(%q) = %s, %v; want %s", names, got, err, want)
		}
	}
	for _, names := range []string{"", "publish-", "publish-2", "drain,"} {
		if chosen, err := selectScenarios(names); err == nil {
			t.Errorf("%q: %s", names, scenarioNames(chosen))
		}
	}
}

func TestMissingPeersAreSkipped(t *testing.T) {
	peers, out, err := newPeers("null,redis,limit", programs{}, t.TempDir())
	if err != nil || len(peers) != 2 || peers[0].name != "null" || peers[1].name != "limit" || len(out) != 1 {
		t.Errorf("%v, %q, %v", peers, out, err)
	}
	if _, _, err := newPeers("null,nobody", programs{}, t.TempDir()); err == nil {
		t.Error("got no error for an unknown peer")
	}
	if _, _, err := newPeers("redis", programs{}, t.TempDir()); err == nil {
		t.Error("got no error although no peer is available")
	}
}
