package daemon

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/edgetest"
)

func TestOutageHasOneCauseWhicheverTopicIsNamed(t *testing.T) {
	const prefix = "uplink is offline: persistent://public/default/"
	if a, b := causeOf(prefix+"humidity: refused on port 1"), causeOf(prefix+"vibration: refused on port 2"); a != b {
		t.Errorf("two causes: %q and %q", a, b)
	}
	if causeOf(prefix+"humidity: refused") == causeOf(prefix+"humidity: timed out") {
		t.Error("different causes compare equal")
	}
}

// loadMonitor returns a monitor of a new process, which collects *reported.
func loadMonitor(values edge.KV, reported *edge.Problems) *healthMonitor {
	m := &healthMonitor{collect: func() edge.Problems { return *reported }, values: values, now: time.Now, log: slog.New(slog.DiscardHandler)}
	m.load()
	return m
}

func TestReasonsOfOneCodeKeepTheirCountsAcrossRestarts(t *testing.T) {
	store := edgetest.NewMemStore()
	var first, second edge.Problems
	first.AddLoss("mqtt_not_delivered/too_large", edge.SeverityWarning, 2, "message", "too large")
	m := loadMonitor(store, &first)
	m.Problems()
	if err := m.save(); err != nil {
		t.Fatal(err)
	}
	second.AddLoss("mqtt_not_delivered/too_large", edge.SeverityWarning, 1, "message", "too large")
	second.AddLoss("mqtt_not_delivered/queue_full", edge.SeverityError, 4, "message", "dropped")
	got := loadMonitor(store, &second).Problems()
	if len(got) != 1 || got[0].Code != "mqtt_not_delivered" || got[0].Count != 7 || got[0].Severity != edge.SeverityError ||
		!strings.HasPrefix(got[0].Message, "4 messages dropped") || !strings.Contains(got[0].Message, "3 messages too large") {
		t.Errorf("got %+v", got)
	}
}

func TestIncidentOfAnEarlierVersionIsShown(t *testing.T) {
	store := edgetest.NewMemStore()
	const old = `[{"code":"mqtt_too_large","severity":"warning","message":"dropped","unit":"MQTT message","count":2,"last":"2020-01-01T00:00:00Z"}]`
	if err := host.StoreValue(store, incidentsKey, old); err != nil {
		t.Fatal(err)
	}
	m := loadMonitor(store, new(edge.Problems))
	if got := m.Problems(); len(got) != 1 || got[0].Code != "mqtt_too_large" || got[0].Count != 2 {
		t.Errorf("got %+v", got)
	}
}
