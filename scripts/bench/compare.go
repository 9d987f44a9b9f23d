package main

import (
	"bench/report"
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const smallSize = 128 // payload bytes in drain and fan-out scenarios

// A comparison is one invocation of the benchmark.
type comparison struct {
	flags      *flag.FlagSet
	files      programs
	peerNames  string
	data, save string
	scenarios  []scenario
	sizes      []int // payload bytes in the publish scenarios
	reps       int
	warm       int // warm-up repetitions
	options    options

	peers   []*peer
	device  device          // empty except on the simulated card
	samples []report.Sample // of the publish scenarios
	failed  int             // number of failed runs
}

// compare runs the selected scenarios against the selected peers, and prints one table per kind and
// payload size.
func compare(args []string) error {
	c, err := parseComparison(args)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp(c.data, "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}

	var notices []string
	if c.peers, notices, err = newPeers(c.peerNames, c.files, dir); err != nil {
		return err
	}

	defer stopAll(c.peers)
	defer onInterrupt(func() {
		stopAll(c.peers)
		_ = os.RemoveAll(dir)
	})()

	if cardTimingFile(dir) != "" { // other devices are shared, and may never be idle
		if c.device, err = deviceOf(dir); err != nil {
			return err
		}
	}

	setup := describeSetup(dir, c.flags, []string{"reps", "warm", "secs"}, c.files.wayside, c.files.redis, c.files.nats)
	for _, p := range c.peers {
		if err := p.start(); err != nil {
			return err
		}
	}

	c.printHeader(dir, notices)
	printMemory := watchMemory(c.peers)
	err = c.measureAll()
	printMemory()
	if err != nil {
		return err
	}

	return saveSection(c.save, "publish", &report.Section{Setup: setup, Publish: c.samples})
}

// watchMemory samples the peers' anonymous memory until the returned function prints the peaks.
func watchMemory(peers []*peer) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	peaks := make([]*atomic.Int64, len(peers))
	for i, p := range peers {
		peaks[i] = watchPeak(ctx, &wg, p)
	}

	return func() {
		cancel()
		wg.Wait()

		for i, p := range peers {
			fmt.Printf("%s: peak anonymous memory %.1f MiB\n", p.name, mib(peaks[i].Load()))
		}
	}
}

// parseComparison returns the comparison that the command line describes, without its peers.
func parseComparison(args []string) (*comparison, error) {
	f := flag.NewFlagSet("bench", flag.ExitOnError)
	c := &comparison{flags: f}
	o := &c.options
	f.StringVar(&c.files.wayside, "wayside", "", "`path` of the wayside binary")
	f.StringVar(&c.files.nats, "nats", "", "`path` of nats-server")
	f.StringVar(&c.files.redis, "redis", "", "`path` of redis-server")
	f.StringVar(&c.files.mosquitto, "mosquitto", "", "`path` of mosquitto")
	f.StringVar(&c.files.pulsar, "pulsar", "", "`path` of scripts/dev/pulsar")
	f.StringVar(&c.files.kafka, "kafka", "", "`path` of scripts/dev/kafka")
	f.StringVar(&c.peerNames, "peers", defaultPeers,
		"`names` of the brokers; the first is compared with the others: "+
			candidateNames(candidates(c.files, ""))+", or all")
	chosen := f.String("cells", defaultScenarios,
		"`names` of the scenarios, or their prefixes before a dash: "+scenarioNames(scenarios())+", or all")
	f.StringVar(&c.data, "data", "", "`directory` in which to create the temporary data directory")
	f.StringVar(&c.save, "save", "", "results `file` in which to save the publish scenarios")
	f.IntVar(&c.reps, "reps", 3, "repetitions")
	f.IntVar(&c.warm, "warm", 1, "warm-up repetitions, which are not counted")
	secs := f.Float64("secs", 3, "duration of a publish or fan-out run in seconds")
	sizes := f.String("sizes", "128,1024",
		"comma-separated payload sizes of the publish scenarios in `bytes`; the others use 128")
	f.IntVar(&o.drain, "drain", 100_000, "messages in a drain run")
	f.IntVar(&o.consumers, "consumers", 100, "consumers in a fan-out run")
	f.Float64Var(&o.rate, "rate", 100,
		"messages per second in a fan-out run; ten times as many on a shared subscription")
	err := f.Parse(args)
	if err != nil {
		return nil, err
	}

	o.duration = time.Duration(*secs * float64(time.Second))
	invalidRuns := c.reps < 1 || c.warm < 0 || o.duration <= 0
	invalidLoad := o.drain < 1 || o.consumers < 2 || o.rate <= 0
	if f.NArg() > 0 || invalidRuns || invalidLoad {
		return nil, fmt.Errorf("want positive numbers, at least 2 consumers and no arguments; got arguments %q",
			f.Args())
	}

	if c.sizes, err = parseNumbers("-sizes", *sizes); err != nil {
		return nil, err
	}

	if c.scenarios, err = selectScenarios(*chosen); err != nil {
		return nil, err
	}

	return c, nil
}

func parseNumbers(flag, text string) ([]int, error) {
	var numbers []int
	for s := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%s: %q is not a positive number", flag, s)
		}

		numbers = append(numbers, n)
	}

	return numbers, nil
}

