package uplink

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// opened is a local entry as clients see it.
func opened(t *testing.T, e *edge.Entry) (wire.Message, *pulsarpb.MessageMetadata) {
	t.Helper()
	m, err := wire.ParseMessage(e.Data)
	if err != nil {
		t.Fatal(err)
	}
	meta := &pulsarpb.MessageMetadata{}
	if err := proto.Unmarshal(m.Metadata, meta); err != nil {
		t.Fatal(err)
	}
	return m, meta
}

func property(meta *pulsarpb.MessageMetadata, key string) string {
	for _, p := range meta.GetProperties() {
		if p.GetKey() == key {
			return p.GetValue()
		}
	}
	return ""
}

// What the client shows of a message is here too: key, ordering key, event and publish
// time, properties, an empty payload, the schema under its version here.
func TestCloudDownlinkCarriesOver(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("fields")
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: StartEarliest}}
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	at := time.UnixMilli(1_700_000_000_123)
	before := time.Now().UnixMilli()
	schema := pulsar.NewJSONSchema(`{"type":"record","name":"r","fields":[{"name":"a","type":"int"}]}`, nil)
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: []byte("all"), Key: "k", OrderingKey: "o", EventTime: at, Properties: map[string]string{"p": "1", "wayside": "b:7"}},
		&pulsar.ProducerMessage{Payload: []byte{}, Key: "gone", Properties: map[string]string{"p": "2"}})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: schema}, &pulsar.ProducerMessage{Value: map[string]int{"a": 5}})
	r.down(received(3))
	all := r.entries("landing")
	m, meta := opened(t, &all[0])
	if string(m.Payload) != "all" || meta.GetPartitionKey() != "k" || string(meta.GetOrderingKey()) != "o" || int64(meta.GetEventTime()) != at.UnixMilli() ||
		int64(meta.GetPublishTime()) < before || property(meta, "p") != "1" || property(meta, "wayside") != "b:7" || !strings.HasPrefix(property(meta, downlink.SourceProperty), "cloud:") {
		t.Errorf("%v %q", meta, m.Payload)
	}
	if f := all[0].Meta; f.KeyHash != wire.KeyHash([]byte("o")) {
		t.Errorf("%+v", f)
	}
	if m, meta := opened(t, &all[1]); len(m.Payload) != 0 || meta.GetPartitionKey() != "gone" {
		t.Errorf("%v %q", meta, m.Payload)
	}
	m, meta = opened(t, &all[2])
	s, _, err := r.broker.Schemas().Get(r.context(), mustName(t, "landing"), 0)
	if err != nil || s.Type != int32(pulsar.JSON) || !strings.Contains(string(s.Data), `"name":"a"`) || string(meta.GetSchemaVersion()) != "\x00\x00\x00\x00\x00\x00\x00\x00" || r.storedPayloads("landing")[2] != `{"a":5}` {
		t.Errorf("schema %+v, %v; %v %q", s, err, meta, m.Payload)
	}
}

// A message whose schema may not be here is set aside with its reason, and acknowledged;
// those behind it come.
func TestCloudDownlinkParks(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("park")
	r := downRig(t, cloud, func(o *Options, b *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: StartEarliest}}
		b.SchemaAutoUpdate = false
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true}, &pulsar.ProducerMessage{Payload: []byte("1")})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: pulsar.NewStringSchema(nil)}, &pulsar.ProducerMessage{Value: "2"})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: pulsar.NewStringSchema(nil)}, &pulsar.ProducerMessage{Value: "3"})
	s := r.down(func(s api.DownlinkStatus) bool { return s.DeadLetters == 2 })
	if s.Received != 1 || s.State != api.Connected {
		t.Errorf("%+v", s)
	}
	all := r.entries("wayside.dlq")
	if m, meta := opened(t, &all[0]); string(m.Payload) != "2" || !strings.Contains(property(meta, "wayside.dlq.reason"), "incompatible schema") {
		t.Errorf("%v %q", meta, m.Payload)
	}
	// Sent again they go to the local topic once that takes their schema.
	page := r.list(api.DeadLetterQuery{})
	if len(page.Messages) != 2 || !page.Messages[0].Downlink || page.Messages[0].NotRetryable != "" {
		t.Fatalf("%+v", page)
	}
	if _, _, err := r.up.RetryDeadLetter(r.context(), "", page.Messages[0].ID); err == nil || !strings.Contains(err.Error(), "its schema: ") {
		t.Errorf("refused again: %v", err)
	}
	if _, err := r.broker.Schemas().Register(r.context(), mustName(t, "landing"), edge.Schema{Name: "s", Type: int32(pulsar.STRING)}, true); err != nil {
		t.Fatal(err)
	}
	for _, m := range page.Messages {
		if to, _, err := r.up.RetryDeadLetter(r.context(), m.DeadLetterTopic, m.ID); err != nil || to != mustName(t, "landing").String() {
			t.Errorf("%q, %v", to, err)
		}
	}
	landed := r.entries("landing")
	for i, want := range []string{"1", "2", "3"} {
		m, meta := opened(t, &landed[i])
		if string(m.Payload) != want || (len(meta.SchemaVersion) == 8) != (i > 0) || property(meta, "wayside.dlq.reason") != "" || property(meta, downlink.SourceProperty) == "" {
			t.Errorf("%v %q", meta, m.Payload)
		}
	}
	if left := r.list(api.DeadLetterQuery{}); len(left.Messages) != 0 {
		t.Errorf("left: %+v", left)
	}
	r.stop()
	awaitSettled(t.Context(), t, c, topic, "wayside."+r.edgeID)
}

