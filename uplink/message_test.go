package uplink

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// send stores an entry with the metadata that the Pulsar front end derives from its header.
func (fx *fixture) send(topic string, meta *pulsarpb.MessageMetadata, payload []byte) {
	fx.t.Helper()
	fx.put(topic, meta, edge.EntryMetadata{
		Messages: meta.GetNumMessagesInBatch(), Batch: meta.NumMessagesInBatch != nil, Encrypted: len(meta.EncryptionKeys) > 0,
		DeliverAt: meta.GetDeliverAtTime(), Schema: meta.SchemaVersion,
	}, payload)
}

// sendZstd is send with a payload that is compressed first.
func (fx *fixture) sendZstd(topic string, meta *pulsarpb.MessageMetadata, payload []byte) {
	fx.t.Helper()
	encoder, err := wire.NewZstdEncoder(256 << 10)
	if err != nil {
		fx.t.Fatal(err)
	}
	meta.Compression, meta.UncompressedSize = pulsarpb.CompressionType_ZSTD.Enum(), proto.Uint32(uint32(len(payload)))
	fx.send(topic, meta, encoder.EncodeAll(payload, nil))
}

// addSchema adds a version to the schema of a topic and returns it as clients encode it.
func (fx *fixture) addSchema(topic string, typ int32, definition string) []byte {
	fx.t.Helper()
	version, err := fx.broker.Schemas().Register(fx.context(), fx.topic(topic).Name(), edge.Schema{Type: typ, Data: []byte(definition)}, true)
	if err != nil {
		fx.t.Fatal(err)
	}
	return binary.BigEndian.AppendUint64(nil, uint64(version))
}

// anySchemas makes a broker accept every schema.
type anySchemas struct{}

func (anySchemas) Validate(*edge.Schema) error { return nil }

func (anySchemas) Find(*edge.Schema, []edge.Schema) int { return -1 }

func (anySchemas) CheckCompatible(*edge.Schema, []edge.Schema, edge.SchemaStrategy) error { return nil }

func (anySchemas) CheckReadable(*edge.Schema, []edge.Schema, edge.SchemaStrategy) error { return nil }

// newSchemaFixture is newFixture for a broker that accepts every schema.
func newSchemaFixture(t *testing.T, change func(*Options)) *fixture {
	fx := newFixture(t, change)
	fx.brokerOptions = func(o *broker.Options) { o.SchemaChecker = anySchemas{} }
	fx.restart(fx.up.opts)
	return fx
}

// messagesOf returns the messages of entries, in order.
func messagesOf(frames []fakeEntry) (all []fakeMessage) {
	for _, f := range frames {
		all = append(all, f.messages...)
	}
	return all
}

func (fx *fixture) hasProblem(code string) bool {
	status := fx.up.Status()
	return slices.ContainsFunc(status.Problems(), func(p edge.Problem) bool { return p.Code == code })
}

// retryAll sends all dead letters again.
func (fx *fixture) retryAll() {
	fx.t.Helper()
	for _, m := range fx.list(api.DeadLetterQuery{}).Messages {
		if _, _, err := fx.up.RetryDeadLetter(fx.context(), "", m.ID); err != nil {
			fx.t.Fatalf("retry of %q: %v", m.Reason, err)
		}
	}
}

func TestNullAndEmptyValuesStayDistinct(t *testing.T) {
	fx := newFixture(t, nil)
	fx.send("in-a", &pulsarpb.MessageMetadata{NullValue: new(true)}, nil)
	fx.send("in-a", &pulsarpb.MessageMetadata{}, nil)
	var batch []byte
	for _, single := range []*pulsarpb.SingleMessageMetadata{{NullValue: new(true)}, {CompactedOut: new(true)}, {}} {
		batch, _ = wire.AppendSingle(batch, single, nil)
	}
	fx.send("in-a", &pulsarpb.MessageMetadata{NumMessagesInBatch: proto.Int32(3)}, batch)
	fx.awaitDrained("in-a")
	var got []bool
	for _, m := range messagesOf(fx.cloud.frames(t, "out-a", 4)) {
		got = append(got, m.null)
	}
	if want := []bool{true, false, true, false}; !slices.Equal(got, want) {
		t.Errorf("null flags are %v, want %v", got, want)
	}
}

