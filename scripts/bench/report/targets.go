package report

import (
	"fmt"
	"math"
	"time"
)

// MaxLatency is the target for the slowest acknowledgement. It is a quarter of the second after
// which an ESP32's MQTT client resends a message.
const MaxLatency = 250 * time.Millisecond

const (
	pageSize   = 4096
	targetSize = 200 // payload bytes of the publish scenarios that have targets
)

// A target is a bound for one figure that is measured on the simulated card.
type target struct {
	Name    string
	bound   float64
	atLeast bool
	format  string    // for the bound and the values
	values  []float64 // one per repetition; their median counts. A failed run is +Inf.
}

// Goal formats the bound.
func (t target) Goal() string {
	if t.atLeast {
		return "at least " + fmt.Sprintf(t.format, t.bound)
	}

	return "at most " + fmt.Sprintf(t.format, t.bound)
}

// Measured formats the values.
func (t target) Measured() string {
	if len(t.values) > 0 && math.IsInf(t.values[0], 1) {
		return "failed"
	}

	return spread(t.values, func(v float64) string { return fmt.Sprintf(t.format, v) })
}

// Verdict compares the unrounded median with the bound.
func (t target) Verdict() string {
	if len(t.values) == 0 {
		return "not measured"
	}

	m := median(t.values)
	tooLow := t.atLeast && m < t.bound
	tooHigh := !t.atLeast && m > t.bound
	if tooLow || tooHigh {
		return "**missed**"
	}

	return "met"
}

func (r Results) targets() []target {
	var backlog, drain *Phase
	var amplification, pages, restarts []float64
	if o := r.section("card-outage").Outage; o != nil {
		backlog = o.Backlog
		drain = o.Drain
		amplification = []float64{o.Amplification(backlog)}
	}

	if s := r.section("card-sensor").Sensor; s != nil {
		pages = []float64{s.Pages()}
	}

	for _, one := range r.section("card-restart").Restarts {
		restarts = append(restarts, one.FirstAck.Seconds())
	}

	ratio := func(name, scenario, peer string, bound float64) target {
		return target{
			name, bound, true, "%.2f", ratios(r.section("card-publish").Publish, cell{scenario, targetSize, peer}),
		}
	}
	all := append(latencyTargets("building a backlog", backlog), latencyTargets("draining it", drain)...)

	return append(all,
		ratio("Rate relative to Redis, 1 publisher", "publish-1", "redis", 2),
		ratio("Rate relative to Redis, 16 publishers", "publish-16", "redis", 3),
		ratio("Rate relative to Redis, 256 publishers", "publish-256", "redis", 1.3),
		ratio("Rate relative to the write-and-sync limit, 1 publisher", "publish-1", "limit", 0.85),
		ratio("Rate relative to the write-and-sync limit, 16 publishers", "publish-16", "limit", 0.85),
		target{"Device bytes per payload byte of a backlog", 2.2, false, "%.2f", amplification},
		target{"Pages per lone sensor reading", 1.5, false, "%.2f", pages}, // the limit of scripts/bench/wear
		target{"First acknowledgement after a kill", 3, false, "%.2f s", restarts},
	)
}

// latencyTargets returns the targets for a phase, which is nil if it was not measured.
func latencyTargets(activity string, p *Phase) []target {
	var slowest, tail []float64
	if p != nil {
		slowest = []float64{milliseconds(p.Max)}
		tail = []float64{float64(p.P99) / float64(p.P50)}
	}

	return []target{
		{"Slowest acknowledgement while " + activity, milliseconds(MaxLatency), false, "%.0f ms", slowest},
		{"p99 / p50 while " + activity, 4, false, "%.2f", tail},
	}
}

// section returns the named section, or an empty one.
func (r Results) section(name string) *Section {
	if s := r[name]; s != nil {
		return s
	}

	return &Section{}
}

// Rate returns the messages per second of the whole phase.
func (p *Phase) Rate() float64 { return float64(p.Messages) / p.Duration.Seconds() }

// ForwardRate returns the messages per second that the cloud acknowledged.
func (p *Phase) ForwardRate() float64 { return float64(p.Forwarded) / p.Duration.Seconds() }

// Amplification returns the bytes written to the device per payload byte published in p.
func (o *Outage) Amplification(p *Phase) float64 {
	return float64(p.Written) / (float64(p.Messages) * float64(o.Size))
}

// Pages returns the pages of 4 KiB written to the device per reading.
func (s *Sensor) Pages() float64 { return float64(s.Written) / pageSize / float64(s.Readings) }

// FlushesPerReading returns the device's cache flushes per reading.
func (s *Sensor) FlushesPerReading() float64 { return float64(s.Flushes) / float64(s.Readings) }
