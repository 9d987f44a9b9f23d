//go:build integration

package uplink

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"wayside/uplink/internal/route"
)

// backlog returns a paused uplink with a backlog of n messages.
func (s sendMode) backlog(t testing.TB, url, topic string, n int) *diskFixture {
	o := DefaultOptions()
	o.URL = url
	o.EdgeID = "rate"
	o.Routes = []Route{{From: "in-*", To: topic + "-{1}", Provenance: route.ProvenanceNone, Compression: s.compression}}
	fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), o)
	fx.up.pool.Breaker.RetryNow() // exclude the delay after boot from the measurement
	if err := fx.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}

	for i := range s.topics {
		fx.publishBacklog(fmt.Sprint("in-", i), n/s.topics, s.order)
	}

	return fx
}

// drain forwards n more messages, and returns the messages per second after the first tenth.
func (fx *diskFixture) drain(n int) float64 {
	before := fx.awaitSent(0)
	if err := fx.up.Resume(fx.t.Context(), ""); err != nil {
		fx.t.Fatal(err)
	}

	first := fx.awaitSent(before + n/10)
	begin := time.Now()
	rate := float64(fx.awaitSent(before+n)-first) / time.Since(begin).Seconds()
	if err := fx.up.Pause(fx.t.Context(), ""); err != nil {
		fx.t.Fatal(err)
	}

	return rate
}

// awaitSent waits until the cloud has confirmed at least want messages, and returns the actual
// number.
func (fx *fixture) awaitSent(limit int) int {
	for late := time.After(10 * time.Minute); ; {
		sent := 0
		for _, f := range fx.up.forwarders() {
			sent += int(f.counters.Load().Sent + f.counters.Load().Duplicates)
		}

		if sent >= limit {
			return sent
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-late:
			fx.t.Fatalf("%d of %d messages after ten minutes", sent, limit)
		}
	}
}

// repetitions returns how many times each rate is measured.
func repetitions() int {
	if n, err := strconv.Atoi(os.Getenv("WAYSIDE_REPS")); err == nil {
		return n
	}

	return 3
}

// BenchmarkDrainOverLinks measures link utilization and receipt latency during a drain over slow
// links. It needs a real Pulsar: run it with "scripts/e2e/uplink/run links".
func BenchmarkDrainOverLinks(b *testing.B) {
	cloud := findPulsar(b)
	warm := sendMode{true, route.CompressionNone, 1}.backlog(b, cloud.url, uniqueName("warm"), 200_000)
	warm.drain(200_000) // warm up the JVM
	warm.close()

	for i, l := range []*slowLink{
		{name: "10 Mbit 40 ms", rate: 10_000_000 / 8, delay: 20 * time.Millisecond},
		{name: "256 kbit 600 ms", rate: 256_000 / 8, delay: 300 * time.Millisecond},
	} {
		url := l.serve(b, proxyAddresses()[i])
		for _, s := range []sendMode{
			{singly: true, compression: route.CompressionNone, topics: 1},
			{compression: route.CompressionNone, topics: 1},
			{compression: route.CompressionZstd, topics: 1},
			{compression: route.CompressionNone, topics: 25},
		} {
			b.Run(fmt.Sprintf("%s/%v/topics=%d", l.name, s, s.topics), func(b *testing.B) {
				for b.Loop() {
					s.measureDrain(b, l, url)
				}
			})
		}
	}
}

// measureDrain drains one backlog over the link l, which listens at url, and reports the metrics.
func (s sendMode) measureDrain(b *testing.B, l *slowLink, url string) {
	n := max(l.rate/100, 1000, 100*s.topics) // ten seconds or several windows
	if s.compression != route.CompressionNone {
		n *= 6
	}

	gateway := s.backlog(b, url, uniqueName("link"), n)
	rate := gateway.drain(n / s.topics * s.topics)
	gateway.close()

	utilization, latencies, linkLatency := l.stats()
	b.ReportMetric(0, "ns/op") // omit it, because it includes publishing the backlog
	b.ReportMetric(rate, "msg/s")
	b.ReportMetric(utilization, "utilization")
	b.ReportMetric(latencies[len(latencies)/2].Seconds(), "receipt-p50-sec")
	b.ReportMetric(latencies[len(latencies)*99/100].Seconds(), "receipt-p99-sec")
	b.ReportMetric(latencies[len(latencies)-1].Seconds(), "receipt-max-sec")
	b.ReportMetric(linkLatency.Seconds(), "link-max-sec")
}

// TestDrainRateOfFiveHundredTopics measures the time to drain many topics while the cloud refuses
// another. The first round includes creating the cloud topics.
func TestDrainRateOfFiveHundredTopics(t *testing.T) {
	const topics, each = 500, 10
	cloud := findPulsar(t)
	o := DefaultOptions()
	o.URL = cloud.url
	o.EdgeID = "many"
	o.Routes = []Route{{From: "in-*", To: uniqueName("many") + "-{1}"}, {From: "refused", To: "nobody/has/this"}}
	fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), o)
	fx.up.pool.Breaker.RetryNow()

	for round := range 1 + repetitions() {
		if err := fx.up.Pause(t.Context(), ""); err != nil {
			t.Fatal(err)
		}

		fx.publish("refused", round, round+1)

		for i := range topics {
			fx.publish(fmt.Sprint("in-", i), round*each, (round+1)*each)
		}

		if err := fx.up.Resume(t.Context(), ""); err != nil {
			t.Fatal(err)
		}

		begin := time.Now()
		fx.awaitSent((round + 1) * topics * each)
		t.Logf("round %d: drained in %v", round, time.Since(begin).Round(time.Millisecond))
	}
}
