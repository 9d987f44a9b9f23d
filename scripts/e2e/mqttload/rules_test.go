package mqttload

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// rulesConfig takes the cloud's URL, the edge ID, the condition of the filter and the period of the
// arrival windows. The rule "stamped" has room for fewer keys than a source has, so it evicts.
const rulesConfig = `
edge: {id: %[2]s}
mqtt: {topic: in-mqtt}
topics: {deduplication: true}
uplink:
  url: %[1]s
  routes: [{from: "out-*", to: "{edge}-{1}"}]
rules:
  - name: filter
    from: "in-*"
    to: out-filter
    errors: out-rejected
    where: %[3]s
    key: value.id
    select: '{n: value.n, half: value.v / 2}'
  - name: deadband
    from: "in-*"
    to: out-deadband
    errors: out-rejected
    key: value.id
    deadband: {of: value.v, change: 300}
  - name: arrival
    from: "in-*"
    to: out-arrival
    errors: out-rejected
    key: value.id
    window: {every: %[4]s, grace: 20ms, of: {v: value.v, n: value.n, at: arrival}}
  - name: stamped
    from: "in-*"
    to: out-stamped
    errors: out-rejected
    key: value.id
    max_keys: 3
    window: {every: 100ms, grace: 20ms, time: value.at, of: {v: value.v, n: value.n, at: value.at}}
`

// Through kills and reloads, each acknowledged reading counts exactly once in the cloud: in one
// window, in the output of a filter and of a deadband, or as one rejection by each rule. Half of the rounds
// have a commit delay.
func TestCloudRulesCountEachInputOnceThroughKills(t *testing.T) {
	kills := size(6, 200)
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	cloudURL := harness.FindPulsar(t).URL
	name := fmt.Sprint("rules-", time.Now().UnixMilli())
	cloud := harness.NewClient(t, cloudURL)
	windowRules := []string{"arrival", "stamped"}
	passingRules := []string{"filter", "deadband"}
	outputs := map[string]*cloudTopic{}

	for _, topic := range slices.Concat(windowRules, passingRules, []string{"rejected"}) {
		outputs[topic] = openCloudTopic(t, cloud, name+"-"+topic)
	}

	// Each change rewrites the filter without changing its meaning, and closes the arrival windows early.
	config := filepath.Join(t.TempDir(), "wayside.yaml")
	changes := 0
	changeRules := func() {
		where := []string{"value.v >= 600", "600 <= value.v"}[changes%2]
		every := []string{"100ms", "150ms", "250ms"}[changes%3]
		harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, rulesConfig, cloudURL, name, where, every), 0o600))
		changes++
	}
	changeRules()
	b := startBrokerWith(t, harness.Config{Dir: t.TempDir(), Args: []string{"-c", config}, SDCard: hasCommitDelay(0)})
	publishers := map[string]func() int{
		"pulsar": b.publishReadings("pulsar"),
		"mqtt3":  b.publishMQTTReadings("mqtt3", mqtttest.V311),
		"mqtt5":  b.publishMQTTReadings("mqtt5", mqtttest.V5),
	}

	for round := range kills {
		sleepUpTo(rng, 1500*time.Millisecond) // a rule sets at most one timer per second
		if round%3 == 1 {
			changeRules()
			b.Request(t, http.MethodPost, "/admin/v2/wayside/uplink/reload", "{}")
			sleepUpTo(rng, time.Millisecond<<rng.IntN(10)) // the change races with the kill
		}

		b.Kill()
		b.checkLog()
		b.Config.SDCard = hasCommitDelay(round + 1)
		if round%5 == 2 {
			changeRules()
		}

		if round%4 == 3 {
			b.killDuringStart(rng)
		}

		b.restart()
	}

	var valid, invalid []reading
	for publisher, stop := range publishers {
		for n := range stop() {
			if r := (reading{publisher, n}); r.valid() {
				valid = append(valid, r)
			} else {
				invalid = append(invalid, r)
			}
		}
	}

	want := map[string]map[string][]string{"rejected": {}}
	for _, rule := range slices.Concat(windowRules, passingRules) {
		for _, r := range invalid {
			stream := rule + " " + r.publisher
			want["rejected"][stream] = append(want["rejected"][stream], r.payload())
		}
	}

	for _, rule := range passingRules {
		want[rule] = evaluateOffline(t, config, rule, valid)
	}

	for _, rule := range windowRules {
		outputs[rule].await(len(valid), func(m pulsar.Message) int { return decodeWindow(t, m).Count })
	}

	for topic, streams := range want {
		total := 0
		for _, payloads := range streams {
			total += len(payloads)
		}

		outputs[topic].await(total, func(pulsar.Message) int { return 1 })
	}

	harness.Run(t, "uplink", "wait", "--admin", b.AdminURL).Want(t, harness.ExitOK, harness.Any, harness.Any)
	b.Stop()
	b.checkLog()

	t.Logf("%d kills, %d changes of the rules, %d valid and %d invalid readings",
		kills, changes-1, len(valid), len(invalid))

	for _, rule := range windowRules {
		checkWindows(t, rule, outputs[rule].all(), valid)
	}

	for _, rule := range passingRules {
		checkPayloads(t, rule, outputs[rule].all(), want[rule], pulsar.Message.Key)
	}

	checkPayloads(t, "rejected", outputs["rejected"].all(), want["rejected"], func(m pulsar.Message) string {
		if m.Properties()["wayside.error"] == "" {
			t.Errorf("the rejection of %s has no reason", m.Payload())
		}

		publisher, _, _ := strings.Cut(m.Key(), "/")

		return m.Properties()["wayside.rule"] + " " + publisher
	})
}

