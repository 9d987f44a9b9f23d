package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"bench/report"
)

// This file has the scenarios in which the broker's cloud is unreachable, so that its uplink
// retains every message: outage, sensor and restart.

// siteOptions are the flags that these scenarios share.
type siteOptions struct {
	flags               *flag.FlagSet
	wayside, data, save string
	size                int
	cgroup              int64 // memory limit in bytes, 0 for none
}

func newSiteOptions(scenario string, size int) *siteOptions {
	o := &siteOptions{flags: flag.NewFlagSet(scenario, flag.ExitOnError)}
	o.flags.StringVar(&o.wayside, "wayside", "", "`path` of the wayside binary")
	o.flags.StringVar(&o.data, "data", "", "`directory` in which to create the temporary data directory")
	o.flags.StringVar(&o.save, "save", "", "results `file` in which to save the scenario")
	o.flags.IntVar(&o.size, "size", size, "payload size in `bytes`")

	return o
}

// A site is a broker that forwards one topic through a link. Its binary and its data are on the
// same device.
type site struct {
	dir    string
	device device
	broker *peer
	driver *pulsarDriver
	link   *link
	topic  topic
	size   int // payload bytes
}

// measure creates a site whose broker has never run, and lets scenario fill in a section. It then
// prints and saves the section, with the values of the named flags.
func (o *siteOptions) measure(flags []string, scenario func(*site, *report.Section) error) error {
	const minSize = 8 // fill numbers its messages
	if o.flags.NArg() > 0 || o.size < minSize {
		return fmt.Errorf("want a size of at least %d and no arguments; got arguments %q", minSize, o.flags.Args())
	}

	dir, err := os.MkdirTemp(o.data, "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	s := &site{topic: newTopic(nil, false), size: o.size}
	if s.dir, err = filepath.Abs(dir); err != nil {
		return err
	}

	if s.device, err = deviceOf(dir); err != nil {
		return err
	}

	binary := filepath.Join(s.dir, "wayside")
	if err := atFullSpeed(dir, func() error { return copyProgram(o.wayside, binary) }); err != nil {
		return err
	}

	var group *cgroup
	if o.cgroup > 0 {
		if group, err = newCgroup(o.cgroup); err != nil {
			return fmt.Errorf("create a memory cgroup (run as root, or pass -cgroup 0): %w", err)
		}

		defer group.remove()
	}

	preset, err := newPreset(o.wayside, s.dir, group)
	if err != nil {
		return err
	}

	if s.link, err = newLink(0, 0); err != nil {
		return err
	}

	defer s.link.close()

	s.broker, s.driver, err = newWayside(group.wrap([]string{binary}), s.dir, "broker", "--set", "storage.quota=16GiB",
		"--set", "uplink.url=pulsar://"+s.link.listener.Addr().String(),
		"--set", "uplink.routes=[{from: "+s.topic.name+"}]")
	if err != nil {
		return err
	}
	defer s.broker.stop()
	defer onInterrupt(func() {
		s.broker.stop()
		group.remove()
		_ = os.RemoveAll(dir)
	})()

	preset.apply(s.broker, s.driver)
	section := &report.Section{Setup: describeSetup(s.dir, o.flags, append(flags, "size"), o.wayside)}
	if err := scenario(s, section); err != nil {
		return fmt.Errorf("%w; the broker's last log line: %s", err, lastLine(filepath.Join(s.broker.dir, "log")))
	}

	return errors.Join(section.WriteTable(os.Stdout), saveSection(o.save, o.flags.Name(), section))
}

func copyProgram(from, to string) error {
	program, err := os.ReadFile(from)
	if err != nil {
		return err
	}

	return os.WriteFile(to, program, 0o755)
}

// outage measures publish latency and device I/O while a backlog builds, and while it drains.
func outage(args []string) error {
	o := newSiteOptions("outage", 1024)
	r := &outageRun{}
	o.flags.DurationVar(&r.backlogTime, "backlog", 3*time.Minute, "time for which the cloud is unreachable")
	o.flags.DurationVar(&r.drainTime, "drain", 2*time.Minute, "maximum time for the drain; 0 skips it")
	o.flags.IntVar(&r.publishers, "publishers", 64, "publishers, each with one message in flight")
	o.flags.Int64Var(&o.cgroup, "cgroup", 192<<20, "limit of the broker's memory and page cache in `bytes`; 0 for none")
	o.flags.StringVar(&r.cloud.url, "cloud", "", "service `URL` of a running Pulsar")
	o.flags.StringVar(&r.cloud.admin, "cloud-admin", "", "admin `URL` of that Pulsar")
	if err := o.flags.Parse(args); err != nil {
		return err
	}

	if r.backlogTime <= 0 || r.publishers < 1 {
		return errors.New("-backlog and -publishers must be positive")
	}

	if r.drainTime > 0 && (r.cloud.url == "" || r.cloud.admin == "") {
		return errors.New("the drain needs -cloud and -cloud-admin; -drain 0 skips it")
	}

	return o.measure([]string{"backlog", "drain", "publishers", "cgroup"},
		func(s *site, section *report.Section) error {
			r.site = s
			section.Outage = &report.Outage{Publishers: r.publishers, Size: int64(o.size), Cgroup: o.cgroup}
			return r.run(section.Outage)
		})
}

// An outageRun is one run of the outage scenario.
type outageRun struct {
	*site
	backlogTime, drainTime time.Duration
	publishers             int
	cloud                  pulsarDriver
	load                   *load
}

// A mark holds the counters at the start or the end of a phase.
type mark struct {
	at                   time.Duration // since the start of the load
	io                   deviceStats
	published, forwarded int64
}

func (r *outageRun) run(result *report.Outage) (err error) {
	if r.drainTime > 0 {
		// The subscription makes the cloud store what it receives.
		if err := r.cloud.prepare(topic{name: r.topic.name, subscriptions: []string{"keep"}}); err != nil {
			return fmt.Errorf("subscribe in the cloud: %w", err)
		}

		defer func() {
			r.broker.stop() // or the uplink would create the topic again
			err = errors.Join(err, r.cloud.drop(r.topic))
		}()
	}

	var start mark
	if start.io, err = r.device.stats(); err != nil {
		return err
	}

	if err := r.broker.start(); err != nil {
		return err
	}

	r.load = r.startLoad(r.publishers)
	time.Sleep(r.backlogTime)
	built, err := r.mark()
	var drained mark
	if err == nil && r.drainTime > 0 {
		drained, err = r.drain(built)
	}

	sends, loadErr := r.load.stop()
	if err := errors.Join(err, loadErr); err != nil {
		return err
	}

	if result.Backlog, err = summarize(sends, start, built); err == nil && r.drainTime > 0 {
		result.Drain, err = summarize(sends, built, drained)
	}

	return err
}

func (r *outageRun) mark() (mark, error) {
	forwarded, metricErr := r.driver.metric("wayside_uplink_sent_total")
	stats, err := r.device.stats()

	return mark{
		time.Since(r.load.begin), stats, r.load.acknowledged.Load(), int64(forwarded),
	}, errors.Join(metricErr, err)
}

// drain makes the cloud reachable. It returns when the uplink is less than a second behind the
// publishers, or when the time is up.
func (r *outageRun) drain(start mark) (mark, error) {
	cloud, err := url.Parse(r.cloud.url)
	if err != nil {
		return mark{}, err
	}

	r.link.target.Store(&cloud.Host)
	response, err := http.Post(r.driver.admin+"/admin/v2/wayside/uplink/retry", "application/json",
		strings.NewReader("{}"))
	if err != nil {
		return mark{}, err
	}

	response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		return mark{}, fmt.Errorf("end the uplink's backoff: status %d", response.StatusCode)
	}

	for previous := start; ; {
		time.Sleep(time.Second)
		current, err := r.mark()
		if err != nil || current.forwarded >= previous.published {
			return current, err
		}

		if current.at-start.at >= r.drainTime {
			if current.forwarded == 0 {
				return mark{}, errors.New("no message reached the cloud")
			}

			return current, nil
		}

		previous = current
	}
}

