package admintest

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Scrape requests /metrics and parses the response.
func Scrape(t testing.TB, s *Server) map[string]*dto.MetricFamily {
	t.Helper()
	got := Do(s, http.MethodGet, "/metrics", "", "")
	if got.Code != http.StatusOK || !strings.HasPrefix(got.Header().Get("Content-Type"), "text/plain") {
		t.Fatalf("%d %s", got.Code, got.Header())
	}

	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(got.Body.Bytes()))
	if err != nil {
		t.Fatal(err)
	}

	return families
}

// MetricValue returns the value of the first series that has all the labels, each given as
// "name=value".
func MetricValue(f *dto.MetricFamily, want ...string) (float64, bool) {
metrics:
	for _, m := range f.GetMetric() {
		have := map[string]bool{}
		for _, l := range m.GetLabel() {
			have[l.GetName()+"="+l.GetValue()] = true
		}

		for _, w := range want {
			if !have[w] {
				continue metrics
			}
		}

		if m.Counter != nil {
			return m.Counter.GetValue(), true
		}

		return m.Gauge.GetValue(), true
	}

	return 0, false
}
