package uplink

import (
	"bytes"
	"compress/zlib"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

type hostileEntry struct {
	name   string
	data   []byte
	reason string // part of the dead letter's reason
	// scripted entries are refused, filtered or not reliably delivered by a real broker.
	scripted bool
}

func zlibOf(plain []byte) []byte {
	var out bytes.Buffer
	w, _ := zlib.NewWriterLevel(&out, zlib.BestSpeed) // the level is valid
	_, _ = w.Write(plain)                             // a bytes.Buffer does not fail
	_ = w.Close()
	return out.Bytes()
}

func hostileEntries() []hostileEntry {
	type meta = pulsarpb.MessageMetadata
	batchOf := func(n int32, payload []byte) []byte { return cloudEntry(&meta{NumMessagesInBatch: &n}, payload) }
	compressed := func(kind pulsarpb.CompressionType, size uint32, payload []byte) []byte {
		return cloudEntry(&meta{Compression: &kind, UncompressedSize: &size}, payload)
	}
	single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, []byte("x"))
	properties := slices.Repeat([]*pulsarpb.KeyValue{local.Property("", "")}, 10_001)
	crowded, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{Properties: properties}, []byte("x"))
	zeros := zlibOf(make([]byte, 1<<20))
	damaged := plainEntry("damaged")
	damaged[len(damaged)-1] ^= 1
	return []hostileEntry{
		{name: "batch of one in two bytes", data: batchOf(1, []byte("hi")), reason: "batch claims 1 messages"},
		{name: "batch with a bad size", data: batchOf(1, []byte("\xff\xff\xff\xffxxxx")), reason: "batched metadata"},
		{name: "batch with trailing bytes", data: batchOf(1, append(single, single...)), reason: "behind the last"},
		{name: "batch of none", data: batchOf(0, single), reason: "batch claims 0", scripted: true},
		{name: "batch of 2^31-1", data: batchOf(math.MaxInt32, single), reason: "batch claims 2147483647"},
		{name: "batch of -2^31", data: batchOf(math.MinInt32, single), reason: "batch claims -2147483648", scripted: true},
		{name: "batch of 5000 in one", data: batchOf(5000, single), reason: "batch claims 5000"},
		{name: "zlib bomb", data: compressed(pulsarpb.CompressionType_ZLIB, 256<<20, zeros), reason: "limits.memory"},
		{name: "zlib bomb that lies", data: compressed(pulsarpb.CompressionType_ZLIB, 10, zeros), reason: "ZLIB"},
		{name: "bad lz4", data: compressed(pulsarpb.CompressionType_LZ4, 100, []byte("\xff\xff")), reason: "LZ4"},
		{name: "bad zstd", data: compressed(pulsarpb.CompressionType_ZSTD, 100, []byte("no")), reason: "ZSTD"},
		{name: "snappy of 4 GiB", data: compressed(pulsarpb.CompressionType_SNAPPY, 100, []byte("\xff\xff\xff\xff\x0f")), reason: "SNAPPY"},
		{name: "unknown codec", data: compressed(9, 0, nil), reason: "compression type 9", scripted: true},
		{name: "negative chunk total", data: chunkEntry("u", 0, 2, -1, "x"), reason: "chunk 0 of 2"},
		{name: "chunk total of 2 GiB", data: chunkEntry("u", 0, 2, math.MaxInt32, "x"), reason: "chunked message of"},
		{name: "2^31-1 chunks", data: chunkEntry("u", 0, math.MaxInt32, 100, "x"), reason: "chunk 0 of"},
		{name: "chunk without UUID", data: chunkEntry("", 0, 2, 2, "x"), reason: "UUID"},
		{name: "chunked batch", data: cloudEntry(&meta{Uuid: proto.String("u"), NumChunksFromMsg: proto.Int32(2), NumMessagesInBatch: proto.Int32(1)}, single), reason: "chunk and a batch"},
		{name: "too many properties", data: cloudEntry(&meta{Properties: properties}, []byte("x")), reason: "properties"},
		{name: "too many batched properties", data: batchOf(1, crowded), reason: "properties"},
		{name: "marker", data: cloudEntry(&meta{MarkerType: proto.Int32(21)}, nil), reason: "marker", scripted: true},
		{name: "wrong checksum", data: damaged, reason: "checksum", scripted: true},
		{name: "no metadata", data: []byte("abc"), reason: "malformed metadata", scripted: true},
		{name: "cut broker metadata", data: []byte("\x0e\x02\xff\xff\xff\xff"), reason: "broker entry metadata", scripted: true},
	}
}

