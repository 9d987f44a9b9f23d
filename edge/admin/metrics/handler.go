package metrics

import (
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"wayside/edge/admin/health"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/frontend/listener"
)

// Options configure the handler. Its functions are called concurrently.
type Options struct {
	Version string // the version of this program

	// MaxTopics is the largest number of topics that get series of their own. Above it, there
	// are only sums per namespace.
	MaxTopics int
	// MaxSubscriptions is the same limit for durable subscriptions. Above either limit,
	// subscriptions have no series.
	MaxSubscriptions int

	Health     func() health.Report
	Clients    func() int           // returns the number of Pulsar connections, or -1 if it is unknown
	Collectors []Collector          // the metrics of other components
	LogLimiter *listener.LogLimiter // receives the errors of scrapes
}

// NewHandler returns the handler of GET /metrics. It fails if a family is invalid or belongs to two
// collectors. Package admin calls it.
func NewHandler(b *backend.Backend, opts Options) (http.Handler, error) {
	registry, err := NewRegistry(b.Cluster, append([]Collector{newBrokerCollector(b, opts).collector(), gcCollector()}, opts.Collectors...)...)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(
		registry.Register(collectors.NewGoCollector()),
		registry.Register(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})),
	); err != nil {
		return nil, err
	}
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorHandling: promhttp.ContinueOnError,
		ErrorLog:      scrapeLog{opts.LogLimiter},
		// A zstd encoder allocates several MiB per scrape.
		OfferedCompressions: []promhttp.Compression{promhttp.Identity, promhttp.Gzip},
	}), nil
}

// scrapeLog logs the errors of promhttp, rate limited.
type scrapeLog struct{ limiter *listener.LogLimiter }

// Println implements promhttp.Logger.
func (l scrapeLog) Println(v ...any) {
	l.limiter.Warn("metrics", "metrics scrape is incomplete", "err", fmt.Sprintf("%.500s", fmt.Sprint(v...)))
}

// gcCollector reports the garbage collector's totals as plain counters.
func gcCollector() Collector {
	cycles := &Family{Name: "go_gc_cycles_total", Help: "Completed garbage collections.", NoCluster: true, Counter: true}
	pauses := &Family{Name: "go_gc_pause_seconds_total", Help: "Time spent in garbage collection pauses.", NoCluster: true, Counter: true}
	return Collector{[]*Family{cycles, pauses}, func(to *Scrape) {
		var stats debug.GCStats
		debug.ReadGCStats(&stats)
		to.Put(cycles, float64(stats.NumGC))
		to.Put(pauses, stats.PauseTotal.Seconds())
	}}
}
