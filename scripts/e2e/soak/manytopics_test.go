package soak

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// One wildcard route forwards many topics within allowedMiB, whether the
// cloud is reachable, offline at first, or refuses every topic at first.
func TestBuiltManyRoutedTopics(t *testing.T) {
	for i, c := range []struct {
		state                  string
		topics, messages, size int
	}{
		{"offline", 2400, 1, 1000},
		{"online", 2400, 1, 1000},
		{"refusing", 2400, 1, 1000},
		{"offline", 800, 1000, 20},
		{"offline", 800, 1, 100_000},
	} {
		if i == 0 || harness.Full() {
			t.Run(fmt.Sprint(c), func(t *testing.T) { forwardManyTopics(t, c.state, c.topics, c.messages, c.size) })
		}
	}
}

// forwardManyTopics publishes messages of size bytes to each topic while the cloud is in the given state.
func forwardManyTopics(t *testing.T, state string, topics, messages, size int) {
	cloud := harness.StartBroker(t, t.TempDir(),
		harness.Set("limits.memory=1GiB", "topics.auto_create_namespaces=false")...)
	link := cloud.Proxy()
	setMode := func(m wiretest.Mode) {
		harness.Must(t, link.SetMode(m))
	}
	const createNamespace = "/admin/v2/namespaces/public/up"
	if state != "refusing" {
		cloud.Request(t, "PUT", createNamespace, "")
	}

	if state == "offline" {
		setMode(wiretest.Reset)
	}

	p := harness.StartBroker(t, t.TempDir(), harness.Set("uplink.url=pulsar://"+link.Addr(),
		`uplink.routes=[{from: "in-*", to: "public/up/{topic}"}]`)...)
	defer p.Stop()

	peak := p.WatchMemory()

	client := p.Client()
	payload := make([]byte, size)
	var publishers sync.WaitGroup
	const workers = 10
	for w := range workers {
		publishers.Go(func() {
			for i := w; i < topics; i += workers {
				producer, err := client.CreateProducer(pulsar.ProducerOptions{
					Topic:               fmt.Sprint("in-", i),
					SendTimeout:         -1,
					BatchingMaxMessages: 100,
				})
				if err == nil {
					for range messages - 1 { // a failure shows as a missing message
						producer.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: payload}, nil)
					}

					_, err = producer.Send(t.Context(), &pulsar.ProducerMessage{Payload: payload})
					producer.Close()
				}

				if err != nil {
					t.Errorf("topic %d: %v", i, err)
					return
				}
			}
		})
	}

	publishers.Wait()
	harness.Run(t, "status", "--all", "--admin", p.AdminURL) // lists every topic
	t.Logf("published: %.1f MiB", p.MemoryMiB())
	setMode(wiretest.Pass)
	if state == "refusing" {
		cloud.Request(t, "PUT", createNamespace, "")
	}

	begin := time.Now()

	for sent := 0.0; sent < float64(topics*messages); {
		before := sent
		harness.Eventually(t, fmt.Sprintf("more than %v messages are sent", before), func() bool {
			time.Sleep(time.Second) // a scrape visits every topic
			sent = p.Metric("wayside_uplink_sent_total")
			return sent > before
		})
	}

	for i := range topics {
		harness.Eventually(t, fmt.Sprint("the messages of topic ", i, " arrive"), func() bool {
			// 404 until the topic exists
			_, stats, _ := cloud.Do("GET", fmt.Sprintf("/admin/v2/persistent/public/up/in-%d/stats", i), "")
			return strings.Contains(stats, fmt.Sprintf(`"msgInCounter":%d,`, messages))
		})
	}

	maxMiB := peak()
	t.Logf("drained in %v; peak anonymous memory %.1f MiB", time.Since(begin).Round(time.Second), maxMiB)
	if maxMiB > allowedMiB {
		t.Errorf("want at most %d MiB", allowedMiB)
	}
}

// A route that is added over more stored topics than fit leaves the process within allowedMiB.
func TestBuiltRouteOverTooManyStoredTopics(t *testing.T) {
	const workers = 10
	topics := 4000
	if harness.Full() {
		topics = 12_000 // nearly all that the metadata share holds
	}

	dir := t.TempDir()
	p := harness.StartBroker(t, dir)
	var creators sync.WaitGroup
	for w := range workers {
		creators.Go(func() {
			for i := w; i < topics; i += workers {
				status, body, err := p.Do("PUT", fmt.Sprint("/admin/v2/persistent/public/default/in-", i), "")
				if status != http.StatusNoContent {
					t.Errorf("create topic %d: status %d, error %v: %s", i, status, err, body)
				}
			}
		})
	}

	creators.Wait()
	p.Stop()

	cloud := harness.StartBroker(t, t.TempDir())
	p = harness.StartBroker(t, dir,
		harness.Set("uplink.url="+cloud.URL, `uplink.routes=[{from: "in-*", to: "out-{1}"}]`)...)
	defer p.Stop()

	peak := p.WatchMemory()

	// The count appears when every topic has its subscription, and each of those takes a sync.
	var deferred, syncs float64
	for deferred == 0 {
		if syncs > float64(10*topics) {
			t.Fatalf("no topic is deferred after %v syncs", syncs)
		}

		before := syncs
		harness.Eventually(t, "topics are deferred, or more subscriptions are stored", func() bool {
			time.Sleep(time.Second) // a scrape visits every topic
			syncs = p.Metric("wayside_store_syncs_total")
			deferred = p.Metric("wayside_uplink_deferred_topics")
			return deferred > 0 || syncs > before+100
		})
	}

	harness.Run(t, "status", "--all", "--admin", p.AdminURL)
	maxMiB := peak()
	t.Logf("%v of %d topics are deferred after %v syncs; peak anonymous memory %.1f MiB",
		deferred, topics, syncs, maxMiB)
	if maxMiB > allowedMiB {
		t.Errorf("want at most %d MiB", allowedMiB)
	}
}
