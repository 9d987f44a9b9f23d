package main

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/wire/wiretest"
)

// One wildcard route forwards many topics within limits.memory, whether the
// cloud is reachable, offline at first, or refuses every topic at first.
func TestBuiltManyRoutedTopics(t *testing.T) {
	provided(t, "WAYSIDE_BINARY")
	for i, c := range []struct {
		state                  string
		topics, messages, size int
	}{
		{"offline", 1500, 1, 1000},
		{"online", 1800, 1, 1000},
		{"refusing", 1500, 1, 1000},
		{"offline", 400, 1000, 20},
		{"offline", 400, 1, 100_000},
	} {
		if i == 0 || os.Getenv("WAYSIDE_RUN") == "full" {
			t.Run(fmt.Sprint(c), func(t *testing.T) { forwardManyTopics(t, c.state, c.topics, c.messages, c.size) })
		}
	}
}

// forwardManyTopics publishes messages of size bytes to each topic while the cloud is in the given state.
func forwardManyTopics(t *testing.T, state string, topics, messages, size int) {
	const limitMiB = 32
	cloud := serve(t, t.TempDir(), sets("limits.memory=1GiB", "topics.auto_create_namespaces=false")...)
	link := proxyBefore(t, cloud)
	setMode := func(m wiretest.Mode) {
		if err := link.SetMode(m); err != nil {
			t.Fatal(err)
		}
	}
	const createNamespace = "PUT /admin/v2/namespaces/public/up"
	if state != "refusing" {
		cloud.answers(createNamespace, 204, "")
	}
	if state == "offline" {
		setMode(wiretest.Reset)
	}
	p := launch(t, t.TempDir(), sets("uplink.url=pulsar://"+link.Addr(), `uplink.routes=[{from: "in-*", to: "public/up/{topic}"}]`)...)
	defer p.end()
	peak := p.watchMemory()

	client, payload := p.official(), make([]byte, size)
	var publishers sync.WaitGroup
	const workers = 10
	for w := range workers {
		publishers.Go(func() {
			for i := w; i < topics; i += workers {
				producer, err := client.CreateProducer(pulsar.ProducerOptions{Topic: fmt.Sprint("in-", i), SendTimeout: -1, BatchingMaxMessages: 100})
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
	command(t, "", "status", "--admin", p.admin) // lists every topic
	t.Logf("published: %.1f MiB", p.memory())
	setMode(wiretest.Pass)
	if state == "refusing" {
		cloud.answers(createNamespace, 204, "")
	}

	begin := time.Now()
	for sent := 0.0; sent < float64(topics*messages); {
		before := sent
		cmdtest.Eventually(t, fmt.Sprintf("more than %v messages are sent", before), func() bool {
			time.Sleep(time.Second) // a scrape visits every topic
			sent = p.figure("wayside_uplink_sent_total")
			return sent > before
		})
	}
	for i := range topics {
		cmdtest.Eventually(t, fmt.Sprint("the messages of topic ", i, " arrive"), func() bool {
			_, stats := cloud.get(fmt.Sprintf("/admin/v2/persistent/public/up/in-%d/stats", i))
			return strings.Contains(stats, fmt.Sprintf(`"msgInCounter":%d,`, messages))
		})
	}
	most := peak()
	t.Logf("drained in %v; peak anonymous memory %.1f MiB", time.Since(begin).Round(time.Second), most)
	if most > 1.25*limitMiB {
		t.Errorf("want at most 25%% over the limit of %d MiB", limitMiB)
	}
}

// watchMemory samples the process's anonymous memory until the returned function
// is called, which returns the peak in MiB.
func (p *process) watchMemory() (peak func() float64) {
	stop, result := make(chan struct{}), make(chan float64)
	go func() {
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		most := 0.0
		for {
			select {
			case <-tick.C:
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid)) // empty once the process has ended
				_, rest, _ := strings.Cut(string(status), "RssAnon:")
				var kib float64
				_, _ = fmt.Sscan(rest, &kib)
				most = max(most, kib/1024)
			case <-stop:
				result <- most
				return
			}
		}
	}()
	peak = sync.OnceValue(func() float64 { close(stop); return <-result })
	p.t.Cleanup(func() { peak() })
	return peak
}

// A route that is added over more stored topics than fit leaves the process within limits.memory.
func TestBuiltRouteOverTooManyStoredTopics(t *testing.T) {
	provided(t, "WAYSIDE_BINARY")
	const limitMiB, workers = 32, 10
	topics := 4000
	if os.Getenv("WAYSIDE_RUN") == "full" {
		topics = 7500 // nearly all that the metadata share holds
	}
	dir := t.TempDir()
	p := launch(t, dir)
	var creators sync.WaitGroup
	for w := range workers {
		creators.Go(func() {
			for i := w; i < topics; i += workers {
				p.answers(fmt.Sprint("PUT /admin/v2/persistent/public/default/in-", i), 204, "")
			}
		})
	}
	creators.Wait()
	p.end()

	cloud := serve(t, t.TempDir())
	p = launch(t, dir, sets("uplink.url="+cloud.url, `uplink.routes=[{from: "in-*", to: "out-{1}"}]`)...)
	defer p.end()
	peak := p.watchMemory()
	var deferred float64
	cmdtest.Eventually(t, "topics are deferred", func() bool {
		time.Sleep(time.Second) // a scrape visits every topic
		deferred = p.figure("wayside_uplink_deferred_topics")
		return deferred > 0
	})
	command(t, "", "status", "--admin", p.admin)
	most := peak()
	t.Logf("%v of %d topics are deferred; peak anonymous memory %.1f MiB", deferred, topics, most)
	if most > 1.25*limitMiB {
		t.Errorf("want at most 25%% over the limit of %d MiB", limitMiB)
	}
}
