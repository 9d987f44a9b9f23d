//go:build integration

package uplink

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// uniqueName returns a name that no earlier test has used.
func uniqueName(name string) string { return name + "-" + strconv.FormatInt(time.Now().UnixNano(), 36) }

// client returns a client that connects to the cloud directly, without the proxy.
func (p *realPulsar) client(t testing.TB) pulsar.Client {
	c, err := quietClient(p.url, true)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(c.Close)

	return c
}

// Every cloud message is stored locally once, in order and with all fields, despite failures of the
// broker, the link and the cloud.
func TestCloudDownlink(t *testing.T) {
	cloud := findPulsar(t)
	kills := 4
	cuts := 2
	count := 6000
	if os.Getenv("WAYSIDE_RUN") == "full" {
		kills = 24
		cuts = 12
		count = 40_000
	}

	if n, err := strconv.Atoi(os.Getenv("WAYSIDE_DOWN_KILLS")); err == nil {
		kills = n
		cuts = n / 2
		count = 1500 * n
	}

	seed := seedOf(t)
	t.Logf("seed %d", seed)
	topic := uniqueName("down")
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "broker.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	sc := &scenario{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 5)), cloud: cloud, log: log, config: childConfig{
		Data:      filepath.Join(dir, "data"),
		Listen:    wiretest.ReservedAddr(t),
		URL:       "pulsar://" + cloud.proxy.Addr(),
		Listener:  edgeListener,
		Downlinks: []Downlink{{From: topic, To: "landed-{topic}", Start: route.StartEarliest}},
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()

	sc.startBroker()
	var faults []func()
	for range kills {
		faults = append(faults, func() { sc.kill(); sc.startBroker() })
	}

	modes := []wiretest.Mode{wiretest.Reset, wiretest.Refuse, wiretest.Blackhole, wiretest.HalfOpen}
	for i := range cuts {
		faults = append(faults, func() { sc.cut(modes[i%len(modes)]) })
	}

	sc.rng.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	// The test's publisher pauses while the cloud restarts, because the official client's producer
	// does not always recover from that.
	publishDuring := func(first, count int, faults []func()) {
		l := load{
			topic:   topic,
			first:   first,
			count:   count,
			batched: true,
			seed:    seed,
			spread:  time.Duration(len(faults)) * time.Second,
		}
		c := cloud.client(t)
		published := make(chan error, 1)
		go func() { published <- l.run(ctx, c) }()

		for _, fault := range faults {
			select {
			case <-time.After(time.Duration(sc.rng.IntN(2000)) * time.Millisecond):
			case <-ctx.Done():
			}

			fault()
		}

		if err := <-published; err != nil {
			t.Fatal(err)
		}
	}
	publishDuring(0, count/2, faults[:len(faults)/2])
	if err := cloud.restart([]string{"stop", "kill"}[sc.rng.IntN(2)]); err != nil {
		t.Fatal(err)
	}

	publishDuring(count/2, count-count/2, faults[len(faults)/2:])
	local, err := quietClient("pulsar://"+sc.config.Listen, true)
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()

	got, err := compare(ctx, local, "landed-"+topic, topic, count)
	if err != nil {
		t.Fatal(err)
	}

	t.Logf("%d messages, %d kills, %d cuts, 1 restart of the cloud: %v", count, kills, cuts, &got)
	if !got.clean() {
		sc.showLog()
		t.Errorf("%v", &got)
	}

	if err := sc.broker.stop(); err != nil {
		t.Errorf("the broker did not stop cleanly: %v", err)
	}

	wantNoBacklog(ctx, t, cloud.client(t), topic, "wayside.edge-under-test")
}

