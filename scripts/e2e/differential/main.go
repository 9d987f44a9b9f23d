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
	pulsar  side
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
	o.pulsar = side{harness.Endpoint{URL: "pulsar://" + *addr, AdminURL: "http://" + *adminAddr}, "pulsar"}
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
	instances := map[string]*side{}
	for _, s := range settings() {
		p, err := s.start(o.bin, dir)
		if err != nil {
			return err
		}
		defer p.Kill()
		instances[s.name] = &side{p.Endpoint, "wayside"}
	}
	if err := prepare(&o.pulsar, instances); err != nil {
		return err
	}
	t := &theatre{options: o, instances: instances, run: fmt.Sprintf("d%x", time.Now().Unix()), shown: map[string]int{}}
	return errors.Join(t.programs(), t.randoms())
}

// A runner runs scenarios and collects their results.
type theatre struct {
	*options
	instances map[string]*side
	run       string // prefix of all topic names
	pace      pace

	mu     sync.Mutex // guards the following fields and standard output
	played int
	shown  map[string]int // occurrences of each known difference
	bad    int            // number of failures
}

// runScripted runs the hand-written scenarios.
func (t *theatre) programs() error {
	table := differences()
	var chosen []*program
	all := programs()
	for i := range all {
		if ok, err := path.Match(t.only, all[i].name); err != nil {
			return err
		} else if ok && (!t.quick || all[i].quick()) {
			chosen = append(chosen, &all[i])
		}
	}
	t.each(len(chosen), func(i int) { t.one(chosen[i], table) })
	for i := range table {
		if t.only == "*" && !t.self && !t.quick && !table[i].rare && t.shown[table[i].name] == 0 {
			t.bad++
			fmt.Printf("known difference %q did not occur: remove it\n", table[i].name)
		}
	}
	fmt.Printf("%d scenarios run, %d failed, %d known differences seen\n", t.played, t.bad, len(t.shown))
	if t.bad > 0 {
		return fmt.Errorf("%d scenarios or known differences failed", t.bad)
	}
	return nil
}

// forEach calls do for 0 to n-1 on the configured number of workers.
func (t *theatre) each(n int, do func(i int)) {
	var all sync.WaitGroup
	next := make(chan int)
	for range t.workers {
		all.Go(func() {
			for i := range next {
				do(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	all.Wait()
}

// sessions returns the two sessions of a scenario.
func (t *theatre) worlds(name, setting string) (pulsar, wayside *world) {
	var space string
	for _, s := range settings() {
		if s.name == setting {
			space = s.space
		}
	}
	prefix, now := t.run+"-"+name, time.Now().UnixMilli()
	if t.self {
		pulsar, wayside = newWorld(&t.pulsar, prefix+"-1", space, now), newWorld(&t.pulsar, prefix+"-2", space, now)
		pulsar.alike, wayside.alike = true, true
		return pulsar, wayside
	}
	return newWorld(&t.pulsar, prefix, space, now), newWorld(t.instances[setting], prefix, space, now)
}

// runScenario runs a scenario and prints its findings.
func (t *theatre) one(p *program, table []difference) {
	pulsar, wayside := t.worlds(p.name, p.setting)
	r, err := play(p, table, &t.pace, pulsar, wayside)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.played++
	failed := err != nil
	if failed {
		fmt.Printf("%v\n", err)
	}
	t.tell(p, r, &failed)
	if failed {
		t.bad++
		if t.verbose {
			fmt.Printf("--- %s on pulsar\n%s\n--- %s on wayside\n%s\n", p.name, pulsar.transcript(), p.name, wayside.transcript())
		}
	}
}

// report counts and prints the findings. The caller holds t.mu.
func (t *theatre) tell(p *program, r *pair, failed *bool) {
	for _, f := range r.findings {
		if f.row != nil {
			t.shown[f.row.name]++
		} else {
			*failed = true
		}
		if f.row == nil || t.verbose {
			fmt.Print(f.String())
		}
	}
}