// summarize describes the messages that were sent between two marks.
func summarize(sends []send, from, to mark) (*report.Phase, error) {
	p := &report.Phase{
		Duration: to.at - from.at, Written: to.io.written - from.io.written, Read: to.io.read - from.io.read,
		Forwarded: to.forwarded - from.forwarded, Remaining: max(to.published-to.forwarded, 0),
	}
	window := min(report.Window, p.Duration)
	rates := make([]float64, p.Duration/window) // a partial window at the end is left out
	var latencies []time.Duration
	for _, s := range sends {
		if s.at < from.at || s.at >= to.at {
			continue
		}

		latencies = append(latencies, s.latency)
		if s.latency > p.Max {
			p.Max = s.latency
			p.MaxAt = s.at - from.at
		}

		if s.latency > report.MaxLatency {
			p.Late++
		}

		if i := int((s.at - from.at) / window); i < len(rates) {
			rates[i] += 1 / window.Seconds()
		}
	}

	if len(latencies) == 0 {
		return nil, fmt.Errorf("no message was sent between %v and %v", from.at, to.at)
	}

	all := newResult(len(latencies), p.Duration, 0, latencies)
	p.Messages = int64(len(latencies))
	p.P50 = all.median
	p.P99 = all.p99
	p.MinRate = slices.Min(rates)
	p.MaxRate = slices.Max(rates)

	return p, nil
}

