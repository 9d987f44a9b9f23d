package kafka

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// Through kills, lost responses and a full quota, every record of an idempotent producer arrives in
// the cloud once and in order.
func TestCloudIdempotentProducers(t *testing.T) {
	kills, err := strconv.Atoi(harness.Env(t, "WAYSIDE_KILLS"))
	harness.Must(t, err)
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	sleepUpTo := func(d time.Duration) { time.Sleep(time.Duration(rng.Int64N(int64(d)))) }
	cloud := harness.FindPulsar(t)
	cloudClient := harness.NewClient(t, cloud.URL)
	cloudLink := cloud.Listeners[0].Proxy(t, wiretest.ProxyOptions{DropRest: true})
	linkAddr := harness.FreeAddr()
	b := startBroker(t, wayside, "kafka.advertised="+linkAddr, "storage.quota=4MiB",
		"uplink.url=pulsar://"+cloudLink.Addr(), `uplink.routes=[{from: "*"}]`)
	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: b.addr, Listen: linkAddr, Raw: true})
	harness.Must(t, err)
	t.Cleanup(func() { link.Close() })

	var streams []*stream
	for _, c := range []client{franz(), java(t), kcat()} {
		topic := fmt.Sprint(c.name, "-", time.Now().UnixMilli())
		harness.NewConsumer(t, cloudClient, topic, "check").Close()
		b.createTopic(t, topic, 1)
		streams = append(streams, startStream(t, c, target{addr: linkAddr, topic: topic, codec: "none", kills: true}))
	}

	var lostResponses, fullQuotas int
	var duplicates float64
	for round := range kills {
		for _, s := range streams {
			s.awaitProgress(t, b)
		}

		sleepUpTo(200 * time.Millisecond)
		if round%20 == 2 {
			harness.Must(t, cloudLink.SetMode(wiretest.Reset))
			refused := b.wayside.Metric("wayside_kafka_refused_total")
			harness.Eventually(t, "the quota to refuse batches", func() bool {
				return b.wayside.Metric("wayside_kafka_refused_total") > refused+10
			})
			fullQuotas++
			if fullQuotas%2 == 0 { // otherwise the broker is killed with a full quota
				harness.Must(t, cloudLink.SetMode(wiretest.Pass))

				for _, s := range streams {
					s.awaitProgress(t, b)
				}
			}
		}

		// The producers resend the batches whose responses are lost, to this process or to the next.
		for range rng.IntN(3) {
			harness.Must(t, link.SetMode(wiretest.Pass))
			link.ResetAll()
			sleepUpTo(300 * time.Millisecond)
			harness.Must(t, link.SetMode(wiretest.DropDown))
			sleepUpTo(100 * time.Millisecond)
			lostResponses++
		}

		duplicates += b.wayside.Metric("wayside_kafka_duplicates_total")
		b.kill()
		harness.Must(t, link.SetMode(wiretest.Pass))
		harness.Must(t, cloudLink.SetMode(wiretest.Pass))
		link.ResetAll()
		b.start(t)
	}

	t.Logf("%d kills, %d periods of lost responses, %d full quotas, %v resent batches recognized",
		kills, lostResponses, fullQuotas, duplicates)
	if duplicates == 0 {
		t.Error("no producer resent a stored batch")
	}

	for _, s := range streams {
		s.stopping.Store(true)
	}

	for _, s := range streams {
		<-s.done
		harness.Must(t, s.err)
		// A last record from another producer follows any duplicate.
		franz().send(t, b, s.topic, "none", []record{streamRecord(s.count)})
		consumer := harness.NewConsumer(t, cloudClient, s.topic, "check")
		for n := range s.count + 1 {
			m := receivePulsar(t, consumer)
			want := streamRecord(n)
			if m.Key() != string(want.key) || string(m.Payload()) != string(want.value) {
				t.Fatalf("%s: message %d in the cloud has the key %q and the payload %.20q",
					s.topic, n, m.Key(), m.Payload())
			}
		}

		consumer.Close()
		t.Logf("%s: %d records arrived once and in order", s.topic, s.count)
	}
}

// stream is a producer that sends numbered records until it is stopped.
type stream struct {
	topic    string
	stopping atomic.Bool
	done     chan struct{}
	count    int // valid after done is closed, like err
	err      error
}

func streamRecord(n int) record {
	key := fmt.Sprintf("%08d", n)
	return record{key: []byte(key), value: []byte(strings.Repeat(key, 100))}
}

func startStream(t *testing.T, c client, to target) *stream {
	s := &stream{topic: to.topic, done: make(chan struct{})}
	go func() {
		defer close(s.done)

		s.err = c.produce(t.Context(), to, func(yield func(record) bool) {
			for !s.stopping.Load() && yield(streamRecord(s.count)) {
				s.count++
				time.Sleep(3 * time.Millisecond)
			}
		})
	}()
	t.Cleanup(func() { <-s.done })

	return s
}

// awaitProgress waits until the broker stores another record of the stream.
func (s *stream) awaitProgress(t *testing.T, b *broker) {
	t.Helper()
	stored := func() int {
		var stats struct{ MsgInCounter int }
		b.wayside.GetJSON(t, "/admin/v2/persistent/public/default/"+s.topic+"/stats", &stats)
		return stats.MsgInCounter
	}
	before := stored()
	harness.Eventually(t, "a record in "+s.topic, func() bool {
		select {
		case <-s.done:
			t.Fatalf("the producer of %s stopped: %v", s.topic, s.err)
		default:
		}

		return stored() > before
	})
}
