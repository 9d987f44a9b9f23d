package gateway

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
	"github.com/twmb/franz-go/pkg/kgo"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/edge/pattern/filter"
	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// Each seed publishes with every protocol between random edits of overlapping routes, kills and outages. It does one
// thing at a time and all messages stay stored, so a model predicts every result exactly.
func TestBuiltGatewayRoutesAreInvisibleLocally(t *testing.T) {
	count, err := strconv.ParseUint(harness.Env(t, "WAYSIDE_COUNT"), 10, 64)
	harness.Must(t, err)
	clouds := newClouds(t)
	for i := range count {
		seed := harness.Seed(t) + i
		t.Run(fmt.Sprint("routes=", seed), func(t *testing.T) {
			m := startModelSite(t, seed, clouds.start(t))
			for range 40 {
				m.step()
			}

			m.finish()
			m.checkLocalReaders()
			m.checkCloud()
		})
	}
}

// The rule's result depends on the order of messages with different names.
const modelConfig = `
edge: {id: gateway}
listen: {mqtt: %q, kafka: %q}
namespaces: {public/default: {retention: 1d}}
mqtt: {mappings: [{filter: "q/#", topic: mapped}]}
rules: [{name: changes, mqtt: "p/#", to: changes, key: '"all"', deadband: {of: value.state}}]
`

func modelNames() []string   { return []string{"p/a/t", "p/a/d", "p/b/t", "p/b", "q/a/t", "q/x"} }
func modelTargets() []string { return []string{"first", "second"} }

// topicOf returns the local topic that stores an MQTT name.
func topicOf(name string) string {
	if strings.HasPrefix(name, "q/") {
		return "mapped"
	}

	return "mqtt"
}

type modelRoute struct {
	filter, except, target string
	high                   bool
	whole                  bool // it stands for routes with from on both topics, and its filter is #
}

func (r modelRoute) selects(name string) bool {
	return filter.Match(r.filter, name) && (r.except == "" || !filter.Match(r.except, name))
}

// exceptions returns the route's except list. A route for all names leaves out the markers of drawRoutes, because it
// would otherwise cover that of the other target.
func (r modelRoute) exceptions() (all []string) {
	if r.except != "" {
		all = append(all, r.except)
	}

	if r.filter == "#" {
		all = append(all, "+/only/for/+")
	}

	return all
}

type modelMessage struct {
	name, payload string
	state         int
	targets       map[string]bool // the targets whose routes have selected it since it was published
	// it was unselected when the first target got routes with from, which may start after it
	optional bool
}

// A modelSite is a broker and the model of what it was sent.
type modelSite struct {
	t           *testing.T
	rng         *rand.Rand
	cloud       *cloud
	broker      *harness.Broker
	file        string
	mqtt, kafka string
	priorities  bool // the seed has routes with priority: high

	routes   []modelRoute // nil while the uplink is off
	messages []modelMessage
	retained map[string]string
}

func startModelSite(t *testing.T, seed uint64, c *cloud) *modelSite {
	m := &modelSite{
		t: t, rng: rand.New(rand.NewPCG(seed, 1)), cloud: c, file: filepath.Join(t.TempDir(), "wayside.yaml"),
		mqtt: harness.FreeAddr(), kafka: harness.FreeAddr(), priorities: seed%3 == 0, retained: map[string]string{},
	}
	m.configure(m.drawRoutes(false))
	m.broker = harness.StartBrokerWith(t, harness.Config{
		Command: []string{harness.Env(t, "WAYSIDE_BINARY")}, Dir: t.TempDir(), Args: []string{"-c", m.file},
		SDCard: hasCommitDelay(seed),
	})
	for _, topic := range []string{"mqtt", "mapped", "changes"} {
		m.broker.TopicRequest(t, http.MethodPut, topic+"/subscription/reader", "")
	}

	session := m.connect("reader")
	session.Subscribe("#", 1)
	session.Disconnect()

	return m
}

