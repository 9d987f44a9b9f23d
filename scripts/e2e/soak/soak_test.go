package soak

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

const (
	soakTopics = 5
	soakRate   = 500 // messages per second, over all topics
	soakBytes  = 1024
	// soakRound is the period in which each kind of event occurs once. It is long enough for the
	// backlog of a disconnected consumer to outgrow the journal.
	soakRound = 5 * time.Minute
	soakSteps = 100 // per round
	soakSlope = 1.0 // tolerated growth of any resource, in percent per hour
)

// soak is a broker under steady load, with the means to disturb it.
type soak struct {
	*harness.Broker
	t           *testing.T
	rng         *rand.Rand
	clock       *harness.FakeClock
	link        *wiretest.Proxy
	dir, config string
	cuts        []wiretest.Mode

	publishing          sync.Mutex // held to pause the publisher
	sent, confirmed     atomic.Int64
	cloud, steady, slow verifier
	stopSlow            func() // disconnects the slow consumer
}

// Every message reaches the cloud and the local consumers once and in order. Memory, descriptors,
// goroutines and disk space do not grow after the first quarter of the run.
func TestBuiltSoak(t *testing.T) {
	t.Parallel()
	total, strict := harness.Duration(t, 30*time.Second)
	s := startSoak(t)
	stopPublishing := s.startPublishing()
	var rounds []usage
	round := min(total, soakRound)
	for i := 0; i < int(total/round) && !t.Failed(); i++ {
		rounds = append(rounds, s.runRound(i, round))
		t.Logf("round %d: %v; %d confirmed, %d in the cloud", i+1, rounds[i], s.confirmed.Load(), s.cloud.count.Load())
	}

	sent := stopPublishing()
	for _, f := range []*verifier{&s.cloud, &s.steady, &s.slow} {
		harness.Eventually(t, f.name+" to receive all messages", func() bool { return f.count.Load() == sent })
	}

	t.Logf("%d messages reached both consumers and the cloud in order; %v clock steps, %d log lines",
		sent, s.Metric("wayside_clock_steps_total"), s.LogLines())
	if strict {
		checkGrowth(t, rounds[len(rounds)/4:])
	}
}

func startSoak(t *testing.T) *soak {
	s := &soak{
		t:      t,
		rng:    rand.New(rand.NewPCG(harness.Seed(t), 0)),
		clock:  harness.NewFakeClock(t),
		dir:    t.TempDir(),
		config: filepath.Join(t.TempDir(), "config"),
		cloud:  verifier{name: "cloud", once: true},
		steady: verifier{name: "steady", once: true},
		slow:   verifier{name: "tardy"},
	}
	s.link = harness.FindPulsar(t).Listeners[0].Proxy(t, wiretest.ProxyOptions{Raw: true})
	s.configure(t, "none")
	s.Broker = s.clock.StartBroker(s.dir, "-c", s.config)
	s.cloud.start(t, harness.FindPulsar(t).URL)
	s.steady.start(t, s.URL)
	s.stopSlow = s.slow.start(t, s.URL)

	return s
}

func (s *soak) configure(t *testing.T, compression string) {
	text := fmt.Sprintf("uplink:\n  url: pulsar://%s\n  routes: [{from: soak-*, compression: %s}]\n",
		s.link.Addr(), compression)
	harness.Must(t, os.WriteFile(s.config, []byte(text), 0o600))
}

func (s *soak) reload(compression string) {
	s.configure(s.t, compression)
	harness.Must(s.t, s.Signal(syscall.SIGHUP))
}

// cut injects the next link fault. All faults occur once before any repeats.
func (s *soak) cut() {
	if len(s.cuts) == 0 {
		s.cuts = []wiretest.Mode{wiretest.Reset, wiretest.AcceptClose, wiretest.Blackhole, wiretest.HalfOpen,
			wiretest.DropUp, wiretest.DropDown, wiretest.Stall}
		s.rng.Shuffle(len(s.cuts), func(i, j int) { s.cuts[i], s.cuts[j] = s.cuts[j], s.cuts[i] })
	}

	s.setLink(s.cuts[0])
	if s.cuts[0] == wiretest.AcceptClose {
		s.link.ResetAll()
	}

	s.cuts = s.cuts[1:]
}

func (s *soak) setLink(m wiretest.Mode) {
	harness.Must(s.t, s.link.SetMode(m))
}

