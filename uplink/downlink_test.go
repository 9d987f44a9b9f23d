package uplink

import (
	"bytes"
	"compress/zlib"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/pattern"
	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func (fx *fixture) wantPayloads(topic string, want ...string) {
	fx.t.Helper()
	if got := fx.storedPayloads(topic); !slices.Equal(got, want) {
		fx.t.Errorf("%s has %d messages %.60q, want %d %.60q", topic, len(got), got, len(want), want)
	}
}

func TestDownlinkKeepsNullEmptyAndDelayedMessages(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	due := time.Now().Add(time.Hour).UnixMilli()
	f.publish(
		cloudEntry(&pulsarpb.MessageMetadata{
			NullValue:              proto.Bool(true),
			PartitionKey:           proto.String("AP8="),
			PartitionKeyB64Encoded: proto.Bool(true),
		}, nil),
		plainEntry(""),
		cloudEntry(&pulsarpb.MessageMetadata{DeliverAtTime: &due}, []byte("later")),
	)
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(received(3))
	fx.wantPayloads("landing", "", "", "later")
	all := fx.entries("landing")
	if m := storedMeta(t, all[0]); !m.GetNullValue() || !m.GetPartitionKeyB64Encoded() {
		t.Errorf("null value with a binary key: %v, %+v", m, all[0].Meta)
	}

	if m := storedMeta(t, all[2]); m.GetDeliverAtTime() != due || all[2].Meta.DeliverAt != due {
		t.Errorf("delayed message: %v, %+v", m, all[2].Meta)
	}
}

func TestDownlinkComparesWholeDeviceID(t *testing.T) {
	t.Parallel()
	const a, b = "plant-north-assembly-line-03-gateway-a", "plant-north-assembly-line-03-gateway-b"
	f := startFakeSource(t)
	for _, device := range []string{a, b, b[:32]} {
		name := route.ProducerName(device, "persistent://public/default/t", "incarnation", "route", 0)
		f.publish(cloudEntry(&pulsarpb.MessageMetadata{ProducerName: &name}, []byte(device)))
	}

	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.EdgeID = b })
	fx.eventually("all acknowledgements", f.allAcked)
	if s := fx.up.Status().Downlinks[0]; s.Own != 1 {
		t.Fatalf("%d messages skipped as the device's own, want 1", s.Own)
	}

	fx.wantPayloads("landing", a, b[:32])
}

// A reply that copies the properties of a downlink message is forwarded.
func TestReplyWithDownlinkPropertiesIsForwarded(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.put("in-a", &pulsarpb.MessageMetadata{
		Properties: []*pulsarpb.KeyValue{local.Property(downlink.SourceProperty, "cloud:1:2")},
	}, edge.EntryMetadata{}, []byte("0"))
	fx.publish("in-a", 1, 2)
	if s := fx.status("in-a", func(s TopicStatus) bool { return s.Sent+s.Returned == 2 }); s.Returned != 0 {
		t.Fatalf("%d messages were not forwarded", s.Returned)
	}

	fx.expect("out-a", 2)
}

// Redelivery stores nothing twice, whether entries are stored whole, split or chunked, and
// also if the chunks of two messages are interleaved.
func TestDownlinkDropsRedeliveredEntries(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.locked(func() { f.dropAcks = true })
	large := strings.Repeat("L", 2500)
	x := strings.Repeat("x", 1500)
	y := strings.Repeat("y", 1500)
	f.publish(
		plainEntry("plain"), batchEntry("b0", "b1"), plainEntry(large), batchEntry("s0", large, "s2"),
		chunkEntry("A", 0, 3, 6, "A0"), chunkEntry("B", 0, 2, 2000, x), chunkEntry("A", 1, 3, 6, "A1"),
		chunkEntry("C", 0, 2, 4, "C0"),
	)
	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.MaxMessageSize = 1000 })
	fx.eventually("the first delivery", func() bool {
		acks := 0
		for _, c := range f.seen(pulsarpb.BaseCommand_ACK) {
			acks += len(c.GetAck().GetMessageId())
		}

		return acks == 8
	})
	f.disconnect()
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Duplicates == 7 })
	f.publish(chunkEntry("B", 1, 2, 2000, y[:500]), chunkEntry("A", 2, 3, 6, "A2"), chunkEntry("C", 1, 2, 4, "C1"))
	fx.downlinkStatus(received(10))
	fx.wantPayloads("landing", "plain", "b0", "b1", large, "s0", large, "s2", x+y[:500], "A0A1A2", "C0C1")

	for _, e := range fx.entries("landing") {
		if m, _ := parseEntry(t, &e); len(m.Payload) > 1000 {
			t.Errorf("entry %v has a payload of %d bytes", e.Position, len(m.Payload))
		}
	}
}