// What is larger than a message may be here comes in chunks; all partitions of a topic
// come, each in its order, also one that is added later.
func TestCloudDownlinkChunksAndPartitions(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("parts")
	setPartitions(t, http.MethodPut, topic, 2)
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing"}}
		o.MaxMessageSize = 10_000
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	put := func(part, from, to int) {
		var all []*pulsar.ProducerMessage
		for i := from; i < to; i++ {
			all = append(all, &pulsar.ProducerMessage{Payload: []byte(fmt.Sprint(part, " ", i))})
		}
		send(t, c, pulsar.ProducerOptions{Topic: fmt.Sprint(topic, "-partition-", part), DisableBatching: true}, all...)
	}
	put(0, 0, 50)
	put(1, 0, 50)
	r.down(received(100))
	setPartitions(t, http.MethodPost, topic, 3)
	put(2, 0, 5)
	cloud.proxy.ResetAll() // else it is found out after some minutes
	r.down(received(105))
	send(t, c, pulsar.ProducerOptions{Topic: topic + "-partition-0"}, &pulsar.ProducerMessage{Payload: []byte(strings.Repeat("z", 25_000))})
	r.down(received(106))
	next, chunked := map[string]int{}, ""
	for _, e := range r.entries("landing") {
		m, _ := opened(t, &e)
		if m.IsChunk() {
			chunked += string(m.Payload)
			if len(e.Data) > 10_000 || !e.Meta.Chunk.IsChunk() {
				t.Errorf("%d bytes, %+v", len(e.Data), e.Meta.Chunk)
			}
			continue
		}
		part, number, _ := strings.Cut(string(m.Payload), " ")
		if number != fmt.Sprint(next[part]) {
			t.Errorf("partition %s: %s behind %d", part, number, next[part])
		}
		next[part]++
	}
	if chunked != strings.Repeat("z", 25_000) {
		t.Errorf("%d bytes in chunks", len(chunked))
	}
}

// What is encrypted end to end arrives as it is, with what its key's owner needs.
func TestCloudDownlinkLeavesEncrypted(t *testing.T) {
	cloud := findPulsar(t)
	c, topic, dir := cloud.client(t), fresh("sealed"), t.TempDir()
	r := downRig(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: StartEarliest}}
	})
	pair, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&pair.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "public")
	if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}), 0o600); err != nil {
		t.Fatal(err)
	}
	seal := &pulsar.ProducerEncryptionInfo{KeyReader: crypto.NewFileKeyReader(file, file), Keys: []string{"mine"}}
	send(t, c, pulsar.ProducerOptions{Topic: topic, Encryption: seal, DisableBatching: true}, &pulsar.ProducerMessage{Payload: []byte("secret"), Key: "k"})
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true}, &pulsar.ProducerMessage{Payload: []byte("plain")})
	r.down(received(2))
	all := r.entries("landing")
	m, meta := opened(t, &all[0])
	keys := meta.GetEncryptionKeys()
	if !all[0].Meta.Encrypted || len(keys) != 1 || keys[0].GetKey() != "mine" || len(keys[0].GetValue()) == 0 || len(meta.GetEncryptionParam()) == 0 ||
		meta.GetPartitionKey() != "k" || strings.Contains(string(m.Payload), "secret") || len(m.Payload) < len("secret") {
		t.Errorf("%v %q", meta, m.Payload)
	}
	if m, _ := opened(t, &all[1]); string(m.Payload) != "plain" {
		t.Errorf("%q", m.Payload)
	}
	r.stop()
	awaitSettled(t.Context(), t, c, topic, "wayside."+r.edgeID)
}
