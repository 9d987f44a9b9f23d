package mqttload

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const (
	// limitMiB is twice the default limits.memory.
	limitMiB = 128
	// connackLimit is how long Tasmota waits for CONNACK.
	connackLimit = 4 * time.Second
)

// A watchedBroker fails the test if its anonymous memory exceeds limitMiB.
type watchedBroker struct {
	*broker
	peakMiB func() float64 // of the current process
}

func startWatched(t *testing.T, settings ...string) *watchedBroker {
	b := &watchedBroker{broker: startBroker(t, t.TempDir(), nil, settings...)}
	b.peakMiB = b.WatchMemory()
	return b
}

func (b *watchedBroker) checkMemory(when string) {
	b.t.Helper()
	peak := b.peakMiB()
	if b.t.Logf("%s: peak %.1f MiB", when, peak); peak > limitMiB {
		b.t.Errorf("want at most %v MiB", limitMiB)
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
	from := net.Dialer{
		LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(i/250), byte(1+i%250))},
		Timeout:   harness.Timeout,
	}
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
			p.Type = mqtttest.PUBLISH
			p.QoS = 1
			p.ID = c.NextID()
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
	b := startWatched(t)
	conns := b.connectFleet(n, true)
	b.checkMemory("connected")

	for round := range size(2, 20) {
		payload := numbered("broadcast", round, 200)
		concurrently(t, n, func(i int) error {
			_, err := exchange(conns[i], mqtttest.PUBACK, packet{
				Type:    mqtttest.PUBLISH,
				Topic:   fmt.Sprint("sensor/", i),
				Payload: payload,
				QoS:     1,
				ID:      1,
			})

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
	n := size(20_000, 1_000_000)
	b := startWatched(t)
	b.createSession("absent", "sensor/#", 1)
	began := time.Now()
	b.publishAll(n, func(i int) packet {
		return packet{Topic: fmt.Sprint("sensor/", i%100), Payload: numbered("s", i, 100)}
	})
	b.checkMemory(fmt.Sprintf("%d messages published in %v", n, time.Since(began).Round(time.Millisecond)))
	b.crash()
	c := b.connect("absent")
	began = time.Now()

	for i := range n {
		if p := c.Receive(); p.Payload != numbered("s", i, 100) {
			t.Fatalf("got %v, want message %d", p, i)
		}
	}

	b.checkMemory(fmt.Sprint("drained after a kill in ", time.Since(began).Round(time.Millisecond)))
}

func TestBuiltMemoryWithRetainedMessagesForASlowClient(t *testing.T) {
	n := size(3000, 50_000)
	b := startWatched(t)
	message := func(i int) packet {
		return packet{
			Topic:   fmt.Sprintf("homeassistant/sensor/0x%016x/config", i),
			Payload: numbered("config", i, 300),
			Retain:  true,
		}
	}
	b.publishAll(n, message)
	b.checkMemory("published")

	for _, id := range []string{"", "persistent"} {
		c := b.connect(id)
		seen := map[string]string{}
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
	n := size(200, 1000)
	b := startWatched(t)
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
	n := size(200, 1000)
	b := startWatched(t)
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
			birth.Type = mqtttest.PUBLISH
			birth.QoS = 1
			birth.ID = 1
			_, err = exchange(conn, mqtttest.PUBACK, birth)

			return err
		})
		slices.Sort(waits)
		b.checkMemory(fmt.Sprintf("%s: CONNACK after %v, at most %v",
			when, waits[n/2].Round(time.Millisecond), waits[n-1].Round(time.Millisecond)))
		if harness.Full() && waits[n-1] > connackLimit {
			t.Errorf("want every CONNACK within %v", connackLimit)
		}
	}
	storm("takeover")
	b.crash()
	storm("after a kill")
}