func TestDownlinkStoresOnlyUnacknowledgedPartOfBatch(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.add(sourceEntry{data: batchEntry("0", "1", "2", "3"), ackSet: []int64{0b1010}},
		sourceEntry{data: batchEntry("4"), ackSet: []int64{0}})
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.eventually("all acknowledgements", f.allAcked)
	fx.wantPayloads("landing", "1", "3")
}

// After a crash in the middle of a split batch, the whole batch may be redelivered.
func TestDownlinkCompletesPartlyStoredBatch(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.locked(func() { f.dropAcks = true })
	f.add(sourceEntry{data: batchEntry("0", "1", "2"), ackSet: []int64{0b001}})
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(received(1))
	f.locked(func() { f.entries[0].ackSet = nil })
	f.disconnect()
	fx.downlinkStatus(received(3))
	fx.wantPayloads("landing", "0", "1", "2")
}

func TestDownlinkSplitsBatchOverLocalPartitions(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	fx := &fixture{t: t, store: edgetest.NewMemStore(), brokerOptions: func(o *broker.Options) { o.AutoPartitions = 2 }}
	o := testOptions(f.url())
	o.Downlinks = []Downlink{{From: "t", To: "parts"}}
	fx.start(o)
	t.Cleanup(fx.stop)
	keys := strings.Fields("a b c d e f g h")
	want := map[int][]string{}
	for _, k := range keys {
		p := int(wire.KeyHash([]byte(k))) % 2
		want[p] = append(want[p], k)
	}

	f.publish(batchEntry(keys...))
	fx.downlinkStatus(received(8))
	fx.wantPayloads("parts-partition-0", want[0]...)
	fx.wantPayloads("parts-partition-1", want[1]...)
}

func TestDownlinkSplitsHugeBatch(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	want := strings.Fields(count(0, 10_001))
	f.publish(batchEntry(want...), batchEntry("a", "b"))
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(received(10_003))
	if entries, _, _ := fx.topic("landing").Ledgers().Totals(); entries != 10_002 {
		t.Errorf("%d entries, want 10,001 single messages and one batch", entries)
	}
}

func TestDownlinkRequestsEntryDamagedInTransitAgain(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	damaged := plainEntry("1")
	damaged[len(damaged)-1] ^= 1
	f.add(sourceEntry{data: plainEntry("0")}, sourceEntry{data: plainEntry("1"), first: damaged},
		sourceEntry{data: plainEntry("2")})
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.eventually("all acknowledgements", f.allAcked)
	fx.wantPayloads("landing", "0", "1", "2")
}

