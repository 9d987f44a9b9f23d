package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// secureFor adds TLS to c if the listener needs it.
func secureFor(listener string, c net.Conn) net.Conn {
	if strings.HasSuffix(listener, "_tls") || listener == "mqtt_wss" {
		return tls.Client(c, &tls.Config{InsecureSkipVerify: true})
	}

	return c
}

// unfinishedRequest returns a large first request that the listener permits, without its end.
func unfinishedRequest(listener string) []byte {
	size := 30_000
	switch strings.TrimSuffix(listener, "_tls") {
	case "pulsar":
		return append([]byte("\x00\x00\xf0\x04\x00\x00\xf0\x00\x08\x02"), make([]byte, 60_000)...)
	case "mqtt":
		return append([]byte("\x10\xff\xff\x03"), make([]byte, 60_000)...)
	case "kafka":
		return append([]byte("\x00\x00\x3f\x00\x00\x12"), make([]byte, 15_000)...)
	case "mqtt_ws", "mqtt_wss":
		size = 15_000
	}

	request := []byte("GET / HTTP/1.1\r\n")
	for i := 0; len(request) < size; i++ {
		request = fmt.Appendf(request, "H%d: x\r\n", i)
	}

	return request
}

// logInToMQTT connects to an MQTT listener, and returns an error unless it is accepted within timeout. The
// connection stays open until the step ends.
func (a *actor) logInToMQTT(listener, user string, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	c, err := a.open(listener, nil)
	if err != nil {
		return err
	}

	stream := secureFor(listener, c)
	_ = c.SetDeadline(deadline)
	if _, err := stream.Write(mqttProtocol().login(user, password)[0]); err != nil {
		return err
	}

	var connack [4]byte
	if _, err = io.ReadFull(stream, connack[:]); err == nil && connack[3] != 0 {
		err = fmt.Errorf("refused with reason %#x", connack[3])
	}

	return err
}

func TestBuiltWrongPasswordsDelayOnlyTheirHost(t *testing.T) {
	a := startQuietSite(t)
	for _, p := range protocols() {
		a.parallel(120, func(i int) {
			a.persist(p.listener, p.login(fmt.Sprint("guest-", i), "wrong"), func(*conn) error { return errRepeat })
		})
	}

	other := newActor(a.ctx, a.site, 1, step{})
	for i := range 5 {
		pause(a.ctx, 500*time.Millisecond)
		harness.Must(t, other.logInToMQTT("mqtt", fmt.Sprint("guest-", guests-1-i), 4*time.Second))
	}
}

func TestBuiltStalledHandshakesStayWithinTheMemoryLimit(t *testing.T) {
	a := startQuietSite(t)
	for _, listener := range listenerNames() {
		request := unfinishedRequest(listener)
		a.parallel(260, func(int) {
			a.persist(listener, nil, func(c *conn) error {
				c.Conn = secureFor(listener, c.Conn)
				return errors.Join(c.call(request), errRepeat)
			})
		})
	}

	other := newActor(a.ctx, a.site, 1, step{})
	for range 3 {
		pause(a.ctx, 2*time.Second)

		for _, p := range protocols() {
			harness.Must(t,
				other.publishOnce(p, target{topic: "public/default/mqtt", mqtt: "data/a"}, []byte("1"), patience))
		}
	}

	peak := a.peaksMiB[0]()
	if t.Logf("peak memory %.1f MiB", peak); peak > 2*memoryMiB {
		t.Errorf("want at most %d MiB", 2*memoryMiB)
	}
}

// The sensors share one role and one address, as behind a NAT router.
func TestBuiltSensorsOfOneAddressConnectAtOnce(t *testing.T) {
	for listener, n := range map[string]int{"mqtt": 1000, "mqtt_tls": 300} {
		t.Run(listener, func(t *testing.T) {
			a := startQuietSite(t)
			var failed atomic.Int32
			var sensors sync.WaitGroup
			for range n {
				sensors.Go(func() {
					if err := a.logInToMQTT(listener, "guest-0", harness.Timeout); err != nil && failed.Add(1) == 1 {
						t.Error(err)
					}
				})
			}

			sensors.Wait()
			t.Logf("%d of %d failed; peak memory %.1f MiB", failed.Load(), n, a.peaksMiB[0]())
		})
	}
}
