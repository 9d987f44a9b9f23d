package main

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// lineOf returns the table's line for a scenario and a peer with single spaces, or "" if there is
// none.
func lineOf(r results, selected []scenario, peers []*peer, size int, cell, peer string) string {
	var out bytes.Buffer
	r.print(&out, selected, peers, size)

	for line := range strings.Lines(out.String()) {
		line = strings.Join(strings.Fields(line), " ")
		if strings.HasPrefix(line, cell+" "+peer+" ") {
			return line
		}
	}

	return ""
}

func TestRatiosAreTakenWithinARepetition(t *testing.T) {
	r := newResults()
	for i, rate := range []float64{100, 400} {
		r.add(pipelined, "wayside", result{repetition: i, rate: 2 * rate})
		r.add(batched, "wayside", result{repetition: i, rate: 20 * rate})
		r.add(pipelined, "jetstream", result{repetition: i, rate: rate})
	}

	peers := []*peer{{name: "wayside", batches: true}, {name: "jetstream"}}
	for _, want := range []struct{ cell, peer, end string }{
		{pipelined, "wayside", " 500 (200–800) 0.0"},
		{pipelined, "jetstream", " 2.00x (2.00–2.00)"},
		{batched, "jetstream, publish-pipelined", " 20.00x (20.00–20.00)"},
	} {
		if got := lineOf(r, scenarios(), peers, 1024, want.cell, want.peer); !strings.HasSuffix(got, want.end) {
			t.Errorf("%s, %s: %q does not end with %q", want.cell, want.peer, got, want.end)
		}
	}
}

func TestFailedRunHasNoRatio(t *testing.T) {
	r := newResults()
	r.add("publish-1", "wayside-mqtt", result{repetition: 0, rate: 10})
	r.add("publish-1", "wayside-mqtt", result{repetition: 2, rate: 40})
	r.add("publish-1", "wayside", result{repetition: 1, rate: 10})
	r.add("publish-1", "wayside", result{repetition: 2, rate: 20})
	peers := []*peer{{name: "wayside-mqtt", batches: true}, {name: "wayside"}}
	got := lineOf(r, scenarios(), peers, 128, "publish-1", "wayside")
	if !strings.HasSuffix(got, " target 0.9x: 2.00x (2.00–2.00)") {
		t.Errorf("%q", got)
	}

	if got := lineOf(r, scenarios(), peers, 1024, "publish-1",
		"wayside"); !strings.HasSuffix(got, " 2.00x (2.00–2.00)") || strings.Contains(got, "target") {
		t.Errorf("got %q, want no target for this size", got)
	}
}

// The fan-out rate is fixed, so the table compares CPU time per delivery and the effect of a
// stalled consumer.
func TestFanOutComparesCost(t *testing.T) {
	r := newResults()
	r.add(fanoutEach, "wayside", result{rate: 10, cpu: 10 * time.Microsecond, p99: 2 * time.Millisecond})
	r.add(fanoutEach, "redis", result{rate: 10, cpu: 25 * time.Microsecond, p99: 3 * time.Millisecond})
	r.add("fanout-each-stopped", "redis", result{rate: 10, cpu: 25 * time.Microsecond, p99: 12 * time.Millisecond})
	peers := []*peer{{name: "wayside", consumes: true}, {name: "redis", consumes: true}}
	fan := []scenario{}

	for _, sc := range scenarios() {
		if sc.kind == fanout {
			fan = append(fan, sc)
		}
	}

	for cell, want := range map[string]string{
		fanoutEach:            " 25.0 2.50x (2.50–2.50)",
		"fanout-each-stopped": " 25.0 p99 4.00x (4.00–4.00) of the unstalled run",
	} {
		if got := lineOf(r, fan, peers, 128, cell, "redis"); !strings.HasSuffix(got, want) {
			t.Errorf("%s: %q does not end with %q", cell, got, want)
		}
	}
}

func TestLatencyComparesMedians(t *testing.T) {
	r := newResults()
	r.add(latencyQoS0, "wayside-mqtt", result{rate: 10, median: 4 * time.Millisecond})
	r.add(latencyQoS0, "mosquitto", result{rate: 10, median: time.Millisecond})
	selected, _ := selectScenarios(latencyQoS0)
	got := lineOf(r, selected, []*peer{{name: "wayside-mqtt"}, {name: "mosquitto"}}, 128, latencyQoS0, "mosquitto")
	if want := " target 0.5x: 0.25x (0.25–0.25), missed"; !strings.HasSuffix(got, want) {
		t.Errorf("%q does not end with %q", got, want)
	}
}

func TestEveryTargetNamesAScenarioAndAPeer(t *testing.T) {
	peers := candidates(programs{}, "")
	for _, want := range slices.Concat(slices.Collect(maps.Values(targets()))...) {
		if _, err := selectScenarios(want.scenario); err != nil {
			t.Error(err)
		}

		if names := candidateNames(peers); !regexp.MustCompile(`\b` + want.peer + `(,|$)`).MatchString(names) {
			t.Errorf("peer %s is missing from %s", want.peer, names)
		}
	}
}

func TestNewResult(t *testing.T) {
	latencies := make([]time.Duration, 200)
	for i := range latencies {
		latencies[i] = time.Duration(200-i) * time.Millisecond
	}

	got := newResult(200, 2*time.Second, time.Second, latencies)
	want := result{rate: 100, median: 101 * time.Millisecond, p99: 199 * time.Millisecond, cpu: 5 * time.Millisecond}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