func (m *modelSite) connect(id string) *mqtttest.Client {
	return mqtttest.Connect(m.t, m.mqtt, mqtttest.V311, mqtttest.Packet{ClientID: id, CleanStart: id == ""})
}

// drawRoutes returns up to three routes for each target. If allTargets is set, each target has some.
func (m *modelSite) drawRoutes(allTargets bool) []modelRoute {
	filters := []string{"#", "p/#", "p/a/#", "p/b/#", "+/a/t", "+/+/t", "p/+/d", "+/+", "q/#", "p/a/t"}
	routes := []modelRoute{}
	for _, target := range modelTargets() {
		n := m.rng.IntN(4)
		if n == 0 && !allTargets {
			continue
		}

		if target == "first" && m.rng.IntN(5) == 0 {
			routes = append(routes, modelRoute{filter: "#", target: target, whole: true})
			continue
		}

		// A new target whose filters cover those of a removed one counts as a corrected to, and continues where that
		// one has stopped. The model does not know that position, so each target gets a marker filter of its own.
		routes = append(routes, modelRoute{filter: "+/only/for/" + target, target: target})
		for _, i := range m.rng.Perm(len(filters))[:n] {
			r := modelRoute{filter: filters[i], target: target, high: m.priorities && m.rng.IntN(3) == 0}
			except := pick(m.rng, filters...)
			if filter.Overlaps(r.filter, except) && !filter.Covers(except, r.filter) {
				r.except = except
			}

			routes = append(routes, r)
		}
	}

	return routes
}

// configure writes the file. Routes select the stored messages too.
func (m *modelSite) configure(routes []modelRoute) {
	m.t.Logf("routes: %v", routes)
	m.routes = routes
	text := fmt.Sprintf(modelConfig, m.mqtt, m.kafka)
	if routes != nil {
		text += "uplink:\n  url: pulsar://" + m.cloud.link.Addr() + "\n  routes: ["
		for i, r := range routes {
			if r.whole {
				text += fmt.Sprintf("{from: mqtt, to: %s/first}, {from: mapped, to: %[1]s/first},", m.cloud.namespace)
				for k := range m.messages {
					m.messages[k].optional = m.messages[k].optional || !m.messages[k].targets["first"]
				}

				continue
			}

			text += fmt.Sprintf("{name: r%d, mqtt: %q, to: %s/%s", i, r.filter, m.cloud.namespace, r.target)
			if except := r.exceptions(); len(except) > 0 {
				text += fmt.Sprintf(`, except: ["%s"]`, strings.Join(except, `", "`))
			}

			if r.high {
				text += ", priority: high"
			}

			text += "},"
		}

		text += "]\n"
	}

	harness.Must(m.t, os.WriteFile(m.file, []byte(text), 0o600))
	m.selectMessages()
}

func (m *modelSite) selectMessages() {
	for _, message := range m.messages {
		for _, r := range m.routes {
			message.targets[r.target] = message.targets[r.target] || r.selects(message.name)
		}
	}
}

// restart kills or stops the broker, and starts it with the given routes.
func (m *modelSite) restart(routes []modelRoute) {
	if m.rng.IntN(4) == 0 {
		m.t.Log("stop")
		m.broker.Stop()
	} else {
		m.t.Log("kill")
		m.broker.Kill()
	}

	m.configure(routes)
	m.broker = harness.StartBrokerWith(m.t, m.broker.Config)
}

func (m *modelSite) step() {
	switch n := m.rng.IntN(20); {
	case n < 10:
		m.publish(pick(m.rng, modelNames()...), m.rng.IntN(6))
	case n < 15 && m.routes != nil:
		m.configure(m.drawRoutes(false))
		m.broker.Request(m.t, http.MethodPost, "/admin/v2/"+reloadPath, "")
	case n < 18:
		m.restart(pick(m.rng, m.routes, m.routes, m.drawRoutes(false), m.drawRoutes(false), nil))
	default:
		mode := pick(m.rng, wiretest.Pass, wiretest.Pass, wiretest.Reset)
		m.t.Log("link:", mode)
		harness.Must(m.t, m.cloud.link.SetMode(mode))
	}
}

