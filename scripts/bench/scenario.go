package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A scenario is one workload. The command line calls it a cell.
type scenario struct {
	name       string
	kind       kind
	publishers int    // synchronous publishers; 0 selects one pipelined publisher
	batch      int    // messages per batch, 0 for none
	shared     bool   // fan-out: all consumers share one subscription
	stopped    bool   // fan-out: one consumer stalls
	clean      bool   // MQTT only: the consumers have clean sessions
	base       string // the fallback for peers without batches, or the scenario without the stalled consumer
}

// A kind groups the scenarios that are printed in one table.
type kind int

const (
	publish kind = iota // publish for a fixed time, once per payload size
	drain               // consume an existing backlog
	fanout              // deliver to many consumers at a fixed rate
	latency             // deliver QoS 0 to one MQTT consumer at a fixed rate
	kinds
)

func (k kind) String() string {
	return [...]string{publish: "publish", drain: "drain", fanout: "fanout", latency: "latency"}[k]
}

const (
	pipelined    = "publish-pipelined"
	batched      = "publish-batches"
	fanoutEach   = "fanout-each"
	fanoutClean  = "fanout-clean"
	latencyQoS0  = "latency-qos0"
	fanoutShared = "fanout-shared"
)

const defaultScenarios = "publish"

// scenarios returns all scenarios.
func scenarios() []scenario {
	return []scenario{
		{name: "publish-1", publishers: 1},
		{name: "publish-16", publishers: 16},
		{name: "publish-256", publishers: 256},
		{name: pipelined},
		{name: batched, batch: 100, base: pipelined},
		{name: "drain-singles", kind: drain},
		{name: "drain-batches", kind: drain, batch: 100},
		{name: fanoutEach, kind: fanout},
		{name: "fanout-each-stopped", kind: fanout, stopped: true, base: fanoutEach},
		{name: fanoutShared, kind: fanout, shared: true},
		{name: "fanout-shared-stopped", kind: fanout, shared: true, stopped: true, base: fanoutShared},
		{name: fanoutClean, kind: fanout, clean: true},
		{name: latencyQoS0, kind: latency, clean: true},
	}
}

// selectScenarios returns the scenarios for a comma-separated list of names, together with their
// base scenarios. A prefix that ends before a dash selects a group.
func selectScenarios(names string) ([]scenario, error) {
	all := scenarios()
	wanted := map[string]bool{}
	for name := range strings.SplitSeq(names, ",") {
		found := false
		for _, s := range all {
			if name == "all" || s.name == name || strings.HasPrefix(s.name, name+"-") {
				found = true
				wanted[s.name] = true
				if s.base != "" {
					wanted[s.base] = true
				}
			}
		}

		if !found {
			return nil, fmt.Errorf("-cells: unknown name %q; want %s, a prefix before a dash, or all",
				name, scenarioNames(all))
		}
	}

	return slices.DeleteFunc(all, func(s scenario) bool { return !wanted[s.name] }), nil
}

func scenarioNames(all []scenario) string {
	names := make([]string, len(all))
	for i, c := range all {
		names[i] = c.name
	}

	return strings.Join(names, ", ")
}

// applies reports whether the peer supports the scenario.
func (s scenario) applies(p *peer) bool {
	lacksBatches := s.batch != 0 && !p.batches
	lacksConsumers := s.kind != publish && !p.consumes
	lacksMQTT := s.clean && !p.mqtt

	return !lacksBatches && !lacksConsumers && !lacksMQTT
}

// options are shared by all scenarios.
type options struct {
	size      int
	duration  time.Duration // of a publish or fan-out run
	drain     int           // messages in a drain run
	consumers int           // consumers in a fan-out run
	rate      float64       // messages per second in a fan-out run
}

// sharedRate multiplies options.rate when the consumers share one subscription.
const sharedRate = 10

func (s scenario) run(p *peer, o options) (result, error) {
	switch s.kind {
	case drain:
		return s.runDrain(p, o)
	case fanout:
		return s.runFanout(p, o)
	case latency:
		o.consumers = 1
		return s.runFanout(p, o)
	}

	return s.runPublish(p, o)
}

func newTopic(subscriptions []string, shared bool) topic {
	return topic{name: fmt.Sprintf("bench-%d", time.Now().UnixNano()), subscriptions: subscriptions, shared: shared}
}

// result holds the measurements of one run.
type result struct {
	repetition int
	rate       float64       // receipts or deliveries per second
	median     time.Duration // latency from send to receipt or delivery; 0 if not measured
	p99        time.Duration
	cpu        time.Duration // server CPU time per message
}

// newResult summarizes a run of n messages. It sorts latencies in place.
func newResult(n int, took, used time.Duration, latencies []time.Duration) result {
	r := result{rate: float64(n) / took.Seconds(), cpu: used / time.Duration(n)}
	if count := len(latencies); count > 0 {
		slices.Sort(latencies)
		r.median = latencies[count/2]
		r.p99 = latencies[count*99/100]
	}

	return r
}