func TestAlteredMessagesAreMarkedAndCounted(t *testing.T) {
	fx := newSchemaFixture(t, func(o *Options) { o.Routes[0].Provenance = route.ProvenanceID })
	version := fx.addSchema("in-a", 1, "")
	cases := []struct {
		meta            *pulsarpb.MessageMetadata
		altered         string
		property, value string
	}{
		{meta: &pulsarpb.MessageMetadata{PartitionKey: new("k"), SchemaVersion: version, DeliverAtTime: proto.Int64(-1)}},
		{meta: &pulsarpb.MessageMetadata{PartitionKey: new("AAE="), PartitionKeyB64Encoded: new(true)}, altered: "binary-key"},
		{meta: &pulsarpb.MessageMetadata{NullPartitionKey: new(true)}, altered: "null-key"},
		{meta: &pulsarpb.MessageMetadata{PartitionKey: new("")}, altered: "empty-key"},
		{meta: &pulsarpb.MessageMetadata{SchemaVersion: version, DeliverAtTime: proto.Int64(5)}, altered: "schema-version"},
		{meta: &pulsarpb.MessageMetadata{SchemaVersion: []byte("unknown!"), ReplicatedFrom: new("west")}, altered: "schema-version,replicated-from"},
		{&pulsarpb.MessageMetadata{EventTime: proto.Uint64(1e15)}, "event-time", "wayside.original.event_time", "1000000000000000"},
		{meta: &pulsarpb.MessageMetadata{DeliverAtTime: proto.Int64(math.MaxInt64)}, altered: "deliver-at"},
		{&pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{local.Property("a", "1"), local.Property("a", "2")}}, "duplicate-property", "a", "2"},
		{&pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{local.Property("wayside", "mine")}}, "reserved-property", "wayside.original.wayside", "mine"},
	}
	for _, c := range cases {
		fx.send("in-a", c.meta, []byte("x"))
	}
	frames := fx.cloud.frames(t, "out-a", len(cases))
	for i, m := range messagesOf(frames) {
		if c := cases[i]; m.properties["wayside.altered"] != c.altered || m.properties[c.property] != c.value {
			t.Errorf("%v: properties are %v, want the mark %q", c.meta, m.properties, c.altered)
		}
	}
	if frames[0].meta.SchemaVersion == nil {
		t.Error("the unaltered message lost its schema version")
	}
	s := fx.awaitDrained("in-a")
	if s.Altered != int64(len(cases)-1) || s.AlteredBy[AlteredSchemaVersion] != 2 || !fx.hasProblem("uplink_messages_altered") {
		t.Errorf("status is %+v, want %d altered messages and a health problem", s, len(cases)-1)
	}
}

func TestMessageWithReplicationDisabledStaysLocal(t *testing.T) {
	fx := newFixture(t, nil)
	fx.publish("in-a", 0, 1)
	fx.send("in-a", &pulsarpb.MessageMetadata{ReplicateTo: []string{"__local__"}}, []byte("private"))
	fx.send("in-a", &pulsarpb.MessageMetadata{ReplicateTo: []string{"__local__"}, NumMessagesInBatch: proto.Int32(2)}, []byte("unreadable batch"))
	fx.send("in-a", &pulsarpb.MessageMetadata{ReplicateTo: []string{"eu"}}, []byte("1"))
	if got := fx.expect("out-a", 2)[1].meta.ReplicateTo; !slices.Equal(got, []string{"eu"}) {
		t.Errorf("replicate_to is %q, want eu", got)
	}
	if s := fx.awaitDrained("in-a"); s.LocalOnly != 3 || s.DeadLetters != 0 {
		t.Errorf("status is %+v, want 3 local messages", s)
	}
}

