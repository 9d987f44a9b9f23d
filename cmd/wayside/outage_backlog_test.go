package main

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

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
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
	gigabytes, err := strconv.ParseFloat(provided(t, "WAYSIDE_GB"), 64)
	link := wayToCloud(t)
	if err == nil {
		err = link.SetMode(wiretest.Refuse)
	}
	if err != nil {
		t.Fatal(err)
	}
	var routes []string
	for i := range backlogRoutes {
		routes = append(routes, fmt.Sprintf("{from: in-%d}", i))
	}
	b := launch(t, t.TempDir(), sets("storage.quota=64GiB", "uplink.url=pulsar://"+link.Addr(), "uplink.routes=["+strings.Join(routes, ", ")+"]")...)
	each := int(gigabytes * 1e9 / backlogBytes / backlogRoutes)
	b.watch("filling", func() { b.fillRoutes(each) })
	b.watch("beginning", func() { b.linkReturns(link) })
	sensor := producerOf(t, b.official(), pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	bystander := producerOf(t, launch(t, t.TempDir()).official(), pulsar.ProducerOptions{Topic: "local", DisableBatching: true})
	for _, mbit := range []int{10, 100, 0} {
		link.SetRate(mbit * 1_000_000 / 8)
		b.watch(fmt.Sprintf("at most %d Mbit/s (0 for no bound)", mbit), func() { b.besideTheDrain(sensor, bystander) })
	}
	b.watch("the rest", func() {
		for left := 1.0; left > 0; left = b.sum("pulsar_replication_backlog") {
			sent := b.sum("wayside_uplink_sent_total")
			time.Sleep(time.Second)
			cmdtest.Eventually(t, "it goes on", func() bool { return b.sum("wayside_uplink_sent_total") > min(sent, float64(each*backlogRoutes-1)) })
		}
	})
	if sent := b.sum("wayside_uplink_sent_total"); sent != float64(each*backlogRoutes) {
		t.Errorf("the cloud has confirmed %v of %d", sent, each*backlogRoutes)
	}
}

// series are all values of a metric.
func (b *testBroker) series(name string) (values []float64) {
	_, text := b.get("/metrics")
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, name+"{") {
			n, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			if err != nil {
				b.t.Fatal(err)
			}
			values = append(values, n)
		}
	}
	return values
}

func (b *testBroker) sum(name string) (sum float64) {
	for _, n := range b.series(name) {
		sum += n
	}
	return sum
}

// watch looks at the memory while something is done.
func (p *process) watch(what string, do func()) {
	ctx, stop := context.WithCancel(p.t.Context())
	var watching sync.WaitGroup
	memory := []float64{p.memory()}
	watching.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			memory = append(memory, p.memory())
		}
	})
	defer watching.Wait()
	defer stop()
	began, sent := time.Now(), p.sum("wayside_uplink_sent_total")
	do()
	stop()
	watching.Wait()
	p.t.Logf("%s: %v, %.0f messages sent, anonymous memory %.1f MiB, at most %.1f", what,
		time.Since(began).Round(time.Second), p.sum("wayside_uplink_sent_total")-sent, median(memory), slices.Max(memory))
	if slices.Max(memory) > backlogMiB {
		p.t.Errorf("want at most %d MiB", backlogMiB)
	}
}

// fillRoutes publishes to all routes at once, as fast as the broker takes it.
func (b *testBroker) fillRoutes(each int) {
	client := b.official()
	defer client.Close()
	body := make([]byte, backlogBytes)
	for i := range body {
		body[i] = byte(rand.Uint32())
	}
	var all sync.WaitGroup
	for i := range backlogRoutes {
		p := producerOf(b.t, client, pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i), BatchingMaxMessages: 100})
		all.Go(func() {
			for n := 0; n < each && !b.t.Failed(); n++ {
				all.Add(1)
				p.SendAsync(b.t.Context(), &pulsar.ProducerMessage{Payload: body}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
					defer all.Done()
					if err != nil {
						b.t.Error(err)
					}
				})
			}
		})
	}
	all.Wait()
}

// linkReturns tells how long it takes until the link is found, and from then until all routes have receipts.
func (b *testBroker) linkReturns(link *wiretest.Proxy) {
	cloud := clientOf(b.t, provided(b.t, "WAYSIDE_PULSAR"))
	publish(b.t, producerOf(b.t, cloud, pulsar.ProducerOptions{Topic: "other"}), "a cloud's first topic takes seconds")
	cloud.Close()
	if err := link.SetMode(wiretest.Pass); err != nil {
		b.t.Fatal(err)
	}
	back := time.Now()
	if os.Getenv("WAYSIDE_ISLAND") != "" { // as a modem does that has dialled
		if out, err := exec.Command("ip", "route", "add", "default", "dev", "lo").CombinedOutput(); err != nil {
			b.t.Fatalf("ip: %v: %s", err, out)
		}
	}
	cmdtest.Eventually(b.t, "a connection", func() bool { return link.Counts(wiretest.Pass).Accepted > 0 })
	found := time.Now()
	cmdtest.Eventually(b.t, "receipts on all routes", func() bool { return slices.Min(b.series("wayside_uplink_sent_total")) > 0 })
	b.t.Logf("the link is found after %v, and %v later all routes have receipts", found.Sub(back).Round(time.Millisecond), time.Since(found).Round(time.Millisecond))
}

// besideTheDrain holds a publisher's times in the drain against those in a pause of it, in turns. Those of a publisher
// to another broker, which has no uplink, tell how much of that comes from sharing cores and disk with the drain and the cloud.
func (b *testBroker) besideTheDrain(sensor, bystander pulsar.Producer) {
	const turns, length = 10, 4 * time.Second
	var without, with [2][]float64 // of all turns: a single one has too few for a hundredth
	measure := func(verb string, ms *[2][]float64) {
		command(b.t, "", "uplink", verb, "--admin", b.admin).want(b.t, exit.OK, anything, anything)
		slowest(b.t, sensor, length/8) // what is on the way arrives
		for end := time.Now().Add(length); time.Now().Before(end); {
			for i, p := range []pulsar.Producer{sensor, bystander} {
				time.Sleep(4 * time.Millisecond) // the pace of a sensor: nothing is waited for
				began := time.Now()
				publish(b.t, p, "21.5")
				ms[i] = append(ms[i], time.Since(began).Seconds()*1000)
			}
		}
	}
	for range turns {
		measure("pause", &without)
		measure("resume", &with)
	}
	if b.sum("pulsar_replication_backlog") == 0 {
		b.t.Log("the backlog has not lasted for this")
		return
	}
	p99 := func(ms []float64) float64 { return slices.Sorted(slices.Values(ms))[len(ms)*99/100] }
	for i, where := range []string{"here", "to a broker beside"} {
		paused, draining := p99(without[i]), p99(with[i])
		b.t.Logf("p99 of %d publishes %s: %.2f ms in a pause, %.2f ms in the drain, %.2fx; medians %.2f and %.2f", len(with[i]), where,
			paused, draining, draining/paused, median(without[i]), median(with[i]))
	}
}
