package mqttload

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/edge/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const (
	// limitMiB is the default limits.memory.
	limitMiB = 32
	// floodLimitMiB applies when clients create objects until they are refused. See docs/sizing.md.
	floodLimitMiB = limitMiB * 5 / 4
	// connackLimit is how long Tasmota waits for CONNACK.
	connackLimit = 4 * time.Second
)

// A watchedBroker fails the test if its anonymous memory exceeds a limit.
type watchedBroker struct {
	*broker
	limitMiB float64
	peakMiB  func() float64 // of the current process
}

func startWatched(t *testing.T, limitMiB float64, settings ...string) *watchedBroker {
	b := &watchedBroker{broker: startBroker(t, t.TempDir(), nil, settings...), limitMiB: limitMiB}
	b.peakMiB = b.WatchMemory()
	return b
}

func (b *watchedBroker) checkMemory(when string) {
	b.t.Helper()
	peak := b.peakMiB()
	if b.t.Logf("%s: peak %.1f MiB", when, peak); peak > b.limitMiB {
		b.t.Errorf("want at most %v MiB", b.limitMiB)
	}
}

// crash kills and restarts the broker.
func (b *watchedBroker) crash() {
	b.t.Helper()
	b.Kill()
	b.restart()
	b.peakMiB = b.WatchMemory()
}

// dial connects client i, from an address of its own.
func (b *broker) dial(i int, connect packet) (*mqtttest.Conn, packet, error) {
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(i/250), byte(1+i%250))}, Timeout: harness.Timeout}
	nc, err := from.Dial("tcp", b.mqtt)
	if err != nil {
		return nil, packet{}, err
	}
	conn := mqtttest.NewConn(nc, mqtttest.V311)
	b.t.Cleanup(func() { conn.Close() })
	connack, err := conn.Handshake(connect)
	return conn, connack, err
}

// concurrently runs n calls at once and fails the test if any fails.
func concurrently(t *testing.T, n int, call func(i int) error) {
	t.Helper()
	errs := make([]error, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { errs[i] = call(i) })
	}
	calls.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
		t.Fatalf("%d of %d failed: %v", len(errs), n, errors.Join(errs[:min(3, len(errs))]...))
	}
}

// exchange sends packets and returns the next packet, which must have the given type.
func exchange(conn *mqtttest.Conn, want mqtttest.Type, packets ...packet) (packet, error) {
	if err := conn.Send(packets...); err != nil {
		return packet{}, err
	}
	p, err := conn.Next()
	if err == nil && (p.Type != want || slices.Contains(p.Reasons, 0x80)) {
		err = fmt.Errorf("got %v, want a successful %v", p, want)
	}
	return p, err
}

func subscribe(qos byte, filters ...string) packet {
	p := packet{Type: mqtttest.SUBSCRIBE, ID: 1}
	for _, f := range filters {
		p.Filters = append(p.Filters, mqtttest.Filter{Topic: f, Options: qos})
	}
	return p
}

// device returns the CONNECT packet of a typical device.
func device(i int, clean bool) packet {
	return packet{ClientID: fmt.Sprint("device-", i), CleanStart: clean, KeepAlive: 600, Will: status(i, "offline", 0)}
}

// connectFleet connects n devices at once. Each subscribes to its own commands and to broadcasts.
func (b *broker) connectFleet(n int, clean bool) []*mqtttest.Conn {
	b.t.Helper()
	conns := make([]*mqtttest.Conn, n)
	concurrently(b.t, n, func(i int) (err error) {
		if conns[i], _, err = b.dial(i, device(i, clean)); err == nil {
			_, err = exchange(conns[i], mqtttest.SUBACK, subscribe(1, fmt.Sprint("command/", i, "/#"), "broadcast"))
		}
		return err
	})
	return conns
}

// receiveBroadcast receives and acknowledges one message.
func receiveBroadcast(conn *mqtttest.Conn, payload string) error {
	p, err := exchange(conn, mqtttest.PUBLISH)
	if err != nil {
		return err
	}
	if p.Payload != payload {
		return fmt.Errorf("got %v, want payload %.40q", p, payload)
	}
	return conn.Send(packet{Type: mqtttest.PUBACK, ID: p.ID})
}

// publishAll publishes n messages with QoS 1, up to 1,000 at a time.
func (b *broker) publishAll(n int, message func(i int) packet) {
	b.t.Helper()
	c := b.connect("")
	defer c.Disconnect()
	for i := 0; i < n; {
		var burst []packet
		for ; i < n && len(burst) < 1000; i++ {
			p := message(i)
			p.Type, p.QoS, p.ID = mqtttest.PUBLISH, 1, c.NextID()
			burst = append(burst, p)
		}
		c.Send(burst...)
		for _, p := range burst {
			c.ExpectAck(mqtttest.PUBACK, p.ID)
		}
	}
}

func TestBuiltMemoryWithManyConnections(t *testing.T) {
	const n = 1000
	b := startWatched(t, limitMiB)
	conns := b.connectFleet(n, true)
	b.checkMemory("connected")
	for round := range size(2, 20) {
		payload := numbered("broadcast", round, 200)
		concurrently(t, n, func(i int) error {
			_, err := exchange(conns[i], mqtttest.PUBACK, packet{Type: mqtttest.PUBLISH, Topic: fmt.Sprint("sensor/", i), Payload: payload, QoS: 1, ID: 1})
			return err
		})
		harness.Must(t, conns[0].Send(packet{Type: mqtttest.PUBLISH, Topic: "broadcast", Payload: payload}))
		concurrently(t, n, func(i int) error {
			_, err := exchange(conns[i], mqtttest.PUBLISH)
			return err
		})
	}
	b.checkMemory("publishing and receiving")
}

func TestBuiltMemoryWithOfflineBacklog(t *testing.T) {
	n, b := size(20_000, 1_000_000), startWatched(t, limitMiB)
	b.createSession("absent", "sensor/#", 1)
	began := time.Now()
	b.publishAll(n, func(i int) packet { return packet{Topic: fmt.Sprint("sensor/", i%100), Payload: numbered("s", i, 100)} })
	b.checkMemory(fmt.Sprintf("%d messages published in %v", n, time.Since(began).Round(time.Millisecond)))
	b.crash()
	c, began := b.connect("absent"), time.Now()
	for i := range n {
		if p := c.Receive(); p.Payload != numbered("s", i, 100) {
			t.Fatalf("got %v, want message %d", p, i)
		}
	}
	b.checkMemory(fmt.Sprint("drained after a kill in ", time.Since(began).Round(time.Millisecond)))
}

func TestBuiltMemoryWithRetainedMessagesForASlowClient(t *testing.T) {
	n, b := size(3000, 50_000), startWatched(t, limitMiB)
	message := func(i int) packet {
		return packet{Topic: fmt.Sprintf("homeassistant/sensor/0x%016x/config", i), Payload: numbered("config", i, 300), Retain: true}
	}
	b.publishAll(n, message)
	b.checkMemory("published")
	for _, id := range []string{"", "persistent"} {
		c, seen := b.connect(id), map[string]string{}
		c.Subscribe("homeassistant/#", byte(min(len(id), 1)))
		for i := range n {
			if i%1000 == 0 {
				time.Sleep(200 * time.Millisecond)
			}
			p := c.Receive()
			seen[p.Topic] = p.Payload
		}
		for i := range n {
			if want := message(i); seen[want.Topic] != want.Payload {
				t.Fatalf("client %q got %.20q on %s, want %.20q", id, seen[want.Topic], want.Topic, want.Payload)
			}
		}
		b.checkMemory(fmt.Sprintf("delivered to client %q", id))
		b.crash()
	}
}

func TestBuiltMemoryWithBroadcastToAbsentSessions(t *testing.T) {
	n, b := size(200, 1000), startWatched(t, limitMiB)
	for _, conn := range b.connectFleet(n, false) {
		conn.Close()
	}
	harness.Eventually(t, "the devices are offline", func() bool { return b.Descriptors() < 50 })
	payload := numbered("broadcast", 0, 16<<10)
	b.connect("").Publish(packet{Topic: "broadcast", Payload: payload, QoS: 1})
	b.retained("none") // SUBSCRIBE waits until the broadcast is routed
	b.checkMemory("queued")
	b.crash()
	concurrently(t, n, func(i int) error {
		conn, _, err := b.dial(i, device(i, false))
		if err != nil {
			return err
		}
		return receiveBroadcast(conn, payload)
	})
	b.checkMemory("delivered after a kill")
}

// Devices with persistent sessions and wills all connect at the same moment: after a network outage,
// when the broker still has their connections, and after the broker has crashed.
func TestBuiltMemoryWithReconnectStorm(t *testing.T) {
	n, b := size(200, 1000), startWatched(t, limitMiB)
	b.connectFleet(n, false)
	storm := func(when string) {
		waits := make([]time.Duration, n)
		concurrently(t, n, func(i int) error {
			began := time.Now()
			conn, connack, err := b.dial(i, device(i, false))
			if waits[i] = time.Since(began); err != nil || !connack.SessionPresent {
				return fmt.Errorf("session present %t, error %v", connack.SessionPresent, err)
			}
			birth := *status(i, "online", 0)
			birth.Type, birth.QoS, birth.ID = mqtttest.PUBLISH, 1, 1
			_, err = exchange(conn, mqtttest.PUBACK, birth)
			return err
		})
		slices.Sort(waits)
		b.checkMemory(fmt.Sprintf("%s: CONNACK after %v, at most %v", when, waits[n/2].Round(time.Millisecond), waits[n-1].Round(time.Millisecond)))
		if harness.Full() && waits[n-1] > connackLimit {
			t.Errorf("want every CONNACK within %v", connackLimit)
		}
	}
	storm("takeover")
	b.crash()
	storm("after a kill")
}

