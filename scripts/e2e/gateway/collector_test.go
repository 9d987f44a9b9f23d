package gateway

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// allowedTotalMiB limits the resident memory in the scenarios of this file.
const allowedTotalMiB = 2*memoryMiB + 36

// A device is a connection that publishes to one target.
type device struct {
	*conn
	protocol protocol
	to       target
}

// ask sends a request, and returns an error if the response mentions the memory limit or does not come.
func (d *device) ask(request []byte) error {
	_ = d.SetDeadline(time.Now().Add(harness.Timeout))
	response := make([]byte, 1024)
	err := d.send(request)
	if err == nil {
		_, err = d.Read(response)
	}

	if bytes.Contains(response, []byte("limits.memory")) {
		return errors.New("refused for lack of memory")
	}

	return err
}

func (d *device) publish(n int) error {
	return d.ask(d.protocol.message(d.actor.user, d.to, n, bytes.Repeat([]byte("reading "), 25)))
}

// connectDevice runs a script on a new connection, and publishes one message.
func (a *actor) connectDevice(p protocol, listener string, to target, opening script) (*device, error) {
	c, err := a.open(listener, nil)
	if err != nil {
		return nil, err
	}

	c.Conn = secureFor(listener, c.Conn)
	d := &device{c, p, to}

	for _, request := range opening {
		if err := d.ask(request); err != nil {
			return nil, err
		}
	}

	return d, d.publish(0)
}

// fillers returns a function for each kind of object. The function creates object number i, and returns its device if
// the device stays connected.
func fillers() map[string]func(a *actor, i int) (*device, error) {
	all := map[string]func(*actor, int) (*device, error){}
	// the broker keeps too few HTTP connections open
	for _, p := range []protocol{pulsarProtocol(), mqttProtocol(), kafkaProtocol(), websocketProtocol()} {
		for _, suffix := range []string{"", "_tls"} {
			all[p.name+suffix+" connections"] = func(a *actor, _ int) (*device, error) {
				return a.connectDevice(p, p.listener+suffix, plainTarget(), p.producer(a.user, plainTarget()))
			}
		}
	}

	pulsar := pulsarProtocol()
	mqtt := mqttProtocol()

	for kind, namespace := range map[string]string{"": "noise/local/", "routed ": "noise/up/"} {
		connect := func(a *actor, i int) (*device, error) {
			to := target{topic: namespace + a.name(i, 0)}
			return a.connectDevice(pulsar, "pulsar", to, pulsar.producer(a.user, to))
		}
		all[kind+"devices"] = connect
		all[kind+"topics"] = func(a *actor, i int) (*device, error) {
			return nil, disconnect(connect(a, i))
		}
	}

	session := func(a *actor, i int) (*device, error) {
		return a.connectDevice(mqtt, "mqtt", plainTarget(), script{
			mqttFrame(persistentSession(a.user, a.name(i, 0))), mqttFrame(subscribePacket("data/"+a.name(i, 0), 1)),
		})
	}
	all["routed devices with two connections"] = func(a *actor, i int) (*device, error) {
		if _, err := a.open("pulsar", pulsar.login(a.user, password)); err != nil {
			return nil, err
		}

		return all["routed devices"](a, i)
	}
	all["MQTT devices"] = session
	all["MQTT sessions"] = func(a *actor, i int) (*device, error) { return nil, disconnect(session(a, i)) }

	return all
}

func disconnect(d *device, err error) error {
	if err != nil {
		return err
	}

	return d.Close()
}

// Clients create objects of one kind until the broker refuses more, and then publish. Without headroom on the heap, the
// garbage collector would run every few messages.
func TestBuiltCollectorHasRoomAtTheObjectLimit(t *testing.T) {
	t.Setenv("GODEBUG", "gctrace=1") // a request for metrics would cause collections of its own
	t.Setenv("WAYSIDE_LIMITS_CONNECTIONS", "20000")
	t.Setenv("WAYSIDE_LIMITS_CONNECTIONS_PER_ADDRESS", "20000")
	t.Setenv("WAYSIDE_LIMITS_TOPICS_PER_ROLE", "20000")

	for name, add := range fillers() {
		t.Run(name, func(t *testing.T) {
			if !harness.Full() && !strings.HasSuffix(name, "devices") {
				t.Skip("runs with WAYSIDE_RUN=full")
			}

			fillAndPublish(startQuietSite(t), add)
		})
	}
}

func fillAndPublish(a *actor, add func(*actor, int) (*device, error)) {
	const workers, messages, maxCollections = 32, 6400, 64
	devices := make([][]*device, workers)
	var added atomic.Int64
	var running sync.WaitGroup
	for worker := range workers {
		running.Go(func() {
			for i := worker; i < 20_000; i += workers {
				d, err := add(a, i)
				if err != nil {
					return
				}

				if added.Add(1); d != nil {
					devices[worker] = append(devices[worker], d)
				}
			}
		})
	}

	running.Wait()

	for i, own := range devices {
		if p := pulsarProtocol(); len(own) == 0 { // stored objects leave memory free for connections
			devices[i] = append(own,
				must(a.connectDevice(p, "pulsar", plainTarget(), p.producer(a.user, plainTarget()))))
		}
	}

	collections := func() int { return strings.Count(a.broker.Log(), "\ngc ") }
	before := collections()
	if added.Load() == 0 || before == 0 {
		a.t.Fatalf("%d objects and %d collections before the first refusal, which is too few to have filled the memory",
			added.Load(), before)
	}

	var published atomic.Int64
	for _, own := range devices {
		running.Go(func() {
			for n := 1; n <= messages/workers; n++ {
				if own[n%len(own)].publish(n) == nil { // the last devices may have been evicted
					published.Add(1)
				}
			}
		})
	}

	running.Wait()
	n := collections() - before
	total := a.broker.PeakTotalMiB()
	a.logf("%d objects; %d collections for %d messages; peak %.1f MiB anonymous, %.1f MiB total",
		added.Load(), n, published.Load(), a.peaksMiB[0](), total)
	if published.Load() < messages/2 || n > maxCollections || total > allowedTotalMiB {
		a.t.Errorf("want at least %d messages, at most %d collections and at most %v MiB",
			messages/2, maxCollections, allowedTotalMiB)
	}
}

// The official Go client keeps a second connection for lookups if its URL is not the advertised address.
func TestBuiltThousandDevicesWithTwoConnectionsAreAdmitted(t *testing.T) {
	const devices, workers = 1000, 8
	a := startQuietSite(t)
	add := fillers()["routed devices with two connections"]
	var running sync.WaitGroup
	for worker := range workers {
		running.Go(func() {
			for i := worker; i < devices; i += workers {
				if _, err := add(a, i); err != nil {
					t.Errorf("device %d: %v", i, err)
					return
				}
			}
		})
	}

	running.Wait()
	t.Logf("peak %.1f MiB anonymous, %.1f MiB total", a.peaksMiB[0](), a.broker.PeakTotalMiB())
	if total := a.broker.PeakTotalMiB(); total > allowedTotalMiB {
		t.Errorf("total resident memory reached %.1f MiB", total)
	}
}
