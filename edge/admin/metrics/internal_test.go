package metrics

import (
	"maps"
	"slices"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// MaxSeries is exported for the external tests.
const MaxSeries = maxSeries

// A column that is listed twice, or a family without help, would spoil the whole scrape.
func TestMetricColumns(t *testing.T) {
	seen := map[string]bool{}
	note := func(name, help string) {
		if seen[name] || help == "" {
			t.Errorf("%s is there twice, or without help", name)
		}
		seen[name] = true
	}
	for _, c := range brokerMetrics {
		note(c.name, c.help)
	}
	for _, c := range topicMetrics {
		note(c.name, c.help)
	}
	for _, c := range subscriptionMetrics {
		note(c.name, c.help)
	}
	if len(slices.Collect(maps.Keys(seen))) < 40 {
		t.Errorf("only %d families", len(seen))
	}
}
