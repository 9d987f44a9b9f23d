package report

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func pageOf(t *testing.T, file string) string {
	t.Helper()
	results, err := Load(file)
	if err != nil {
		t.Fatal(err)
	}
	var page strings.Builder
	if err := results.WritePage(&page); err != nil {
		t.Fatal(err)
	}
	return page.String()
}

func TestPageIsUpToDate(t *testing.T) {
	page, err := os.ReadFile("../../../docs/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(page) != pageOf(t, "../results.json") {
		t.Error("docs/benchmarks.md differs from the saved results: run scripts/bench/measure page")
	}
}

func TestTargetsAreJudgedFromSeparatelySavedSections(t *testing.T) {
	var samples []Sample
	for i, rates := range [][2]float64{{100, 100}, {210, 100}, {900, 300}} {
		samples = append(samples,
			Sample{Scenario: "publish-1", Size: 200, Peer: "wayside", Repetition: i, Rate: rates[0]},
			Sample{Scenario: "publish-1", Size: 200, Peer: "redis", Repetition: i, Rate: rates[1]},
			Sample{Scenario: "publish-1", Size: 200, Peer: "limit", Repetition: i, Rate: 2 * rates[0]})
	}
	backlog := &Phase{Duration: time.Second, Messages: 10, Written: 21_000, P50: time.Millisecond, P99: 4 * time.Millisecond, Max: MaxLatency + 1}
	file := filepath.Join(t.TempDir(), "results.json")
	for name, section := range map[string]*Section{
		"card-publish": {Publish: samples},
		"card-outage":  {Outage: &Outage{Size: 1000, Backlog: backlog}},
		"disk-restart": {Restarts: []Restart{{FirstAck: time.Second}}},
	} {
		if err := Save(file, name, section); err != nil {
			t.Fatal(err)
		}
	}
	page := pageOf(t, file)
	for _, want := range []string{
		"Redis, 1 publisher | at least 2.00 | 2.10 (1.00 to 3.00) | met |",
		"limit, 1 publisher | at least 0.85 | 0.50 (0.50 to 0.50) | **missed** |",
		"building a backlog | at most 250 ms | 250 ms | **missed** |",
		"building a backlog | at most 4.00 | 4.00 | met |",
		"of a backlog | at most 2.20 | 2.10 | met |",
		"draining it | at most 250 ms |  | not measured |",
		"after a kill | at most 3.00 s |  | not measured |",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}
