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
	backlogBytes  = 1000 // of a message
	backlogMiB    = 24   // of anonymous memory at most
)

// Gigabytes wait on ten routes. All go, in memory that does not know how many they are. How soon they
// begin, and what that costs a local publisher, is told and not judged. scripts/e2e/uplink/run backlog runs it.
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
	b := harness.StartBroker(t, t.TempDir(), harness.Set("storage.quota=64GiB", "uplink.url=pulsar://"+link.Addr(), "uplink.routes=["+strings.Join(routes, ", ")+"]")...)
	each := int(gigabytes * 1e9 / backlogBytes / backlogRoutes)
	watch(t, b, "filling", func() { fillRoutes(t, b, each) })
	watch(t, b, "beginning", func() { linkReturns(t, b, link) })
	sensor := harness.NewProducer(t, b.Client(), pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	bystander := harness.NewProducer(t, harness.StartBroker(t, t.TempDir()).Client(), pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	for _, mbit := range []int{10, 100, 0} {
		link.SetRate(mbit * 1_000_000 / 8)
		watch(t, b, fmt.Sprintf("at most %d Mbit/s (0 for no bound)", mbit), func() { besideTheDrain(t, b, sensor, bystander) })
	}
	watch(t, b, "the rest", func() {
		for left := 1.0; left > 0; left = b.MetricSum("pulsar_replication_backlog") {
			sent := b.MetricSum("wayside_uplink_sent_total")
			time.Sleep(time.Second)
			harness.Eventually(t, "it goes on", func() bool {
				return b.MetricSum("wayside_uplink_sent_total") > min(sent, float64(each*backlogRoutes-1))
			})
		}
	})
	if sent := b.MetricSum("wayside_uplink_sent_total"); sent != float64(each*backlogRoutes) {
		t.Errorf("the cloud has confirmed %v of %d", sent, each*backlogRoutes)
	}
}

// watch looks at the memory while something is done.
func watch(t *testing.T, p *harness.Broker, what string, do func()) {
	ctx, stop := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	memory := []float64{p.MemoryMiB()}
	watching.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			memory = append(memory, p.MemoryMiB())
		}
	})
	defer watching.Wait()
	defer stop()
	began, sent := time.Now(), p.MetricSum("wayside_uplink_sent_total")
	do()
	stop()
	watching.Wait()
	t.Logf("%s: %v, %.0f messages sent, anonymous memory %.1f MiB, at most %.1f", what,
		time.Since(began).Round(time.Second), p.MetricSum("wayside_uplink_sent_total")-sent, harness.Median(memory), slices.Max(memory))
	if slices.Max(memory) > backlogMiB {
		t.Errorf("want at most %d MiB", backlogMiB)
	}
}

// fillRoutes publishes to all routes at once, as fast as the broker takes it.
func fillRoutes(t *testing.T, b *harness.Broker, each int) {
	client := b.Client()
	defer client.Close()
	body := make([]byte, backlogBytes)
	for i := range body {
		body[i] = byte(rand.Uint32())
	}
	var all sync.WaitGroup
	for i := range backlogRoutes {
		p := harness.NewProducer(t, client, pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i), BatchingMaxMessages: 100})
		all.Go(func() {
			for n := 0; n < each && !t.Failed(); n++ {
				all.Add(1)
				p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: body}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
					defer all.Done()
					if err != nil {
						t.Error(err)
					}
				})
			}
		})
	}
	all.Wait()
}

// linkReturns tells how long it takes until the link is found, and from then until all routes have receipts.
func linkReturns(t *testing.T, b *harness.Broker, link *wiretest.Proxy) {
	cloud := harness.NewClient(t, harness.FindPulsar(t).URL)
	harness.Publish(t, harness.NewProducer(t, cloud, pulsar.ProducerOptions{Topic: "other"}), "a cloud's first topic takes seconds")
	cloud.Close()
	harness.Must(t, link.SetMode(wiretest.Pass))
	back := time.Now()
	if os.Getenv("WAYSIDE_NETNS") != "" { // as a modem does that has dialled
		if out, err := exec.Command("ip", "route", "add", "default", "dev", "lo").CombinedOutput(); err != nil {
			t.Fatalf("ip: %v: %s", err, out)
		}
	}
	harness.Eventually(t, "a connection", func() bool { return link.Counts(wiretest.Pass).Accepted > 0 })
	found := time.Now()
	harness.Eventually(t, "receipts on all routes", func() bool { return slices.Min(b.Series("wayside_uplink_sent_total")) > 0 })
	t.Logf("the link is found after %v, and %v later all routes have receipts", found.Sub(back).Round(time.Millisecond), time.Since(found).Round(time.Millisecond))
}

// besideTheDrain holds a publisher's times in the drain against those in a pause of it, in turns. Those of a publisher
// to another broker, which has no uplink, tell how much of that comes from sharing cores and disk with the drain and the cloud.
func besideTheDrain(t *testing.T, b *harness.Broker, sensor, bystander pulsar.Producer) {
	const turns, length = 10, 4 * time.Second
	var without, with [2][]float64 // of all turns: a single one has too few for a hundredth
	measure := func(verb string, ms *[2][]float64) {
		harness.Run(t, "uplink", verb, "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
		harness.PublishP99(t, sensor, length/8) // what is on the way arrives
		for end := time.Now().Add(length); time.Now().Before(end); {
			for i, p := range []pulsar.Producer{sensor, bystander} {
				time.Sleep(4 * time.Millisecond) // the pace of a sensor: nothing is waited for
				began := time.Now()
				harness.Publish(t, p, "21.5")
				ms[i] = append(ms[i], time.Since(began).Seconds()*1000)
			}
		}
	}
	for range turns {
		measure("pause", &without)
		measure("resume", &with)
	}
	if b.MetricSum("pulsar_replication_backlog") == 0 {
		t.Log("the backlog has not lasted for this")
		return
	}
	p99 := func(ms []float64) float64 { return slices.Sorted(slices.Values(ms))[len(ms)*99/100] }
	for i, where := range []string{"here", "to a broker beside"} {
		paused, draining := p99(without[i]), p99(with[i])
		t.Logf("p99 of %d publishes %s: %.2f ms in a pause, %.2f ms in the drain, %.2fx; medians %.2f and %.2f", len(with[i]), where,
			paused, draining, draining/paused, harness.Median(without[i]), harness.Median(with[i]))
	}
}
