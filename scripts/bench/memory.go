package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// uplinkConfig routes the benchmark's topics to an unreachable cloud.
const uplinkConfig = `storage: {quota: 64GiB}
uplink:
  url: pulsar://127.0.0.1:1
  routes:
    - {from: "public/default/memory-*", to: "public/default/memory-{1}"}
`

// memory prints the broker's anonymous memory in several situations. File-backed pages are
// excluded, because the kernel can evict them at any time.
func memory(args []string) error {
	f := flag.NewFlagSet("memory", flag.ExitOnError)
	wayside := f.String("wayside", "", "`path` of the wayside binary")
	data := f.String("data", "", "data `directory` (default: a temporary one)")
	clients := f.Int("clients", 50, "clients that publish and consume")
	millions := f.String("millions", "1,10", "comma-separated backlog sizes, in millions of 128-byte messages")
	topics := f.Int("topics", 10_000, "topics with one idle consumer each")
	if err := f.Parse(args); err != nil {
		return err
	}

	dir, cleanup, err := dataDir(*data)
	if err != nil {
		return err
	}
	defer cleanup()

	fmt.Println(fileSystem(dir))
	if err := backlogs(*wayside, dir, *clients, *millions); err != nil {
		return err
	}

	return idleTopics(*wayside, dir, *topics)
}

// backlogs measures memory as a backlog grows, with the uplink offline and clients active.
func backlogs(wayside, dir string, clients int, millions string) error {
	config := filepath.Join(dir, "uplink.yaml")
	if err := os.WriteFile(config, []byte(uplinkConfig), 0o600); err != nil {
		return err
	}

	p, d, err := startWayside([]string{wayside}, dir, "backlog", "-c", config)
	if err != nil {
		return err
	}
	defer p.stop()

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	var failed atomic.Int64
	for i := range clients {
		t, err := newActiveClient(ctx, d, i)
		if err != nil {
			return err
		}

		wg.Go(func() { t.run(ctx, &failed) })
	}

	peak := watchPeak(ctx, &wg, p)
	fmt.Printf("uplink on, %d clients, no backlog: %s\n", clients, p.memory())
	have := 0
	for _, m := range strings.Split(millions, ",") {
		want, err := strconv.Atoi(m)
		if err != nil {
			return fmt.Errorf("-millions: %q is not a number", m)
		}

		err = fill(d, topic{name: "memory-backlog", subscriptions: []string{"keep"}}, (want-have)*1_000_000, 128)
		if err != nil {
			return err
		}

		have = want
		fmt.Printf("uplink on, %d clients, backlog of %d million: %s, peak so far %.1f MiB\n",
			clients, want, p.memory(), mib(peak.Load()))
	}

	if n := failed.Load(); n > 0 {
		return fmt.Errorf("%d round trips of the active clients failed", n)
	}

	return nil
}

// startWayside starts a broker with its data in parent/name. wayside is the command that runs the
// binary.
func startWayside(wayside []string, parent, name string, more ...string) (*peer, *pulsarDriver, error) {
	p, d, err := newWayside(wayside, parent, name, more...)
	if err != nil {
		return nil, nil, err
	}

	if err := p.start(); err != nil {
		p.stop()
		return nil, nil, err
	}

	return p, d, nil
}

// newWayside is like startWayside, but does not start the broker.
func newWayside(wayside []string, parent, name string, more ...string) (*peer, *pulsarDriver, error) {
	listen, err := freeAddress()
	if err != nil {
		return nil, nil, err
	}

	admin, err := freeAddress()
	if err != nil {
		return nil, nil, err
	}

	dir := filepath.Join(parent, name)
	p := &peer{name: name, dir: dir, address: listen,
		command: slices.Concat(wayside, []string{
			"serve", "--data", filepath.Join(dir, "data"), "--listen", listen, "--admin", admin,
		}, more)}

	return p, &pulsarDriver{url: "pulsar://" + listen, admin: "http://" + admin}, nil
}

// An activeClient publishes to a private topic and consumes from it.
type activeClient struct {
	client   pulsar.Client
	producer pulsar.Producer
	consumer pulsar.Consumer
}

