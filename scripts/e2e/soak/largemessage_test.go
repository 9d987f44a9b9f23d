package soak

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// A backlog of large messages on several topics is forwarded or dead-lettered within allowedMiB.
func TestBuiltLargeBacklogDrainsWithinMemory(t *testing.T) {
	for i, c := range []largeBacklog{
		{"zstd refused", pulsar.ZSTD, false, true},
		{"zstd accepted", pulsar.ZSTD, false, false},
		{"lz4 refused", pulsar.LZ4, false, true},
		{"lz4 accepted", pulsar.LZ4, false, false},
		{"zstd batch refused", pulsar.ZSTD, true, true},
		{"zstd batch accepted", pulsar.ZSTD, true, false},
		{"plain refused", pulsar.NoCompression, false, true},
		{"plain accepted", pulsar.NoCompression, false, false},
	} {
		if i == 0 || harness.Full() {
			t.Run(c.name, c.drain)
		}
	}
}

type largeBacklog struct {
	name    string
	codec   pulsar.CompressionType
	batched bool
	refused bool // by the cloud, as too large
}

func (l largeBacklog) drain(t *testing.T) {
	const topics, messages = 8, 3
	cloudLimit := "5MiB"
	counter := "wayside_uplink_sent_total"
	if l.refused {
		cloudLimit = "1MiB"
		counter = "wayside_uplink_dead_letters_total"
	}

	cloud := harness.StartBroker(t, t.TempDir(),
		harness.Set("limits.memory=1GiB", "limits.message_size="+cloudLimit)...)
	link := cloud.Proxy()
	harness.Must(t, link.SetMode(wiretest.Reset))
	var consumer pulsar.Consumer
	if !l.refused {
		var err error
		consumer, err = cloud.Client().Subscribe(pulsar.ConsumerOptions{Topic: "out-0", SubscriptionName: "check"})
		if err != nil {
			t.Fatal(err)
		}
		defer consumer.Close()
	}

	dir := t.TempDir()
	settings := harness.Set("uplink.url=pulsar://"+link.Addr(), `uplink.routes=[{from: "in-*", to: "out-{1}"}]`)
	p := harness.StartBroker(t, dir, settings...)
	client := p.Client()
	payload := make([]byte, 4_500_000)
	_, _ = rand.Read(payload) // it never fails

	for i := range topics {
		producer, err := client.CreateProducer(pulsar.ProducerOptions{
			Topic:           fmt.Sprint("in-", i),
			CompressionType: l.codec,
			DisableBatching: !l.batched,
			BatchingMaxSize: 5 << 20,
		})
		harness.Must(t, err)

		for range messages {
			if _, err := producer.Send(t.Context(), &pulsar.ProducerMessage{Key: "k", Payload: payload}); err != nil {
				t.Fatal(err)
			}
		}

		producer.Close()
	}

	p.Stop()

	harness.Must(t, link.SetMode(wiretest.Pass))
	p = harness.StartBroker(t, dir, settings...)
	defer p.Stop()

	peak := p.WatchMemory()
	for done := 0.0; done < topics*messages; {
		before := done
		harness.Eventually(t, fmt.Sprintf("%s exceeds %v", counter, before), func() bool {
			time.Sleep(100 * time.Millisecond) // scrapes take memory too
			done = p.MetricSum(counter)
			return done > before
		})
	}

	maxMiB := peak()
	t.Logf("peak anonymous memory %.1f MiB", maxMiB)
	if maxMiB > allowedMiB {
		t.Errorf("want at most %d MiB", allowedMiB)
	}

	if consumer != nil {
		if m, err := consumer.Receive(t.Context()); err != nil || m.Key() != "k" || !bytes.Equal(m.Payload(), payload) {
			t.Errorf("the cloud does not have the message as published; error %v", err)
		}
	}
}