func TestEncryptedMessagesAreForwardedAsStored(t *testing.T) {
	fx := newFixture(t, func(o *Options) { o.Routes[0].Compression = route.CompressionLZ4 })
	var sent []*pulsarpb.MessageMetadata
	for i, meta := range []*pulsarpb.MessageMetadata{
		{UncompressedSize: proto.Uint32(3)},
		{UncompressedSize: proto.Uint32(4), PartitionKey: new("k")},
		{UncompressedSize: proto.Uint32(5000), Compression: pulsarpb.CompressionType_ZLIB.Enum()},
		{NumMessagesInBatch: proto.Int32(1)},
	} {
		meta.EncryptionParam = []byte{byte(i)}
		meta.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: new("key"), Value: []byte{byte(i)}, Metadata: []*pulsarpb.KeyValue{local.Property("v", "1")}}}
		fx.send("in-a", meta, fmt.Append(nil, "ciphertext", i))
		sent = append(sent, meta)
	}
	fx.publish("in-a", 0, 1)
	if s := fx.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Fatalf("status is %+v", s)
	}
	frames := fx.cloud.frames(t, "out-a", 5)
	if got := texts(frames); got != "ciphertext0 ciphertext1 ciphertext2 ciphertext3 0" {
		t.Fatalf("the cloud has %q", got)
	}
	for i, want := range sent {
		got := frames[i].meta
		if len(got.EncryptionKeys) != 1 || !proto.Equal(got.EncryptionKeys[0], want.EncryptionKeys[0]) || !bytes.Equal(got.EncryptionParam, want.EncryptionParam) ||
			got.GetCompression() != want.GetCompression() || got.GetPartitionKey() != want.GetPartitionKey() ||
			(got.NumMessagesInBatch == nil) != (want.NumMessagesInBatch == nil) || want.UncompressedSize != nil && got.GetUncompressedSize() != *want.UncompressedSize {
			t.Errorf("the cloud has %v, want %v", got, want)
		}
	}
	if plain := frames[4].meta; plain.EncryptionKeys != nil || plain.GetCompression() != pulsarpb.CompressionType_LZ4 {
		t.Errorf("the plain message has the header %v", plain)
	}
}

func TestLargeCompressedMessageIsForwardedCompressed(t *testing.T) {
	t.Parallel()
	fx := newSchemaFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.maxMessageSize = 1 << 20 })
	large := bytes.Repeat([]byte(`{"celsius":21.5},`), 6_200_000/17)
	fx.sendZstd("in-a", &pulsarpb.MessageMetadata{}, large)
	fx.sendZstd("in-a", &pulsarpb.MessageMetadata{SchemaVersion: fx.addSchema("in-a", 1, "")}, large[:2<<20])
	fx.publish("in-a", 0, 1)
	if s := fx.awaitDrained("in-a"); s.DeadLetters != 0 || s.AlteredBy[AlteredSchemaVersion] != 1 {
		t.Fatalf("status is %+v", s)
	}
	frames := fx.cloud.frames(t, "out-a", 3)
	if got := messagesOf(frames); got[0].payload != string(large) || got[1].payload != string(large[:2<<20]) || frames[2].meta.Compression != nil {
		t.Errorf("the cloud has %d and %d bytes, then %v", len(got[0].payload), len(got[1].payload), frames[2].meta)
	}
}

func TestDeadLettersKeepTheirFieldsForRetry(t *testing.T) {
	fx := newFixture(t, func(o *Options) { o.MaxUncompressedSize = 1 << 20 })
	fx.cloud.set(func() { fx.cloud.maxMessageSize = 2000 })
	long := []*pulsarpb.KeyValue{local.Property("long", strings.Repeat("x", 3000))}
	key := []*pulsarpb.EncryptionKeys{{Key: new("key"), Value: []byte("v")}}
	fx.sendZstd("in-a", &pulsarpb.MessageMetadata{PartitionKey: new("large")}, make([]byte, 2<<20))
	fx.sendZstd("in-a", &pulsarpb.MessageMetadata{Properties: long}, make([]byte, 1<<20))
	fx.send("in-a", &pulsarpb.MessageMetadata{Properties: long, NullValue: new(true), ReplicateTo: []string{"eu"}}, nil)
	fx.send("in-a", &pulsarpb.MessageMetadata{Properties: long, EncryptionKeys: key}, []byte("ciphertext"))
	fx.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 4 && s.Backlog == 0 })
	letters := fx.list(api.DeadLetterQuery{}).Messages
	if !strings.Contains(letters[0].Reason, "limits.memory") || letters[1].Size > 2000 || !fx.hasProblem("uplink_dead_letters") {
		t.Errorf("the dead letters are %+v", letters)
	}
	fx.cloud.set(func() { fx.cloud.maxMessageSize = 1 << 20 })
	o := fx.up.opts
	o.MaxUncompressedSize = 2 << 20
	fx.restart(o)
	fx.retryAll()
	frames := fx.cloud.frames(t, "out-a", 4)
	got := messagesOf(frames)
	if len(got[0].payload) != 2<<20 || got[0].key != "large" || len(got[1].payload) != 1<<20 || !got[2].null || len(frames[2].meta.ReplicateTo) != 1 ||
		got[3].payload != "ciphertext" || len(frames[3].meta.EncryptionKeys) != 1 {
		t.Errorf("payloads have %d and %d bytes, null is %v, the last is %.20q", len(got[0].payload), len(got[1].payload), got[2].null, got[3].payload)
	}
}

