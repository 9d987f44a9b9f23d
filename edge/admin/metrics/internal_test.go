package metrics

import (
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// MaxSeries is exported for the external tests.
const MaxSeries = maxSeries

// A duplicate metric or a missing help text would invalidate the whole scrape.
func TestMetricTablesAreValid(t *testing.T) {
	seen := map[string]bool{}
	check := func(name, help string) {
		if seen[name] || help == "" {
			t.Errorf("%s is duplicated or has no help text", name)
		}
		seen[name] = true
	}
	for _, c := range brokerMetrics {
		check(c.name, c.help)
	}
	for _, c := range topicMetrics {
		check(c.name, c.help)
	}
	for _, c := range subscriptionMetrics {
		check(c.name, c.help)
	}
	if len(seen) < 40 {
		t.Errorf("only %d families", len(seen))
	}
}
