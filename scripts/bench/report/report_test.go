package report

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func generate(t *testing.T, file, document string) string {
	t.Helper()
	results, err := Load(file)
	if err != nil {
		t.Fatal(err)
	}

	var page strings.Builder
	if err := results.Write(&page, document); err != nil {
		t.Fatal(err)
	}

	return page.String()
}

func TestPageIsUpToDate(t *testing.T) {
	for document, file := range map[string]string{
		"page":   "docs/reference/benchmarks.md",
		"chart":  "docs/images/benchmark-devices.svg",
		"readme": "README.md",
	} {
		text, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}

		want := generate(t, "../results.json", document)
		if !strings.Contains(string(text), want) || (document != "readme" && len(text) != len(want)) {
			t.Errorf("%s differs from the saved results: run scripts/bench/measure page", file)
		}
	}
}

func TestDeviceTargetsAreJudgedFromSeparatelySavedRows(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results.json")
	for _, row := range []*Row{
		{Name: "forward", Devices: 1000, Failed: true}, // replaced below
		{Name: "mosquitto", Devices: 1000, CPU: 100 * time.Millisecond},
		{Name: "forward", Devices: 1000, CPU: 300 * time.Millisecond, GCPercent: 10, Resident: 48 << 20},
		{Name: "forward-mqtt", Devices: 1000, CPU: 400 * time.Millisecond, GCPercent: 20},
		{Name: "baseline-mqtt", Devices: 1000, CPU: 500 * time.Millisecond, GCPercent: 30},
		{Name: "forward", Devices: 250, CPU: 200 * time.Millisecond},
		{Name: "forward-cgroup", Devices: 250, CPU: 200 * time.Millisecond, Resident: 120 << 20},
		{Name: "backlog", Devices: 500, Failed: true},
	} {
		row.Messages = 1000
		if err := Save(file, "card-devices", &Section{Rows: []*Row{row}}); err != nil {
			t.Fatal(err)
		}
	}

	page := generate(t, file, "page")
	for _, want := range []string{
		"Mosquitto, Pulsar clients | at most 3.00 | | | 3.00, met |",
		"Mosquitto, MQTT clients | at most 3.00 | | | 4.00, **missed** |",
		"CPU relative to the earlier build, MQTT clients | at most 1.00 | | | 0.80, met |",
		"Redis, Pulsar clients | at most 2.50 | | failed, **missed** | |",
		"250 sensors | at most 1.20 | | | 1.50, **missed** |",
		"CPU time | at most 15.0% | 0.0%, met | failed, **missed** | 20.0%, **missed** |",
		"to 96 MiB | at most 1.00 | 1.25, **missed** | failed, **missed** | 0.50, met |",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestCostsAreJudgedFromSeparatelySavedFigures(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results.json")

	for _, costs := range []Costs{
		{"busy/wayside": 900, "busy/mosquitto": 1000, "medium/wayside": 50, "buffer/wayside": 4.2},
		{"busy/wayside": 250, "reconnect/wayside": 30, "reconnect/mosquitto": 5},
	} {
		if err := Save(file, "card-cost", &Section{Costs: costs}); err != nil {
			t.Fatal(err)
		}
	}

	page := generate(t, file, "page")

	for _, want := range []string{
		"| 250 MB | 1,000 MB | 0.25 | at most 0.3 times | met |",
		"| 50.0 MB |  |  | at most 0.6 times | not measured |",
		"| 30.0 KB | 5.0 KB | 6.00 | at most 20 KB | **missed** |",
		"| 4.2 million |  |  | at least 25 million | **missed** |",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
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

	backlog := &Phase{
		Duration: time.Second,
		Messages: 10,
		Written:  21_000,
		P50:      time.Millisecond,
		P99:      4 * time.Millisecond,
		Max:      MaxLatency + 1,
	}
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

	page := generate(t, file, "page")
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