// The first host is down, the second redirects the lookup, and the owner is reached through
// the service URL.
func TestDownlinkFollowsRedirectThroughProxy(t *testing.T) {
	t.Parallel()
	service := startFakeSource(t)
	other := startFakeSource(t)
	answer := func(f *fakeSource, r *pulsarpb.CommandLookupTopicResponse) {
		f.locked(func() {
			f.intercept = func(p *wiretest.Peer, c *pulsarpb.BaseCommand) bool {
				if c.GetType() != pulsarpb.BaseCommand_LOOKUP {
					return false
				}

				r.RequestId = c.GetLookupTopic().RequestId

				return p.Send(r) == nil
			}
		})
	}
	answer(service, &pulsarpb.CommandLookupTopicResponse{
		Response:         pulsarpb.CommandLookupTopicResponse_Redirect.Enum(),
		BrokerServiceUrl: proto.String(other.url()),
		Authoritative:    proto.Bool(true),
	})
	answer(other, &pulsarpb.CommandLookupTopicResponse{
		Response:               pulsarpb.CommandLookupTopicResponse_Connect.Enum(),
		BrokerServiceUrl:       proto.String("pulsar://127.0.0.1:2"),
		ProxyThroughServiceUrl: proto.Bool(true),
	})
	service.publish(plainEntry("0"))
	fx := newDownlinkFixture(t, "pulsar://127.0.0.1:1,"+service.listener.Addr().String(), "t", func(o *Options) {
		o.Listener = "outside"
	})
	fx.downlinkStatus(received(1))
	q := other.seen(pulsarpb.BaseCommand_LOOKUP)[0].GetLookupTopic()
	if !q.GetAuthoritative() || q.GetAdvertisedListenerName() != "outside" {
		t.Errorf("redirected lookup: %v", q)
	}

	c := service.seen(pulsarpb.BaseCommand_CONNECT)
	if c[len(c)-1].GetConnect().GetProxyToBrokerUrl() != "127.0.0.1:2" {
		t.Errorf("connections to the proxy: %v", c)
	}
}

func TestDownlinkAnswersChallengeAndResubscribes(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	var tokens atomic.Int64
	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) {
		o.Auth.Token = func() (string, error) { return fmt.Sprint("token-", tokens.Add(1)), nil }
	})
	f.publish(plainEntry("0"))
	fx.downlinkStatus(received(1))
	f.locked(func() { _ = f.consumer.Send(&pulsarpb.CommandAuthChallenge{}) }) // a failure shows below
	fx.eventually("the authentication response", func() bool {
		return len(f.seen(pulsarpb.BaseCommand_AUTH_RESPONSE)) == 1
	})
	got := f.seen(pulsarpb.BaseCommand_AUTH_RESPONSE)[0].GetAuthResponse().GetResponse()
	if got.GetAuthMethodName() != "token" || string(got.GetAuthData()) != "token-2" {
		t.Errorf("authentication response: %v", got)
	}

	f.locked(func() {
		// likewise
		_ = f.consumer.Send(&pulsarpb.CommandCloseConsumer{ConsumerId: &f.consumerID, RequestId: proto.Uint64(0)})
		f.consumer = nil
	})
	f.publish(plainEntry("1"))
	fx.downlinkStatus(received(2))
}

func TestDownlinkReplacesSilentConnection(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.KeepAlive = 50 * time.Millisecond })
	fx.eventually("a keepalive", func() (connected bool) {
		pinged := len(f.seen(pulsarpb.BaseCommand_PING)) > 0
		f.locked(func() {
			if silent := f.consumer; pinged && silent != nil {
				f.consumer = nil
				connected = true
				f.intercept = func(p *wiretest.Peer, _ *pulsarpb.BaseCommand) bool { return p == silent }
			}
		})

		return connected
	})
	f.publish(plainEntry("0"))
	fx.downlinkStatus(received(1))
}

// A schema that the cloud keeps failing to return does not block the topic forever.
func TestDownlinkDeadLettersMessageWithUnavailableSchema(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.locked(func() {
		f.intercept = func(p *wiretest.Peer, c *pulsarpb.BaseCommand) bool {
			return c.GetType() == pulsarpb.BaseCommand_GET_SCHEMA &&
				p.Send(&pulsarpb.CommandGetSchemaResponse{
					RequestId: c.GetGetSchema().RequestId,
					ErrorCode: pulsarpb.ServerError_UnknownError.Enum(),
				}) == nil
		}
	})
	f.publish(cloudEntry(&pulsarpb.MessageMetadata{SchemaVersion: make([]byte, 8)}, []byte("typed")),
		plainEntry("next"))
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.eventually("all acknowledgements", f.allAcked)
	fx.wantPayloads("landing", "next")
	fx.wantPayloads("wayside.dlq", "typed")
}

