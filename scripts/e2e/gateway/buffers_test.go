package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// memoryMiB is the default limits.memory, which holds 1,000 devices.
const memoryMiB = 64

// startQuietSite starts a site without bystanders, and returns an actor for it.
func startQuietSite(t *testing.T) *actor {
	s := startSite(t, settings{quotaMiB: 1024, whenFull: "hold"}, clouds{}.start(t))
	ctx, cancel := context.WithCancel(t.Context())
	a := newActor(ctx, s, 0, step{})
	t.Cleanup(func() {
		cancel()
		a.wait()
	})

	return a
}

// publishOnce publishes one message on a new connection, and waits for the response.
func (a *actor) publishOnce(p protocol, to target, payload []byte, timeout time.Duration) error {
	c, err := a.open(p.listener, p.producer(a.user, to))
	if err != nil {
		return err
	}
	defer c.Close()

	_ = c.SetDeadline(time.Now().Add(timeout))

	return c.call(p.message(a.user, to, 0, payload))
}

// largePayload returns nearly the largest payload that a protocol accepts.
func (a *actor) largePayload(p protocol) []byte {
	if p.name == "WebSocket" {
		return a.payload(750_000)
	}

	return a.payload(5_000_000)
}

// On each protocol, some clients stall partway through sending a large message, and others never read their messages.
func TestBuiltStalledClientsDoNotDelayOthers(t *testing.T) {
	a := startQuietSite(t)
	stored := target{topic: "noise/local/archive", mqtt: "archive/a"}
	harness.Must(t, a.publishOnce(mqttProtocol(), stored, a.payload(5_000_000), harness.Timeout))

	for _, p := range protocols() {
		message := p.message(a.user, stored, 0, a.largePayload(p))
		a.parallel(8, func(i int) {
			a.persist(p.listener, p.producer(a.user, stored), func(c *conn) error {
				_ = c.send(message[:(len(message)-1)>>(2*i)]) // the read reports a failure
				_, err := c.Read(make([]byte, 1))
				return err
			})
		})
		a.parallel(4, func(i int) {
			opening := p.consumer(a.user, stored, a.name(i, 0)+p.name)
			a.persist(p.listener, opening[:len(opening)-1], func(c *conn) error {
				return c.send(opening[len(opening)-1])
			})
		})
	}

	other := newActor(a.ctx, a.site, 1, step{})
	live := target{topic: "public/default/mqtt", mqtt: "data/a"}
	subscriber, err := other.open("mqtt", mqttProtocol().consumer(other.user, target{mqtt: "data/#"}, ""))
	harness.Must(t, err)
	var slowest time.Duration
	for round := range 12 {
		for _, p := range protocols() {
			began := time.Now()
			payload := other.payload([]int{100, 10_000, 100_000}[round%3])
			_ = subscriber.SetDeadline(began.Add(4 * time.Second))
			if err = other.publishOnce(p, live, payload, 4*time.Second); err == nil {
				_, err = io.ReadFull(subscriber, payload) // the rest of the packet counts toward the next one
			}

			if err != nil {
				t.Fatalf("round %d, %d bytes over %s: %v", round, len(payload), p.name, err)
			}

			slowest = max(slowest, time.Since(began))
		}

		pause(a.ctx, 300*time.Millisecond)
	}

	t.Logf("the slowest message took %v", slowest)
}

// Many devices are connected while the largest messages of all protocols pass through a rule and the uplink.
func TestBuiltLargeMessagesStayWithinMemory(t *testing.T) {
	const devices, rounds = 1800, 3
	a := startQuietSite(t)
	for i := range devices {
		device := &actor{
			site: a.site,
			ctx:  a.ctx,
			host: fmt.Sprint("127.0.2.", 1+i%100),
			rng:  rand.New(rand.NewPCG(0, 0)),
		}
		p := []protocol{mqttProtocol(), pulsarProtocol()}[i%2]
		_, err := device.open(p.listener, p.login(a.user, password))
		harness.Must(t, err)
	}

	peakMiB := a.peaksMiB[0]
	t.Logf("the devices take the broker to %.1f MiB", peakMiB())
	var wg sync.WaitGroup
	for i, p := range protocols() {
		wg.Go(func() {
			for round := range rounds {
				to := []target{
					{topic: "noise/local/raw", mqtt: "raw/a"},
					{topic: "noise/up/bulk", mqtt: "bulk/a"},
				}[(i+round)%2]
				if err := a.publishOnce(p, to, a.largePayload(p), harness.Timeout); err != nil {
					t.Errorf("%s: %v", p.name, err)
				}
			}
		})
	}

	wg.Wait()
	harness.Eventually(t, "all messages are forwarded", func() bool {
		var forwarded int
		for _, topic := range []string{"noise-bulk", "noise-results", "noise-wayside.rejected"} {
			_, stats, _ := a.cloud.Do(http.MethodGet, "/admin/v2/persistent/"+a.cloud.namespace+"/"+topic+"/stats", "")
			var parsed struct{ MsgInCounter int }
			_ = json.Unmarshal([]byte(stats), &parsed) // the topic may not exist yet
			forwarded += parsed.MsgInCounter
		}

		return forwarded >= 7
	})
	t.Logf("peak anonymous memory %.1f MiB", peakMiB())
	if peakMiB() > allowedMiB {
		t.Errorf("want at most %d MiB", allowedMiB)
	}
}