// events returns the events of a round, by step. Only every third round has large clock steps, so
// that the clock becomes trusted again in between.
func (s *soak) events(round int) map[int]func() {
	events := map[int]func(){
		1:  func() { s.slow.delay.Store(int64(20 * time.Millisecond)) },
		5:  s.cut,
		10: func() { s.reload("lz4") },
		15: func() { s.setLink(wiretest.Pass) },
		20: func() { s.stopSlow() },
		35: func() { s.reload("invalid") },
		40: func() { s.clock.Set(30 * time.Second) },
		44: func() { s.clock.Set(-20 * time.Second) },
		52: func() { s.clock.Set(0) },
		60: func() { s.slow.delay.Store(0); s.stopSlow = s.slow.start(s.t, s.URL) },
		70: func() { s.link.ResetAll() },
		80: func() { s.reload("none") },
	}
	if round%3 == 0 {
		events[40] = func() { s.clock.Set(6 * time.Hour) }
		events[48] = func() { s.clock.Set(-6 * time.Hour) }
		events[50] = s.clock.SetToEpoch
	}

	return events
}

// runRound runs one round and returns its resource usage.
func (s *soak) runRound(round int, duration time.Duration) usage {
	events := s.events(round)
	tick := time.NewTicker(duration / soakSteps)
	defer tick.Stop()

	var memory, files float64
	var open, goroutines []float64
	for step := range soakSteps {
		<-tick.C
		memory = memory + s.MemoryMiB()/soakSteps
		files = max(files, dirSizeMiB(s.dir))
		open = append(open, float64(s.Descriptors()))
		goroutines = append(goroutines, s.Metric("go_goroutines"))
		if event := events[step]; event != nil {
			event()
		}
	}

	const settled = soakSteps * 85 / 100 // from this step on, all clients are connected

	return usage{memory, s.liveHeapMiB(), harness.Median(open[settled:]), harness.Median(goroutines[settled:]), files}
}

// liveHeapMiB pauses the publisher, and returns the size of the heap without messages in flight and without garbage.
// Resident memory varies by more than a slow leak adds to it.
func (s *soak) liveHeapMiB() float64 {
	s.publishing.Lock()
	defer s.publishing.Unlock()

	for _, v := range []*verifier{&s.cloud, &s.steady, &s.slow} {
		harness.Eventually(s.t, v.name+" to catch up", func() bool {
			return v.count.Load() == s.sent.Load() || s.t.Failed()
		})
	}

	least := math.Inf(1)
	for range 5 { // each profile follows a collection, and pools take two to empty
		s.Request(s.t, http.MethodGet, "/admin/v2/wayside/profile/heap?gc=1", "")
		least = min(least, s.Metric("go_memstats_next_gc_bytes")/(1+s.Metric("go_gc_gogc_percent")/100)/(1<<20))
	}

	return least
}

// startPublishing publishes numbered messages until the returned function is called, which returns
// the number of receipts.
func (s *soak) startPublishing() (stopPublishing func() int64) {
	client := s.Client()
	var producers []pulsar.Producer
	for i, topic := range soakTopicNames() {
		producers = append(producers, harness.NewProducer(s.t, client, pulsar.ProducerOptions{
			Topic:           topic,
			SendTimeout:     harness.Timeout,
			DisableBatching: i > 0,
		}))
	}

	ctx, stop := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		tick := time.NewTicker(time.Second * soakTopics / soakRate)
		began := time.Now()
		defer tick.Stop()

		for n := uint64(0); ctx.Err() == nil; <-tick.C {
			s.publishing.Lock()
			for ; n < uint64(time.Since(began).Seconds()*soakRate); n++ {
				s.sent.Add(1)
				body := make([]byte, soakBytes)
				binary.BigEndian.PutUint64(body, n)
				running.Add(1)
				producers[n%soakTopics].SendAsync(context.Background(), &pulsar.ProducerMessage{Payload: body},
					func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
						defer running.Done()

						if err != nil {
							s.t.Errorf("publish: %v", err)
							stop()
							return
						}

						s.confirmed.Add(1)
					})
			}

			s.publishing.Unlock()
		}
	})
	s.t.Cleanup(running.Wait)

	return func() int64 {
		stop()
		running.Wait()
		return s.confirmed.Load()
	}
}

