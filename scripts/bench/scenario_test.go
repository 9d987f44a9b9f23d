package main

import (
	"math"
	"testing"
	"time"

	"bench/report"
)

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

func TestPhaseHoldsTheMessagesSentInIt(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	sends := []send{
		{9 * s, 5 * s},
		{10 * s, 10 * ms},
		{12 * s, 20 * ms},
		{13 * s, 30 * ms},
		{29 * s, 2 * s},
		{34 * s, 40 * ms},
		{35 * s, 9 * s},
	}
	from := mark{at: 10 * s, io: deviceStats{read: 1, written: 100}, published: 1}
	to := mark{at: 35 * s, io: deviceStats{read: 3, written: 400}, published: 6, forwarded: 4}
	got, err := summarize(sends, from, to)
	if err != nil {
		t.Fatal(err)
	}

	got.MaxRate = math.Round(got.MaxRate*10) / 10
	want := report.Phase{
		Duration: 25 * s, Messages: 5, MinRate: 0.1, MaxRate: 0.3, P50: 30 * ms, P99: 2 * s, Max: 2 * s,
		MaxAt: 19 * s, Late: 1,
		Written: 300, Read: 2, Forwarded: 4, Remaining: 2,
	}
	if *got != want {
		t.Errorf("got %+v, want %+v", *got, want)
	}
}
