package metrics

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"unicode"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Collector returns a snapshot of a component, whose tags declare its metrics, or nil if the component is
// off. It is called once per scrape, possibly concurrently.
type Collector func() any

// maxSeries limits the series of one metric. A whole scrape is held in memory, and clients control the
// number of label values such as namespaces.
const maxSeries = 500

// scrapeStats are the metrics of the scrapes themselves.
type scrapeStats struct {
	Omitted int64 `metric:"wayside_metrics_omitted_series_total" help:"Series omitted from scrapes because a metric had more than 500."`
}

// NewGatherer returns a source of the collectors' metrics, which labels them with cluster. If a collector
// panics, Gather returns an error together with the other metrics.
func NewGatherer(cluster string, collectors ...Collector) prometheus.Gatherer {
	var omitted atomic.Int64
	collectors = append(slices.Clip(collectors), func() any { return scrapeStats{omitted.Load()} })

	return prometheus.GathererFunc(func() (all []*dto.MetricFamily, err error) {
		out := &scrape{families: map[string]*dto.MetricFamily{}, values: map[seriesKey]*float64{}, omitted: &omitted}
		for _, c := range collectors {
			err = errors.Join(err, out.collect(c, labelSet{}.plus("cluster", cluster)))
		}

		return slices.Collect(maps.Values(out.families)), err
	})
}

// labelSet is an immutable set of labels. The series of one struct share it, which halves the memory of a scrape.
type labelSet struct {
	pairs []*dto.LabelPair // The pairs are sorted by name.
	key   string
}

// plus returns s with one more label, unless value is empty. A value that is not UTF-8 or has control characters
// is quoted as a Go string.
func (s labelSet) plus(name, value string) labelSet {
	if value == "" {
		return s
	}

	if !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl) {
		value = strconv.Quote(value)
	}

	pairs := append(slices.Clip(s.pairs), &dto.LabelPair{Name: new(name), Value: new(value)})
	slices.SortFunc(pairs, func(a, b *dto.LabelPair) int { return strings.Compare(a.GetName(), b.GetName()) })

	return labelSet{pairs, s.key + name + "\xff" + value + "\xff"}
}

// scrape holds the series of one request.
type scrape struct {
	families map[string]*dto.MetricFamily
	values   map[seriesKey]*float64
	omitted  *atomic.Int64
}

type seriesKey struct{ metric, labels string }

func (s *scrape) collect(c Collector, labels labelSet) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("collector panicked: %v", p)
		}
	}()

	if v := reflect.ValueOf(c()); v.IsValid() {
		newLayout(v.Type()).collect(s, v, labels)
	}

	return nil
}

// put adds a series, or merges value into the series that has the same labels.
func (s *scrape) put(f *field, labels labelSet, value float64) {
	family := s.families[f.name]
	key := seriesKey{f.name, labels.key}
	if family == nil {
		family = &dto.MetricFamily{Name: &f.name, Help: &f.help, Type: dto.MetricType_GAUGE.Enum()}
		if (Family{Name: f.name}).Counter() {
			family.Type = dto.MetricType_COUNTER.Enum()
		}

		s.families[f.name] = family
	}

	switch merged := s.values[key]; {
	case merged != nil && f.useMax:
		*merged = max(*merged, value)
	case merged != nil:
		*merged += value
	case len(family.Metric) == maxSeries:
		s.omitted.Add(1)
	default:
		s.values[key] = new(value)
		m := &dto.Metric{Label: labels.pairs}
		if family.GetType() == dto.MetricType_COUNTER {
			m.Counter = &dto.Counter{Value: s.values[key]}
		} else {
			m.Gauge = &dto.Gauge{Value: s.values[key]}
		}

		family.Metric = append(family.Metric, m)
	}
}