// wantNoBacklog checks that a cloud subscription is fully acknowledged: the first message that a
// new consumer receives is a marker published now.
func wantNoBacklog(ctx context.Context, t *testing.T, c pulsar.Client, topic, subscription string) {
	t.Helper()
	p, err := c.CreateProducer(pulsar.ProducerOptions{Topic: topic, SendTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	if _, err := p.Send(ctx, &pulsar.ProducerMessage{Payload: []byte("mark")}); err != nil {
		t.Fatal(err)
	}

	var held pulsar.Consumer
	if err := retry(ctx, func() (err error) {
		held, err = c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: subscription})
		return err
	}); err != nil {
		t.Fatal(err)
	}

	defer held.Close()

	m, err := held.Receive(ctx)
	if err != nil || string(m.Payload()) != "mark" {
		t.Errorf("still unacknowledged in the cloud: %v, %v", m, err)
	}
}

// newCloudDownlinkFixture returns a fixture whose cloud is a real Pulsar.
func newCloudDownlinkFixture(t *testing.T, cloud *realPulsar, change func(*Options, *broker.Options)) *fixture {
	fx := &fixture{t: t, store: edgetest.NewMemStore()}
	o := testOptions("pulsar://" + cloud.proxy.Addr())
	o.Listener = edgeListener
	o.OperationTimeout = 5 * time.Second
	o.EdgeID = uniqueName("e")
	bo := broker.DefaultOptions()
	bo.AutoCreateNamespaces = true
	change(&o, &bo)
	up, err := New(o)
	if err != nil {
		t.Fatal(err)
	}

	bo.OnCreate = up.InitialSubscriptions
	bo.SystemSubscription = up.SystemSubscription
	bo.Logger = o.Logger
	if fx.broker, err = broker.New(fx.store, bo); err != nil {
		t.Fatal(err)
	}

	fx.edgeID = o.EdgeID
	fx.up = up
	fx.producers = map[string]*topic.Producer{}
	fx.next = map[string]int64{}
	up.Start(fx.broker)
	t.Cleanup(fx.stop)

	return fx
}

func send(t *testing.T, c pulsar.Client, o pulsar.ProducerOptions, all ...*pulsar.ProducerMessage) {
	t.Helper()
	o.SendTimeout = -1
	p, err := c.CreateProducer(o)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	for _, m := range all {
		if _, err := p.Send(t.Context(), m); err != nil {
			t.Fatal(err)
		}
	}
}

// Forwarded messages do not return through a downlink, and downlink messages are not forwarded,
// even if routes and downlinks share topics.
func TestCloudDownlinkDoesNotLoop(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	above := uniqueName("above")
	other := uniqueName("other")
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{
			{From: above, To: "x", Start: route.StartEarliest},
			{From: other, To: "y", Start: route.StartEarliest},
		}
		o.Routes = []Route{{From: "x", To: other}, {From: "y", To: above, Provenance: route.ProvenanceNone}}
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: above}, &pulsar.ProducerMessage{Payload: []byte("from above")})
	fx.downlinkStatus(received(1))
	fx.publish("x", 0, 3)
	fx.publish("y", 0, 2)
	own := func(i int, n int64) {
		ctx := fx.context()
		for fx.up.Status().Downlinks[i].Own != n {
			select {
			case <-ctx.Done():
				t.Fatalf("%+v", fx.up.Status())
			case <-time.After(10 * time.Millisecond):
			}
		}
	}
	own(1, 3) // forwarded from x
	own(0, 2) // forwarded from y
	st := fx.up.Status()
	returned := int64(0)
	for _, s := range st.Topics {
		returned += s.Returned
		if s.Backlog != 0 && s.State != api.Idle && s.State != api.Connected {
			t.Errorf("%+v", s)
		}
	}

	if returned != 1 || st.Downlinks[0].Received != 1 || st.Downlinks[1].Received != 0 {
		t.Errorf("%d returned, %+v", returned, st.Downlinks)
	}

	if got := fmt.Sprint(len(fx.entries("x")), " ", len(fx.entries("y"))); got != "4 2" {
		t.Errorf("x and y have %s entries", got)
	}
}

