package kafka

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

func TestBuiltOtherProtocols(t *testing.T) {
	t.Parallel()

	for _, c := range clients(t, wayside) {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			mqtt := harness.FreeAddr()
			b := startBroker(t, wayside, "listen.mqtt="+mqtt)
			t.Run("to-pulsar", func(t *testing.T) { testToPulsar(t, b, c) })
			t.Run("from-pulsar", func(t *testing.T) { testFromPulsar(t, b, c) })
			t.Run("gaps", func(t *testing.T) { testGaps(t, b, c) })
			t.Run("mqtt", func(t *testing.T) { testMQTT(t, b, c, mqtt) })
		})
	}
}

func receivePulsar(t *testing.T, c pulsar.Consumer) pulsar.Message {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()

	m, err := c.Receive(ctx)
	harness.Must(t, err)

	return m
}

func testToPulsar(t *testing.T, b *broker, c client) {
	consumer := harness.NewConsumer(t, harness.NewClient(t, b.wayside.URL), "to-pulsar", "check")
	records := c.sendable(
		record{key: []byte("pump"), value: []byte("21.5"), timestamp: past, headers: []header{{"unit", []byte("bar")}}},
		record{key: []byte("null value"), timestamp: past + 1},
		record{key: []byte("empty value"), value: []byte{}, timestamp: past + 2},
		record{value: []byte("null key")},
		record{key: []byte("\xff\xfe"), value: []byte("\x00\xff"), headers: []header{{"binary", []byte("\xff")}}},
	)
	keys := []string{"pump", "null value", "empty value", "", "//4="}
	properties := []map[string]string{0: {"unit": "bar"}, 4: {"binary;base64": "/w=="}}
	for _, codec := range c.codecs("none", "zstd") {
		start := time.Now().UnixMilli()
		c.send(t, b, "to-pulsar", codec, records)

		for i, r := range records {
			m := receivePulsar(t, consumer)
			at := m.EventTime().UnixMilli()
			if m.Key() != keys[i] || string(m.Payload()) != string(r.value) || m.IsNullValue() != (r.value == nil) ||
				!maps.Equal(m.Properties(), properties[i]) || (at != r.timestamp && (r.timestamp != 0 || at < start)) {
				t.Errorf("codec %s: %v at %d arrived with key %q, payload %q, null %t, properties %q, event time %d",
					codec, r, r.timestamp, m.Key(), m.Payload(), m.IsNullValue(), m.Properties(), at)
			}
		}
	}
}

// Chunked messages are skipped at the start, in the middle and at the end of a topic. Each has two chunks, and those
// in the middle take more responses without a record than librdkafka tolerates, unless they are control batches.
func testGaps(t *testing.T, b *broker, c client) {
	p, err := harness.NewClient(t, b.wayside.URL).CreateProducer(pulsar.ProducerOptions{
		Topic:           "gaps",
		EnableChunking:  true,
		DisableBatching: true,
	})
	harness.Must(t, err)
	defer p.Close()

	send := func(payloads ...[]byte) {
		for _, payload := range payloads {
			_, err := p.Send(t.Context(), &pulsar.ProducerMessage{Payload: payload})
			harness.Must(t, err)
		}
	}
	skipped := func() float64 { return b.wayside.Metric("wayside_kafka_skipped_entries_total") }
	harness.NewConsumer(t, harness.NewClient(t, b.wayside.URL), "gaps", "keep").Close()
	large := make([]byte, 6<<20)
	send(large, []byte("a"), large, large, large, large, large, large, large, []byte("b"), large)
	m := c.join(t, b, "gaps")
	records := take(t, 2, m)
	harness.Eventually(t, "the last gap to be skipped", func() bool { return skipped() >= 9 })
	send([]byte("c"))
	var got []string
	for _, r := range append(records, take(t, 1, m)...) {
		got = append(got, fmt.Sprint(r.offset, "=", string(r.value)))
	}

	if want := []string{"2=a", "17=b", "20=c"}; !slices.Equal(got, want) || skipped() != 9 {
		t.Errorf("got %q and %v skipped messages, want %q and 9", got, skipped(), want)
	}
}

func testFromPulsar(t *testing.T, b *broker, c client) {
	client := harness.NewClient(t, b.wayside.URL)
	start := time.Now()
	var want []record

	for _, compression := range []pulsar.CompressionType{
		pulsar.NoCompression, pulsar.LZ4, pulsar.ZLib, pulsar.ZSTD, pulsar.SNAPPY,
	} {
		for _, batching := range []bool{true, false} {
			p := harness.NewProducer(t, client, pulsar.ProducerOptions{
				Topic:                   "from-pulsar",
				CompressionType:         compression,
				DisableBatching:         !batching,
				BatchingMaxPublishDelay: time.Hour,
			})
			records := []record{
				{
					key:       []byte("pump"),
					value:     fmt.Append(nil, compression, batching),
					timestamp: past,
					headers:   []header{{"unit", []byte("bar")}},
				},
				{key: []byte("null value"), timestamp: past - 1},
				{value: []byte("no key and no event time")},
			}
			results := make(chan error, len(records))
			for _, r := range records {
				m := &pulsar.ProducerMessage{Key: string(r.key), Payload: r.value, Properties: map[string]string{}}
				if r.timestamp != 0 {
					m.EventTime = time.UnixMilli(r.timestamp)
				}

				for _, h := range r.headers {
					m.Properties[h.name] = string(h.value)
				}

				p.SendAsync(t.Context(), m, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
					results <- err
				})
			}

			harness.Must(t, p.FlushWithCtx(t.Context()))

			for range records {
				harness.Must(t, <-results)
			}

			want = append(want, records...)
		}
	}

	wantRecords(t, take(t, len(want), c.join(t, b, "from-pulsar")), want, start)
}

// MQTT messages are stored in the topic "mqtt", with the MQTT topic as the key. MQTT has neither
// timestamps nor null payloads.
func testMQTT(t *testing.T, b *broker, c client, addr string) {
	start := time.Now()
	unit := mqtttest.Properties{mqtttest.User("unit", "bar")}
	device := mqtttest.Connect(t, addr, mqtttest.V5, mqtttest.Packet{ClientID: "device", CleanStart: true})
	device.Subscribe("commands/#", 1)
	device.Publish(mqtttest.Packet{Topic: "plant/pump", Payload: "\x00\xff", QoS: 1, Properties: unit})
	got := take(t, 1, c.join(t, b, "mqtt"))
	slices.SortFunc(got[0].headers, func(a, b header) int { return strings.Compare(a.name, b.name) })
	wantRecords(t, got, []record{{key: []byte("plant/pump"), value: []byte("\x00\xff"), headers: []header{
		{"mqtt.client", []byte("device")}, {"mqtt.qos", []byte("1")}, {"unit", []byte("bar")},
	}}}, start)

	commands := []record{
		{key: []byte("commands/pump"), value: []byte("stop"), headers: []header{{"unit", []byte("bar")}}},
		{key: []byte("commands/valve"), headers: []header{{"unit", []byte("bar")}}},
	}
	c.send(t, b, "mqtt", "gzip", commands)

	for _, r := range commands {
		p := device.Receive()
		if p.Topic != string(r.key) || p.Payload != string(r.value) ||
			!slices.Equal(p.Properties.All(mqtttest.UserProperty), unit) {
			t.Errorf("%v arrived as %v", r, p)
		}
	}
}
