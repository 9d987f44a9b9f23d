package uplink

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

const (
	// demoRate is the readings per second of wayside demo: 12 sensors on 3 topics.
	demoRate = 12
	month    = 30 * 24 * time.Hour
)

// A trafficCase is one row of the table in docs/guides/metered-links.md.
type trafficCase struct {
	name    string
	route   string  // more keys of the route, in YAML; "" for an idle connection
	windows bool    // forward one-minute windows instead of the readings
	target  float64 // the most bytes per reading, or 0
}

func trafficCases() []trafficCase {
	const zstd = "linger: 60s, compression: zstd"

	return []trafficCase{
		{name: "live", route: "compression: none"},
		{name: "live, zstd", route: "compression: zstd"},
		{name: "linger 10s", route: "linger: 10s"},
		{name: "linger 10s, lz4", route: "linger: 10s, compression: lz4"},
		{name: "linger 10s, zstd", route: "linger: 10s, compression: zstd"},
		{name: "linger 60s", route: "linger: 60s"},
		{name: "linger 60s, lz4", route: "linger: 60s, compression: lz4"},
		{name: "linger 60s, zstd", route: zstd, target: 70},
		{name: "linger 60s, zstd, no provenance", route: zstd + ", provenance: none"},
		{
			name:    "one-minute windows, linger 10s, zstd",
			route:   "linger: 10s, compression: zstd",
			windows: true,
			target:  15,
		},
		{name: "idle connection"},
	}
}

// A trafficRun is a broker that runs a trafficCase.
type trafficRun struct {
	trafficCase
	broker      *harness.Broker
	bytes, sent float64 // at the start of the measurement
}

// startTraffic starts a broker with an uplink to url, and wayside demo as its publisher.
func startTraffic(t *testing.T, c trafficCase, id, url string) *trafficRun {
	settings := []string{"edge.id=" + id, "uplink.url=" + url}
	if strings.HasPrefix(url, "pulsar+ssl:") {
		settings = append(settings,
			"uplink.tls.ca_file="+filepath.Join(harness.Env(t, "WAYSIDE_PULSAR_KEYS"), "cloud.pem"))
	}

	route := func(from string) string {
		return fmt.Sprintf(`uplink.routes=[{from: %q, to: "{edge}-{topic}", %s}]`, from, c.route)
	}
	switch {
	case c.route == "": // only a downlink keeps a connection open without traffic
		settings = append(settings, fmt.Sprintf("uplink.downlinks=[{from: %s-settings}]", id))
	case c.windows:
		var rules []string
		for _, topic := range []string{"temperature", "humidity", "vibration"} {
			rules = append(rules, fmt.Sprintf(
				"{name: %[1]s, from: %[1]s, to: %[1]s-1m, window: {every: 1m, of: {value: value.value}}}", topic))
		}

		settings = append(settings, route("*-1m"), "rules=["+strings.Join(rules, ", ")+"]")
	default:
		settings = append(settings, route("*"))
	}

	r := &trafficRun{trafficCase: c, broker: harness.StartBroker(t, t.TempDir(), harness.Set(settings...)...)}
	if c.route != "" {
		demo := exec.CommandContext(t.Context(), harness.Env(t, "WAYSIDE_BINARY"), "demo", "--url", r.broker.URL)
		harness.Must(t, demo.Start())
		t.Cleanup(func() { _ = demo.Wait() }) // it is killed when the test ends
	}

	return r
}

// totals returns the bytes on the wire and the forwarded messages so far. The broker reads the
// former from TCP_INFO, for both directions and with the IP and TCP headers.
func (r *trafficRun) totals() (bytes, sent float64) {
	s := r.broker.UplinkStatus()
	return float64(s.DataCap.Wire), float64(s.Sent)
}

// result returns the table cells for a measurement that has run for d.
func (r *trafficRun) result(t *testing.T, d time.Duration) string {
	bytes, sent := r.totals()
	bytes = bytes - r.bytes
	sent = sent - r.sent
	if bytes <= 0 || (sent == 0 && r.route != "") {
		t.Errorf("%s: %.0f bytes for %.0f messages; log:\n%s", r.name, bytes, sent, r.broker.Log())
	}

	if r.route == "" {
		return fmt.Sprintf("| %.0f MB", bytes/d.Seconds()*month.Seconds()/1e6)
	}

	perReading := bytes / sent
	if r.windows {
		perReading = bytes / (demoRate * d.Seconds())
	}

	if r.target > 0 && perReading > r.target {
		t.Errorf("%s: %.1f bytes per reading, want at most %.0f", r.name, perReading, r.target)
	}

	return fmt.Sprintf("%.1f | %.0f MB", perReading, perReading*demoRate*month.Seconds()/1e6)
}

// TestTraffic prints the steady-state traffic of all cases, which run at the same time.
func TestTraffic(t *testing.T) {
	cloud := harness.FindPulsar(t)
	d, _ := harness.Duration(t, time.Minute)
	var runs [][]*trafficRun
	for i, c := range trafficCases() {
		runs = append(runs, []*trafficRun{
			startTraffic(t, c, fmt.Sprint("plain-", i), cloud.URL),
			startTraffic(t, c, fmt.Sprint("tls-", i), harness.Env(t, "WAYSIDE_PULSAR_TLS")),
		})
	}

	// Begin when all producers are open, and between the sends of two windows.
	time.Sleep(time.Until(time.Now().Add(10 * time.Second).Truncate(time.Minute).Add(90 * time.Second)))

	for _, pair := range runs {
		for _, r := range pair {
			r.bytes, r.sent = r.totals()
		}
	}

	time.Sleep(d)
	table := "| Setting | Bytes per reading | Per month | With TLS | Per month |\n"
	for _, pair := range runs {
		table += fmt.Sprintf("| %s | %s | %s |\n", pair[0].name, pair[0].result(t, d), pair[1].result(t, d))
	}

	t.Logf("over %v:\n%s", d, table)
}