// A downlink reports a full local store, and resumes when there is room.
func TestCloudDownlinkWaitsForFreeSpace(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("full")
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: route.StartEarliest}}
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	boom := fmt.Errorf("disk: %w", edge.ErrStoreFull)
	fx.store.Fail(boom)
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("1")},
		&pulsar.ProducerMessage{Payload: []byte("2")})
	s := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Waiting })
	if (!strings.Contains(s.Reason, edge.ErrStoreFull.Error()) &&
		!strings.Contains(s.Reason, edge.ErrQuotaHold.Error())) || s.Received != 0 {
		t.Errorf("%+v", s)
	}

	fx.store.Fail(nil)
	fx.downlinkStatus(received(2))
	if n := len(fx.entries("landing")); n != 2 {
		t.Errorf("got %d entries, want 2", n)
	}
}

// A message is acknowledged in the cloud only after it is durable locally, even during shutdown.
func TestCloudDownlinkAcknowledgesWhatIsDurable(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("durable")
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: route.StartEarliest}}
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("first")})
	fx.downlinkStatus(received(1))
	fx.store.Hold()
	send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte("held")})

	for ctx := fx.context(); ; {
		if used, _ := fx.broker.Memory().Usage(memory.PoolPublish); used > 0 {
			break
		}

		select {
		case <-ctx.Done():
			t.Fatal("no message reached the store")
		case <-time.After(time.Millisecond):
		}
	}

	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	_ = fx.up.Close(short) // a timeout is irrelevant here
	var held pulsar.Consumer
	if err := retry(fx.context(), func() (err error) {
		held, err = c.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "wayside." + fx.edgeID})
		return err
	}); err != nil {
		t.Fatal(err)
	}

	m, err := held.Receive(fx.context())
	if err != nil || string(m.Payload()) != "held" {
		t.Errorf("%v, %v", m, err)
	}

	held.Close()
	fx.store.Release()
}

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
		Topic:           proto.String("persistent://public/default/" + topic),
		Subscription:    proto.String("witness"),
		SubType:         pulsarpb.CommandSubscribe_Exclusive.Enum(),
		ConsumerId:      id,
		RequestId:       id,
		InitialPosition: pulsarpb.CommandSubscribe_Earliest.Enum(),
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
	q, err := http.NewRequestWithContext(t.Context(), method, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/"+path,
		strings.NewReader(body))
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
	url := directPulsar(t)
	topic := uniqueName("fidelity")
	c := (&realPulsar{url: url}).client(t)
	fx := newDownlinkFixture(t, url, topic, nil)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	var total int64
	produce := func(o pulsar.ProducerOptions, all ...*pulsar.ProducerMessage) {
		o.Topic = topic
		o.BatchingMaxPublishDelay = time.Hour
		o.SendTimeout = -1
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

	for _, codec := range []pulsar.CompressionType{
		pulsar.NoCompression, pulsar.LZ4, pulsar.ZLib, pulsar.ZSTD, pulsar.SNAPPY,
	} {
		for _, unbatched := range []bool{false, true} {
			produce(pulsar.ProducerOptions{CompressionType: codec, DisableBatching: unbatched},
				&pulsar.ProducerMessage{
					Payload:     bytes.Repeat([]byte("all "), 99),
					Key:         "k",
					OrderingKey: "o",
					EventTime:   time.UnixMilli(1_700_000_000_123),
					Properties:  map[string]string{"p": "1"},
				},
				&pulsar.ProducerMessage{Key: "null"},
				&pulsar.ProducerMessage{Payload: []byte{}})
		}

		// Sent after an open batch, it could overtake it, and the cloud would drop the batch as a
		// duplicate.
		produce(pulsar.ProducerOptions{CompressionType: codec},
			&pulsar.ProducerMessage{Payload: []byte("delayed"), DeliverAfter: time.Hour})
	}

	produce(pulsar.ProducerOptions{DisableBatching: true, EnableChunking: true, CompressionType: pulsar.LZ4},
		&pulsar.ProducerMessage{Payload: noise, Key: "chunked"})
	produce(pulsar.ProducerOptions{CompressionType: pulsar.ZSTD, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: bytes.Repeat([]byte(`{"a":1},`), 6_200_000/8)})
	rawProducer(t, url, topic)(
		cloudEntry(&pulsarpb.MessageMetadata{
			PartitionKey:           proto.String("AP8="),
			PartitionKeyB64Encoded: proto.Bool(true),
			NullPartitionKey:       proto.Bool(false),
		}, []byte("binary key")),
		cloudEntry(&pulsarpb.MessageMetadata{
			EncryptionKeys:     []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte{1}}},
			EncryptionParam:    []byte{2},
			NumMessagesInBatch: proto.Int32(2),
		}, []byte("an encrypted batch")))
	total += 3
	// The cloud's version 0 has no messages, so its version 1 is the first local one.
	const record = `{"type":"record","name":"r","fields":[{"name":"a","type":"int"}%s]}`
	produce(pulsar.ProducerOptions{Schema: pulsar.NewJSONSchema(fmt.Sprintf(record, ""), nil)})
	produce(pulsar.ProducerOptions{
		Schema: pulsar.NewJSONSchema(fmt.Sprintf(record, `,{"name":"b","type":"int","default":0}`), nil),
	}, &pulsar.ProducerMessage{Value: map[string]int{"a": 5}})
	s := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.Received+s.DeadLetters == total })
	if s.DeadLetters+s.WithoutSchema > 0 {
		t.Fatalf("%+v", s)
	}

	local := fx.entries("landing")
	typed := 0
	for i, original := range cloudEntries(t, url, topic, len(local)) {
		want := &pulsarpb.MessageMetadata{}
		if err := proto.Unmarshal(original.Metadata, want); err != nil {
			t.Fatal(err)
		}

		if len(want.SchemaVersion) > 0 {
			typed++
			want.SchemaVersion = make([]byte, 8)
		}

		m, got := parseEntry(t, &local[i])
		got.Properties = slices.DeleteFunc(got.Properties, func(p *pulsarpb.KeyValue) bool {
			return p.GetKey() == downlink.SourceProperty
		})
		if !proto.Equal(got, want) || !bytes.Equal(m.Payload, original.Payload) ||
			local[i].Meta.DeliverAt != want.GetDeliverAtTime() {
			t.Errorf("entry %d: %v with %d bytes, want %v with %d bytes",
				i, got, len(m.Payload), want, len(original.Payload))
		}
	}

	if s, _, err := fx.broker.Schemas().Get(fx.context(), mustName(t, "landing"), 0); err != nil || typed != 1 ||
		!strings.Contains(string(s.Data), `"name":"b"`) {
		t.Errorf("%d entries have a schema; local version 0 is %s, %v", typed, s.Data, err)
	}
}