// sensor counts the device writes for readings that are synced one by one.
func sensor(args []string) error {
	o := newSiteOptions("sensor", 200)
	duration := o.flags.Duration("time", 30*time.Second, "duration of the run")
	interval := o.flags.Duration("interval", 100*time.Millisecond, "time between readings")
	if err := o.flags.Parse(args); err != nil {
		return err
	}

	if *interval <= 0 || *duration < *interval {
		return errors.New("-interval must be positive and at most -time")
	}

	return o.measure([]string{"time", "interval"}, func(s *site, section *report.Section) error {
		section.Sensor = &report.Sensor{
			Readings: int64(*duration / *interval),
			Size:     int64(o.size),
			Interval: *interval,
		}

		return s.countWrites(section.Sensor)
	})
}

// countWrites publishes the readings that result describes, and fills in the device's counters.
func (s *site) countWrites(result *report.Sensor) error {
	if err := s.broker.start(); err != nil {
		return err
	}

	p, err := s.driver.open(s.topic, 0)
	if err != nil {
		return err
	}
	defer p.close()

	data := payloads(s.size)
	publish := func(readings int64) (deviceStats, error) {
		ticker := time.NewTicker(result.Interval)
		defer ticker.Stop()

		for i := range readings {
			<-ticker.C
			if err := p.publish(data[i%int64(len(data))]); err != nil {
				return deviceStats{}, err
			}
		}

		s.device.awaitIdle()
		if err := syncFileSystem(s.dir); err != nil {
			return deviceStats{}, err
		}

		return s.device.stats()
	}
	before, err := publish(1) // creates the files and the topic
	if err != nil {
		return err
	}

	after, err := publish(result.Readings)
	result.Written = after.written - before.written
	result.Flushes = after.flushes - before.flushes

	return err
}

// restart times the first acknowledgement after a kill with a large backlog.
func restart(args []string) error {
	o := newSiteOptions("restart", 1024)
	gigabytes := o.flags.Float64("gb", 1, "total payload of the backlog in GB")
	reps := o.flags.Int("reps", 3, "kills")
	loadTime := o.flags.Duration("load", 5*time.Second, "time for which clients publish before each kill")
	publishers := o.flags.Int("publishers", 64, "publishers before each kill, each with one message in flight")
	if err := o.flags.Parse(args); err != nil {
		return err
	}

	if *gigabytes < 0 || *reps < 1 || *publishers < 1 {
		return errors.New("-gb must not be negative, and -reps and -publishers must be positive")
	}

	return o.measure([]string{"gb", "reps", "load", "publishers"}, func(s *site, section *report.Section) error {
		count := int(*gigabytes * 1e9 / float64(s.size))
		err := atFullSpeed(s.dir, func() error {
			defer s.device.awaitIdle()

			if err := s.broker.start(); err != nil {
				return err
			}

			return fill(s.driver, s.topic, count, s.size)
		})
		if err != nil {
			return fmt.Errorf("build the backlog: %w", err)
		}

		for range *reps {
			l := s.startLoad(*publishers)
			time.Sleep(*loadTime)
			killErr := s.broker.kill()
			sends, err := l.stop()
			if err := errors.Join(killErr, err); err != nil {
				return err
			}

			count += len(sends)
			result, err := s.startCold(int64(count) * int64(s.size))
			if err != nil {
				return err
			}

			section.Restarts = append(section.Restarts, result)
		}

		return nil
	})
}

// startCold starts the broker with a cold page cache and publishes one message. It then checks that
// the broker still has a backlog of the given payload bytes.
func (s *site) startCold(backlog int64) (report.Restart, error) {
	result := report.Restart{Backlog: backlog}
	if err := errors.Join(syncFileSystem(s.dir), dropCaches()); err != nil {
		return result, fmt.Errorf("drop the page cache, which needs root: %w", err)
	}

	before, err := s.device.stats()
	if err != nil {
		return result, err
	}

	begin := time.Now()
	if err := s.broker.start(); err != nil {
		return result, err
	}

	result.Listening = time.Since(begin)
	p, err := s.driver.open(s.topic, 0)
	if err != nil {
		return result, err
	}
	defer p.close()

	if err := p.publish(make([]byte, s.size)); err != nil {
		return result, err
	}

	result.FirstAck = time.Since(begin)
	after, err := s.device.stats()
	if err != nil {
		return result, err
	}

	result.Read = after.read - before.read
	for end := time.Now().Add(startTimeout); ; time.Sleep(100 * time.Millisecond) {
		stored, err := s.driver.metric("wayside_uplink_backlog_bytes")
		if err != nil || int64(stored) >= backlog {
			return result, err
		}

		if time.Now().After(end) {
			return result, fmt.Errorf("the backlog has %.0f bytes after the restart, want at least %d", stored, backlog)
		}
	}
}

