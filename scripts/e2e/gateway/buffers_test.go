package gateway

import (
	"context"
	"io"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// startQuietSite starts a site with the default memory limit and without bystanders, and returns an actor for it.
func startQuietSite(t *testing.T) *actor {
	s := startSite(t, settings{memoryMiB: 32, quotaMiB: 1024, whenFull: "hold"}, clouds{}.start(t))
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

// On each protocol, clients stop at different points of large messages, and others never read theirs.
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
			a.persist(p.listener, opening[:len(opening)-1], func(c *conn) error { return c.send(opening[len(opening)-1]) })
		})
	}

	other, live := newActor(a.ctx, a.site, 1, step{}), target{topic: "public/default/mqtt", mqtt: "data/a"}
	subscriber, err := other.open("mqtt", mqttProtocol().consumer(other.user, target{mqtt: "data/#"}, ""))
	harness.Must(t, err)
	var slowest time.Duration
	for round := range 12 {
		for _, p := range protocols() {
			began, payload := time.Now(), other.payload([]int{100, 10_000, 100_000}[round%3])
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