func TestCloudDownlinkFollowsUnloadAndNewPartitions(t *testing.T) {
	url := directPulsar(t)
	topic := uniqueName("growing")
	c := (&realPulsar{url: url}).client(t)
	setPartitions(t, http.MethodPut, topic, 1)
	fx := newDownlinkFixture(t, url, topic, func(o *Options) {
		o.Downlinks[0].Start = route.StartLatest
		o.PartitionCheckInterval = 200 * time.Millisecond
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	put := func(partition int, payload string) {
		send(t, c, pulsar.ProducerOptions{Topic: fmt.Sprint(topic, "-partition-", partition)},
			&pulsar.ProducerMessage{Payload: []byte(payload)})
	}
	put(0, "first")
	fx.downlinkStatus(received(1))
	cloudAdmin(t, http.MethodPut, "persistent/public/default/"+topic+"/unload", "")
	put(0, "after unload")
	fx.downlinkStatus(received(2))
	setPartitions(t, http.MethodPost, topic, 2)
	put(1, "new partition")
	fx.downlinkStatus(received(3))
	fx.wantPayloads("landing", "first", "after unload", "new partition")
}

func TestCloudDownlinkContinuesAfterItsSubscriptionIsRemoved(t *testing.T) {
	url := directPulsar(t)
	topic := uniqueName("expired")
	path := "persistent/public/default/" + topic
	cloudAdmin(t, http.MethodPut, path+"/subscription/retains", "")
	c := (&realPulsar{url: url}).client(t)
	put := func(payload string) {
		send(t, c, pulsar.ProducerOptions{Topic: topic}, &pulsar.ProducerMessage{Payload: []byte(payload)})
	}
	put("before the first start")
	fx := newDownlinkFixture(t, url, topic, func(o *Options) {
		o.Downlinks[0].Start = route.StartLatest
		o.Store = nil // the fixture sets its own
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })

	for _, payload := range []string{"first", "second"} {
		o := fx.up.opts
		subscription := fx.up.Status().Downlinks[0].Subscription
		absent := o
		absent.Downlinks = nil
		fx.restart(absent)
		put(payload)
		cloudAdmin(t, http.MethodDelete, path+"/subscription/"+subscription+"?force=true", "")
		fx.restart(o)
		if s := fx.downlinkStatus(received(1)); s.Duplicates > 0 {
			t.Errorf("%d messages were received again", s.Duplicates)
		}
	}

	fx.wantPayloads("landing", "first", "second")

	o := fx.up.opts
	subscription := fx.up.Status().Downlinks[0].Subscription
	o.Downlinks = []Downlink{{From: topic, To: "moved", Start: route.StartLatest}}
	fx.stop()
	put("third")
	cloudAdmin(t, http.MethodDelete, path+"/subscription/"+subscription+"?force=true", "")
	fx.store = fx.store.Reopen()
	fx.start(o)
	fx.downlinkStatus(received(1))
	fx.wantPayloads("moved", "third")
}

// The downlink authenticates over TLS with each method, and reports a missing permission.
func TestCloudDownlinkAuthenticates(t *testing.T) {
	url := directPulsar(t)
	s := secrets{t, os.Getenv("WAYSIDE_PULSAR_KEYS")}
	device, err := tls.LoadX509KeyPair(filepath.Join(s.dir, "device.pem"), filepath.Join(s.dir, "device.key"))
	if err != nil {
		t.Fatal(err)
	}

	key := s.read("secret")
	roots := s.read("cloud.pem")
	hour := time.Now().Add(time.Hour)
	issuer := startIssuer(t)
	issuer.token = func() string { return token(key, "by-issuer", hour) }
	topic := uniqueName("guarded")
	send(t, (&realPulsar{url: url}).client(t), pulsar.ProducerOptions{Topic: topic, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: []byte("x")})

	for role, auth := range map[string]Auth{
		"by-token":       {Token: func() (string, error) { return token(key, "by-token", hour), nil }},
		"by-certificate": {Certificate: func() (*tls.Certificate, error) { return &device, nil }},
		"by-password":    {Basic: basic("by-password", strings.TrimSpace(string(s.read("password"))))},
		"by-issuer":      {OAuth2: &OAuth2{Key: func() ([]byte, error) { return issuer.key("x"), nil }}},
	} {
		t.Run(role, func(t *testing.T) {
			fx := newDownlinkFixture(t, os.Getenv("WAYSIDE_PULSAR_TLS"), topic, func(o *Options) {
				o.EdgeID = role
				o.Auth = auth
				o.BackoffMin = 200 * time.Millisecond
				o.RefusedBackoffMax = time.Second
				o.Auth.Proxy = proxyOfRun()
				o.Auth.Roots = func() ([]byte, error) { return roots, nil }
			})
			st := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Refused })
			if !strings.Contains(st.Reason, "consuming from") {
				t.Errorf("%+v", st)
			}

			cloudAdmin(t, http.MethodPost, "persistent/public/default/"+topic+"/permissions/"+role, `["consume"]`)
			fx.downlinkStatus(received(1))
		})
	}
}

