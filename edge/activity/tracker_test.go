package activity

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/klauspost/compress/snappy"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

var (
	sensors = edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: "sensors"}
	orders  = edge.TopicName{Local: "orders"}
)

type fixture struct {
	*Tracker
	t    testing.TB
	time time.Duration
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{t: t, time: time.Second}
	f.Tracker = NewTracker(func() time.Duration { return f.time })
	return f
}

func (f *fixture) observe(name edge.TopicName, messages int32, data []byte) {
	f.Observe(name, messages, data, false)
}

func (f *fixture) entry(payload []byte, change func(*pulsarpb.MessageMetadata)) []byte {
	meta := &pulsarpb.MessageMetadata{ProducerName: new("p"), SequenceId: new(uint64(1)), PublishTime: new(uint64(1))}
	change(meta)
	data, err := wire.Build(meta, payload)
	if err != nil {
		f.t.Fatal(err)
	}

	return data
}

var properties = []*pulsarpb.KeyValue{{Key: new("qos"), Value: new("1")}}

func (f *fixture) single(key, value string) []byte {
	return f.entry([]byte(value), func(m *pulsarpb.MessageMetadata) {
		m.PartitionKey = &key
		m.Properties = properties
	})
}

// batch returns an entry in which each key has the value "v" + key.
func (f *fixture) batch(compress bool, keys ...string) []byte {
	var payload []byte
	for _, key := range keys {
		payload, _ = wire.AppendSingle(payload,
			&pulsarpb.SingleMessageMetadata{PartitionKey: &key, Properties: properties}, []byte("v"+key))
	}

	size := uint32(len(payload))
	if compress {
		payload = snappy.Encode(nil, payload)
	}

	return f.entry(payload, func(m *pulsarpb.MessageMetadata) {
		if m.NumMessagesInBatch = new(int32(len(keys))); compress {
			m.Compression = pulsarpb.CompressionType_SNAPPY.Enum()
			m.UncompressedSize = &size
		}
	})
}

// report publishes each key count times, and lets interval pass before each round.
func (f *fixture) report(count int, interval time.Duration, keys ...string) {
	for range count {
		f.time += interval
		for _, key := range keys {
			f.observe(sensors, 1, f.single(key, "21.5"))
		}
	}
}

func (f *fixture) wantSilent(want ...string) {
	f.t.Helper()
	keys, _, n := f.Keys(sensors, "", 100)
	var got []string
	for _, k := range keys[:n] {
		got = append(got, k.Name)
	}

	counts, named := f.SilentKeys(100)
	if count := counts[sensors]; !slices.Equal(got, want) || count != len(want) || len(named) != count {
		f.t.Fatalf("silent keys = %q, counted as %d; want %q", got, count, want)
	}
}

func TestSilentKeyOutlastsANightOfUniqueKeys(t *testing.T) {
	f := newExpectingFixture(t, time.Minute)
	f.report(10, time.Minute, "dead", "alive")

	for minute := range 600 {
		for i := range 10 {
			f.observe(orders, 1, f.single(fmt.Sprint("id", minute, i), "x"))
		}

		f.report(1, time.Minute, "alive")
	}

	f.wantSilent("dead")
	if f.bytes > initialLimit || f.keys.Len() < 2048 || !f.Topic(orders).Evicted {
		t.Errorf("%d keys take %d bytes, want a full tracker and an eviction", f.keys.Len(), f.bytes)
	}

	f.time += retention + time.Minute
	f.wantSilent("alive", "dead")
	if len(f.topics)+f.keys.Len() != 0 || f.bytes != 0 {
		t.Error("records remain after the retention period")
	}
}

func TestSkippedEntriesNeitherCauseNorClearSilence(t *testing.T) {
	f := newExpectingFixture(t, 5*time.Second)
	f.report(10, 5*time.Second, "dead", "rare")
	f.report(10, 5*time.Second, "rare")
	flood := f.batch(false, slices.Repeat([]string{"flood"}, topicBudget)...)
	for range 10 {
		f.time += 5 * time.Second
		f.observe(sensors, topicBudget, flood)
		f.report(1, 0, "rare") // over the budget
	}

	f.wantSilent("dead")
	if keys, _, _ := f.Keys(sensors, "rare", 1); keys[0].Messages != 20 || !f.Topic(sensors).Sampled {
		t.Errorf("key = %+v, want 20 messages on a sampled topic", keys[0])
	}
}

func TestManyTopicsDoNotMultiplyTheBudget(t *testing.T) {
	f := newFixture(t)
	large := f.batch(true, strings.Repeat("k", 100<<10))
	var name edge.TopicName
	for i := range 50 {
		name = edge.TopicName{Local: strconv.Itoa(i)}
		f.observe(name, 1, large)
	}

	if !f.Topic(name).Sampled {
		t.Error("10 MiB were decompressed in one second")
	}

	f.time += time.Second
	if f.observe(name, 1, large); f.Topic(name).Last.Size < 0 {
		t.Error("the entry was not inspected in the next second")
	}
}