// checkHostile publishes each entry followed by a valid one. It expects one dead letter with
// the entry's exact bytes for each, and all valid messages once and in order.
func checkHostile(t *testing.T, r *fixture, cases []hostileEntry, publish func(...[]byte)) {
	var want []string
	for _, c := range cases {
		publish(c.data, plainEntry(c.name))
		want = append(want, c.name)
	}
	n := int64(len(cases))
	r.down(func(s api.DownlinkStatus) bool { return s.Received == n && s.DeadLetters == n })
	if got := r.storedPayloads("landing"); !slices.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}
	listed := r.list(api.DeadLetterQuery{}).Messages
	for i, payload := range r.storedPayloads("wayside.dlq") {
		if c := cases[i]; payload != string(c.data) || !strings.Contains(listed[i].Reason, c.reason) || !listed[i].Downlink {
			t.Errorf("%s: dead letter of %d bytes: %+v", c.name, len(payload), listed[i])
		}
	}
}

func TestDownlinkDeadLettersInvalidEntries(t *testing.T) {
	f := startFakeSource(t)
	r := newDownlinkFixture(t, f.url(), "t", nil)
	checkHostile(t, r, hostileEntries(), f.publish)
	r.eventually("all acknowledgements", f.allAcked)
}

// directPulsar returns the URL of the real Pulsar, without a proxy.
func directPulsar(t *testing.T) string {
	url := os.Getenv("WAYSIDE_PULSAR")
	if url == "" {
		t.Skip("WAYSIDE_PULSAR is not set; scripts/e2e/uplink/run starts a Pulsar")
	}
	return url
}

// rawProducer returns a function that publishes entries on the real Pulsar as they are.
func rawProducer(t *testing.T, url, topic string) func(...[]byte) {
	p, err := wiretest.Dial(strings.TrimPrefix(url, "pulsar://"), 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	exchange := func(cmd proto.Message, entry []byte, want pulsarpb.BaseCommand_Type) {
		t.Helper()
		if err := p.SendEntry(cmd, entry); err != nil {
			t.Fatal(err)
		}
		if _, err := p.Expect(want); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}
	topic, id := "persistent://public/default/"+topic, uint64(0)
	return func(entries ...[]byte) {
		t.Helper()
		for _, entry := range entries { // a producer each, so that deduplication drops nothing
			id++
			exchange(&pulsarpb.CommandProducer{Topic: &topic, ProducerId: &id, RequestId: &id}, nil, pulsarpb.BaseCommand_PRODUCER_SUCCESS)
			exchange(&pulsarpb.CommandSend{ProducerId: &id, SequenceId: proto.Uint64(0)}, entry, pulsarpb.BaseCommand_SEND_RECEIPT)
		}
	}
}

func TestCloudDownlinkDeadLettersInvalidEntries(t *testing.T) {
	url, topic := directPulsar(t), fresh("hostile")
	r := newDownlinkFixture(t, url, topic, nil)
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	publish := rawProducer(t, url, topic)
	cases := slices.DeleteFunc(hostileEntries(), func(c hostileEntry) bool { return c.scripted })
	checkHostile(t, r, cases, publish)

	// Schema versions that the cloud never assigned do not stall the topic either.
	versions := []string{"abc", "\x00\x00\x00\x00\x00\x00\x03\x00", "\xff\xff\xff\xff\xff\xff\xff\x00"}
	for _, v := range versions {
		publish(cloudEntry(&pulsarpb.MessageMetadata{SchemaVersion: []byte(v)}, []byte("x")))
	}
	if s := r.down(received(int64(len(cases) + len(versions)))); s.WithoutSchema != int64(len(versions)) {
		t.Errorf("%d messages counted as stored without a schema, want %d", s.WithoutSchema, len(versions))
	}
}

// An entry that does not fit into memory is skipped on the wire and leaves a dead letter
// with its beginning.
func TestDownlinkDoesNotReadOversizedEntry(t *testing.T) {
	f := startFakeSource(t)
	f.publish(plainEntry(strings.Repeat("x", 6<<20)), plainEntry("next"))
	r := newDownlinkFixture(t, f.url(), "t", nil)
	r.down(func(s api.DownlinkStatus) bool { return s.Received == 1 && s.DeadLetters == 1 })
	if m := r.list(api.DeadLetterQuery{}).Messages[0]; m.Size != 4096 || !strings.Contains(m.Reason, "only its first 4096 bytes") {
		t.Errorf("dead letter: %+v", m)
	}
}

// FuzzDownlinkEntry checks that any entry is acknowledged, does not hold up the next one,
// leaks no memory, and reaches the target topic only if consumers can open it.
func FuzzDownlinkEntry(f *testing.F) {
	for _, c := range hostileEntries() {
		if m, err := wire.ParseMessage(c.data); err == nil && len(c.data) < 100 {
			f.Add(c.data[m.MetadataAt-4:], int64(0))
		}
	}
	f.Add(batchEntry("a", strings.Repeat("b", 300), "c")[6:], int64(6))
	f.Add(chunkEntry("u", 0, 2, 900, strings.Repeat("c", 500))[6:], int64(0))
	// The inputs have no checksum, which the fuzzer could not keep valid.
	f.Fuzz(func(t *testing.T, entry []byte, ackSet int64) {
		cloud, e := startFakeSource(t), feedEntry{data: entry}
		if ackSet != 0 {
			e.ackSet = []int64{ackSet}
		}
		cloud.add(e, feedEntry{data: plainEntry("next")})
		r := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) { o.MaxMessageSize, o.BackoffMin = 256, time.Millisecond })
		r.eventually("all acknowledgements", cloud.allAcked)
		stored := r.entries("landing")
		if m, _ := opened(t, &stored[len(stored)-1]); string(m.Payload) != "next" {
			t.Errorf("the last message is %q", m.Payload)
		}
		for _, e := range stored {
			m, _ := opened(t, &e)
			if len(e.Data) > wire.MaxFrame(256)-1024 || !e.Meta.Downlink || e.Meta.Messages != m.NumMessages || e.Meta.Marker != 0 {
				t.Errorf("stored %d bytes with %+v", len(e.Data), e.Meta)
			}
			if m.EncryptionKeys == 0 && !m.IsChunk() && (m.Batch || m.UncompressedSize > 0) {
				if err := wire.Unpack(e.Data, 8<<20, func(wire.SingleMessage) error { return nil }); err != nil {
					t.Errorf("stored an entry that cannot be opened: %v", err)
				}
			}
		}
		r.eventually("the release of all memory", r.memoryReleased)
	})
}