// A reading is message n of a publisher. Its contents are derived from both.
type reading struct {
	publisher string
	n         int
}

func (r reading) hash() int {
	return int(crc32.ChecksumIEEE(fmt.Append(nil, r.publisher, r.n)) >> 1)
}

func (r reading) key() string    { return fmt.Sprint(r.publisher, "/", r.hash()%4) }
func (r reading) value() float64 { return float64(r.hash() / 4 % 1000) } // whole, so that sums are exact
func (r reading) valid() bool    { return r.n%23 != 5 }

// stamp is the sensor's time in milliseconds. Some readings belong to an earlier period.
func (r reading) stamp() float64 { return 1.7e12 + float64(3*r.n-r.hash()%20) }

func (r reading) payload() string {
	switch {
	case r.valid():
		return fmt.Sprintf(`{"id":%q,"n":%d,"v":%.0f,"at":%.0f}`, r.key(), r.n, r.value(), r.stamp())
	case r.n%2 == 0:
		return fmt.Sprintf(`{"id":%q,"n":%d,"v":"broken","at":%.0f}`, r.key(), r.n, r.stamp())
	}

	return fmt.Sprint("not JSON ", r.n)
}

// quietPeriod blocks during the second half of each second. All publishers pause together, so timers
// close the windows.
func quietPeriod() {
	if rest := time.Second - time.Duration(time.Now().Nanosecond()); rest < time.Second/2 {
		time.Sleep(rest)
	}
}

// publishMQTTReadings publishes with QoS 2 in the background. stop returns the number of readings,
// once all are acknowledged.
func (b *broker) publishMQTTReadings(publisher string, v mqtttest.Version) (stop func() int) {
	s := newPublisher(publisher, v, 2, 0)
	s.pause = 3 * time.Millisecond
	s.message = func(n int) packet {
		quietPeriod()
		r := reading{publisher, n}
		return packet{Topic: r.key(), Payload: r.payload(), QoS: 2}
	}
	disconnect := s.keepConnected(b.t, b.mqtt)

	return func() int {
		s.await(b.t, "the first readings", func() bool { return s.next > 100 })
		n := s.stopPublishing()
		s.awaitPublished(b.t)
		disconnect()

		return n
	}
}

// publishReadings is like publishMQTTReadings for a Pulsar producer that sends compressed batches.
func (b *broker) publishReadings(publisher string) (stop func() int) {
	p := harness.NewProducer(b.t, b.Client(), pulsar.ProducerOptions{
		Topic:             "in-pulsar",
		Name:              publisher,
		SendTimeout:       -1,
		CompressionType:   pulsar.LZ4,
		BackOffPolicyFunc: func() backoff.Policy { return quickRetry{} },
	})
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	var sent int
	var acknowledged atomic.Int64
	running.Go(func() {
		for ; ctx.Err() == nil || sent < 100; time.Sleep(10 * time.Millisecond) {
			quietPeriod()

			for range 1 + rand.IntN(12) {
				r := reading{publisher, sent}
				p.SendAsync(b.t.Context(), &pulsar.ProducerMessage{Key: r.key(), Payload: []byte(r.payload())},
					func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
						if err == nil {
							acknowledged.Add(1)
						}
					})
				sent++
			}
		}
	})
	b.t.Cleanup(running.Wait)

	return func() int {
		cancel()
		running.Wait()
		harness.Eventually(b.t, "the producer's receipts", func() bool { return acknowledged.Load() == int64(sent) })
		p.Close()

		return sent
	}
}

// evaluateOffline returns the payloads that "wayside rules test" prints for a rule, by key.
func evaluateOffline(t *testing.T, config, rule string, readings []reading) map[string][]string {
	var input strings.Builder
	for _, r := range readings {
		fmt.Fprintln(&input, 0, r.payload())
	}

	result := harness.RunWithInput(t, strings.NewReader(input.String()), "rules", "test", rule, "-c", config)
	if result.Code != harness.ExitOK || result.Stdout == "" {
		t.Fatalf("rules test %s: exit code %d, %d bytes of output: %s",
			rule, result.Code, len(result.Stdout), result.Stderr)
	}

	payloads := map[string][]string{}
	for line := range strings.Lines(result.Stdout) {
		var seconds, key, payload string
		_, err := fmt.Sscan(line, &seconds, &key, &payload)
		harness.Must(t, err)
		payloads[key] = append(payloads[key], payload)
	}

	return payloads
}

