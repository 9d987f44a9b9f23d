package main

import (
	"cmp"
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
	"syscall"
	"time"

	"bench/report"
)

const smallSize = 128 // payload bytes in drain and fan-out scenarios

// A comparison is one invocation of the benchmark.
type comparison struct {
	peers     []*peer
	scenarios []scenario
	reps      int
	warm      int // warm-up repetitions
	options   options
	device    device          // empty except on the simulated card
	samples   []report.Sample // of the publish scenarios
	failed    int             // number of failed runs
}

// compare runs the selected scenarios against the selected peers, and prints one table per kind and
// payload size.
func compare(args []string) error {
	f := flag.NewFlagSet("bench", flag.ExitOnError)
	var files programs
	f.StringVar(&files.wayside, "wayside", "", "`path` of the wayside binary")
	f.StringVar(&files.nats, "nats", "", "`path` of nats-server")
	f.StringVar(&files.redis, "redis", "", "`path` of redis-server")
	f.StringVar(&files.mosquitto, "mosquitto", "", "`path` of mosquitto")
	f.StringVar(&files.pulsar, "pulsar", "", "`path` of scripts/dev/pulsar")
	names := f.String("peers", defaultPeers, "`names` of the brokers; the first is compared with the others: "+candidateNames(candidates(files, ""))+", or all")
	chosen := f.String("cells", defaultScenarios, "`names` of the scenarios, or their prefixes before a dash: "+scenarioNames(scenarios())+", or all")
	data := f.String("data", "", "`directory` in which to create the temporary data directory")
	save := f.String("save", "", "results `file` in which to save the publish scenarios")
	reps := f.Int("reps", 3, "repetitions")
	warm := f.Int("warm", 1, "warm-up repetitions, which are not counted")
	secs := f.Float64("secs", 3, "duration of a publish or fan-out run in seconds")
	sizes := f.String("sizes", "128,1024", "comma-separated payload sizes of the publish scenarios in `bytes`; the others use 128")
	drained := f.Int("drain", 100_000, "messages in a drain run")
	consumers := f.Int("consumers", 100, "consumers in a fan-out run")
	rate := f.Float64("rate", 100, "messages per second in a fan-out run; ten times as many on a shared subscription")
	if err := f.Parse(args); err != nil {
		return err
	}
	bytes, err := parseSizes(*sizes)
	if err != nil {
		return err
	}
	c := &comparison{reps: *reps, warm: *warm, options: options{
		duration: time.Duration(*secs * float64(time.Second)), drain: *drained, consumers: *consumers, rate: *rate,
	}}
	if f.NArg() > 0 || *reps < 1 || *warm < 0 || *secs <= 0 || *drained < 1 || *consumers < 2 || *rate <= 0 {
		return fmt.Errorf("want positive numbers, at least 2 consumers and no arguments; got arguments %q", f.Args())
	}
	if c.scenarios, err = selectScenarios(*chosen); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(*data, "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	var out []string
	if c.peers, out, err = newPeers(*names, files, dir); err != nil {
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
	setup := describeSetup(dir, f, []string{"reps", "warm", "secs"}, files.wayside, files.redis, files.nats)
	for _, p := range c.peers {
		if err := p.start(); err != nil {
			return err
		}
	}
	fmt.Printf("%s; %d cores; %s; %d repetitions of %g s\n", fileSystem(dir), runtime.NumCPU(), runtime.Version(), *reps, *secs)
	fmt.Printf("drain: %d messages; fan-out: %g messages/s to each of %d consumers, %g on a shared subscription\n",
		*drained, *rate, *consumers, *rate*sharedRate)
	for _, o := range out {
		fmt.Println(o)
	}
	fmt.Println()
	for k := range kinds {
		all := []int{smallSize}
		if k == publish {
			all = bytes
		}
		for _, size := range all {
			c.measure(k, size)
		}
	}
	if c.failed > 0 {
		return fmt.Errorf("%d runs failed, see above", c.failed)
	}
	return saveSection(*save, "publish", &report.Section{Setup: setup, Publish: c.samples})
}

func parseSizes(text string) ([]int, error) {
	var sizes []int
	for s := range strings.SplitSeq(text, ",") {
		size, err := strconv.Atoi(s)
		if err != nil || size < 1 {
			return nil, fmt.Errorf("-sizes: %q is not a positive number", s)
		}
		sizes = append(sizes, size)
	}
	return sizes, nil
}

// onInterrupt calls cleanup and exits on SIGINT or SIGTERM, until the returned function is called.
func onInterrupt(cleanup func()) func() {
	signals, done := make(chan os.Signal, 1), make(chan struct{})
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
							Scenario: one.name, Size: size, Peer: p.name, Repetition: rep, Rate: r.rate, P50: r.median, P99: r.p99,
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
		if version, err := exec.Command(program, "--version").Output(); err == nil {
			text, _, _ := strings.Cut(string(version), " sha=") // Redis appends build details
			s.Programs = append(s.Programs, strings.Join(strings.Fields(text), " "))
		}
	}
	if file := cardTimingFile(dir); file != "" {
		s.Card = firstLine(file, "")
	}
	s.Load, _, _ = strings.Cut(firstLine("/proc/loadavg", ""), " ")
	kilobytes, _ := strconv.ParseFloat(strings.TrimSuffix(firstLine("/proc/meminfo", "MemTotal"), " kB"), 64)
	s.Machine = fmt.Sprintf("%d cores (%s), %.0f GiB, Linux %s", runtime.NumCPU(),
		cmp.Or(firstLine("/proc/cpuinfo", "model name"), runtime.GOARCH), kilobytes/(1<<20), firstLine("/proc/sys/kernel/osrelease", ""))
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