// publish publishes a message with the given name, and some more with names of the same topic.
func (m *modelSite) publish(name string, protocol int) {
	topic := topicOf(name)
	first := len(m.messages)
	for _, other := range append(modelNames(), name) {
		if state := m.rng.IntN(2); other == name || (topicOf(other) == topic && m.rng.IntN(2) == 0) {
			m.messages = append(m.messages, modelMessage{
				other, fmt.Sprintf(`{"n":%d,"state":%d}`, len(m.messages), state), state, map[string]bool{}, false,
			})
		}
	}

	m.selectMessages()
	publishers := []func(string, []modelMessage){
		m.publishMQTT, m.publishMQTT, m.publishPulsar, m.publishKafka, m.publishHTTP, m.publishWebSocket,
	}
	m.t.Logf("publisher %d: messages %d to %d", protocol, first, len(m.messages)-1)
	publishers[protocol](topic, m.messages[first:])
}

func (m *modelSite) publishMQTT(_ string, messages []modelMessage) {
	c := m.connect("")
	defer c.Disconnect()

	for _, message := range messages {
		c.Publish(mqtttest.Packet{
			Topic:   message.name,
			Payload: message.payload,
			QoS:     pick[byte](m.rng, 1, 2),
			Retain:  true,
		})
		m.retained[message.name] = message.payload
	}
}

func (m *modelSite) publishPulsar(topic string, messages []modelMessage) {
	client, err := pulsar.NewClient(harness.ClientOptions(m.broker.URL))
	harness.Must(m.t, err)
	defer client.Close()

	p, err := client.CreateProducer(pulsar.ProducerOptions{
		Topic:           topic,
		CompressionType: pick(m.rng, pulsar.NoCompression, pulsar.LZ4),
	})
	harness.Must(m.t, err)
	results := make(chan error, len(messages))
	for _, message := range messages {
		p.SendAsync(m.t.Context(), &pulsar.ProducerMessage{Key: message.name, Payload: []byte(message.payload)},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { results <- err })
	}

	for range messages {
		harness.Must(m.t, <-results)
	}
}

func (m *modelSite) publishKafka(topic string, messages []modelMessage) {
	client := must(kgo.NewClient(kgo.SeedBrokers(m.kafka)))
	defer client.Close()

	var records []*kgo.Record
	for _, message := range messages {
		records = append(records, &kgo.Record{Topic: topic, Key: []byte(message.name), Value: []byte(message.payload)})
	}

	harness.Must(m.t, client.ProduceSync(m.t.Context(), records...).FirstErr())
}

func (m *modelSite) publishHTTP(topic string, messages []modelMessage) {
	for _, message := range messages {
		m.broker.Request(m.t, http.MethodPost, "/publish/"+topic+"?key="+message.name, message.payload)
	}
}

func (m *modelSite) publishWebSocket(topic string, messages []modelMessage) {
	url := "ws" + strings.TrimPrefix(m.broker.AdminURL, "http") + "/ws/v2/producer/persistent/public/default/" + topic
	c, _, err := websocket.Dial(m.t.Context(), url, nil) //nolint:bodyclose // Dial closes it
	harness.Must(m.t, err)
	defer c.CloseNow()

	for _, message := range messages {
		harness.Must(m.t,
			wsjson.Write(m.t.Context(), c, map[string]any{"key": message.name, "payload": []byte(message.payload)}))
		harness.Must(m.t, wsjson.Read(m.t.Context(), c, new(any)))
	}
}

// finish gives every target a route, so that its kept backlog is sent, and waits for the uplink.
func (m *modelSite) finish() {
	harness.Must(m.t, m.cloud.link.SetMode(wiretest.Pass))
	m.restart(m.drawRoutes(true))
	m.publish("p/b", 0)
	m.publish("q/x", 0)
	harness.AwaitUplink(m.t, m.broker.AdminURL)
	if line := harness.FindLine(m.broker.Log(), `"level":"ERROR"`); line != "" {
		m.t.Errorf("the broker logged: %s", line)
	}
}

