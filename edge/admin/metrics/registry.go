package metrics

import (
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Family describes a metric. Families of one Collector may share a name if they differ
// only in their labels.
type Family struct {
	Name, Help string
	Counter    bool     // a counter, not a gauge
	NoCluster  bool     // omit the cluster label
	Labels     []string // label names other than cluster
}

func (f *Family) desc(cluster string) *prometheus.Desc {
	if f.NoCluster {
		return prometheus.NewDesc(f.Name, f.Help, f.Labels, nil)
	}
	return prometheus.NewDesc(f.Name, f.Help, f.Labels, prometheus.Labels{"cluster": cluster})
}

// Collector reports the metrics of one component from a snapshot of its state. Collect is
// called once per scrape, possibly concurrently, and reports values of Families only.
type Collector struct {
	Families []*Family
	Collect  func(*Scrape)
}

// maxSeries limits the series of one family in a scrape. The registry holds a whole scrape
// in memory, and clients control the number of label values such as namespaces.
const maxSeries = 500

var omittedSeries = &Family{
	Name: "wayside_metrics_omitted_series_total", Counter: true, NoCluster: true,
	Help: fmt.Sprintf("Series omitted from scrapes because a metric had more than %d.", maxSeries),
}

// NewRegistry returns a Prometheus registry of the collectors, which labels their metrics
// with cluster. It fails if a family is invalid or belongs to two collectors.
func NewRegistry(cluster string, collectors ...Collector) (*prometheus.Registry, error) {
	omitted := prometheus.NewCounter(prometheus.CounterOpts{Name: omittedSeries.Name, Help: omittedSeries.Help})
	registry := prometheus.NewRegistry()
	registry.MustRegister(omitted)
	for _, c := range collectors {
		if err := registry.Register(&collectorAdapter{c, cluster, omitted}); err != nil {
			return nil, err
		}
	}
	return registry, nil
}

// collectorAdapter adapts a Collector to prometheus.Collector.
type collectorAdapter struct {
	source  Collector
	cluster string
	omitted prometheus.Counter
}

// Describe sends one descriptor per name, because the registry allows only one label set for each.
func (a *collectorAdapter) Describe(out chan<- *prometheus.Desc) {
	seen := map[string]bool{}
	for _, f := range a.source.Families {
		if !seen[f.Name] {
			seen[f.Name] = true
			out <- f.desc(a.cluster)
		}
	}
}

// Collect runs on a goroutine of the registry, where net/http cannot recover a panic.
func (a *collectorAdapter) Collect(out chan<- prometheus.Metric) {
	defer func() {
		if p := recover(); p != nil {
			err := fmt.Errorf("collector panicked: %v", p)
			out <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(err), err)
		}
	}()
	a.source.Collect(&Scrape{owner: a, out: out, families: map[*Family]*scrapedFamily{}})
}

// Scrape receives the values of one Collect call. It is not safe for concurrent use.
type Scrape struct {
	owner    *collectorAdapter
	out      chan<- prometheus.Metric
	families map[*Family]*scrapedFamily

	// The labels of the previous Put. Consecutive series with equal labels share them,
	// which more than halves the memory of a scrape.
	last   *Family
	values []string
	pairs  []*dto.LabelPair
}

type scrapedFamily struct {
	desc   *prometheus.Desc
	series int
}

// Put reports one series of f; labels are the values of f.Labels, in order. A label value
// that is not UTF-8 is quoted as a Go string. A duplicate series is dropped and logged.
func (s *Scrape) Put(f *Family, value float64, labels ...string) {
	family := s.families[f]
	if family == nil {
		family = &scrapedFamily{desc: f.desc(s.owner.cluster)}
		s.families[f] = family
	}
	if family.series++; family.series > maxSeries {
		s.owner.omitted.Inc()
		return
	}
	if s.last == nil || s.last.NoCluster != f.NoCluster || !slices.Equal(s.last.Labels, f.Labels) || !slices.Equal(s.values, labels) {
		valid := slices.Clone(labels)
		for i, v := range valid {
			if !utf8.ValidString(v) {
				valid[i] = strconv.Quote(v)
			}
		}
		s.last, s.values, s.pairs = f, append(s.values[:0], labels...), prometheus.MakeLabelPairs(family.desc, valid)
	}
	s.out <- &sample{family.desc, s.pairs, value, f.Counter}
}

// sample is a constant prometheus.Metric with shared labels.
type sample struct {
	desc    *prometheus.Desc
	labels  []*dto.LabelPair
	value   float64
	counter bool
}

// Desc implements prometheus.Metric.
func (s *sample) Desc() *prometheus.Desc { return s.desc }

// Write implements prometheus.Metric.
func (s *sample) Write(m *dto.Metric) error {
	m.Label = s.labels
	if s.counter {
		m.Counter = &dto.Counter{Value: &s.value}
	} else {
		m.Gauge = &dto.Gauge{Value: &s.value}
	}
	return nil
}
