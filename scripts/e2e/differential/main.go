// Command differential runs the same scenarios against Wayside and Apache Pulsar, and compares
// their responses.
//
// A scenario is a list of steps, such as protocol commands and admin requests. Each step runs on
// both brokers at once. The resulting events are normalized, which replaces message IDs with the
// labels of their entries and hides times, generated names and error texts. They are then grouped
// into streams, within which the protocol guarantees an order, and compared.
//
// A difference fails the run unless the table of known differences lists it. A listed difference
// that no longer occurs fails the run too. Random scenarios follow, which must also agree with a
// simple model of a subscription.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path"
	"sync"
	"time"

	"wayside/scripts/e2e/harness"
)

// options holds the command-line flags.
type options struct {
	bin     string
	pulsar  broker
	only    string
	workers int
	random  int
	seed    uint64
	verbose bool
	self    bool
	quick   bool
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin/wayside", "`path` of the wayside binary")
	addr := flag.String("pulsar", "127.0.0.1:6650", "`host:port` of Pulsar")
	adminAddr := flag.String("admin", "127.0.0.1:8080", "`host:port` of Pulsar's admin API")
	flag.StringVar(&o.only, "run", "*", "run only the scenarios that match `pattern`")
	flag.IntVar(&o.workers, "workers", 6, "number of concurrent scenarios")
	flag.IntVar(&o.random, "random", 40, "number of random scenarios")
	flag.Uint64Var(&o.seed, "seed", 1, "seed of the first random scenario; it is incremented for each")
	flag.BoolVar(&o.verbose, "v", false, "also print known differences, and transcripts of failures")
	flag.BoolVar(&o.quick, "quick", false, "skip the slow scenarios")
	flag.BoolVar(&o.self, "self", false, "compare Pulsar with itself")
	flag.Parse()
	o.pulsar = broker{harness.Endpoint{URL: "pulsar://" + *addr, AdminURL: "http://" + *adminAddr}, "pulsar"}
	if err := run(&o); err != nil {
		fmt.Fprintln(os.Stderr, "differential:", err)
		os.Exit(1)
	}
}

// run starts one Wayside instance per profile and runs all scenarios.
func run(o *options) error {
	dir, err := os.MkdirTemp("", "wayside-differ-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	instances := map[string]*broker{}
	for _, s := range profiles() {
		p, err := s.start(o.bin, dir)
		if err != nil {
			return err
		}
		defer p.Kill()

		instances[s.name] = &broker{p.Endpoint, "wayside"}
	}

	if err := prepare(&o.pulsar, instances); err != nil {
		return err
	}

	rn := &runner{
		options:   o,
		instances: instances,
		prefix:    fmt.Sprintf("d%x", time.Now().Unix()),
		seen:      map[string]int{},
	}

	return errors.Join(rn.runScripted(), rn.runRandom())
}

// A runner runs scenarios and collects their results.
type runner struct {
	*options
	instances map[string]*broker
	prefix    string // prefix of all topic names
	latency   latencyTracker

	mu       sync.Mutex // guards the following fields and standard output
	ran      int
	seen     map[string]int // occurrences of each known difference
	failures int            // number of failures
}

// runScripted runs the hand-written scenarios.
func (rn *runner) runScripted() error {
	table := differences()
	var chosen []*scenario
	all := scenarios()

	for i := range all {
		if ok, err := path.Match(rn.only, all[i].name); err != nil {
			return err
		} else if ok && (!rn.quick || all[i].quick()) {
			chosen = append(chosen, &all[i])
		}
	}

	if len(chosen) == 0 {
		return fmt.Errorf("no scenario matches %q", rn.only)
	}

	rn.forEach(len(chosen), func(i int) { rn.runScenario(chosen[i], table) })

	for i := range table {
		isFullComparison := rn.only == "*" && !rn.self && !rn.quick
		if isFullComparison && !table[i].rare && rn.seen[table[i].name] == 0 {
			rn.failures++
			fmt.Printf("known difference %q did not occur: remove it\n", table[i].name)
		}
	}

	fmt.Printf("%d scenarios run, %d failed, %d known differences seen\n", rn.ran, rn.failures, len(rn.seen))
	if rn.failures > 0 {
		return fmt.Errorf("%d scenarios or known differences failed", rn.failures)
	}

	return nil
}

// forEach calls do for 0 to n-1 on the configured number of workers.
func (rn *runner) forEach(n int, do func(i int)) {
	var wg sync.WaitGroup
	next := make(chan int)
	for range rn.workers {
		wg.Go(func() {
			for i := range next {
				do(i)
			}
		})
	}

	for i := range n {
		next <- i
	}

	close(next)
	wg.Wait()
}

// sessions returns the two sessions of a scenario.
func (rn *runner) sessions(name, profileName string) (pulsar, wayside *session) {
	var namespace string
	for _, s := range profiles() {
		if s.name == profileName {
			namespace = s.namespace
		}
	}

	prefix := rn.prefix + "-" + name
	now := time.Now().UnixMilli()
	if rn.self {
		pulsar = newSession(&rn.pulsar, prefix+"-1", namespace, now)
		wayside = newSession(&rn.pulsar, prefix+"-2", namespace, now)
		pulsar.sameBroker = true
		wayside.sameBroker = true

		return pulsar, wayside
	}

	return newSession(&rn.pulsar, prefix, namespace, now), newSession(rn.instances[profileName], prefix, namespace, now)
}

// runScenario runs a scenario and prints its findings.
func (rn *runner) runScenario(sc *scenario, table []difference) {
	pulsar, wayside := rn.sessions(sc.name, sc.profile)
	r, err := execute(sc, table, &rn.latency, pulsar, wayside)
	rn.mu.Lock()
	defer rn.mu.Unlock()

	rn.ran++
	failed := err != nil
	if failed {
		fmt.Printf("%v\n", err)
	}

	rn.report(sc, r, &failed)
	if failed {
		rn.failures++
		if rn.verbose {
			fmt.Printf("--- %s on pulsar\n%s\n--- %s on wayside\n%s\n", sc.name, pulsar.transcript(), sc.name,
				wayside.transcript())
		}
	}
}

// report counts and prints the findings. The caller holds rn.mu.
func (rn *runner) report(sc *scenario, pr *pair, failed *bool) {
	for _, f := range pr.findings {
		if f.known != nil {
			rn.seen[f.known.name]++
		} else {
			*failed = true
		}

		if f.known == nil || rn.verbose {
			fmt.Print(f.String())
		}
	}
}