// Hostile or broken clients do not take the broker beyond its memory limit, during the flood or
// after a restart on its data, and it serves others once they are gone.
func TestBuiltMemoryWithFloods(t *testing.T) {
	for _, c := range []struct {
		name  string
		short bool
		flood func(*broker)
	}{
		{"subscribers that never read", true, floodStalledSubscribers},
		{"filters", true, func(b *broker) { floodFilters(b, true, "") }},
		{"deep filters", false, func(b *broker) { floodFilters(b, true, strings.Repeat("/+", 150)) }},
		{"long persistent filters", false, func(b *broker) { floodFilters(b, false, "/"+strings.Repeat("x", 1000)) }},
		{"persistent sessions", false, func(b *broker) { floodConnections(b, false, 0) }},
		{"connections", false, func(b *broker) { floodConnections(b, true, 0) }},
		{"large wills", false, func(b *broker) { floodConnections(b, true, 60_000) }},
		{"large messages", false, floodLargeMessages},
		{"retained topics", false, floodRetainedTopics},
	} {
		t.Run(c.name, func(t *testing.T) {
			if !c.short && !harness.Full() {
				t.Skip("runs with WAYSIDE_RUN=full")
			}
			b := startWatched(t, floodLimitMiB, "limits.connections=20000", "mqtt.sessions=100000")
			t.Run("flood", func(t *testing.T) { // its connections are closed when it ends
				c.flood(&broker{b.Broker, t, b.mqtt})
			})
			harness.Eventually(t, "the connections are closed", func() bool { return b.Descriptors() < 100 })
			b.roundTrip()
			b.checkMemory("flooded")
			b.crash()
			b.roundTrip()
			b.checkMemory("after a kill")
		})
	}
}

func (b *broker) roundTrip() {
	b.t.Helper()
	c := b.connect("")
	c.Subscribe("check", 1)
	c.Publish(packet{Topic: "check", Payload: "x", QoS: 1})
	c.Receive()
	c.Disconnect()
}

func floodStalledSubscribers(b *broker) {
	concurrently(b.t, 100, func(i int) error {
		conn, _, err := b.dial(i, device(i, i%2 == 0))
		if err == nil {
			_, err = exchange(conn, mqtttest.SUBACK, subscribe(byte(i%3), "flood"))
		}
		return err
	})
	b.publishAll(size(200, 3000), func(i int) packet { return packet{Topic: "flood", Payload: numbered("flood", i, 1000)} })
	b.roundTrip()
}

// floodFilters subscribes until the broker refuses a filter.
func floodFilters(b *broker, clean bool, suffix string) {
	const perPacket = 100
	conn, _, err := b.dial(0, device(0, clean))
	harness.Must(b.t, err)
	for round := range 10_000 {
		filters := make([]string, perPacket)
		for i := range filters {
			filters[i] = fmt.Sprint("flood/", round*perPacket+i, suffix)
		}
		if p, err := exchange(conn, mqtttest.SUBACK, subscribe(1, filters...)); p.Type != mqtttest.SUBACK {
			b.t.Fatal(err)
		} else if err != nil {
			b.t.Logf("refused after %d filters", round*perPacket)
			return
		}
	}
	b.t.Fatal("no filter was refused")
}

// floodConnections connects and subscribes until the broker refuses. Clean sessions stay connected.
func floodConnections(b *broker, clean bool, willBytes int) {
	const perRound = 16 // as many large CONNECT packets as the broker reads at once
	for round := range 5000 {
		refusals := make([]error, perRound)
		concurrently(b.t, perRound, func(i int) error {
			connect := device(round*perRound+i, clean)
			connect.Will.Payload += strings.Repeat("x", willBytes)
			conn, _, err := b.dial(i, connect)
			if err == nil {
				_, err = exchange(conn, mqtttest.SUBACK, subscribe(1, "command/"+connect.ClientID))
			}
			if refusals[i] = err; err == nil && !clean {
				conn.Send(packet{Type: mqtttest.DISCONNECT})
				conn.Close()
			}
			return nil
		})
		if err := cmp.Or(refusals...); err != nil {
			b.t.Logf("refused after %d clients: %.100s", round*perRound, err)
			return
		}
	}
	b.t.Fatal("no client was refused")
}

// floodLargeMessages sends messages of 1 MiB from many clients at once to many subscribers.
func floodLargeMessages(b *broker) {
	const publishers, each, subscribers = 20, 5, 10
	conns := b.connectFleet(subscribers, false)
	payload := strings.Repeat("x", 1<<20)
	concurrently(b.t, subscribers+publishers, func(i int) (err error) {
		if i < subscribers {
			for n := 0; n < publishers*each && err == nil; n++ {
				err = receiveBroadcast(conns[i], payload)
			}
			return err
		}
		conn, _, err := b.dial(i, packet{CleanStart: true})
		for n := 0; n < each && err == nil; n++ {
			_, err = exchange(conn, mqtttest.PUBACK, packet{Type: mqtttest.PUBLISH, Topic: "broadcast", Payload: payload, QoS: 1, ID: 1, Retain: true})
		}
		return err
	})
}

// floodRetainedTopics retains more topics than the memory can index.
func floodRetainedTopics(b *broker) {
	b.publishAll(300_000, func(i int) packet {
		return packet{Topic: fmt.Sprint("flood/", strings.Repeat("x", 50), i), Payload: "1", Retain: true}
	})
}