// payloads returns the payloads of the messages for which keep returns true, in order.
func (m *modelSite) payloads(keep func(modelMessage) bool) (all []string) {
	for _, message := range m.messages {
		if keep(message) {
			all = append(all, message.payload)
		}
	}

	return all
}

func (m *modelSite) expect(what string, got, want []string) {
	m.t.Helper()
	if !slices.Equal(got, want) {
		m.t.Errorf("%s:\n got %v\nwant %v", what, got, want)
	}
}

// checkLocalReaders compares what local clients get with a model that knows no routes.
func (m *modelSite) checkLocalReaders() {
	ctx, cancel := context.WithTimeout(m.t.Context(), harness.Timeout)
	defer cancel()

	session := m.connect("reader")
	delivered := map[string][]string{}
	client := m.broker.Client()
	for range m.messages {
		p := session.Receive()
		delivered[topicOf(p.Topic)] = append(delivered[topicOf(p.Topic)], p.Payload)
	}

	for _, topic := range []string{"mqtt", "mapped"} {
		want := m.payloads(func(message modelMessage) bool { return topicOf(message.name) == topic })
		m.expect("the MQTT session's messages of "+topic, delivered[topic], want)
		m.expect("the Pulsar consumer of "+topic,
			harness.Receive(m.t, harness.NewConsumer(m.t, client, topic, "reader"), len(want)), want)
		kafka := must(kgo.NewClient(kgo.SeedBrokers(m.kafka), kgo.ConsumeTopics(topic)))
		var records []string
		for len(records) < len(want) && ctx.Err() == nil {
			kafka.PollFetches(ctx).EachRecord(func(r *kgo.Record) { records = append(records, string(r.Value)) })
		}

		kafka.Close()
		m.expect("the Kafka consumer of "+topic, records, want)
	}

	state := -1
	changes := m.payloads(func(message modelMessage) bool {
		changed := topicOf(message.name) == "mqtt" && message.state != state
		if changed {
			state = message.state
		}

		return changed
	})
	m.expect("the rule's results",
		harness.Receive(m.t, harness.NewConsumer(m.t, client, "changes", "reader"), len(changes)), changes)

	for name, want := range m.retained {
		c := m.connect("")
		c.Subscribe(name, 0)
		m.expect("the retained value of "+name, []string{c.Receive().Payload}, []string{want})
	}
}

// checkCloud checks that each target has exactly the messages that its routes have selected. They are in order for
// each name, unless priorities have changed.
func (m *modelSite) checkCloud() {
	ctx, cancel := context.WithTimeout(m.t.Context(), harness.Timeout)
	defer cancel()

	client := harness.NewClient(m.t, m.cloud.URL)
	for _, target := range modelTargets() {
		topic := "persistent://" + m.cloud.namespace + "/" + target
		harness.Publish(m.t, harness.NewProducer(m.t, client, pulsar.ProducerOptions{Topic: topic}), "end")
		consumer := harness.NewConsumer(m.t, client, topic, "reader")
		arrived := map[string][]string{}
		for len(arrived[""]) == 0 {
			message, err := consumer.Receive(ctx)
			harness.Must(m.t, err)
			arrived[message.Key()] = append(arrived[message.Key()], string(message.Payload()))
		}

		for _, name := range modelNames() {
			want := m.payloads(func(message modelMessage) bool {
				skipped := target == "first" && message.optional && !slices.Contains(arrived[name], message.payload)
				return message.name == name && message.targets[target] && !skipped
			})
			if m.priorities {
				slices.Sort(want)
				slices.Sort(arrived[name])
			}

			m.expect(name+" on the cloud topic "+target, arrived[name], want)
		}
	}
}