// newActiveClient connects and completes one round trip.
func newActiveClient(ctx context.Context, d *pulsarDriver, i int) (*activeClient, error) {
	c, err := d.client()
	if err != nil {
		return nil, err
	}

	active := &activeClient{client: c}
	topic := fmt.Sprintf("memory-chat-%d", i)
	active.consumer, err = c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "s", Type: pulsar.Shared})
	if err == nil {
		active.producer, err = c.CreateProducer(pulsar.ProducerOptions{Topic: topic, DisableBatching: true})
		if err == nil {
			err = active.roundTrip(ctx)
		}
	}

	if err != nil {
		c.Close()
		return nil, fmt.Errorf("client %d: %w", i, err)
	}

	return active, nil
}

func (c *activeClient) roundTrip(ctx context.Context) error {
	if _, err := c.producer.Send(ctx, &pulsar.ProducerMessage{Payload: make([]byte, 128)}); err != nil {
		return err
	}

	m, err := c.consumer.Receive(ctx)
	if err != nil {
		return err
	}

	return c.consumer.Ack(m)
}

// run does one round trip per second until ctx is done, and counts the failures.
func (c *activeClient) run(ctx context.Context, failed *atomic.Int64) {
	defer c.client.Close()

	for tick := time.NewTicker(time.Second); ; {
		select {
		case <-ctx.Done():
			tick.Stop()
			return
		case <-tick.C:
		}

		if err := c.roundTrip(ctx); err != nil && ctx.Err() == nil {
			failed.Add(1)
		}
	}
}

// watchPeak tracks the peak anonymous memory of p, across restarts, until ctx is done.
func watchPeak(ctx context.Context, wg *sync.WaitGroup, p *peer) *atomic.Int64 {
	var peak atomic.Int64
	wg.Go(func() {
		for tick := time.NewTicker(20 * time.Millisecond); ; {
			select {
			case <-ctx.Done():
				tick.Stop()
				return
			case <-tick.C:
			}

			peak.Store(max(peak.Load(), p.anonymous()))
		}
	})

	return &peak
}

// idleTopics creates n topics with one idle consumer each and prints the memory per topic.
func idleTopics(wayside, dir string, n int) error {
	p, d, err := startWayside([]string{wayside}, dir, "topics", "--set", "limits.memory=112MiB")
	if err != nil {
		return err
	}
	defer p.stop()

	const topicsPerClient = 500
	before := p.anonymous()
	goroutinesBefore := goroutines(d)

	for from := 0; from < n; from += topicsPerClient {
		c, err := d.client()
		if err != nil {
			return err
		}
		defer c.Close()

		for i := from; i < min(from+topicsPerClient, n); i++ {
			if _, err := c.Subscribe(pulsar.ConsumerOptions{
				Topic: fmt.Sprintf("idle-%d", i), SubscriptionName: "s", ReceiverQueueSize: 1,
			}); err != nil {
				return fmt.Errorf("consumer %d: %w", i, err)
			}
		}
	}

	after := p.anonymous()
	goroutinesAfter := goroutines(d)
	fmt.Printf("%d topics with an idle consumer each: %s, %.2f KiB per topic, %d additional goroutines\n",
		n, p.memory(), float64(after-before)/1024/float64(n), goroutinesAfter-goroutinesBefore)

	return nil
}

// goroutines returns the broker's go_goroutines metric, or 0 on errors.
func goroutines(d *pulsarDriver) int {
	n, _ := d.metric("go_goroutines")
	return int(n)
}

// memory formats the anonymous and resident memory of the server.
func (p *peer) memory() string {
	return fmt.Sprintf("%.1f MiB anonymous, %.1f MiB resident", mib(p.anonymous()), mib(p.status("VmRSS:")))
}

func (p *peer) anonymous() int64 { return p.status("RssAnon:") }

// status returns a field of /proc/PID/status in bytes, or 0 on errors.
func (p *peer) status(field string) int64 {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid()))
	if err != nil {
		return 0
	}

	for line := range strings.Lines(string(b)) {
		if v, ok := strings.CutPrefix(line, field); ok {
			n, _ := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(v), " kB"), 10, 64)
			return n << 10
		}
	}

	return 0
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }
