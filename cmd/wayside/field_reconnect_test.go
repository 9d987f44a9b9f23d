package main

import (
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	pulsarlog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/wire/wiretest"
)

// RC-07: the connection of a producer with a fixed name dies without a word. It gets its name back long before the
// broker's own PINGs would have shown that, and what it had sent meanwhile is stored. A living one keeps its name.
func TestFieldRC07AHalfOpenConnectionLosesTheName(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir())
	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: strings.TrimPrefix(b.url, "pulsar://"), Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()
	far, err := pulsar.NewClient(pulsar.ClientOptions{URL: "pulsar://" + link.Addr(), KeepAliveInterval: 4 * time.Second,
		Logger: pulsarlog.DefaultNopLogger(), MetricsRegisterer: prometheus.NewRegistry()})
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	named := pulsar.ProducerOptions{Topic: "t", Name: "sensor", DisableBatching: true, SendTimeout: 45 * time.Second}
	p := producerOf(t, far, named)
	publish(t, p, "before")
	if err := link.SetMode(wiretest.Blackhole); err != nil {
		t.Fatal(err)
	}
	pending := make(chan error, 1)
	p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte("lost")}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { pending <- err })
	cmdtest.Eventually(t, "it is swallowed", func() bool { return link.Counts(wiretest.Blackhole).LostBytes[wiretest.Up] > 0 })
	if err := link.SetMode(wiretest.Pass); err != nil { // the old connection stays mute
		t.Fatal(err)
	}
	if err := <-pending; err != nil {
		t.Fatal(err)
	}
	if n := link.Counts(wiretest.Pass).Accepted; n < 2 {
		t.Errorf("%d connections", n)
	}
	if _, err := b.official().CreateProducer(named); err == nil || !strings.Contains(err.Error(), "ProducerBusy") {
		t.Errorf("a second of that name: %v", err)
	}
}