func (r *fixture) memoryReleased() bool {
	publish, _ := r.broker.Memory().Usage(memory.PoolPublish)
	uplink, _ := r.broker.Memory().Usage(memory.PoolUplink)
	return publish+uplink == 0
}

// FuzzDownlinkFrames sends arbitrary bytes in reply to one of the downlink's first commands
// and closes the connection. The downlink must recover.
func FuzzDownlinkFrames(f *testing.F) {
	frame := func(cmd proto.Message, entry []byte) []byte {
		b, err := wire.AppendPayloadCommand(nil, wire.Wrap(cmd), entry)
		if err != nil {
			f.Fatal(err)
		}
		return b
	}
	zero, id := proto.Uint64(0), &pulsarpb.MessageIdData{LedgerId: proto.Uint64(1), EntryId: proto.Uint64(math.MaxUint64)}
	message := frame(&pulsarpb.CommandMessage{ConsumerId: zero, MessageId: id}, plainEntry("x"))
	f.Add(uint8(0), []byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
	f.Add(uint8(1), frame(&pulsarpb.CommandPartitionedTopicMetadataResponse{RequestId: zero, Partitions: proto.Uint32(math.MaxUint32)}, nil))
	f.Add(uint8(2), frame(&pulsarpb.CommandLookupTopicResponse{RequestId: zero, BrokerServiceUrl: proto.String("%")}, nil))
	f.Add(uint8(3), message)
	f.Add(uint8(4), message)
	f.Add(uint8(4), message[:len(message)-1])
	f.Add(uint8(4), frame(&pulsarpb.CommandMessage{ConsumerId: proto.Uint64(9), MessageId: id}, nil))
	f.Add(uint8(4), []byte("\x7f\xff\xff\xf0\x7f\xff\xff\xe0\x08\x09\x4a"))
	f.Add(uint8(4), frame(&pulsarpb.CommandError{RequestId: zero, Error: pulsarpb.ServerError_UnknownError.Enum(), Message: proto.String("x")}, nil))
	f.Fuzz(func(t *testing.T, step uint8, data []byte) {
		if bytes.Contains(data, []byte("//")) {
			t.Skip("a broker URL could send traffic to another machine")
		}
		cloud, commands := startFakeSource(t), 0
		cloud.locked(func() {
			cloud.intercept = func(p *wiretest.Peer, _ *pulsarpb.BaseCommand) bool {
				if commands++; commands != int(step%5)+1 {
					return false
				}
				_ = p.SendFrame(data) // the downlink may close the connection first
				p.Close()
				return true
			}
		})
		cloud.publish(plainEntry("next"))
		r := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) { o.BackoffMin = time.Millisecond })
		r.eventually("all acknowledgements", cloud.allAcked)
		r.eventually("the release of all memory", r.memoryReleased)
	})
}
