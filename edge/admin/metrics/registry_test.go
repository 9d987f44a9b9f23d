package metrics_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/metrics"
	"wayside/edge/broker"
)

func withCollector(f *metrics.Family, collect func(*metrics.Scrape)) func(*admin.Options, *broker.Options) {
	return func(o *admin.Options, _ *broker.Options) {
		o.Collectors = append(o.Collectors, metrics.Collector{Families: []*metrics.Family{f}, Collect: collect})
	}
}

func TestScrapeSurvivesBadSeries(t *testing.T) {
	names := &metrics.Family{Name: "wayside_names", Help: "Test.", Labels: []string{"topic"}}
	broken := &metrics.Family{Name: "wayside_broken", Help: "Test.", Labels: []string{"missing"}}
	server, _ := admintest.NewServer(t, withCollector(names, func(to *metrics.Scrape) {
		to.Put(names, 1, "a\xff")
		to.Put(names, 2, "a\xfe")
		to.Put(names, 3, "twice")
		to.Put(names, 4, "twice")
	}), withCollector(broken, func(to *metrics.Scrape) { to.Put(broken, 1) }))
	families := admintest.Scrape(t, server)
	if n := len(families["wayside_names"].GetMetric()); n != 3 {
		t.Errorf("%d series, want 3", n)
	}
	for topic, want := range map[string]float64{`"a\xff"`: 1, `"a\xfe"`: 2, "twice": 3} {
		if got, _ := admintest.MetricValue(families["wayside_names"], "topic="+topic); got != want {
			t.Errorf("topic %s has value %v, want %v", topic, got, want)
		}
	}
	for _, name := range []string{"wayside_healthy", "go_goroutines", "go_gc_cycles_total", "go_gc_gomemlimit_bytes", "go_memstats_heap_released_bytes"} {
		if families[name] == nil {
			t.Errorf("%s is missing", name)
		}
	}
}

func TestSeriesPerMetricAreLimited(t *testing.T) {
	f := &metrics.Family{Name: "wayside_many", Help: "Test.", Labels: []string{"namespace"}}
	server, _ := admintest.NewServer(t, withCollector(f, func(to *metrics.Scrape) {
		for i := range metrics.MaxSeries + 7 {
			to.Put(f, 1, fmt.Sprint(i))
		}
	}))
	if n := len(admintest.Scrape(t, server)[f.Name].GetMetric()); n != metrics.MaxSeries {
		t.Errorf("%d series, want %d", n, metrics.MaxSeries)
	}
	// The counter is read concurrently with the scrape that increments it.
	if got, _ := admintest.MetricValue(admintest.Scrape(t, server)["wayside_metrics_omitted_series_total"]); got < 7 || got > 14 {
		t.Errorf("%v series omitted, want 7 per scrape", got)
	}
}

// heapProbe measures the live heap at the first write, when the whole scrape is in memory.
type heapProbe struct {
	*httptest.ResponseRecorder
	live int64
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func (p *heapProbe) Write(b []byte) (int, error) {
	if p.live == 0 {
		p.live = liveHeap()
	}
	return len(b), nil
}

func TestScrapeMemoryIsBounded(t *testing.T) {
	for _, c := range []struct{ topics, subscriptions int }{{100, 5}, {3000, 0}} {
		server, _ := admintest.NewServer(t)
		for i := range c.topics {
			admintest.OpenTopic(t, server, fmt.Sprint("persistent://public/default/t", i))
			for j := range c.subscriptions {
				admintest.MustDo(t, server, http.MethodPut, fmt.Sprintf("/admin/v2/persistent/public/default/t%d/subscription/s%d", i, j), "", http.StatusNoContent)
			}
		}
		before, probe := liveHeap(), &heapProbe{ResponseRecorder: httptest.NewRecorder()}
		server.ServeHTTP(probe, httptest.NewRequest(http.MethodGet, "http://localhost/metrics", nil))
		held := probe.live - before
		t.Logf("%+v: the scrape holds %d KiB", c, held>>10)
		if probe.Code != http.StatusOK || held > 3<<20 {
			t.Errorf("%+v: status %d, %d bytes held, want 200 and at most 3 MiB", c, probe.Code, held)
		}
	}
}
