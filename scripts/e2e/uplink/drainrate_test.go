package uplink

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// A drainCase is a backlog, and the link over which it drains.
type drainCase struct {
	name         string
	topics, each int           // the backlog, in messages per topic
	size         int           // of a payload, in bytes
	batched      bool          // the local entries are batches
	rtt          time.Duration // of a link with TLS; 0 for loopback without TLS
	minRate      float64       // messages per second, or 0
	smallSends   bool          // sends far outnumber the syncs with which the store frees space
}

// TestDrainRate measures how fast a backlog drains, and the syncs and the memory that this takes.
func TestDrainRate(t *testing.T) {
	const ms = time.Millisecond
	repetitions, err := strconv.Atoi(os.Getenv("WAYSIDE_REPS"))
	if err != nil {
		repetitions = 3
	}

	for _, c := range []drainCase{
		{name: "loopback batches", topics: 1, each: 600_000, size: 200, batched: true}, // it also warms up the JVM
		{name: "loopback singles", topics: 1, each: 200_000, size: 200},
		{name: "small sends", topics: 1, each: 10_000, size: 200, smallSends: true},
		{name: "50 ms", topics: 1, each: 150_000, size: 200, rtt: 50 * ms, minRate: 10_000},
		{name: "200 ms", topics: 1, each: 100_000, size: 200, rtt: 200 * ms, minRate: 3000},
		{name: "500 ms", topics: 1, each: 60_000, size: 200, rtt: 500 * ms, minRate: 3000},
		{name: "700 ms", topics: 1, each: 60_000, size: 200, rtt: 700 * ms, minRate: 3000},
		{name: "1000 topics", topics: 1000, each: 300, size: 200, batched: true, rtt: 50 * ms},
		{name: "5 MiB messages", topics: 4, each: 8, size: 5<<20 - 16<<10},
	} {
		t.Run(c.name, func(t *testing.T) {
			for range repetitions {
				t.Run("", c.measure)
			}
		})
	}
}