// directPulsar returns the URL of the real Pulsar, without a proxy.
func directPulsar(t *testing.T) string {
	url := os.Getenv("WAYSIDE_PULSAR")
	if url == "" {
		t.Fatal("WAYSIDE_PULSAR is not set; run the integration tests with scripts/e2e/uplink/run")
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

	topic = "persistent://public/default/" + topic
	id := uint64(0)

	return func(entries ...[]byte) {
		t.Helper()

		for _, entry := range entries { // one producer per entry, so that deduplication drops nothing
			id++
			exchange(&pulsarpb.CommandProducer{Topic: &topic, ProducerId: &id, RequestId: &id}, nil,
				pulsarpb.BaseCommand_PRODUCER_SUCCESS)
			exchange(&pulsarpb.CommandSend{ProducerId: &id, SequenceId: proto.Uint64(0)}, entry,
				pulsarpb.BaseCommand_SEND_RECEIPT)
		}
	}
}

func TestCloudDownlinkDeadLettersInvalidEntries(t *testing.T) {
	url := directPulsar(t)
	topic := uniqueName("hostile")
	fx := newDownlinkFixture(t, url, topic, nil)
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	publish := rawProducer(t, url, topic)
	cases := slices.DeleteFunc(invalidEntries(), func(c invalidEntry) bool { return c.scripted })
	checkInvalidEntries(t, fx, cases, publish)

	// Schema versions that the cloud never assigned do not stall the topic either.
	versions := []string{"abc", "\x00\x00\x00\x00\x00\x00\x03\x00", "\xff\xff\xff\xff\xff\xff\xff\x00"}
	for _, v := range versions {
		publish(cloudEntry(&pulsarpb.MessageMetadata{SchemaVersion: []byte(v)}, []byte("x")))
	}

	if s := fx.downlinkStatus(received(int64(len(cases) + len(versions)))); s.WithoutSchema != int64(len(versions)) {
		t.Errorf("%d messages counted as stored without a schema, want %d", s.WithoutSchema, len(versions))
	}
}

// The key, ordering key, event and publish time, properties and empty payloads are preserved. The
// schema gets a local version.
func TestCloudDownlinkPreservesFields(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("fields")
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: route.StartEarliest}}
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	at := time.UnixMilli(1_700_000_000_123)
	before := time.Now().UnixMilli()
	schema := pulsar.NewJSONSchema(`{"type":"record","name":"r","fields":[{"name":"a","type":"int"}]}`, nil)
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true},
		&pulsar.ProducerMessage{
			Payload:     []byte("all"),
			Key:         "k",
			OrderingKey: "o",
			EventTime:   at,
			Properties:  map[string]string{"p": "1", "wayside": "b:7"},
		},
		&pulsar.ProducerMessage{Payload: []byte{}, Key: "gone", Properties: map[string]string{"p": "2"}})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: schema},
		&pulsar.ProducerMessage{Value: map[string]int{"a": 5}})
	fx.downlinkStatus(received(3))
	all := fx.entries("landing")
	m, meta := parseEntry(t, &all[0])
	if string(m.Payload) != "all" || meta.GetPartitionKey() != "k" || string(meta.GetOrderingKey()) != "o" ||
		int64(meta.GetEventTime()) != at.UnixMilli() ||
		int64(meta.GetPublishTime()) < before || property(meta, "p") != "1" || property(meta, "wayside") != "b:7" ||
		!strings.HasPrefix(property(meta, downlink.SourceProperty), "cloud:") {
		t.Errorf("%v %q", meta, m.Payload)
	}

	if meta := all[0].Meta; meta.KeyHash != wire.KeyHash([]byte("o")) {
		t.Errorf("%+v", meta)
	}

	if m, meta := parseEntry(t, &all[1]); len(m.Payload) != 0 || meta.GetPartitionKey() != "gone" {
		t.Errorf("%v %q", meta, m.Payload)
	}

	m, meta = parseEntry(t, &all[2])
	s, _, err := fx.broker.Schemas().Get(fx.context(), mustName(t, "landing"), 0)
	if err != nil || s.Type != int32(pulsar.JSON) || !strings.Contains(string(s.Data), `"name":"a"`) ||
		string(meta.GetSchemaVersion()) != "\x00\x00\x00\x00\x00\x00\x00\x00" ||
		fx.storedPayloads("landing")[2] != `{"a":5}` {
		t.Errorf("schema %+v, %v; %v %q", s, err, meta, m.Payload)
	}
}