func TestDownlinkCreatesItsTopicsWhenMemoryIsFull(t *testing.T) {
	t.Parallel()

	for partitions, target := range []string{"public/new/landing", "public/new/landing-partition-0"} {
		f := startFakeSource(t)
		budget := memory.NewLimiter(32 << 20)
		fx := &fixture{t: t, store: edgetest.NewMemStore(), brokerOptions: func(o *broker.Options) {
			o.Memory = budget
			o.AutoPartitions = partitions
		}}
		o := testOptions(f.url())
		fx.start(o)
		t.Cleanup(fx.stop)
		fx.broker.ChargeForwarding(20 << 20)
		o.Downlinks = []Downlink{{From: "t", To: "public/new/landing", Start: route.StartEarliest}}
		fx.restart(o)
		f.publish(cloudEntry(&pulsarpb.MessageMetadata{MarkerType: proto.Int32(21)}, nil), plainEntry("valid"))
		fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Received == 1 && s.DeadLetters == 1 })
		fx.wantPayloads(target, "valid")
	}
}

type invalidEntry struct {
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

func invalidEntries() []invalidEntry {
	type meta = pulsarpb.MessageMetadata
	batchOf := func(n int32, payload []byte) []byte { return cloudEntry(&meta{NumMessagesInBatch: &n}, payload) }
	compressed := func(kind pulsarpb.CompressionType, size uint32, payload []byte) []byte {
		return cloudEntry(&meta{Compression: &kind, UncompressedSize: &size}, payload)
	}
	single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, []byte("x"))
	properties := slices.Repeat([]*pulsarpb.KeyValue{local.Property("", "")}, 10_001)
	windowFull, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{Properties: properties}, []byte("x"))
	zeros := zlibOf(make([]byte, 1<<20))
	damaged := plainEntry("damaged")
	damaged[len(damaged)-1] ^= 1

	return []invalidEntry{
		{name: "batch of one in two bytes", data: batchOf(1, []byte("hi")), reason: "batch claims 1 messages"},
		{name: "batch with a bad size", data: batchOf(1, []byte("\xff\xff\xff\xffxxxx")), reason: "batched metadata"},
		{name: "batch with trailing bytes", data: batchOf(1, append(single, single...)), reason: "after the last"},
		{name: "batch of none", data: batchOf(0, single), reason: "batch claims 0", scripted: true},
		{name: "batch of 2^31-1", data: batchOf(math.MaxInt32, single), reason: "batch claims 2147483647"},
		{
			name:     "batch of -2^31",
			data:     batchOf(math.MinInt32, single),
			reason:   "batch claims -2147483648",
			scripted: true,
		},
		{name: "batch of 5000 in one", data: batchOf(5000, single), reason: "batch claims 5000"},
		{name: "zlib bomb", data: compressed(pulsarpb.CompressionType_ZLIB, 256<<20, zeros), reason: "limits.memory"},
		{name: "zlib bomb that lies", data: compressed(pulsarpb.CompressionType_ZLIB, 10, zeros), reason: "ZLIB"},
		{name: "bad lz4", data: compressed(pulsarpb.CompressionType_LZ4, 100, []byte("\xff\xff")), reason: "LZ4"},
		{name: "bad zstd", data: compressed(pulsarpb.CompressionType_ZSTD, 100, []byte("no")), reason: "ZSTD"},
		{
			name:   "snappy of 4 GiB",
			data:   compressed(pulsarpb.CompressionType_SNAPPY, 100, []byte("\xff\xff\xff\xff\x0f")),
			reason: "SNAPPY",
		},
		{name: "unknown codec", data: compressed(9, 0, nil), reason: "compression type 9", scripted: true},
		{name: "negative chunk total", data: chunkEntry("u", 0, 2, -1, "x"), reason: "chunk 0 of 2"},
		{name: "chunk total of 2 GiB", data: chunkEntry("u", 0, 2, math.MaxInt32, "x"), reason: "chunked message of"},
		{name: "2^31-1 chunks", data: chunkEntry("u", 0, math.MaxInt32, 100, "x"), reason: "chunk 0 of"},
		{name: "chunk without UUID", data: chunkEntry("", 0, 2, 2, "x"), reason: "UUID"},
		{
			name: "chunked batch",
			data: cloudEntry(&meta{
				Uuid:               proto.String("u"),
				NumChunksFromMsg:   proto.Int32(2),
				NumMessagesInBatch: proto.Int32(1),
			}, single),
			reason: "chunk and a batch",
		},
		{
			name:   "too many properties",
			data:   cloudEntry(&meta{Properties: properties}, []byte("x")),
			reason: "properties",
		},
		{name: "too many batched properties", data: batchOf(1, windowFull), reason: "properties"},
		{name: "marker", data: cloudEntry(&meta{MarkerType: proto.Int32(21)}, nil), reason: "marker", scripted: true},
		{name: "wrong checksum", data: damaged, reason: "checksum", scripted: true},
		{name: "no metadata", data: []byte("abc"), reason: "malformed metadata", scripted: true},
		{
			name:     "cut broker metadata",
			data:     []byte("\x0e\x02\xff\xff\xff\xff"),
			reason:   "broker entry metadata",
			scripted: true,
		},
	}
}