func TestRefusedSchemaDeadLettersItsMessages(t *testing.T) {
	for _, refusal := range []string{
		"org.apache.avro.AvroTypeException: Non-numeric default value for long: null",
		"java.lang.StackOverflowError",
	} {
		fx := newSchemaFixture(t, nil)
		good, bad := fx.addSchema("in-a", 4, "good"), fx.addSchema("in-a", 4, "bad")
		asked := 0
		fx.cloud.set(func() {
			fx.cloud.refuseSchema = func(s *pulsarpb.Schema) string {
				if string(s.SchemaData) == "good" {
					return ""
				}
				asked++
				return refusal
			}
		})
		fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: good}, []byte("0"))
		for range 20 {
			fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: bad}, []byte("refused"))
		}
		fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: good}, []byte("1"))
		fx.expect("out-a", 2)
		s, letters := fx.awaitDrained("in-a"), fx.list(api.DeadLetterQuery{}).Messages
		fx.cloud.set(func() {
			if s.DeadLetters != 20 || !strings.Contains(letters[0].Reason, refusal) || asked > 3 {
				t.Errorf("%d dead letters with the reason %q after %d requests", s.DeadLetters, letters[0].Reason, asked)
			}
		})
	}
}

func TestSchemaStorageFailureInTheCloudIsRetried(t *testing.T) {
	fx := newSchemaFixture(t, nil)
	failures := 5
	fx.cloud.set(func() {
		fx.cloud.refuseSchema = func(*pulsarpb.Schema) string {
			if failures--; failures < 0 {
				return ""
			}
			return "org.apache.pulsar.broker.service.schema.exceptions.SchemaException: Not enough non-faulty bookies available"
		}
	})
	fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: fx.addSchema("in-a", 4, "good")}, []byte("0"))
	if s := fx.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Fatalf("status is %+v", s)
	}
	fx.expect("out-a", 1)
}

// The official client caches schema versions by the definition's text alone.
func TestSchemasWithEqualTextKeepTheirOwnVersions(t *testing.T) {
	fx := newSchemaFixture(t, nil)
	for i, version := range [][]byte{fx.addSchema("in-a", 1, ""), nil, fx.addSchema("in-a", 8, ""), fx.addSchema("in-a", 2, "same"), fx.addSchema("in-a", 4, "same")} {
		fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: version}, fmt.Append(nil, i))
	}
	fx.expect("out-a", 5)
	fx.cloud.set(func() {
		if len(fx.cloud.schemas) != 4 {
			t.Errorf("the cloud has the schemas %v, want 4", fx.cloud.schemas)
		}
	})
}

// failingValues is a store whose schemas cannot be read while failing is set.
type failingValues struct {
	edge.Store
	failing *atomic.Bool
}

func (v failingValues) ScanValues(from string, visit func(string, []byte) bool) error {
	if v.failing.Load() && strings.Contains(from, "schema") {
		return errors.New("input/output error")
	}
	return v.Store.ScanValues(from, visit)
}

func TestUnreadableSchemaHoldsMessageBack(t *testing.T) {
	var failing atomic.Bool
	fx := newFixture(t, nil)
	fx.wrapStore = func(s edge.Store) edge.Store { return failingValues{s, &failing} }
	fx.restart(fx.up.opts)
	version := fx.addSchema("in-a", 1, "")
	fx.publish("in-a", 0, 1)
	fx.awaitDrained("in-a")
	failing.Store(true)
	fx.send("in-a", &pulsarpb.MessageMetadata{SchemaVersion: version}, []byte("1"))
	if s := fx.status("in-a", func(s TopicStatus) bool { return s.State == api.Waiting || s.Sent == 2 }); !strings.Contains(s.Reason, "input/output error") {
		t.Errorf("status is %+v, want the read error", s)
	}
	failing.Store(false)
	if fx.expect("out-a", 2)[1].meta.SchemaVersion == nil {
		t.Error("the message was forwarded without its schema")
	}
	fx.status("in-a", inState(api.Connected))
}