// A message whose schema is rejected locally is dead-lettered and acknowledged, and does not block
// later messages.
func TestCloudDownlinkDeadLetters(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("park")
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, b *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: route.StartEarliest}}
		b.SchemaAutoUpdate = false
	})
	incompatible := edge.Schema{Name: "i", Type: int32(pulsar.INT32)}
	if _, err := fx.broker.Schemas().Register(fx.context(), mustName(t, "landing"), incompatible, true); err != nil {
		t.Fatal(err)
	}

	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: []byte("1")})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: pulsar.NewStringSchema(nil)},
		&pulsar.ProducerMessage{Value: "2"})
	send(t, c, pulsar.ProducerOptions{Topic: topic, Schema: pulsar.NewStringSchema(nil)},
		&pulsar.ProducerMessage{Value: "3"})
	s := fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.DeadLetters == 2 })
	if s.Received != 1 || s.State != api.Connected {
		t.Errorf("%+v", s)
	}

	all := fx.entries("wayside.dlq")
	m, meta := parseEntry(t, &all[0])
	if string(m.Payload) != "2" || !strings.Contains(property(meta, "wayside.dlq.reason"), "incompatible schema") {
		t.Errorf("%v %q", meta, m.Payload)
	}

	// A retry succeeds once the local topic accepts the schema.
	page := fx.list(api.DeadLetterQuery{})
	if len(page.Messages) != 2 || !page.Messages[0].Downlink || page.Messages[0].NotRetryable != "" {
		t.Fatalf("%+v", page)
	}

	_, _, err := fx.up.RetryDeadLetter(fx.context(), "", page.Messages[0].ID)
	if err == nil || !strings.Contains(err.Error(), "its schema: ") {
		t.Errorf("retry while the schema is rejected: %v", err)
	}

	if _, err := fx.broker.Schemas().Delete(fx.context(), mustName(t, "landing")); err != nil {
		t.Fatal(err)
	}

	if _, err := fx.broker.Schemas().Register(fx.context(), mustName(t, "landing"),
		edge.Schema{Name: "s", Type: int32(pulsar.STRING)}, true); err != nil {
		t.Fatal(err)
	}

	for _, m := range page.Messages {
		to, _, err := fx.up.RetryDeadLetter(fx.context(), m.DeadLetterTopic, m.ID)
		if err != nil || to != mustName(t, "landing").String() {
			t.Errorf("%q, %v", to, err)
		}
	}

	landed := fx.entries("landing")
	for i, want := range []string{"1", "2", "3"} {
		m, meta := parseEntry(t, &landed[i])
		if string(m.Payload) != want || (len(meta.SchemaVersion) == 8) != (i > 0) ||
			property(meta, "wayside.dlq.reason") != "" || property(meta, downlink.SourceProperty) == "" {
			t.Errorf("%v %q", meta, m.Payload)
		}
	}

	if left := fx.list(api.DeadLetterQuery{}); len(left.Messages) != 0 {
		t.Errorf("remaining dead letters: %+v", left)
	}

	fx.stop()
	wantNoBacklog(t.Context(), t, c, topic, "wayside."+fx.edgeID)
}