// A cloudTopic collects the messages of a topic in the cloud.
type cloudTopic struct {
	t        *testing.T
	reader   pulsar.Reader
	messages []pulsar.Message
}

func openCloudTopic(t *testing.T, cloud pulsar.Client, topic string) *cloudTopic {
	harness.NewConsumer(t, cloud, topic, "hold").Close() // Pulsar retains no messages without a subscription
	reader, err := cloud.CreateReader(pulsar.ReaderOptions{Topic: topic, StartMessageID: pulsar.EarliestMessageID()})
	harness.Must(t, err)
	t.Cleanup(reader.Close)

	return &cloudTopic{t: t, reader: reader}
}

func (c *cloudTopic) next() (pulsar.Message, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Timeout)
	defer cancel()

	m, err := c.reader.Next(ctx)
	if err == nil {
		c.messages = append(c.messages, m)
	}

	return m, err
}

// await reads messages until their weights add up to total.
func (c *cloudTopic) await(total int, weight func(pulsar.Message) int) {
	for sum := 0; sum < total; {
		m, err := c.next()
		if err != nil {
			c.t.Errorf("%s: got %d of %d: %v", c.reader.Topic(), sum, total, err)
			return
		}

		sum += weight(m)
	}
}

// all reads to the end of the topic and returns all its messages.
func (c *cloudTopic) all() []pulsar.Message {
	for c.reader.HasNext() {
		_, err := c.next()
		harness.Must(c.t, err)
	}

	return c.messages
}

// checkPayloads checks that each stream has exactly the wanted payloads, in order.
func checkPayloads(
	t *testing.T,
	topic string,
	messages []pulsar.Message,
	want map[string][]string,
	streamOf func(pulsar.Message) string,
) {
	next := map[string]int{}
	for _, m := range messages {
		stream := streamOf(m)
		if rest := want[stream][next[stream]:]; len(rest) == 0 || rest[0] != string(m.Payload()) {
			t.Errorf("%s: message %d of %s is %s, want %q",
				topic, next[stream], stream, m.Payload(), rest[:min(1, len(rest))])
			return
		}

		next[stream]++
	}

	for stream, payloads := range want {
		if next[stream] != len(payloads) {
			t.Errorf("%s: %s has %d messages, want %d", topic, stream, next[stream], len(payloads))
		}
	}

	t.Logf("%s: %d messages", topic, len(messages))
}

type aggregate struct{ Min, Max, Sum, Avg, Last float64 }

func aggregateOf(readings []reading, field func(reading) float64) aggregate {
	a := aggregate{Min: field(readings[0]), Max: field(readings[0])}
	for _, r := range readings {
		v := field(r)
		a.Min = min(a.Min, v)
		a.Max = max(a.Max, v)
		a.Sum = a.Sum + v
		a.Last = v
	}

	a.Avg = a.Sum / float64(len(readings))

	return a
}

type windowResult struct {
	Start, End float64
	Count      int
	V, N, At   aggregate
}

func decodeWindow(t *testing.T, m pulsar.Message) (w windowResult) {
	harness.Must(t, json.Unmarshal(m.Payload(), &w))
	return w
}

// checkWindows checks that the results of each key divide its readings into consecutive runs, each
// within its period, and recomputes their aggregates.
func checkWindows(t *testing.T, rule string, results []pulsar.Message, readings []reading) {
	rest := map[string][]reading{}
	for _, r := range readings {
		rest[r.key()] = append(rest[r.key()], r)
	}

	counted := 0
	for _, m := range results {
		w := decodeWindow(t, m)
		key := m.Key()
		if w.Count < 1 || w.Count > len(rest[key]) {
			t.Errorf("%s: %s has %d readings left for the result %s", rule, key, len(rest[key]), m.Payload())
			return
		}

		run := rest[key][:w.Count]
		v := aggregateOf(run, reading.value)
		n := aggregateOf(run, func(r reading) float64 { return float64(r.n) })
		if w.V != v || w.N != n || w.At.Min < w.Start || w.At.Max >= w.End {
			t.Errorf("%s: %s has the result %s, want v %+v, n %+v and times within the period",
				rule, key, m.Payload(), v, n)
			return
		}

		rest[key] = rest[key][w.Count:]
		counted = counted + w.Count
	}

	if counted != len(readings) {
		t.Errorf("%s: the counts add up to %d, want %d", rule, counted, len(readings))
	}

	t.Logf("%s: %d results count %d readings", rule, len(results), counted)
}
