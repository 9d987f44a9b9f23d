package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// minQuiet is how long both brokers must be silent before a step is complete.
	minQuiet = 100 * time.Millisecond
	// maxQuiet is the upper bound to which minQuiet grows on a busy machine.
	maxQuiet = time.Second
	// knownDiffQuiet applies instead while there are only known differences.
	knownDiffQuiet = 300 * time.Millisecond
	// unknownDiffQuiet applies instead while there is an unknown difference.
	unknownDiffQuiet = 10 * time.Second
	// responseTimeout applies instead while a response is outstanding. It equals the clients'
	// operation timeout.
	responseTimeout = 30 * time.Second
	// tick is the polling interval.
	tick = 4 * time.Millisecond
)

// A finding is an observed difference.
type finding struct {
	scenario, step, stream string
	pulsar, wayside        string
	known                  *difference // nil if the difference is unknown
}

// A pair is one run of a scenario on two brokers.
type pair struct {
	scenario *scenario
	table    []difference
	pulsar   *session
	wayside  *session
	fold     func(*session) map[string][]string // returns the events to compare, by stream
	latency  *latencyTracker
	findings []finding
}

// latencyTracker follows the brokers' response time. When responses are slow, unsolicited frames
// are late too, so steps must wait longer.
type latencyTracker struct {
	mu    sync.Mutex
	worst time.Duration // recent maximum; decays with each observation
}

// observe records the time that both brokers took to respond.
func (l *latencyTracker) observe(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.worst = max(took, l.worst*98/100)
}

// quietPeriod returns how long both brokers must be silent before a step is complete.
func (l *latencyTracker) quietPeriod() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	return min(max(minQuiet, 2*l.worst), maxQuiet)
}

// execute runs all steps of a scenario. The returned pair holds the findings.
func execute(sc *scenario, table []difference, latency *latencyTracker, pulsar, wayside *session) (*pair, error) {
	pr := &pair{
		scenario: sc,
		table:    table,
		pulsar:   pulsar,
		wayside:  wayside,
		fold:     (*session).rendered,
		latency:  latency,
	}
	defer pulsar.close()
	defer wayside.close()

	for i := range sc.steps {
		if err := pr.step(&sc.steps[i]); err != nil {
			return pr, fmt.Errorf("scenario %s: %s: %w", sc.name, sc.steps[i].title, err)
		}
	}

	return pr, nil
}

// step runs one step on both brokers concurrently.
func (pr *pair) step(s *step) error {
	done := make(chan error, 2)
	for _, sess := range []*session{pr.pulsar, pr.wayside} {
		sess.begin(s.title)
		go func() {
			if err := s.do(sess); err != nil {
				done <- fmt.Errorf("on %s: %w", sess.broker.name, err)
				return
			}

			sess.probe()
			done <- nil
		}()
	}

	if err := errors.Join(<-done, <-done); err != nil {
		return err
	}

	pr.findings = append(pr.findings, pr.await(s)...)
	pr.pulsar.clearOutstanding()
	pr.wayside.clearOutstanding()

	return nil
}

// await waits until both brokers are silent, and returns their differences.
func (pr *pair) await(s *step) []finding {
	begin := time.Now()
	answered := false
	for {
		time.Sleep(tick)
		outstanding := pr.pulsar.outstanding() + pr.wayside.outstanding()
		if !answered && outstanding == 0 && s.wait == 0 {
			answered = true
			pr.latency.observe(time.Since(begin))
		}

		quiet := min(pr.pulsar.quiet(), pr.wayside.quiet())
		all := pr.compare(s)
		known := !slices.ContainsFunc(all, func(f finding) bool { return f.known == nil })
		need := pr.latency.quietPeriod()

		switch {
		case outstanding > 0:
			need = responseTimeout
		case !known:
			need = unknownDiffQuiet
		case len(all) > 0:
			need = max(need, knownDiffQuiet)
		}

		if quiet >= max(need, s.wait-time.Since(begin)) && time.Since(begin) >= s.wait {
			return all
		}

		if time.Since(begin) > s.wait+time.Minute { // a broker keeps sending
			return all
		}
	}
}

// compare returns the streams that differ so far.
func (pr *pair) compare(s *step) []finding {
	pulsar := pr.fold(pr.pulsar)
	wayside := pr.fold(pr.wayside)
	streams := maps.Clone(pulsar)
	maps.Copy(streams, wayside)
	var all []finding
	for _, stream := range slices.Sorted(maps.Keys(streams)) {
		p := strings.Join(pulsar[stream], "; ")
		w := strings.Join(wayside[stream], "; ")
		if p == w {
			continue
		}

		f := finding{scenario: pr.scenario.name, step: s.title, stream: stream, pulsar: p, wayside: w}
		f.known = explain(pr.table, &f)
		all = append(all, f)
	}

	return all
}

// String formats the finding on several lines.
func (f *finding) String() string {
	name := "UNKNOWN DIFFERENCE"
	if f.known != nil {
		name = f.known.name
	}

	return fmt.Sprintf("%s: %s\n  step     %s\n  stream   %s\n  pulsar   %s\n  wayside  %s\n",
		f.scenario, name, f.step, f.stream, f.pulsar, f.wayside)
}