func liveHeap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestHugeBatchIsNotDecodedAtOnce(t *testing.T) {
	const n = 250_000
	fx := newFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.onSend = func(*fakeSend) fakeAnswer { return answerLoss } })
	single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, []byte("x"))
	before := liveHeap()
	fx.sendZstd("in-a", &pulsarpb.MessageMetadata{NumMessagesInBatch: proto.Int32(n)}, bytes.Repeat(single, n))
	fx.status("in-a", func(s TopicStatus) bool { return s.SubmittedBytes > 0 })
	if grown := liveHeap() - before; grown > 8<<20 {
		t.Errorf("the heap grew by %d MiB", grown>>20)
	}
	fx.crash() // a clean stop would wait for receipts
	_ = fx.store.Close()
}

func TestHugeBatchResumesAfterCrash(t *testing.T) {
	t.Parallel()
	const n = 5000
	fx := newFixture(t, nil)
	var first *fakeConn // the cloud may still be reading its sends after the crash
	fx.cloud.set(func() {
		fx.cloud.onSend = func(s *fakeSend) fakeAnswer {
			if first = cmp.Or(first, s.conn); s.conn == first && s.sequence > n/2 {
				return answerLoss
			}
			return answerReceipt
		}
	})
	fx.batch("in-a", 0, n)
	fx.cloud.frames(t, "out-a", n/2)
	o := fx.up.opts
	fx.crash()
	fx.restart(o)
	fx.publish("in-a", n, n+1)
	fx.expect("out-a", n+1)
	fx.awaitDrained("in-a")
	if used, _ := fx.broker.Memory().Usage(memory.PoolUplink); used != 0 {
		t.Errorf("%d bytes are still charged", used)
	}
}

// Only one large entry is held uncompressed, and a topic that the cloud refuses yields its turn to
// the others.
func TestLargeEntriesAreDecompressedInTurn(t *testing.T) {
	const topics, size = 6, 4 << 20
	fx := newFixture(t, func(o *Options) {
		o.ReceiptTimeout, o.Routes[0].Compression = 200*time.Millisecond, route.CompressionZstd
	})
	fx.cloud.set(func() { fx.cloud.refuse = deny(pulsarpb.ServerError_AuthorizationError) })
	before := liveHeap()
	for i := range topics {
		fx.sendZstd(fmt.Sprint("in-", i), &pulsarpb.MessageMetadata{}, make([]byte, size))
		if i == 0 {
			fx.status("in-0", inState(api.Refused))
		}
	}
	fx.status("in-1", inState(api.Refused))
	if grown := liveHeap() - before; grown > 3*size {
		t.Errorf("the heap grew by %d MiB", grown>>20)
	}
	fx.cloud.set(func() {
		fx.cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_AuthorizationError, strings.HasSuffix(topic, "out-1")
		}
	})
	for _, topic := range []string{"out-0", "out-2", "out-3", "out-4", "out-5"} {
		if got := messagesOf(fx.cloud.frames(t, topic, 1)); len(got) != 1 || len(got[0].payload) != size {
			t.Errorf("%s has %d messages", topic, len(got))
		}
	}
}

// The topic that holds the large entry must not wait for a producer slot that is held by a topic
// which waits for the memory. Only the receipt timeout would end that wait.
func TestLargeEntriesDrainWithoutTimeouts(t *testing.T) {
	t.Parallel()
	const topics, size = 4, 4 << 20
	fx := newFixture(t, func(o *Options) { o.ReceiptTimeout, o.Routes[0].Compression = time.Hour, route.CompressionZstd })
	if err := fx.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range 2 * topics {
		fx.sendZstd(fmt.Sprint("in-", i%topics), &pulsarpb.MessageMetadata{}, make([]byte, size))
	}
	if err := fx.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		fx.awaitDrained(fmt.Sprint("in-", i))
	}
}
