package metrics_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/metrics"
	"wayside/edge/broker"
)

func withCollector(c metrics.Collector) func(*admin.Options, *broker.Options) {
	return func(o *admin.Options, _ *broker.Options) { o.Collectors = append(o.Collectors, c) }
}

type queue struct {
	Name   string `label:"queue"`
	Length int    `metric:"wayside_length" help:"Test."`
	Age    int    `metric:"wayside_age" merge:"max" help:"Test."`
}

func TestTagsDeclareMetrics(t *testing.T) {
	type causes struct {
		Full int64 `as:"is_full"`
	}
	type snapshot struct {
		Name    string         `label:"name"`
		Up      bool           `metric:"wayside_up" help:"a \\ and\na line"`
		Wait    time.Duration  `metric:"wayside_wait_seconds" help:"Test."`
		Notes   []string       `metric:"wayside_notes" help:"Test."`
		Absent  *int           `metric:"wayside_absent" help:"Test."`
		ByIndex [2]uint32      `metric:"wayside_sent_total" by:"qos" help:"Test."`
		ByKey   map[string]int `metric:"wayside_keys" by:"key" help:"Test."`
		ByField causes         `metric:"wayside_drops_total" by:"cause" help:"Test."`
		Readers float64        `metric:"wayside_users" by:"type" as:"reader" help:"Test."`
		Queues  []queue
		Next    *snapshot
	}
	server, _ := admintest.NewServer(t, withCollector(func() any {
		return &snapshot{
			Name:    "n",
			Up:      true,
			Wait:    1500 * time.Millisecond,
			Notes:   []string{"a", "b"},
			ByIndex: [2]uint32{3, 4},
			ByKey:   map[string]int{"k": 5},
			ByField: causes{6},
			Readers: 7,
			Queues:  []queue{{"a\xff", 1, 1}, {"\x1b[2J", 2, 2}, {"twice", 3, 9}, {"twice", 4, 8}},
		}
	}), withCollector(func() any { return nil }), withCollector(func() any { return (*snapshot)(nil) }),
		withCollector(func() any { panic("broken") }))
	families := admintest.Scrape(t, server)

	for series, want := range map[string]float64{
		"wayside_up":                        1,
		"wayside_wait_seconds":              1.5,
		"wayside_notes":                     2,
		"wayside_sent_total qos=1":          4,
		"wayside_keys key=k":                5,
		"wayside_drops_total cause=is_full": 6,
		"wayside_users type=reader":         7,
		`wayside_length queue="a\xff"`:      1,
		`wayside_length queue="\x1b[2J"`:    2,
		"wayside_length queue=twice":        7,
		"wayside_age queue=twice":           9,
	} {
		parts := strings.Fields(series + " name=n cluster=standalone")
		if got, _ := admintest.MetricValue(families[parts[0]], parts[1:]...); got != want {
			t.Errorf("%s is %v, want %v", series, got, want)
		}
	}

	if families["wayside_absent"] != nil || families["wayside_sent_total"].GetMetric()[0].Counter == nil {
		t.Error("a nil pointer has a series, or a total is not a counter")
	}

	for _, name := range []string{
		"wayside_healthy", "go_goroutines", "go_gc_gomemlimit_bytes", "go_memstats_heap_released_bytes",
	} {
		if families[name] == nil {
			t.Errorf("%s is missing", name)
		}
	}

	all := metrics.Families((*snapshot)(nil))
	if len(all) != 10 || !slices.Equal(all[9].Labels, []string{"name", "queue"}) {
		t.Errorf("families: %v", all)
	}
}

func TestSeriesPerMetricAreLimited(t *testing.T) {
	var queues []queue
	for i := range metrics.MaxSeries + 7 {
		queues = append(queues, queue{Name: fmt.Sprint(i)})
	}

	server, _ := admintest.NewServer(t, withCollector(func() any { return queues }))
	families := admintest.Scrape(t, server)
	if n := len(families["wayside_length"].GetMetric()); n != metrics.MaxSeries {
		t.Errorf("%d series, want %d", n, metrics.MaxSeries)
	}

	if got, _ := admintest.MetricValue(families["wayside_metrics_omitted_series_total"]); got != 2*7 {
		t.Errorf("%v series omitted, want 7 of each metric", got)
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
				admintest.MustDo(t, server, http.MethodPut,
					fmt.Sprintf("/admin/v2/persistent/public/default/t%d/subscription/s%d", i, j), "",
					http.StatusNoContent)
			}
		}

		before := liveHeap()
		probe := &heapProbe{ResponseRecorder: httptest.NewRecorder()}
		server.ServeHTTP(probe, httptest.NewRequest(http.MethodGet, "http://localhost/metrics", nil))
		held := probe.live - before
		t.Logf("%+v: the scrape holds %d KiB", c, held>>10)
		if probe.Code != http.StatusOK || held > 3<<20 {
			t.Errorf("%+v: status %d, %d bytes held, want 200 and at most 3 MiB", c, probe.Code, held)
		}
	}
}
