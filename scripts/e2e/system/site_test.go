package system

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// A site is a machine with its surroundings: sensors and a link to the cloud.
type site struct {
	*machine
	sensors   *sensors
	link      *wiretest.Proxy
	forwarded atomic.Int64 // frames with readings that have crossed the link
}

func newSite(t *testing.T, cloud harness.Listener) *site {
	s := &site{}
	s.link = cloud.Proxy(t, wiretest.ProxyOptions{DropRest: true, OnFrame: func(_ wiretest.Direction, frame []byte) {
		if bytes.Contains(frame, []byte(readingPrefix)) {
			s.forwarded.Add(1)
		}
	}})
	s.machine = newMachine(t, "card.img", guestURL(s.link))
	s.sensors = startSensors(t, s.pulsarAddr, s.mqttAddr)

	return s
}

// guestURL returns the URL at which a guest reaches the cloud through link.
func guestURL(link *wiretest.Proxy) string {
	return "pulsar://" + strings.Replace(link.Addr(), "127.0.0.1", "10.0.2.2", 1)
}

// awaitForwarding waits until the uplink sends another reading.
func (s *site) awaitForwarding(t *testing.T) {
	t.Helper()
	before := s.forwarded.Load()
	await(t, "the uplink to send", func() bool { return s.forwarded.Load() > before })
}

// checkCloud stops the sensors, waits until the backlog is empty, and fails the test unless the cloud
// has every acknowledged message once and in order.
func (s *site) checkCloud(t *testing.T) {
	t.Helper()
	s.sensors.finish(t)
	s.run(t, "wayside uplink wait --timeout 4m")
	status := s.run(t, "wayside status --json || true")
	edgeID := regexp.MustCompile(`"edgeId": ?"([^"]+)"`).FindStringSubmatch(status)
	if edgeID == nil {
		t.Fatalf("the status has no edge ID: %s", status)
	}

	cloud := harness.NewClient(t, harness.FindPulsar(t).URL)
	var payloads []string
	for _, topic := range []string{"mqtt", pulsarTopic} {
		payloads = append(payloads, readTopic(t, cloud, edgeID[1]+"-"+topic)...)
	}

	for _, sensor := range s.sensors.all {
		resent, err := sensor.verify(payloads)
		if err != nil {
			t.Errorf("%s: %v", sensor.name, err)
			continue
		}

		t.Logf("%s: %d acknowledged messages arrived once and in order, and %d resends by the sensor",
			sensor.name, sensor.acknowledged.Load(), resent)
	}
}

func readTopic(t *testing.T, client pulsar.Client, topic string) (payloads []string) {
	t.Helper()
	r, err := client.CreateReader(pulsar.ReaderOptions{Topic: topic, StartMessageID: pulsar.EarliestMessageID()})
	harness.Must(t, err)
	defer r.Close()

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	for r.HasNext() {
		m, err := r.Next(ctx)
		if err != nil {
			t.Fatalf("read %s: %v", topic, err)
		}

		payloads = append(payloads, string(m.Payload()))
	}

	return payloads
}

// serveNTP answers SNTP requests (RFC 4330) with the host's time until the test ends.
func serveNTP(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:123")
	harness.Must(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { conn.Close(); running.Wait() })
	running.Go(func() {
		const secondsFrom1900To1970 = 2_208_988_800
		for request := make([]byte, 48); ; {
			_, client, err := conn.ReadFrom(request)
			if err != nil {
				return
			}

			now := time.Now()
			stamp := uint64(now.Unix()+secondsFrom1900To1970)<<32 | uint64(now.Nanosecond())<<32/1e9
			reply := make([]byte, 16, 48)
			// version 4, server mode, stratum 1
			reply[0] = 4<<3 | 4
			reply[1] = 1
			reply = binary.BigEndian.AppendUint64(reply, stamp) // reference
			reply = append(reply, request[40:]...)              // originate
			reply = binary.BigEndian.AppendUint64(reply, stamp) // receive
			reply = binary.BigEndian.AppendUint64(reply, stamp) // transmit
			conn.WriteTo(reply, client)
		}
	})
}