// checkInvalidEntries publishes each entry followed by a valid one. It expects one dead letter with
// the entry's exact bytes for each, and all valid messages once and in order.
func checkInvalidEntries(t *testing.T, fx *fixture, cases []invalidEntry, publish func(...[]byte)) {
	var want []string
	for _, c := range cases {
		publish(c.data, plainEntry(c.name))
		want = append(want, c.name)
	}

	n := int64(len(cases))
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Received == n && s.DeadLetters == n })
	if got := fx.storedPayloads("landing"); !slices.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}

	listed := fx.list(api.DeadLetterQuery{}).Messages
	for i, payload := range fx.storedPayloads("wayside.dlq") {
		c := cases[i]
		if payload != string(c.data) || !strings.Contains(listed[i].Reason, c.reason) || !listed[i].Downlink {
			t.Errorf("%s: dead letter of %d bytes: %+v", c.name, len(payload), listed[i])
		}
	}
}

func TestDownlinkDeadLettersInvalidEntries(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	checkInvalidEntries(t, fx, invalidEntries(), f.publish)
	fx.eventually("all acknowledgements", f.allAcked)
}

// An entry that does not fit into memory is skipped on the wire and leaves a dead letter
// with its beginning.
func TestDownlinkDoesNotReadOversizedEntry(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	f.publish(plainEntry(strings.Repeat("x", 11<<20)), plainEntry("next"))
	fx := newDownlinkFixture(t, f.url(), "t", nil)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Received == 1 && s.DeadLetters == 1 })
	m := fx.list(api.DeadLetterQuery{}).Messages[0]
	if m.Size != 4096 || !strings.Contains(m.Reason, "only its first 4096 bytes") {
		t.Errorf("dead letter: %+v", m)
	}
}

// FuzzDownlinkEntry checks that any entry is acknowledged, does not hold up the next one,
// leaks no memory, and reaches the target topic only if consumers can open it.
func FuzzDownlinkEntry(f *testing.F) {
	for _, c := range invalidEntries() {
		if m, err := wire.ParseMessage(c.data); err == nil && len(c.data) < 100 {
			f.Add(c.data[len(c.data)-len(m.Payload)-len(m.Metadata)-4:], int64(0))
		}
	}

	f.Add(batchEntry("a", strings.Repeat("b", 300), "c")[6:], int64(6))
	f.Add(chunkEntry("u", 0, 2, 900, strings.Repeat("c", 500))[6:], int64(0))
	// The inputs have no checksum, which the fuzzer could not keep valid.
	f.Fuzz(func(t *testing.T, entry []byte, ackSet int64) {
		cloud := startFakeSource(t)
		e := sourceEntry{data: entry}
		if ackSet != 0 {
			e.ackSet = []int64{ackSet}
		}

		cloud.add(e, sourceEntry{data: plainEntry("next")})
		fx := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) {
			o.MaxMessageSize = 256
			o.BackoffMin = time.Millisecond
		})
		fx.eventually("all acknowledgements", cloud.allAcked)
		stored := fx.entries("landing")
		if m, _ := parseEntry(t, &stored[len(stored)-1]); string(m.Payload) != "next" {
			t.Errorf("the last message is %q", m.Payload)
		}

		for _, e := range stored {
			m, _ := parseEntry(t, &e)
			if len(e.Data) > wire.MaxFrame(256)-1024 || !e.Meta.Downlink ||
				e.Meta.Messages != m.NumMessages || e.Meta.Marker != 0 {
				t.Errorf("stored %d bytes with %+v", len(e.Data), e.Meta)
			}

			if m.EncryptionKeys == 0 && !m.IsChunk() && (m.Batch || m.UncompressedSize > 0) {
				if err := wire.Unpack(e.Data, 8<<20, func(wire.SingleMessage) error { return nil }); err != nil {
					t.Errorf("stored an entry that cannot be opened: %v", err)
				}
			}
		}

		fx.eventually("the release of all memory", fx.memoryReleased)
	})
}

