package uplink

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/proto"

	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// cloudEntries returns the first n entries of a topic on the real Pulsar as it stores them.
func cloudEntries(t *testing.T, url, topic string, n int) (all []wire.Message) {
	p, err := wiretest.Dial(strings.TrimPrefix(url, "pulsar://"), 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	expect := func(sendErr error, typ pulsarpb.BaseCommand_Type) []byte {
		if sendErr != nil {
			t.Fatal(sendErr)
		}
		got, err := p.Expect(typ)
		if err != nil {
			t.Fatal(err)
		}
		return got.Entry
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}
	id := proto.Uint64(1)
	expect(p.Send(&pulsarpb.CommandSubscribe{
		Topic: proto.String("persistent://public/default/" + topic), Subscription: proto.String("witness"), SubType: pulsarpb.CommandSubscribe_Exclusive.Enum(),
		ConsumerId: id, RequestId: id, InitialPosition: pulsarpb.CommandSubscribe_Earliest.Enum(),
	}), pulsarpb.BaseCommand_SUCCESS)
	err = p.Send(&pulsarpb.CommandFlow{ConsumerId: id, MessagePermits: proto.Uint32(100_000)})
	for range n {
		m, err := wire.ParseMessage(expect(err, pulsarpb.BaseCommand_MESSAGE))
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m)
	}
	return all
}

func cloudAdmin(t *testing.T, method, path, body string) {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), method, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/"+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Content-Type", "application/json")
	q.Close = true
	reply, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	if reply.Body.Close(); reply.StatusCode/100 != 2 {
		t.Fatalf("%s %s: %s", method, path, reply.Status)
	}
}

// Each local entry equals the cloud's in its payload bytes and in every metadata field. The
// only differences are the wayside.down property and the number of the schema version.
func TestCloudDownlinkStoresEntriesUnchanged(t *testing.T) {
	url, topic := directPulsar(t), fresh("fidelity")
	c := (&realPulsar{url: url}).client(t)
	r := newDownlinkFixture(t, url, topic, nil)
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	var total int64
	produce := func(o pulsar.ProducerOptions, all ...*pulsar.ProducerMessage) {
		o.Topic, o.BatchingMaxPublishDelay, o.SendTimeout = topic, time.Hour, -1
		p, err := c.CreateProducer(o)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		for _, m := range all {
			p.SendAsync(t.Context(), m, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				if err != nil {
					t.Error(err)
				}
			})
		}
		if err := p.FlushWithCtx(t.Context()); err != nil {
			t.Fatal(err)
		}
		total += int64(len(all))
	}
	noise := make([]byte, 2500<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	for _, codec := range []pulsar.CompressionType{pulsar.NoCompression, pulsar.LZ4, pulsar.ZLib, pulsar.ZSTD, pulsar.SNAPPY} {
		for _, unbatched := range []bool{false, true} {
			produce(pulsar.ProducerOptions{CompressionType: codec, DisableBatching: unbatched},
				&pulsar.ProducerMessage{Payload: bytes.Repeat([]byte("all "), 99), Key: "k", OrderingKey: "o", EventTime: time.UnixMilli(1_700_000_000_123), Properties: map[string]string{"p": "1"}},
				&pulsar.ProducerMessage{Key: "null"},
				&pulsar.ProducerMessage{Payload: []byte{}})
		}
		// Sent behind an open batch, it could overtake it, and the cloud would drop the batch as a duplicate.
		produce(pulsar.ProducerOptions{CompressionType: codec}, &pulsar.ProducerMessage{Payload: []byte("delayed"), DeliverAfter: time.Hour})
	}
	produce(pulsar.ProducerOptions{DisableBatching: true, EnableChunking: true, CompressionType: pulsar.LZ4}, &pulsar.ProducerMessage{Payload: noise, Key: "chunked"})
	produce(pulsar.ProducerOptions{CompressionType: pulsar.ZSTD, DisableBatching: true}, &pulsar.ProducerMessage{Payload: bytes.Repeat([]byte(`{"a":1},`), 6_200_000/8)})
	rawProducer(t, url, topic)(
		cloudEntry(&pulsarpb.MessageMetadata{PartitionKey: proto.String("AP8="), PartitionKeyB64Encoded: proto.Bool(true), NullPartitionKey: proto.Bool(false)}, []byte("binary key")),
		cloudEntry(&pulsarpb.MessageMetadata{
			EncryptionKeys: []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte{1}}}, EncryptionParam: []byte{2}, NumMessagesInBatch: proto.Int32(2),
		}, []byte("an encrypted batch")))
	total += 3
	// The cloud's version 0 has no messages, so its version 1 is the first local one.
	const record = `{"type":"record","name":"r","fields":[{"name":"a","type":"int"}%s]}`
	produce(pulsar.ProducerOptions{Schema: pulsar.NewJSONSchema(fmt.Sprintf(record, ""), nil)})
	produce(pulsar.ProducerOptions{Schema: pulsar.NewJSONSchema(fmt.Sprintf(record, `,{"name":"b","type":"int","default":0}`), nil)}, &pulsar.ProducerMessage{Value: map[string]int{"a": 5}})
	if s := r.down(func(s api.DownlinkStatus) bool { return s.Received+s.DeadLetters == total }); s.DeadLetters+s.WithoutSchema > 0 {
		t.Fatalf("%+v", s)
	}

	local, typed := r.entries("landing"), 0
	for i, original := range cloudEntries(t, url, topic, len(local)) {
		want := &pulsarpb.MessageMetadata{}
		if err := proto.Unmarshal(original.Metadata, want); err != nil {
			t.Fatal(err)
		}
		if len(want.SchemaVersion) > 0 {
			typed++
			want.SchemaVersion = make([]byte, 8)
		}
		m, got := opened(t, &local[i])
		got.Properties = slices.DeleteFunc(got.Properties, func(p *pulsarpb.KeyValue) bool { return p.GetKey() == downlink.SourceProperty })
		if !proto.Equal(got, want) || !bytes.Equal(m.Payload, original.Payload) || local[i].Meta.DeliverAt != want.GetDeliverAtTime() {
			t.Errorf("entry %d: %v with %d bytes, want %v with %d bytes", i, got, len(m.Payload), want, len(original.Payload))
		}
	}
	if s, _, err := r.broker.Schemas().Get(r.context(), mustName(t, "landing"), 0); err != nil || typed != 1 || !strings.Contains(string(s.Data), `"name":"b"`) {
		t.Errorf("%d entries have a schema; local version 0 is %s, %v", typed, s.Data, err)
	}
}

