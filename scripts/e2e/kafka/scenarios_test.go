package kafka

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/scripts/e2e/harness"
)

// Both brokers must pass the same scenarios with every client.
func TestBuiltClients(t *testing.T) {
	for _, kind := range []string{wayside, apache} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()

			for _, c := range clients(t, kind) {
				t.Run(c.name, func(t *testing.T) {
					t.Parallel()
					b := startBroker(t, kind)
					if kind == apache { // on a busy machine, Sarama gives up before Kafka has created a topic for it
						b.createTopic(t, "codecs", 1)
						b.createTopic(t, "fields", 1)
					}

					t.Run("codecs", func(t *testing.T) { testCodecs(t, b, c) })
					t.Run("fields", func(t *testing.T) { testFields(t, b, c) })
					t.Run("group", func(t *testing.T) { testGroup(t, b, c) }) // last, because it restarts b
				})
			}
		})
	}
}

// numbered returns n compressible records with distinct keys.
func numbered(prefix string, n int) (records []record) {
	for i := range n {
		key := fmt.Sprintf("%s-%04d", prefix, i)
		records = append(records, record{key: []byte(key), value: []byte(strings.Repeat(key+" ", 100))})
	}

	return records
}

// wantRecords checks that got has the records of want, in order and from offset 0. A timestamp that
// was left to the producer must be between start and now.
func wantRecords(t *testing.T, got, want []record, start time.Time) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("received %d records, want %d", len(got), len(want))
	}

	for i, w := range want {
		earliest := w.timestamp
		latest := w.timestamp
		if w.timestamp == 0 {
			earliest = start.UnixMilli()
			latest = time.Now().UnixMilli()
		}

		g := got[i]
		if g.String() != w.String() || g.offset != int64(i) || g.timestamp < earliest || g.timestamp > latest {
			t.Fatalf("record %d:\n got offset %d, timestamp %d, %.200v\nwant timestamp %d to %d, %.200v",
				i, g.offset, g.timestamp, g, earliest, latest, w)
		}
	}
}

// On Wayside, the first record creates the topic.
func testCodecs(t *testing.T, b *broker, c client) {
	var want []record
	start := time.Now()
	stored := 0

	for _, codec := range c.codecs("none", "gzip", "snappy", "lz4", "zstd") {
		records := numbered(codec, 500)
		c.send(t, b, "codecs", codec, records)
		want = append(want, records...)
		if b.kind != wayside {
			continue
		}

		// librdkafka silently sends uncompressed batches to a broker that lacks some request versions.
		var stats struct{ BytesInCounter int }
		b.wayside.GetJSON(t, "/admin/v2/persistent/public/default/codecs/stats", &stats)
		size := stats.BytesInCounter - stored
		raw := len(records) * len(records[0].value)
		if compressed := size < raw/2; compressed != (codec != "none") {
			t.Errorf("codec %s: %d bytes of values were stored in %d bytes", codec, raw, size)
		}

		stored += size
	}

	wantRecords(t, take(t, len(want), c.join(t, b, "codecs")), want, start)
}

// past is a timestamp that no client would choose.
const past = 1_700_000_000_123

// sendable returns the records without what the client cannot send.
func (c client) sendable(records ...record) []record {
	for i := range records {
		r := &records[i]
		if c.noTimestamps {
			r.timestamp = 0
		}

		if c.noNullHeaders {
			r.headers = slices.DeleteFunc(slices.Clone(r.headers), func(h header) bool { return h.value == nil })
		}

		if c.noRepeatedHeaders {
			seen := map[string]bool{}
			r.headers = slices.DeleteFunc(slices.Clone(r.headers), func(h header) (repeated bool) {
				repeated = seen[h.name]
				seen[h.name] = true
				return repeated
			})
		}

		if c.noEmptyFields { // appending nothing to nil gives nil
			r.key = append([]byte(nil), r.key...)
			r.value = append([]byte(nil), r.value...)
			r.headers = slices.Clone(r.headers)
			for j, h := range r.headers {
				r.headers[j].value = append([]byte(nil), h.value...)
			}
		}
	}

	return records
}

func testFields(t *testing.T, b *broker, c client) {
	want := c.sendable(
		record{key: []byte("pump"), value: []byte("21.5"), timestamp: past},
		record{key: []byte("earlier"), value: []byte("21.4"), timestamp: past - 1000},
		record{value: []byte("null key")},
		record{key: []byte{}, value: []byte("empty key")},
		record{key: []byte("null value")},
		record{key: []byte("empty value"), value: []byte{}},
		record{key: []byte("\xff\xfe"), value: []byte("\x00\xff")},
		record{key: []byte("headers"), value: []byte("v"), headers: []header{
			{"z", []byte("1")}, {"a", []byte("2")}, {"z", []byte("3")}, {"empty", []byte{}}, {"null", nil},
			{"binary", []byte("\xff")}, {"a;null", []byte("4")}, {"a;base64", []byte("AA==")},
		}},
		record{key: []byte("large"), value: []byte(strings.Repeat("x", 900_000))},
	)
	start := time.Now()
	c.send(t, b, "fields", "none", want)
	wantRecords(t, take(t, len(want), c.join(t, b, "fields")), want, start)
}

// Each step waits for the automatic commit, so no record may arrive twice.
func testGroup(t *testing.T, b *broker, c client) {
	const topic, partitions, count = "group", 4, 100
	b.createTopic(t, topic, partitions)
	total := 0
	next := map[int32]int64{}
	send := func(step string) {
		t.Helper()
		c.send(t, b, topic, "none", numbered(step, count))
		total += count
	}
	receive := func(step string, members ...*member) {
		t.Helper()
		var got, want []string
		for _, r := range take(t, count, members...) {
			if r.offset != next[r.partition] {
				t.Fatalf("%s: partition %d: got offset %d, want %d", step, r.partition, r.offset, next[r.partition])
			}

			next[r.partition]++
			got = append(got, r.String())
		}

		for _, r := range numbered(step, count) {
			want = append(want, r.String())
		}

		if slices.Sort(got); !slices.Equal(got, want) {
			t.Fatalf("%s: received other records than were sent: %.30q", step, got)
		}
	}
	awaitCommit := func(step string) {
		t.Helper()
		b.retry(t, 2*harness.Timeout, func(ctx context.Context, admin *kgo.Client) error {
			sum, err := committed(ctx, admin, topic)
			if err == nil && sum != total {
				err = fmt.Errorf("%s: the committed offsets add up to %d, want %d", step, sum, total)
			}

			return err
		})
	}
	exchange := func(step string, members ...*member) {
		t.Helper()
		harness.Eventually(t, step+": an even assignment", func() bool {
			var all []int32
			for _, m := range members {
				if len(m.assigned()) != partitions/len(members) {
					return false
				}

				all = append(all, m.assigned()...)
			}

			slices.Sort(all)

			return slices.Equal(all, []int32{0, 1, 2, 3})
		})
		send(step)
		receive(step, members...)
		awaitCommit(step)
	}

	first := c.join(t, b, topic)
	exchange("alone", first)
	second := c.join(t, b, topic)
	exchange("joined", first, second)
	first.leave()
	exchange("left", second)

	// Apache Kafka keeps the members of a group. Wayside does not, and the client must join again.
	b.kill()
	if b.kind == wayside {
		second.assign(nil)
		time.Sleep(4 * time.Second) // the outage is long enough for each client to fail to connect several times
	}

	b.start(t)
	awaitCommit("restart")
	exchange("restarted", second)

	second.leave()
	send("absent")
	receive("absent", c.join(t, b, topic))
}