// A message above the local size limit is stored in chunks. Every partition is copied in order,
// including one that is added later.
func TestCloudDownlinkChunksAndPartitions(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("parts")
	setPartitions(t, http.MethodPut, topic, 2)
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing"}}
		o.MaxMessageSize = 10_000
	})
	fx.downlinkStatus(func(s api.DownlinkStatus) bool { return s.State == api.Connected })
	put := func(part, from, to int) {
		var all []*pulsar.ProducerMessage
		for i := from; i < to; i++ {
			all = append(all, &pulsar.ProducerMessage{Payload: []byte(fmt.Sprint(part, " ", i))})
		}

		send(t, c, pulsar.ProducerOptions{Topic: fmt.Sprint(topic, "-partition-", part), DisableBatching: true}, all...)
	}
	put(0, 0, 50)
	put(1, 0, 50)
	fx.downlinkStatus(received(100))
	setPartitions(t, http.MethodPost, topic, 3)
	put(2, 0, 5)
	cloud.proxy.ResetAll() // otherwise the new partition is discovered only after minutes
	fx.downlinkStatus(received(105))
	send(t, c, pulsar.ProducerOptions{Topic: topic + "-partition-0"},
		&pulsar.ProducerMessage{Payload: []byte(strings.Repeat("z", 25_000))})
	fx.downlinkStatus(received(106))
	next := map[string]int{}
	chunked := ""
	for _, e := range fx.entries("landing") {
		m, _ := parseEntry(t, &e)
		if m.IsChunk() {
			chunked += string(m.Payload)
			if len(e.Data) > 10_000 || !e.Meta.Chunk.IsChunk() {
				t.Errorf("%d bytes, %+v", len(e.Data), e.Meta.Chunk)
			}

			continue
		}

		part, number, _ := strings.Cut(string(m.Payload), " ")
		if number != fmt.Sprint(next[part]) {
			t.Errorf("partition %s: got message %s, want %d", part, number, next[part])
		}

		next[part]++
	}

	if chunked != strings.Repeat("z", 25_000) {
		t.Errorf("chunks have %d bytes, want 25000", len(chunked))
	}
}

