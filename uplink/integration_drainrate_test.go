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
func (s sendMode) backlog(t *testing.T, url, topic string, n int) *diskFixture {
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

// TestDrainRateOverLinks measures link utilization and receipt latency during a drain over slow
// links.
func TestDrainRateOverLinks(t *testing.T) {
	cloud := findPulsar(t)
	warm := sendMode{true, route.CompressionNone, 1}.backlog(t, cloud.url, uniqueName("warm"), 200_000)
	warm.drain(200_000) // warm up the JVM
	warm.close()

	for i, l := range []*slowLink{
		{name: "10 Mbit 40 ms", rate: 10_000_000 / 8, delay: 20 * time.Millisecond},
		{name: "256 kbit 600 ms", rate: 256_000 / 8, delay: 300 * time.Millisecond},
	} {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			url := l.serve(t, proxyAddresses()[i])
			for _, s := range []sendMode{
				{true, route.CompressionNone, 1},
				{false, route.CompressionNone, 1},
				{false, route.CompressionZstd, 1},
				{false, route.CompressionNone, 25},
			} {
				n := max(l.rate/100, 1000, 100*s.topics) // ten seconds or several windows
				if s.compression != route.CompressionNone {
					n *= 6
				}

				for range repetitions() {
					device := s.backlog(t, url, uniqueName(fmt.Sprint("link", i)), n)
					rate := device.drain(n / s.topics * s.topics)
					device.close()
					share, ages, travel := l.stats()
					t.Logf(
						"%-14v %2d topics %5.0f msg/s, utilization %.3f; receipt latency p50 %v, p99 %v, max %v (%v on the link alone); 200 KB take %v",
						s, s.topics, rate, share,
						ages[len(ages)/2].Round(time.Millisecond), ages[len(ages)*99/100].Round(time.Millisecond),
						ages[len(ages)-1].Round(time.Millisecond),
						travel.Round(time.Millisecond), l.transferTime(200_000))
				}
			}
		})
	}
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