// onInterrupt calls cleanup and exits on SIGINT or SIGTERM, until the returned function is called.
func onInterrupt(cleanup func()) func() {
	signals := make(chan os.Signal, 1)
	done := make(chan struct{})
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		select {
		case <-signals:
			cleanup()
			os.Exit(130)
		case <-done:
		}
	}()

	return func() {
		signal.Stop(signals)
		close(done)
	}
}

// printHeader prints the conditions of the comparison, and the notices about its peers.
func (c *comparison) printHeader(dir string, notices []string) {
	o := c.options
	fmt.Printf("%s; %d cores; %s; %d repetitions of %g s\n",
		fileSystem(dir), runtime.NumCPU(), runtime.Version(), c.reps, o.duration.Seconds())
	fmt.Printf("drain: %d messages; fan-out: %g messages/s to each of %d consumers, %g on a shared subscription\n",
		o.drain, o.rate, o.consumers, o.rate*sharedRate)

	for _, notice := range notices {
		fmt.Println(notice)
	}

	fmt.Println()
}

// measureAll runs every selected scenario, and returns an error if any run failed.
func (c *comparison) measureAll() error {
	for k := range kinds {
		sizes := []int{smallSize}
		if k == publish {
			sizes = c.sizes
		}

		for _, size := range sizes {
			c.measure(k, size)
		}
	}

	if c.failed > 0 {
		return fmt.Errorf("%d runs failed, see above", c.failed)
	}

	return nil
}

// measure runs all scenarios of one kind with one payload size and prints their table. A failed run
// is reported and counted, and the others continue.
func (c *comparison) measure(k kind, size int) {
	selected := slices.DeleteFunc(slices.Clone(c.scenarios), func(one scenario) bool { return one.kind != k })
	if len(selected) == 0 {
		return
	}

	o := c.options
	o.size = size
	results := newResults()
	for rep := -c.warm; rep < c.reps; rep++ { // negative repetitions are the warm-up
		for _, one := range selected {
			for _, p := range c.peers {
				if !one.applies(p) {
					continue
				}

				if r, ok := c.try(one, p, o); ok && rep >= 0 {
					r.repetition = rep
					results.add(one.name, p.name, r)
					if k == publish {
						c.samples = append(c.samples, report.Sample{
							Scenario:   one.name,
							Size:       size,
							Peer:       p.name,
							Repetition: rep,
							Rate:       r.rate,
							P50:        r.median,
							P99:        r.p99,
						})
					}
				}
			}
		}

		fmt.Fprintf(os.Stderr, "bench: %s, %d B: %d of %d repetitions\n", k, size, rep+1, c.reps)
	}

	results.print(os.Stdout, selected, c.peers, size)
}

func (c *comparison) try(one scenario, p *peer, o options) (result, bool) {
	c.device.awaitIdle() // the previous peer's background work must not slow this one down
	r, err := one.run(p, o)
	if err != nil {
		fmt.Fprintf(os.Stderr, "bench: %s, %s: %v\n", p.name, one.name, err)
		c.failed++
	}

	return r, err == nil
}

func dataDir(given string) (string, func(), error) {
	if given != "" {
		dir, err := filepath.Abs(given)
		return dir, func() {}, err
	}

	dir, err := os.MkdirTemp("", "bench")

	return dir, func() { _ = os.RemoveAll(dir) }, err
}

// describeSetup records the conditions of a measurement that starts now in dir. It lists the named
// flags, and the versions of the programs whose path is not empty.
func describeSetup(dir string, f *flag.FlagSet, flags []string, programs ...string) report.Setup {
	s := report.Setup{Start: time.Now().UTC().Truncate(time.Second), FileSystem: fileSystem(dir)}
	var settings []string

	for _, name := range flags {
		settings = append(settings, "-"+name, f.Lookup(name).Value.String())
	}

	s.Flags = strings.Join(settings, " ")
	for _, program := range programs {
		option := "--version"
		if filepath.Base(program) == "mosquitto" {
			option = "-h" // prints the version first, and exits with an error
		}

		if version, _ := exec.Command(program, option).Output(); len(version) > 0 {
			text, _, _ := strings.Cut(string(version), "\n\n")
			text, _, _ = strings.Cut(text, " sha=") // Redis appends build details
			s.Programs = append(s.Programs, strings.Join(strings.Fields(text), " "))
		}
	}

	if file := cardTimingFile(dir); file != "" {
		s.Card = firstLine(file, "")
	}

	s.Load, _, _ = strings.Cut(firstLine("/proc/loadavg", ""), " ")
	kilobytes, _ := strconv.ParseFloat(strings.TrimSuffix(firstLine("/proc/meminfo", "MemTotal"), " kB"), 64)
	s.Machine = fmt.Sprintf("%d cores (%s), %.0f GiB, Linux %s", runtime.NumCPU(),
		cmp.Or(firstLine("/proc/cpuinfo", "model name"), runtime.GOARCH), kilobytes/(1<<20),
		firstLine("/proc/sys/kernel/osrelease", ""))

	return s
}

// firstLine returns the value in the first line of a file that starts with key, or "" if there is
// none.
func firstLine(file, key string) string {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, key); ok {
			return strings.Trim(value, ": \t\n")
		}
	}

	return ""
}

// saveSection saves a scenario's results under the kind of device that it ran on, unless file is
// empty.
func saveSection(file, scenario string, section *report.Section) error {
	if file == "" {
		return nil
	}

	if section.Setup.Card != "" {
		return report.Save(file, "card-"+scenario, section)
	}

	return report.Save(file, "disk-"+scenario, section)
}