func TestKeysOfEveryKindOfEntry(t *testing.T) {
	f := newFixture(t)
	long := strings.Repeat("k", maxKeyBytes)
	f.observe(sensors, 2, f.batch(false, "a", "b"))
	f.observe(sensors, 1, f.batch(true, "c"))
	f.observe(sensors, 1, f.single(long+"1", strings.Repeat("v", 1000)))
	f.observe(sensors, 1, f.single(long+"2", strings.Repeat("v", 1000)))
	f.observe(sensors, 1, f.entry([]byte("secret"), func(m *pulsarpb.MessageMetadata) {
		m.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: new("k"), Value: []byte("v")}}
	}))
	f.observe(sensors, 1, []byte("not an entry"))
	var got []string
	keys, _, _ := f.Keys(sensors, "", 10)
	for _, k := range keys {
		got = append(got, fmt.Sprintf("%.1s %t %.2s %d", k.Name, k.Truncated, k.Last.Prefix, k.Last.Size))
	}

	want := []string{" false  -1", "a false va 2", "b false vb 2", "c false vc 2", "k true vv 1000", "k true vv 1000"}
	if !slices.Equal(got, want) {
		t.Errorf("keys = %q, want %q", got, want)
	}

	f.ForgetTopic(sensors)
	if f.keys.Len() != 0 || f.Topic(sensors).PerMinute != nil {
		t.Error("a deleted topic is remembered")
	}
}

func TestMessagesPerMinute(t *testing.T) {
	f := newFixture(t)
	f.observe(sensors, 7, nil)
	f.time += (Minutes - 2) * time.Minute
	f.observe(sensors, 5, nil)
	f.time += 3 * time.Minute
	f.observe(sensors, 1, nil)
	f.time += time.Minute
	want := append(make([]uint32, Minutes-5), 5, 0, 0, 1, 0)
	if got := f.Topic(sensors).PerMinute; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLargestPublisherIsRankedByRecentBytes(t *testing.T) {
	f := newFixture(t)
	f.AddMQTTTopic(sensors)
	wantLargest := func(want Publisher) {
		t.Helper()

		if got, _, _ := f.LargestPublisher(func(Publisher) bool { return true }); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}

	f.See(Message{Topic: sensors, Name: "camera", Payload: make([]byte, 10_000)})

	for range 10 {
		f.observe(orders, 1, f.single("k", "v"))
	}

	wantLargest(Publisher{Topic: sensors, MQTT: true, Key: "camera"})

	f.time += 24 * time.Hour
	f.observe(orders, 1, f.single("k", "v"))
	wantLargest(Publisher{Topic: orders, Key: "k"})

	for _, key := range []string{"k", "k", "j", "j"} { // a small lead is not enough
		f.observe(orders, 1, f.single(key, "v"))
	}

	wantLargest(Publisher{Topic: orders})
}

func TestMemoryIsBounded(t *testing.T) {
	f := newFixture(t)
	data := f.single("k", "v")
	for i := range 2 * MaxTopics {
		f.observe(edge.TopicName{Local: strconv.Itoa(i)}, 1, data)
	}

	if size := len(f.topics)*int(unsafe.Sizeof(topicRecord{})) + int(f.bytes); size > 1400<<10 {
		t.Errorf("%d topics and %d keys take %d bytes", len(f.topics), f.keys.Len(), size)
	}
}

func TestObserveDoesNotAllocate(t *testing.T) {
	f := newFixture(t)
	batch := f.batch(false, "a", "b")
	unique := f.single("........", "v")
	n := 10_000_000
	key := unique[bytes.Index(unique, []byte("........")):][:0]
	observe := func() {
		f.time += time.Millisecond
		n++
		key = strconv.AppendInt(key[:0], int64(n), 10)
		f.observe(orders, 1, unique)
		f.observe(sensors, 2, batch)
	}

	for range 5000 {
		observe()
	}

	if allocs := testing.AllocsPerRun(1000, observe); allocs != 0 || f.Topic(orders).Sampled {
		t.Errorf("%v allocations per run, want 0", allocs)
	}
}

func BenchmarkObserve(b *testing.B) {
	f := newFixture(b)
	data := f.single("plant/line-1/temperature", `{"celsius": 21.5}`)
	for name, step := range map[string]time.Duration{"inspected": time.Millisecond, "counted": 0} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				f.time += step
				f.observe(sensors, 1, data)
			}
		})
	}
}

func TestMQTTNamesAreTheKeysOfTheirTopicUnderAnyLoad(t *testing.T) {
	f := newFixture(t)
	f.AddMQTTTopic(sensors)
	f.Expect([]Expectation{{MQTT: "home/#", Every: time.Minute}})

	for i := range 20 {
		f.time += time.Minute
		for _, name := range []string{"home/hall", "home/garage"}[:2-i/10] {
			f.See(Message{Topic: sensors, Name: name, Payload: []byte("21.5")})
			f.observe(sensors, 1, f.single(name, "21.5"))
		}

		f.observe(sensors, 1, nil)

		for j := range 1000 {
			f.observe(orders, 1, f.single(fmt.Sprint(i, "-", j), "x"))
		}
	}

	f.wantSilent("home/garage")
	if keys, total, _ := f.Keys(sensors, "", 1); total != 2 || keys[0].Messages != 10 {
		t.Errorf("got %d keys, first %+v; want 2, and each message counted once", total, keys)
	}
}

func TestNumbersInNamesAreOrderedByValue(t *testing.T) {
	want := []string{
		"", "plug", "plug-01", "plug-1", "plug-1/a", "plug-2", "plug-10", "plug-99999999999999999999999", "plug-a",
	}
	for i, a := range want {
		for j, b := range want {
			if got := CompareNames(a, b); got != min(max(i-j, -1), 1) {
				t.Errorf("CompareNames(%q, %q) = %d", a, b, got)
			}
		}
	}
}