func (fx *fixture) memoryReleased() bool {
	publish, _ := fx.broker.Memory().Usage(memory.PoolPublish)
	uplink, _ := fx.broker.Memory().Usage(memory.PoolUplink)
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
	zero := proto.Uint64(0)
	id := &pulsarpb.MessageIdData{LedgerId: proto.Uint64(1), EntryId: proto.Uint64(math.MaxUint64)}
	message := frame(&pulsarpb.CommandMessage{ConsumerId: zero, MessageId: id}, plainEntry("x"))
	f.Add(uint8(0), []byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
	f.Add(uint8(1), frame(&pulsarpb.CommandPartitionedTopicMetadataResponse{
		RequestId:  zero,
		Partitions: proto.Uint32(math.MaxUint32),
	}, nil))
	f.Add(uint8(2),
		frame(&pulsarpb.CommandLookupTopicResponse{RequestId: zero, BrokerServiceUrl: proto.String("%")}, nil))
	f.Add(uint8(3), message)
	f.Add(uint8(4), message)
	f.Add(uint8(4), message[:len(message)-1])
	f.Add(uint8(4), frame(&pulsarpb.CommandMessage{ConsumerId: proto.Uint64(9), MessageId: id}, nil))
	f.Add(uint8(4), []byte("\x7f\xff\xff\xf0\x7f\xff\xff\xe0\x08\x09\x4a"))
	f.Add(uint8(4), frame(&pulsarpb.CommandError{
		RequestId: zero,
		Error:     pulsarpb.ServerError_UnknownError.Enum(),
		Message:   proto.String("x"),
	}, nil))
	f.Fuzz(func(t *testing.T, step uint8, data []byte) {
		if bytes.Contains(data, []byte("//")) {
			t.Skip("a broker URL could send traffic to another machine")
		}

		cloud := startFakeSource(t)
		commands := 0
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
		fx := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) { o.BackoffMin = time.Millisecond })
		fx.eventually("all acknowledgements", cloud.allAcked)
		fx.eventually("the release of all memory", fx.memoryReleased)
	})
}

func TestDownlinkMovesToAClusterThatSendsReadersNothing(t *testing.T) {
	t.Parallel()
	former := startFakeSource(t)
	former.publish(plainEntry("a"))
	var options Options
	fx := newDownlinkFixture(t, former.url(), "persistent://public/default/commands", func(o *Options) {
		o.Downlinks[0].Subscription = "former"
		o.Store = nil // the fixture then saves the positions
		options = *o
	})
	fx.downlinkStatus(received(1))

	next := startFakeSource(t)
	next.publish(plainEntry("b"))
	readers := map[*wiretest.Peer]bool{}
	next.locked(func() {
		next.intercept = func(p *wiretest.Peer, cmd *pulsarpb.BaseCommand) bool {
			if subscribe := cmd.GetSubscribe(); subscribe != nil {
				readers[p] = !subscribe.GetDurable()
			}

			if request := cmd.GetGetLastMessageId(); request != nil && readers[p] {
				last := &pulsarpb.MessageIdData{LedgerId: proto.Uint64(8), EntryId: proto.Uint64(0)}

				return p.Send(&pulsarpb.CommandGetLastMessageIdResponse{
					RequestId:     request.RequestId,
					LastMessageId: last,
				}) == nil
			}

			return readers[p] && cmd.GetFlow() != nil
		}
	})

	options.URL = next.url()
	options.Downlinks = slices.Clone(options.Downlinks)
	options.Downlinks[0].Subscription = "next"
	options.KeepAlive = 250 * time.Millisecond
	options.OperationTimeout = 500 * time.Millisecond
	fx.restart(options)
	fx.downlinkStatus(received(1))
	fx.wantUnknownPositions(1) // the reader
}