func TestCloudDownlinkFollowsUnloadAndNewPartitions(t *testing.T) {
	url, topic := directPulsar(t), fresh("growing")
	c := (&realPulsar{url: url}).client(t)
	setPartitions(t, http.MethodPut, topic, 1)
	r := newDownlinkFixture(t, url, topic, func(o *Options) {
		o.Downlinks[0].Start, o.PartitionCheckInterval = StartLatest, 200*time.Millisecond
	})
	r.down(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	put := func(partition int, payload string) {
		send(t, c, pulsar.ProducerOptions{Topic: fmt.Sprint(topic, "-partition-", partition)}, &pulsar.ProducerMessage{Payload: []byte(payload)})
	}
	put(0, "first")
	r.down(received(1))
	cloudAdmin(t, http.MethodPut, "persistent/public/default/"+topic+"/unload", "")
	put(0, "after unload")
	r.down(received(2))
	setPartitions(t, http.MethodPost, topic, 2)
	put(1, "new partition")
	r.down(received(3))
	r.wantPayloads("landing", "first", "after unload", "new partition")
}

// The downlink authenticates over TLS with each method, and reports a missing permission.
func TestCloudDownlinkAuthenticates(t *testing.T) {
	url, s := directPulsar(t), secrets{t, os.Getenv("WAYSIDE_PULSAR_KEYS")}
	device, err := tls.LoadX509KeyPair(filepath.Join(s.dir, "device.pem"), filepath.Join(s.dir, "device.key"))
	if err != nil {
		t.Fatal(err)
	}
	key, roots, hour := s.read("secret"), s.read("cloud.pem"), time.Now().Add(time.Hour)
	issuer := startIssuer(t)
	issuer.token = func() string { return token(key, "by-issuer", hour) }
	topic := fresh("guarded")
	send(t, (&realPulsar{url: url}).client(t), pulsar.ProducerOptions{Topic: topic, DisableBatching: true}, &pulsar.ProducerMessage{Payload: []byte("x")})
	for role, auth := range map[string]Auth{
		"by-token":       {Token: func() (string, error) { return token(key, "by-token", hour), nil }},
		"by-certificate": {Certificate: func() (*tls.Certificate, error) { return &device, nil }},
		"by-password":    {Basic: basic("by-password", strings.TrimSpace(string(s.read("password"))))},
		"by-issuer":      {OAuth2: &OAuth2{Key: func() ([]byte, error) { return issuer.key("x"), nil }}},
	} {
		t.Run(role, func(t *testing.T) {
			r := newDownlinkFixture(t, os.Getenv("WAYSIDE_PULSAR_TLS"), topic, func(o *Options) {
				o.EdgeID, o.Auth, o.BackoffMin, o.RefusedBackoffMax = role, auth, 200*time.Millisecond, time.Second
				o.Auth.Roots = func() ([]byte, error) { return roots, nil }
			})
			if st := r.down(func(s api.DownlinkStatus) bool { return s.State == api.Refused }); !strings.Contains(st.Reason, "consuming from") {
				t.Errorf("%+v", st)
			}
			cloudAdmin(t, http.MethodPost, "persistent/public/default/"+topic+"/permissions/"+role, `["consume"]`)
			r.down(received(1))
		})
	}
}
