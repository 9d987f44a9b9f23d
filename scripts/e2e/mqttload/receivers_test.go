package mqttload

import (
	"fmt"
	"maps"
	"testing"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const panelID = "panel"

// subscribers are persistent sessions that subscribe to all topics.
type subscribers struct {
	present []*session
	panel   *session // it is one of present, and has QoS 1, so that no delivery to it waits for one with QoS 2
	stalled *session // it is connected, but acknowledges nothing until check
	absent  *session // it does not connect until check

	disconnectStalled func()
}

// newSubscribers returns subscribers that expect their sessions to exist.
func newSubscribers() *subscribers {
	subscriber := func(id string, v mqtttest.Version, maxQoS byte) *session {
		s := newSession(id, v)
		s.established = true
		s.maxQoS = maxQoS

		return s
	}
	subs := &subscribers{
		panel:   subscriber(panelID, mqtttest.V311, 1),
		stalled: subscriber("stalled", mqtttest.V5, 2),
		absent:  subscriber("absent", mqtttest.V311, 2),
	}
	subs.stalled.stalled = true
	subs.present = []*session{
		subs.panel, subscriber("subscriber-3", mqtttest.V311, 2), subscriber("subscriber-5", mqtttest.V5, 2),
	}

	return subs
}

func (subs *subscribers) all() []*session {
	return append([]*session{subs.stalled, subs.absent}, subs.present...)
}

// create creates the sessions.
func (subs *subscribers) create(b *broker) {
	b.t.Helper()

	for _, s := range subs.all() {
		b.createSession(s.connect.ClientID, "#", s.maxQoS)
	}
}

// keepConnected serves the present subscribers and the stalled one until the test ends.
func (subs *subscribers) keepConnected(t *testing.T, addr string) {
	subs.disconnectStalled = subs.stalled.keepConnected(t, addr)
	for _, s := range subs.present {
		s.keepConnected(t, addr)
	}
}

// check lets the stalled and the absent subscriber catch up, and checks what each subscriber has received up to
// endOfTest. Call keepConnected first.
func (subs *subscribers) check(b *broker, want map[string]promise) {
	t := b.t
	t.Helper()
	subs.disconnectStalled()
	subs.stalled.stalled = false
	subs.stalled.keepConnected(t, b.mqtt)
	subs.absent.keepConnected(t, b.mqtt)

	for _, s := range subs.all() {
		own := maps.Clone(want)
		for _, payload := range s.awaitLast(t, endOfTest) {
			stream, _ := parseNumbered(t, payload)
			p := own[stream]
			p.repeats = p.qos1 || s.maxQoS == 1
			own[stream] = p
		}

		checkStreams(t, s.connect.ClientID, s.awaitLast(t, endOfTest), own)
	}
}

// countTaken returns how many messages a subscriber has received that are not among the stored ones. Each must have
// QoS 1 and no PUBACK. Call check first.
func (subs *subscribers) countTaken(t *testing.T, stored []string, want map[string]promise) int {
	t.Helper()
	taken := map[string]bool{}
	for _, s := range subs.all() {
		for _, payload := range s.awaitLast(t, endOfTest) {
			taken[payload] = true
		}
	}

	for _, payload := range append(stored, endOfTest) {
		delete(taken, payload)
	}

	for payload := range taken {
		if stream, n := parseNumbered(t, payload); !want[stream].qos1 || !want[stream].abandoned[n] {
			t.Errorf("%.300q was delivered, but is not stored; its stream has %+v", payload, want[stream])
		}
	}

	return len(taken)
}

// checkTaken checks the result of countTaken for a series of faults. With a commit delay, some fault must have fallen
// between a delivery and its sync. Without one, there is no such moment.
func checkTaken(t *testing.T, sdCard bool, taken int) {
	t.Helper()
	t.Logf("the faults have taken %d messages that were delivered, but not acknowledged", taken)

	switch {
	case sdCard && taken == 0:
		t.Error("no fault has fallen between a delivery and its sync")
	case !sdCard && taken > 0:
		t.Error("a message was delivered before its sync, although there is no commit delay")
	}
}

// routeAllTo returns the flags that send all MQTT messages to a cloud of startCloud, with the README's linger time.
func routeAllTo(addr string) []string {
	return harness.Set("edge.id=gateway", "uplink.url=pulsar://"+addr,
		`uplink.routes=[{mqtt: "#", to: out, compression: zstd, linger: 5s}]`)
}

// startCloud starts a second broker on addr. wait flushes the gateway's backlog, and returns the payloads up to
// endOfTest.
func startCloud(t *testing.T, addr string) (wait func(gateway *broker) []string) {
	cloud := harness.StartBrokerWith(t, harness.Config{
		Command: []string{harness.Env(t, "WAYSIDE_BINARY")},
		Dir:     t.TempDir(),
		Addr:    addr,
		Args:    harness.Set("topics.deduplication=true"),
	})
	payloads := consume(t, cloud.Client(), "out")

	return func(gateway *broker) []string {
		harness.AwaitUplink(t, gateway.AdminURL)
		return payloads()
	}
}

// parseNumbered returns the stream and the number of a payload of numbered.
func parseNumbered(t *testing.T, payload string) (stream string, n int) {
	if _, err := fmt.Sscan(payload, &stream, &n); err != nil {
		t.Fatalf("payload %.40q: %v", payload, err)
	}

	return stream, n
}
