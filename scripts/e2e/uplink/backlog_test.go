package uplink

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

const (
	backlogRoutes = 10
	backlogBytes  = 1000 // per message
	memoryMiB     = 64   // limit of anonymous memory, which is the default limits.memory
)

// A backlog of gigabytes on ten routes drains within a fixed amount of memory. The time to resume
// and the latency of a local publisher are reported, but not asserted.
func TestOutageBacklog(t *testing.T) {
	gigabytes, err := strconv.ParseFloat(harness.Env(t, "WAYSIDE_GB"), 64)
	link := harness.FindPulsar(t).Listeners[0].Proxy(t, wiretest.ProxyOptions{Raw: true})
	if err == nil {
		err = link.SetMode(wiretest.Refuse)
	}

	harness.Must(t, err)
	var routes []string
	for i := range backlogRoutes {
		routes = append(routes, fmt.Sprintf("{from: in-%d}", i))
	}

	b := harness.StartBroker(t, t.TempDir(), harness.Set("storage.quota=64GiB",
		"uplink.url=pulsar://"+link.Addr(), "uplink.routes=["+strings.Join(routes, ", ")+"]")...)
	each := int(gigabytes * 1e9 / backlogBytes / backlogRoutes)
	runPhase(t, b, "filling", func() { fillRoutes(t, b, each) })
	runPhase(t, b, "reconnecting", func() { restoreLink(t, b, link) })
	runPhase(t, b, "losing receipts", func() {
		for range 5 {
			link.ResetAll()
			time.Sleep(time.Second)
			awaitProgress(t, b)
		}
	})

	sensor := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	control := harness.NewProducer(t, harness.StartBroker(t, t.TempDir()).Client(),
		pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	for _, mbit := range []int{10, 100, 0} {
		link.SetRate(mbit * 1_000_000 / 8)
		runPhase(t, b, fmt.Sprintf("limited to %d Mbit/s (0 is unlimited)", mbit), func() {
			compareLatency(t, b, sensor, control)
		})
	}

	runPhase(t, b, "remaining backlog", func() {
		for b.UplinkStatus().Backlog > 0 {
			awaitProgress(t, b)
			time.Sleep(time.Second)
		}
	})
	checkDrained(t, b, each)
}

// awaitProgress waits for another receipt, or for the end of the backlog.
func awaitProgress(t *testing.T, b *harness.Broker) {
	before := b.UplinkStatus().Sent
	harness.Eventually(t, "progress", func() bool {
		status := b.UplinkStatus()
		return status.Sent > before || status.Backlog == 0
	})
}

// checkDrained compares the counts of the gateway and of the cloud with the number of messages on each route.
func checkDrained(t *testing.T, b *harness.Broker, each int) {
	// A message whose receipt was lost counts as a duplicate, once the cloud has shown that it has the message.
	status := b.UplinkStatus()
	t.Logf("%d messages with a receipt, and %d found in the cloud without one", status.Sent, status.Duplicates)
	if confirmed := status.Sent + status.Duplicates; confirmed != int64(each*backlogRoutes) {
		t.Errorf("the cloud confirmed %d messages, want %d", confirmed, each*backlogRoutes)
	}

	for _, topic := range status.Topics {
		var stats struct{ MsgInCounter int } // it can include the probes that deduplication has discarded
		path := "/admin/v2/" + strings.Replace(topic.Target, "://", "/", 1) + "/stats"
		harness.FindPulsar(t).GetJSON(t, path, &stats)

		t.Logf("%s has received %d messages", topic.Target, stats.MsgInCounter)
		if stats.MsgInCounter < each {
			t.Errorf("want at least %d", each)
		}
	}
}

// runPhase calls do, logs its duration and checks the broker's memory meanwhile.
func runPhase(t *testing.T, b *harness.Broker, what string, do func()) {
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	memory := []float64{b.MemoryMiB()}
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			memory = append(memory, b.MemoryMiB())
		}
	})
	defer wg.Wait()
	defer stop()

	began := time.Now()
	sent := b.MetricSum("wayside_uplink_sent_total")
	do()
	stop()
	wg.Wait()
	t.Logf("%s: %v, %.0f messages sent, anonymous memory %.1f MiB, peak %.1f", what,
		time.Since(began).Round(time.Second), b.MetricSum("wayside_uplink_sent_total")-sent,
		harness.Median(memory), slices.Max(memory))
	if slices.Max(memory) > memoryMiB {
		t.Errorf("want at most %d MiB", memoryMiB)
	}
}

