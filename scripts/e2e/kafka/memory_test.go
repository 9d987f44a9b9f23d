package kafka

import (
	"context"
	"crypto/rand"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/scripts/e2e/harness"
)

// Consumers that request 50 MiB and never read stay within the default memory limit, and other
// clients continue.
func TestBuiltConsumersThatNeverRead(t *testing.T) {
	const consumers, limitMiB, maxDelay = 100, 32, 5 * time.Second
	for name, batchSize := range map[string]int32{"16 KiB batches": 16 << 10, "1 MB batches": 1_000_000} {
		t.Run(name, func(t *testing.T) {
			b := startBroker(t, wayside)
			peakMiB := b.wayside.WatchMemory()
			harness.NewConsumer(t, b.wayside.Client(), "backlog", "keep").Close()
			b.createTopic(t, "other", 1)
			c, err := kgo.NewClient(kgo.SeedBrokers(b.addr), kgo.ConsumeTopics("other"),
				kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(batchSize))
			harness.Must(t, err)
			defer c.Close()
			backlog := make([]*kgo.Record, 60<<10)
			for i := range backlog {
				backlog[i] = &kgo.Record{Topic: "backlog", Value: make([]byte, 1<<10)}
				rand.Read(backlog[i].Value)
			}
			harness.Must(t, c.ProduceSync(t.Context(), backlog...).FirstErr())
			before := roundTrips(t, c, 2*time.Second)
			t.Logf("before: peak %.1f MiB, round trips: median %v, longest %v", peakMiB(), before[len(before)/2], slices.Max(before))

			for range consumers {
				requestWithoutReading(t, b.addr, "backlog")
			}
			during := roundTrips(t, c, 15*time.Second)
			t.Logf("with the consumers: peak %.1f MiB, round trips: median %v, longest %v", peakMiB(), during[len(during)/2], slices.Max(during))
			connections, sent := b.wayside.Metric("wayside_kafka_connections"), b.wayside.Metric("wayside_kafka_out_bytes_total")
			if t.Logf("%v connections, %.0f MiB fetched", connections, sent/(1<<20)); sent < consumers*(64<<10) {
				t.Error("the consumers were not served")
			}
			if slices.Max(during) > maxDelay {
				t.Errorf("want round trips of at most %v", maxDelay)
			}

			// A consumer of the same large batches must get through too.
			start := time.Now()
			take(t, len(backlog), franz().join(t, b, "backlog"))
			t.Logf("another consumer read 60 MiB in %v: peak %.1f MiB", time.Since(start).Round(time.Millisecond), peakMiB())
			if peakMiB() > limitMiB {
				t.Errorf("want at most %d MiB", limitMiB)
			}
		})
	}
}

// requestWithoutReading opens a connection and sends enough Fetch requests to fill its socket buffers.
func requestWithoutReading(t *testing.T, addr, topic string) {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	harness.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.PartitionMaxBytes = 50 << 20
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MaxBytes, req.MinBytes, req.MaxWaitMillis = 12, 50<<20, 1, 500
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	var frames []byte
	for id := range int32(200) {
		frames = append(frames, kmsg.NewRequestFormatter().AppendRequest(nil, req, id)...)
	}
	_, err = conn.Write(frames)
	harness.Must(t, err)
}

// roundTrips produces and consumes one record at a time for d, and returns the sorted durations.
func roundTrips(t *testing.T, c *kgo.Client, d time.Duration) (durations []time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d+harness.Timeout)
	defer cancel()
	for end := time.Now().Add(d); time.Now().Before(end); {
		start := time.Now()
		harness.Must(t, c.ProduceSync(ctx, &kgo.Record{Topic: "other", Value: []byte("21.5")}).FirstErr())
		harness.Must(t, c.PollFetches(ctx).Err())
		durations = append(durations, time.Since(start).Round(10*time.Microsecond))
	}
	slices.Sort(durations)
	return durations
}
