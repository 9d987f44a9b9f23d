package mqttload

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

type packet = mqtttest.Packet

// size returns full in the long form of the tests, and short otherwise.
func size(short, full int) int {
	if harness.Full() {
		return full
	}

	return short
}

// A broker is the binary under test with an MQTT listener.
type broker struct {
	*harness.Broker
	t    *testing.T
	mqtt string // host:port
}

// startBroker starts a broker on dir. wrapper is a command prefix.
func startBroker(t *testing.T, dir string, wrapper []string, settings ...string) *broker {
	t.Helper()
	return startBrokerWith(t, harness.Config{Command: wrapper, Dir: dir, Args: harness.Set(settings...)})
}

// startBrokerWith adds the binary and an MQTT listener to c, and starts the broker.
func startBrokerWith(t *testing.T, c harness.Config) *broker {
	t.Helper()
	b := &broker{t: t, mqtt: harness.FreeAddr()}
	c.Command = slices.Concat(c.Command, []string{harness.Env(t, "WAYSIDE_BINARY")})
	c.Args = slices.Concat(c.Args, harness.Set("listen.mqtt="+b.mqtt))
	b.Broker = harness.StartBrokerWith(t, c)

	return b
}

// hasCommitDelay reports whether a round of a series of kills has the settings for an SD card. A start then follows a
// kill with the same settings, or with the other ones.
func hasCommitDelay(round int) bool { return round/2%2 == 0 }

// restart starts the broker again, on the same data and addresses.
func (b *broker) restart() {
	b.t.Helper()
	b.Broker = harness.StartBrokerWith(b.t, b.Config)
}

// connect opens an MQTT 3.1.1 connection. An empty id selects a clean session.
func (b *broker) connect(id string) *mqtttest.Client {
	b.t.Helper()
	return mqtttest.Connect(b.t, b.mqtt, mqtttest.V311, packet{ClientID: id, CleanStart: id == ""})
}

// createSession leaves a persistent session with one subscription and no connection.
func (b *broker) createSession(id, filter string, qos byte) {
	b.t.Helper()
	c := b.connect(id)
	c.Subscribe(filter, qos)
	c.Disconnect()
	c.Close()
}

// retained returns the retained payloads that match filter, by topic.
func (b *broker) retained(filter string) map[string]string {
	b.t.Helper()
	// The end of the retained messages is not signaled, so a last one marks it.
	const last = "~last"
	c := b.connect("")
	defer c.Disconnect()

	c.Publish(packet{Topic: last, Payload: "marker 0", QoS: 1, Retain: true})
	c.Subscribe(filter, 0)
	c.Subscribe(last, 0)
	found := map[string]string{}
	for p := c.Receive(); p.Topic != last; p = c.Receive() {
		if p.Retain {
			found[p.Topic] = p.Payload
		}
	}

	return found
}

// checkLog fails the test if the broker has logged an error.
func (b *broker) checkLog() {
	b.t.Helper()
	if line := harness.FindLine(b.Log(), `"level":"ERROR"`); line != "" {
		b.t.Errorf("the broker logged: %s", line)
	}
}

// numbered returns the payload of message n of a stream.
func numbered(stream string, n, padding int) string {
	return fmt.Sprint(stream, " ", n, " ", strings.Repeat("x", padding))
}

// A tally compares the messages that arrived at one receiver with the streams that were published.
type tally struct{ arrived, lost, duplicated, reordered int }

// A promise describes what must arrive of one stream.
type promise struct {
	count     int          // messages 0 to count-1, in order
	abandoned map[int]bool // their publisher has no acknowledgement, so they need not arrive
	qos1      bool         // an MQTT subscriber may get a message again
	repeats   bool         // any receiver may, because the publisher retransmits with QoS 1
}

// checkStreams fails the test if a promised message is missing, or if any message arrived twice or
// out of order.
func checkStreams(t *testing.T, receiver string, payloads []string, want map[string]promise) (sum tally) {
	t.Helper()
	problem := func(counter *int, format string, args ...any) {
		t.Helper()
		if *counter++; *counter <= 3 {
			t.Errorf("%s: %s", receiver, fmt.Sprintf(format, args...))
		}
	}
	type message struct {
		stream string
		n      int
	}
	seen := map[message]bool{}
	next := map[string]int{}
	for _, payload := range payloads {
		var m message
		m.stream, m.n = parseNumbered(t, payload)

		switch {
		case m.stream == "marker", seen[m] && want[m.stream].repeats:
			continue
		case seen[m]:
			problem(&sum.duplicated, "%v arrived again", m)
		case m.n < next[m.stream]:
			problem(&sum.reordered, "%v arrived after %d", m, next[m.stream]-1)
		}

		sum.arrived++
		seen[m] = true
		next[m.stream] = max(next[m.stream], m.n+1)
	}

	for stream, p := range want {
		for n := range p.count {
			if m := (message{stream, n}); !seen[m] && !p.abandoned[n] {
				problem(&sum.lost, "%v is lost", m)
			}
		}
	}

	return sum
}
