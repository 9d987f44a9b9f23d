package uplink

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// A drainCase describes how 1 KiB messages are sent to the cloud.
type drainCase struct {
	name     string
	batch    int // messages per batch; 1 disables batching
	pending  int // messages that the direct client has in flight
	zstd     bool
	entry    int      // messages per local entry
	settings []string // make the uplink send in the same way
}

// This benchmark compares the uplink's drain rate with the official client publishing directly to
// Pulsar in the same way. It asserts nothing.
func TestDrainRateVersusClient(t *testing.T) {
	server, rounds := harness.FindPulsar(t), 6
	if n, err := strconv.Atoi(os.Getenv("WAYSIDE_REPS")); err == nil {
		rounds = 2 * n
	}
	small, large := harness.FastLink(100, 128, 20), harness.FastLink(500, 512, 6)
	for _, s := range []drainCase{
		{"singles", 1, 3000, false, 1, large},
		{"100", 100, 2000, false, 1, small},
		{"500", 500, 3000, false, 1, large},
		{"100-from-batches", 100, 2000, false, 100, small},
		{"500-from-batches", 500, 3000, false, 100, large},
		{"100-zstd", 100, 2000, true, 1, small},
		{"500-zstd", 500, 3000, true, 1, large},
		{"default-singles", 1, 600, false, 1, nil},
		{"default-batches", 30, 600, false, 1, nil},
		{"default-zstd", 30, 600, true, 1, nil},
	} {
		t.Run(s.name, func(t *testing.T) { s.measure(t, server, rounds) })
	}
}

// measure alternates between the uplink and the direct client, so that background load affects
// both. Each runs first after the store is filled equally often, because on a virtual machine
// filling it slows Pulsar's next memory accesses. A round lasts several seconds, so that the
// initial growth of the broker's heap is negligible.
func (dc drainCase) measure(t *testing.T, server *harness.Pulsar, rounds int) {
	harness.Must(t, server.Reset()) // each shape leaves gigabytes behind
	n, compression, direct := 900_000, "none", dc.producer("bare-"+dc.name, dc.batch)
	if dc.batch == 1 {
		n = 300_000
	}
	if dc.zstd {
		compression, direct.CompressionType = "zstd", pulsar.ZSTD
	}
	b := harness.StartBroker(t, t.TempDir(), harness.Set(append(dc.settings, "storage.quota=4GiB", "uplink.url="+server.URL,
		fmt.Sprintf("uplink.routes=[{from: in, to: drained-%s, provenance: none, compression: %s}]", dc.name, compression))...)...)
	cloud, local := harness.NewClient(t, server.URL), b.Client()
	for _, topic := range []string{direct.Topic, "drained-" + dc.name} { // Pulsar retains both alike
		harness.NewConsumer(t, cloud, topic, "held").Close()
	}
	dc.send(t, cloud, dc.producer("warm-"+dc.name, dc.batch), n) // warms up the JVM
	var ratios []float64
	var theirs, ours float64 // seconds per message, summed over the rounds
	for round := range rounds {
		harness.Run(t, "uplink", "pause", "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
		dc.send(t, local, dc.producer("in", dc.entry), n)
		var took [2]float64
		for k := range 2 {
			if k == round%2 {
				took[0] = dc.send(t, cloud, direct, n)
			} else {
				took[1] = timeDrain(t, b, round*n, n)
			}
		}
		ratios, theirs, ours = append(ratios, took[0]/took[1]), theirs+took[0], ours+took[1]
	}
	slices.Sort(ratios)
	t.Logf("%-16s %6.0f msg/s, direct client %6.0f: %.2f over %d rounds, median %.2f (%.2f to %.2f); anonymous memory %.0f MiB at the end", dc.name,
		float64(rounds)/ours, float64(rounds)/theirs, theirs/ours, rounds, (ratios[rounds/2-1]+ratios[rounds/2])/2, ratios[0], ratios[rounds-1], b.MemoryMiB())
}

// producer returns the options of a producer with the given batch size.
func (dc drainCase) producer(topic string, batch int) pulsar.ProducerOptions {
	return pulsar.ProducerOptions{
		Topic: topic, MaxPendingMessages: dc.pending, SendTimeout: -1, DisableBatching: batch == 1,
		BatchingMaxMessages: uint(batch), BatchingMaxSize: 1 << 20, BatchingMaxPublishDelay: 100 * time.Millisecond,
	}
}

// send publishes n messages and returns the seconds per message, excluding the first tenth.
func (dc drainCase) send(t *testing.T, c pulsar.Client, o pulsar.ProducerOptions, n int) float64 {
	p, payloads, keys := harness.NewProducer(t, c, o), wiretest.SensorPayloads(), []string{""}
	defer p.Close()
	if dc.batch == 1 { // the uplink does not batch messages with different ordering keys
		keys = []string{"a", "b"}
	}
	var began time.Time
	got, all := 0, make(chan struct{})
	onReceipt := func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
		if err != nil {
			t.Error(err)
		}
		switch got++; got { // callbacks are sequential
		case n / 10:
			began = time.Now()
		case n:
			close(all)
		}
	}
	for i := range n {
		p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: payloads[i%len(payloads)], OrderingKey: keys[i%len(keys)]}, onReceipt)
	}
	harness.Must(t, p.FlushWithCtx(t.Context()))
	<-all
	return time.Since(began).Seconds() / float64(n-n/10)
}

// timeDrain resumes the uplink and returns the seconds per message of a backlog of n, excluding the
// first tenth. earlier is the number of messages sent before.
func timeDrain(t *testing.T, b *harness.Broker, earlier, n int) float64 {
	harness.Run(t, "uplink", "resume", "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	var began, ended time.Time
	var first, last float64
	tick := time.NewTicker(200 * time.Millisecond) // rarely, because scraping slows the broker
	defer tick.Stop()
	for deadline := time.Now().Add(2 * time.Minute); (<-tick.C).Before(deadline); {
		sent := b.MetricSum("wayside_uplink_sent_total") - float64(earlier)
		switch {
		case sent >= float64(n) && last > first:
			return ended.Sub(began).Seconds() / (last - first)
		case sent >= float64(n):
			t.Fatalf("%d messages are too few to be timed on this machine", n)
		case sent < float64(n/10):
		case began.IsZero():
			began, first = time.Now(), sent
		default:
			ended, last = time.Now(), sent
		}
	}
	t.Fatal("timed out waiting for the drain")
	return 0
}