// A load is a group of publishers that each keep one message in flight.
type load struct {
	begin        time.Time
	acknowledged atomic.Int64
	cancel       context.CancelFunc
	publishers   sync.WaitGroup
	sends        [][]send // by publisher
	failures     []error
}

// A send is one acknowledged message of a load.
type send struct {
	at      time.Duration // since the start of the load
	latency time.Duration
}

// startLoad starts n publishers. The caller must call stop.
func (s *site) startLoad(n int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	data := payloads(s.size)
	l := &load{begin: time.Now(), cancel: cancel, sends: make([][]send, n), failures: make([]error, n)}
	for i := range n {
		l.publishers.Go(func() { l.failures[i] = l.publish(ctx, s, i, data) })
	}

	return l
}

func (l *load) publish(ctx context.Context, s *site, i int, data [][]byte) error {
	p, err := s.driver.open(s.topic, 0)
	if err != nil {
		return err
	}
	defer p.close()

	receipts := make(chan error, 1)
	for k := i; ctx.Err() == nil; k++ {
		at := time.Since(l.begin)
		p.send(data[k%len(data)], func(err error) { receipts <- err })

		select {
		case err = <-receipts:
		case <-ctx.Done():
			// The last message counts too, unless the broker was killed and cannot acknowledge it.
			if s.broker.pid() == 0 {
				return nil
			}

			err = <-receipts
		}

		if err != nil {
			return err
		}

		l.sends[i] = append(l.sends[i], send{at, time.Since(l.begin) - at})
		l.acknowledged.Add(1)
	}

	return nil
}

// stop waits for the publishers and returns their acknowledged messages.
func (l *load) stop() ([]send, error) {
	l.cancel()
	l.publishers.Wait()
	return slices.Concat(l.sends...), errors.Join(l.failures...)
}

// A link is a TCP proxy to the cloud. It closes every connection until it has a target.
type link struct {
	listener net.Listener
	target   atomic.Pointer[string] // HOST:PORT
	running  sync.WaitGroup

	delay    time.Duration // in each direction; 0 disables the simulation and the counter
	byteTime time.Duration // for which a byte occupies its direction, which all connections share
	carried  atomic.Int64  // bytes in both directions
	mu       sync.Mutex
	idleAt   [2]time.Time // by direction
}

func newLink(delay, byteTime time.Duration) (*link, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	l := &link{listener: listener, delay: delay, byteTime: byteTime}
	l.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}

			l.running.Go(func() { l.forward(client) })
		}
	})

	return l, nil
}

func (l *link) forward(client net.Conn) {
	defer client.Close()

	target := l.target.Load()
	if target == nil {
		return
	}

	cloud, err := net.Dial("tcp", *target)
	if err != nil {
		return
	}

	l.running.Go(func() {
		defer cloud.Close()

		l.carry(cloud, client, 0)
	})
	l.carry(client, cloud, 1)
}

// carry copies one direction of a connection, with the link's delay and rate, until it ends.
func (l *link) carry(to, from net.Conn, direction int) {
	if l.delay == 0 {
		_, _ = io.Copy(to, from)
		return
	}

	type packet struct {
		data []byte
		sent time.Time
	}
	inFlight := make(chan packet, 1024)
	l.running.Go(func() {
		defer close(inFlight)

		for buffer := make([]byte, 4096); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}

			l.carried.Add(int64(n))
			l.mu.Lock()
			sent := time.Now().Add(max(time.Until(l.idleAt[direction]), 0) + time.Duration(n)*l.byteTime)
			l.idleAt[direction] = sent
			l.mu.Unlock()
			inFlight <- packet{slices.Clone(buffer[:n]), sent}
			time.Sleep(time.Until(sent) - 2*l.delay) // the link buffers one round trip
		}
	})

	for p := range inFlight {
		time.Sleep(time.Until(p.sent) + l.delay)
		_, _ = to.Write(p.data)
	}
}

// close blocks until the clients have disconnected.
func (l *link) close() {
	l.listener.Close()
	l.running.Wait()
}