func soakTopicNames() (names []string) {
	for i := range soakTopics {
		names = append(names, fmt.Sprint("soak-", i))
	}

	return names
}

// A verifier subscribes to all topics and checks the order of their messages.
type verifier struct {
	name  string
	once  bool         // duplicates are errors, because this consumer never disconnects
	delay atomic.Int64 // processing time per message, in nanoseconds
	count atomic.Int64
	next  [soakTopics]uint64
}

// start consumes on a new connection until the returned function is called or the test ends.
func (v *verifier) start(t *testing.T, url string) (disconnect func()) {
	client := harness.NewClient(t, url)
	c, err := client.Subscribe(pulsar.ConsumerOptions{Topics: soakTopicNames(), SubscriptionName: v.name})
	harness.Must(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		defer client.Close()

		for ctx.Err() == nil {
			m, err := c.Receive(ctx)
			if err == nil {
				err = v.check(binary.BigEndian.Uint64(m.Payload()))
			}

			if err == nil {
				err = c.Ack(m)
			}

			if err != nil && ctx.Err() == nil {
				t.Errorf("%s: %v", v.name, err)
				return
			}

			time.Sleep(time.Duration(v.delay.Load()))
		}
	})
	t.Cleanup(running.Wait)

	return func() { stop(); running.Wait() }
}

func (v *verifier) check(n uint64) error {
	switch topic, i := n%soakTopics, n/soakTopics; {
	case i == v.next[topic]:
		v.next[topic]++
		v.count.Add(1)
	case i > v.next[topic] || v.once:
		return fmt.Errorf("got message %d of topic %d, want %d", i, topic, v.next[topic])
	}

	return nil
}

// usage holds the resource usage of a round, in the order of usageNames.
type usage [5]float64

func usageNames() [5]string {
	return [5]string{
		"MiB of memory on average", "MiB of live heap", "descriptors", "goroutines", "MiB of files at most",
	}
}

func (u usage) String() string {
	var parts []string
	for i, name := range usageNames() {
		parts = append(parts, fmt.Sprintf("%.4g %s", u[i], name))
	}

	return strings.Join(parts, ", ")
}

func checkGrowth(t *testing.T, rounds []usage) {
	if len(rounds) < 3 {
		t.Fatalf("%d rounds of %v are too few for a slope", len(rounds), soakRound)
	}

	for i, name := range usageNames() {
		var series []float64
		for _, u := range rounds {
			series = append(series, u[i])
		}

		const perHour = float64(time.Hour / soakRound)
		slope, margin := growth(series)
		report := t.Logf
		if (slope-margin)*perHour >= soakSlope {
			report = t.Errorf
		}

		report("%s: %.4g to %.4g, %+.2f%% ± %.2f per hour",
			name, slices.Min(series), slices.Max(series), slope*perHour, margin*perHour)
	}
}

// growth returns the least-squares slope of a series and twice its standard error, in percent of its mean per step.
func growth(series []float64) (slope, margin float64) {
	var mean, rise, run, squares float64
	n := float64(len(series))
	for i, y := range series {
		x := float64(i) - (n-1)/2
		mean = mean + y/n
		rise = rise + x*y
		run = run + x*x
	}

	for i, y := range series {
		residual := y - mean - rise/run*(float64(i)-(n-1)/2)
		squares += residual * residual
	}

	return 100 * rise / run / mean, 200 * math.Sqrt(squares/(n-2)/run) / mean
}

func TestSoakChecksDetectGrowthDuplicatesAndGaps(t *testing.T) {
	if slope, margin := growth([]float64{98, 99, 100, 101, 102}); math.Abs(slope-1) > 1e-9 || margin > 1e-9 {
		t.Errorf("growth = %v ± %v, want 1 ± 0", slope, margin)
	}

	if slope, margin := growth([]float64{98, 102, 97, 101, 102}); margin < slope {
		t.Errorf("growth = %v ± %v, want noise", slope, margin)
	}

	v := verifier{once: true}
	if v.check(0) != nil || v.check(0) == nil || v.check(2*soakTopics) == nil {
		t.Error("a duplicate or a gap was not detected")
	}
}

// dirSizeMiB returns the total size of the files in dir. It ignores files that are deleted
// meanwhile.
func dirSizeMiB(dir string) (sum float64) {
	files, _ := os.ReadDir(dir)
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			sum += float64(info.Size()) / (1 << 20)
		}
	}

	return sum
}