func (fx *fixture) wantUnknownPositions(want int64) {
	fx.t.Helper()
	fx.wantIncidents("downlink_position_unknown", want)
}

func (fx *fixture) wantIncidents(code string, want int64) {
	fx.t.Helper()
	status := fx.up.Status()
	var got int64
	for _, p := range status.Problems() {
		if p.Code == code {
			got += p.Count
		}
	}

	if got != want {
		fx.t.Errorf("health counts %d for %s, want %d", got, code, want)
	}
}

func TestDownlinkWarnsOfANewURLIfItsPositionWasSavedWithoutTheCluster(t *testing.T) {
	t.Parallel()
	f := startFakeSource(t)
	isConnected := func(s api.DownlinkStatus) bool { return s.State == api.Connected }
	fx := newDownlinkFixture(t, f.url(), "t", func(o *Options) { o.Store = nil }) // the fixture sets its own
	fx.downlinkStatus(isConnected)

	options := fx.up.opts
	options.URL = f.url() + "/"
	fx.restart(options)
	fx.downlinkStatus(isConnected)
	fx.wantUnknownPositions(0)

	rule := fx.up.downlinks.rules()[0]
	if err := fx.up.opts.downlinkOpened(t.Context(), rule, route.Opened{Subscription: rule.Subscription}); err != nil {
		t.Fatal(err)
	}

	fx.restart(options)
	fx.downlinkStatus(isConnected)
	fx.wantUnknownPositions(1)
}

func TestDownlinkStatusExplainsTheWaitForSensors(t *testing.T) {
	t.Parallel()
	ready := make(chan struct{})
	fx := newDownlinkFixture(t, startFakeSource(t).url(), "t", func(o *Options) {
		o.Downlinks[0].MQTT = "cmnd/#"
		o.Downlinks[0].Layout = &pattern.Layout{On: true, Default: mustName(t, "mqtt")}
		o.SensorsReady = ready
	})

	s := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	if !strings.Contains(s.Reason, "sensors") {
		t.Errorf("the reason is %q", s.Reason)
	}

	if status := fx.up.Status(); status.Reason != "" || len(status.Problems()) > 0 {
		t.Errorf("the uplink has the reason %q and the problems %v", status.Reason, status.Problems())
	}

	close(ready)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected && s.Reason == "" })
}

func TestDownlinkIsNotStalledWhileItConnectsAtTheStartOfTheSchedule(t *testing.T) {
	t.Parallel()
	var connecting atomic.Bool
	source := startFakeSource(t)
	source.mu.Lock()
	source.intercept = func(*wiretest.Peer, *pulsarpb.BaseCommand) bool { // a slow link: the answer has not arrived yet
		connecting.Store(true)
		return true
	}
	source.mu.Unlock()

	clock, read := clockAt("2026-12-30 10:00")
	fx := newDownlinkFixture(t, source.url(), "t", func(o *Options) {
		o.Clock = read
		o.DataCap = DataCap{Schedule: "22:00-06:00"}
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Waiting })

	clock.Store(mustTime("2026-12-30 22:00").Unix())
	fx.eventually("the attempt to connect", connecting.Load)

	if status := fx.up.Status(); len(status.Problems()) > 0 {
		t.Errorf("the uplink has the problems %v", status.Problems())
	}
}