// fillRoutes publishes to all routes concurrently at full speed.
func fillRoutes(t *testing.T, b *harness.Broker, each int) {
	client := b.Client()
	defer client.Close()

	body := make([]byte, backlogBytes)
	for i := range body {
		body[i] = byte(rand.Uint32())
	}

	var wg sync.WaitGroup
	for i := range backlogRoutes {
		p := harness.NewProducer(t, client,
			pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i), BatchingMaxMessages: 100})
		wg.Go(func() {
			for n := 0; n < each && !t.Failed(); n++ {
				wg.Add(1)
				p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: body},
					func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
						defer wg.Done()

						if err != nil {
							t.Error(err)
						}
					})
			}
		})
	}

	wg.Wait()
}

// restoreLink ends the outage. It logs the time until the broker connects, and until all routes
// have receipts.
func restoreLink(t *testing.T, b *harness.Broker, link *wiretest.Proxy) {
	cloud := harness.NewClient(t, harness.FindPulsar(t).URL)
	harness.Publish(t, harness.NewProducer(t, cloud, pulsar.ProducerOptions{Topic: "other"}),
		"warm-up: Pulsar's first topic takes seconds")
	cloud.Close()
	harness.Must(t, link.SetMode(wiretest.Pass))
	back := time.Now()
	if os.Getenv("WAYSIDE_NETNS") != "" { // add a default route, as a modem does when it connects
		if out, err := exec.Command("ip", "route", "add", "default", "dev", "lo").CombinedOutput(); err != nil {
			t.Fatalf("ip: %v: %s", err, out)
		}
	}

	harness.Eventually(t, "a connection", func() bool { return link.Counts(wiretest.Pass).Accepted > 0 })
	found := time.Now()
	harness.Eventually(t, "receipts on all routes", func() bool {
		return slices.Min(b.Series("wayside_uplink_sent_total")) > 0
	})
	t.Logf("connected after %v; all routes had receipts %v later",
		found.Sub(back).Round(time.Millisecond), time.Since(found).Round(time.Millisecond))
}

// compareLatency compares publish latency with the uplink paused and draining, in alternation. The
// control producer publishes to another broker without an uplink, which shows how much of the
// difference comes from sharing the CPU and the disk.
func compareLatency(t *testing.T, b *harness.Broker, sensor, control pulsar.Producer) {
	const rounds, duration = 10, 4 * time.Second
	var without, with [2][]float64 // over all rounds, because one has too few samples for a p99
	measure := func(verb string, ms *[2][]float64) {
		harness.Run(t, "uplink", verb, "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
		harness.PublishP99(t, sensor, duration/8) // lets the messages in flight complete

		for end := time.Now().Add(duration); time.Now().Before(end); {
			for i, p := range []pulsar.Producer{sensor, control} {
				time.Sleep(4 * time.Millisecond) // a sensor's publish interval
				began := time.Now()
				harness.Publish(t, p, "21.5")
				ms[i] = append(ms[i], time.Since(began).Seconds()*1000)
			}
		}
	}
	for range rounds {
		measure("pause", &without)
		measure("resume", &with)
	}

	if b.MetricSum("pulsar_replication_backlog") == 0 {
		t.Log("the backlog ran out during this measurement")
		return
	}

	p99 := func(ms []float64) float64 { return slices.Sorted(slices.Values(ms))[len(ms)*99/100] }
	for i, where := range []string{"here", "to the control broker"} {
		paused := p99(without[i])
		draining := p99(with[i])
		t.Logf("p99 of %d publishes %s: %.2f ms paused, %.2f ms draining, %.2fx; medians %.2f and %.2f",
			len(with[i]), where,
			paused, draining, draining/paused, harness.Median(without[i]), harness.Median(with[i]))
	}
}