func (c drainCase) measure(t *testing.T) {
	cloud := harness.FindPulsar(t)
	target := fmt.Sprint("drained-", time.Now().UnixNano())
	total := float64(c.topics * c.each)
	createTopic(t, cloud.Endpoint, target, 0)
	link := []string{"uplink.url=" + cloud.URL}
	if c.rtt > 0 {
		link = []string{
			"uplink.url=" + harness.Env(t, "WAYSIDE_PULSAR_TLS"),
			"uplink.proxy.url=" + startDelayingProxy(t, c.rtt),
			"uplink.tls.ca_file=" + filepath.Join(harness.Env(t, "WAYSIDE_PULSAR_KEYS"), "cloud.pem"),
		}
	}

	if c.smallSends {
		link = append(link, "uplink.batch.size=2KiB")
	}

	b := harness.StartBroker(t, t.TempDir(), harness.Set(append(link, "storage.quota=4GiB",
		"limits.message_size=5MiB", "edge.id=gateway-1", `uplink.routes=[{from: "in-*", to: `+target+"}]")...)...)
	harness.Run(t, "uplink", "pause", "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	c.fill(t, b)
	b.Stop()
	b = harness.StartBrokerWith(t, b.Config) // the memory and the syncs of publishing must not count
	syncs := b.Metric("wayside_store_syncs_total")
	peakMiB := b.WatchMemory()
	harness.Run(t, "uplink", "resume", "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)

	// The rate leaves out the first quarter, in which the uplink connects and its batches grow.
	resumed := time.Now()
	var began time.Time
	var first float64
	for sent := 0.0; sent < total; sent = float64(b.UplinkStatus().Sent) {
		if began.IsZero() && sent >= total/4 {
			began = time.Now()
			first = sent
		}

		if time.Since(resumed) > 3*time.Minute {
			t.Fatalf("only %.0f of %.0f messages were sent; log:\n%s", sent, total, b.Log())
		}

		time.Sleep(time.Duration(50+c.topics) * time.Millisecond) // a status request slows the broker
	}

	rate := (total - first) / time.Since(began).Seconds()
	took := time.Since(resumed)
	peak := peakMiB()
	syncs = b.Metric("wayside_store_syncs_total") - syncs
	var stats struct{ EntriesAddedCounter int }
	cloud.GetJSON(t, "/admin/v2/persistent/public/default/"+target+"/internalStats", &stats)
	t.Logf(
		"%s: %.0f messages per second; %.0f in %.1f s, with %d sends, %.0f syncs, %.1f s of CPU and %.1f MiB of anonymous memory",
		c.name, rate, total, took.Seconds(), stats.EntriesAddedCounter, syncs, b.CPUSeconds(), peak)
	if rate < c.minRate || peak > memoryMiB {
		t.Errorf("want at least %.0f messages per second, and at most %d MiB", c.minRate, memoryMiB)
	}

	if c.smallSends && 10*syncs > float64(stats.EntriesAddedCounter) {
		t.Error("want at most one sync for ten sends")
	}

	cloud.TopicRequest(t, http.MethodDelete, target+"?force=true", "")
}

// fill publishes the backlog.
func (c drainCase) fill(t *testing.T, b *harness.Broker) {
	client := b.Client()
	payload := make([]byte, c.size)
	defer client.Close()

	_, _ = rand.Read(payload) // it never fails
	const publishers = 16
	var running sync.WaitGroup
	for first := range publishers {
		running.Go(func() {
			for i := first; i < c.topics; i += publishers {
				if err := c.publish(t.Context(), client, fmt.Sprint("in-", i), payload); err != nil {
					t.Error(err)
				}
			}
		})
	}

	running.Wait()
}

func (c drainCase) publish(ctx context.Context, client pulsar.Client, topic string, payload []byte) error {
	p, err := client.CreateProducer(pulsar.ProducerOptions{
		Topic:               topic,
		DisableBatching:     !c.batched,
		BatchingMaxMessages: 100,
		SendTimeout:         -1,
	})
	if err != nil {
		return err
	}
	defer p.Close()

	for range c.each {
		// a failure shows as a missing message
		p.SendAsync(ctx, &pulsar.ProducerMessage{Payload: payload},
			func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
	}

	return p.FlushWithCtx(ctx)
}

// startDelayingProxy returns the URL of an HTTP proxy whose tunnels have the given round trip, and no limit on
// bandwidth. Unlike a proxy at the service URL, it is not bypassed after a lookup.
func startDelayingProxy(t *testing.T, rtt time.Duration) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { l.Close(); running.Wait() }) // the broker is killed first
	running.Go(func() {
		for device, err := l.Accept(); err == nil; device, err = l.Accept() {
			running.Go(func() {
				defer device.Close()

				request, err := http.ReadRequest(bufio.NewReader(device))
				if err != nil {
					return
				}

				cloud, err := net.Dial("tcp", request.Host)
				if err != nil {
					return
				}

				time.Sleep(rtt)                                          // the TCP handshake
				_, _ = io.WriteString(device, "HTTP/1.1 200 OK\r\n\r\n") // the copies notice a failure
				running.Go(func() { copyDelayed(cloud, device, rtt/2) })
				copyDelayed(device, cloud, rtt/2)
			})
		}
	})

	return "http://" + l.Addr().String()
}

// copyDelayed copies until from ends, and then closes to.
func copyDelayed(to, from net.Conn, delay time.Duration) {
	type parcel struct {
		data []byte
		due  time.Time
	}
	queue := make(chan parcel, 4096)
	go func() {
		defer close(queue)

		buffer := make([]byte, 64<<10)
		for n, err := from.Read(buffer); err == nil; n, err = from.Read(buffer) {
			queue <- parcel{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}()

	for p := range queue {
		time.Sleep(time.Until(p.due))
		_, _ = to.Write(p.data) // the other direction notices a failure
	}

	to.Close()
}