// An end-to-end encrypted message is stored unchanged, with the metadata needed to decrypt it.
func TestCloudDownlinkPreservesEncryption(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("sealed")
	dir := t.TempDir()
	fx := newCloudDownlinkFixture(t, cloud, func(o *Options, _ *broker.Options) {
		o.Downlinks = []Downlink{{From: topic, To: "landing", Start: route.StartEarliest}}
	})
	pair, err := rsa.GenerateKey(cryptorand.Reader, 2048)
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
	send(t, c, pulsar.ProducerOptions{Topic: topic, Encryption: seal, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: []byte("secret"), Key: "k"})
	send(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true},
		&pulsar.ProducerMessage{Payload: []byte("plain")})
	fx.downlinkStatus(received(2))
	all := fx.entries("landing")
	m, meta := parseEntry(t, &all[0])
	keys := meta.GetEncryptionKeys()
	if !all[0].Meta.Encrypted || len(keys) != 1 || keys[0].GetKey() != "mine" || len(keys[0].GetValue()) == 0 ||
		len(meta.GetEncryptionParam()) == 0 ||
		meta.GetPartitionKey() != "k" || strings.Contains(string(m.Payload), "secret") ||
		len(m.Payload) < len("secret") {
		t.Errorf("%v %q", meta, m.Payload)
	}

	if m, _ := parseEntry(t, &all[1]); string(m.Payload) != "plain" {
		t.Errorf("%q", m.Payload)
	}

	fx.stop()
	wantNoBacklog(t.Context(), t, c, topic, "wayside."+fx.edgeID)
}
