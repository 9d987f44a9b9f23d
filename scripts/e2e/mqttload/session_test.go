package mqttload

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// window is the number of messages that a publisher has in flight.
const window = 8

// errViolation marks a mistake of the broker, as opposed to a failed connection.
var errViolation = errors.New("protocol violation")

// A session is the client side of an MQTT session, with the exact QoS 2 state of MQTT 5.0, section
// 4.3.3. Client libraries lose some of that state when they reconnect. The state depends only on the
// packets that were received, so a recording of the broker's output restores it.
type session struct {
	version mqtttest.Version
	connect packet
	filter  string             // subscribed to with QoS 2, unless empty
	message func(n int) packet // the messages to publish
	pause   time.Duration      // after each published message
	forgets bool               // it abandons the messages in flight when it reconnects, instead of retransmitting them
	maxQoS  byte               // of its subscription, if it is one of subscribers

	expectsRefusals bool // the store fails at times, so the broker may refuse or end a connection

	mu          sync.Mutex
	established bool // CONNACK has arrived
	subscribed  bool
	stalled     bool            // it receives messages, but acknowledges none
	abandoned   map[int]bool    // the numbers of the messages that it has given up; see forgets
	next, limit int             // the next message to publish, and the first not to
	inflight    []outgoing      // in the order of publication
	unreleased  map[uint16]bool // QoS 2 messages that were received, until PUBREL
	received    []string        // payloads
	receivedAt  []time.Time
}

type outgoing struct {
	n        int
	publish  packet
	released bool // PUBREC has arrived
}

// newSession returns a persistent session that does nothing.
func newSession(id string, v mqtttest.Version) *session {
	connect := packet{
		ClientID:   id,
		Properties: mqtttest.Properties{mqtttest.SessionExpiry.Int(86400), mqtttest.ReceiveMaximum.Int(50)},
	}

	return &session{version: v, connect: connect, abandoned: map[int]bool{}, unreleased: map[uint16]bool{}}
}

// newPublisher returns a session that publishes the stream id without end. The messages are
// retained, on ten topics in turn.
func newPublisher(id string, v mqtttest.Version, qos byte, padding int) *session {
	s := newSession(id, v)
	s.limit = math.MaxInt
	s.message = func(n int) packet {
		return packet{
			Topic:   fmt.Sprint("load/", id, "/", n%10),
			Payload: numbered(id, n, n%7*padding),
			QoS:     qos,
			Retain:  true,
		}
	}

	return s
}

// newSensor returns a publisher of 40 messages per second with QoS 1. It does not wait for a PUBACK to send more, so
// a commit delay makes its messages share syncs. It never retransmits, so nothing replaces a message that the broker
// loses, and any duplicate is the broker's.
func newSensor() *session {
	s := newPublisher("sensor", mqtttest.V311, 1, 40)
	s.pause = 25 * time.Millisecond
	s.forgets = true

	return s
}

// handle advances the state by one packet from the broker and returns the packets to send.
func (s *session) handle(p packet) (out []packet, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	endsConnection := p.Type == mqtttest.CONNACK || p.Type == mqtttest.DISCONNECT
	if p.Reason != 0 && endsConnection && s.expectsRefusals {
		return nil, fmt.Errorf("refused with %v", p)
	}

	if p.Reason != 0 && p.Type != mqtttest.PUBCOMP { // a repeated PUBREL may find no packet identifier
		return nil, fmt.Errorf("%w: got %v", errViolation, p)
	}

	switch p.Type {
	case mqtttest.CONNACK:
		if s.established && !p.SessionPresent && s.version != mqtttest.V31 { // 3.1 has no such flag
			return nil, fmt.Errorf("%w: the session is lost", errViolation)
		}

		s.established = true
		out = s.resume()
	case mqtttest.SUBACK:
		s.subscribed = true
	case mqtttest.PUBLISH:
		if out = s.receive(p); s.stalled {
			out = nil
		}
	case mqtttest.PUBREL:
		delete(s.unreleased, p.ID)
		out = []packet{{Type: mqtttest.PUBCOMP, ID: p.ID}}
	case mqtttest.PUBACK, mqtttest.PUBREC, mqtttest.PUBCOMP:
		i := s.find(p.ID)
		if i < 0 || s.inflight[i].released != (p.Type == mqtttest.PUBCOMP) {
			return nil, fmt.Errorf("%w: unexpected %v", errViolation, p)
		}

		if p.Type == mqtttest.PUBREC {
			s.inflight[i].released = true
			out = []packet{{Type: mqtttest.PUBREL, ID: p.ID}}
		} else {
			s.inflight = slices.Delete(s.inflight, i, i+1)
		}
	}

	return append(out, s.fillWindow()...), nil
}

// resume returns the packets that follow CONNACK.
func (s *session) resume() (out []packet) {
	if s.forgets {
		for _, o := range s.inflight {
			s.abandoned[o.n] = true
		}

		s.inflight = nil
	}

	for _, o := range s.inflight {
		p := o.publish
		if p.Dup = true; o.released {
			p = packet{Type: mqtttest.PUBREL, ID: p.ID}
		}

		out = append(out, p)
	}

	if s.filter != "" && !s.subscribed {
		out = append(out, packet{
			Type:    mqtttest.SUBSCRIBE,
			ID:      window + 1,
			Filters: []mqtttest.Filter{{Topic: s.filter, Options: 2}},
		})
	}

	return out
}

func (s *session) receive(p packet) []packet {
	if p.QoS < 2 || !s.unreleased[p.ID] {
		s.received = append(s.received, p.Payload)
		s.receivedAt = append(s.receivedAt, time.Now())
	}

	switch p.QoS {
	case 1:
		return []packet{{Type: mqtttest.PUBACK, ID: p.ID}}
	case 2:
		s.unreleased[p.ID] = true
		return []packet{{Type: mqtttest.PUBREC, ID: p.ID}}
	}

	return nil
}

// fillWindow publishes further messages. It reuses packet identifiers as early as it may.
func (s *session) fillWindow() (out []packet) {
	for id := uint16(1); id <= window && s.next < s.limit; id++ {
		if s.find(id) < 0 {
			p := s.message(s.next)
			p.Type = mqtttest.PUBLISH
			p.ID = id
			s.inflight = append(s.inflight, outgoing{n: s.next, publish: p})
			s.next++
			out = append(out, p)
		}
	}

	return out
}

func (s *session) find(id uint16) int {
	return slices.IndexFunc(s.inflight, func(o outgoing) bool { return o.publish.ID == id })
}

// serve sends CONNECT and answers the broker until the connection fails or n packets have arrived.
func (s *session) serve(conn *mqtttest.Conn, n int) error {
	connect := s.connect
	connect.Type = mqtttest.CONNECT
	for out := []packet{connect}; n > 0; n-- {
		if len(out) > 0 {
			if err := conn.Send(out...); err != nil {
				return err
			}
		}

		p, err := conn.Next()
		if err != nil {
			return err
		}

		if p.Type == mqtttest.PUBACK || p.Type == mqtttest.PUBCOMP {
			time.Sleep(s.pause)
		}

		if out, err = s.handle(p); err != nil {
			return err
		}
	}

	return nil
}

// keepConnected serves the session until stop is called or the test ends. It reconnects after a
// failure, and now and then without one, so that a new connection takes over from a busy one.
func (s *session) keepConnected(t *testing.T, addr string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		closePrevious := func() {}
		defer func() { closePrevious() }()

		for ctx.Err() == nil {
			conn, err := mqtttest.Dial(addr, s.version)
			if err == nil {
				release := context.AfterFunc(ctx, func() { conn.Close() })
				err = s.serve(conn, 200+rand.IntN(5000))
				release()
				closePrevious()
				closePrevious = func() { conn.Close() }
			}

			if errors.Is(err, errViolation) || errors.Is(err, mqtttest.ErrInvalid) {
				t.Errorf("%s: %v", s.connect.ClientID, err)
				return
			}

			if err != nil {
				time.Sleep(10 * time.Millisecond)
			}
		}
	})
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)

	return stop
}

// stopPublishing ends the stream with the messages that are in flight, and returns its length.
func (s *session) stopPublishing() int {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.limit = s.next

	return s.limit
}

// await waits until done, which runs under the session's lock, returns true. It fails the test if the
// session makes no progress for harness.Timeout.
func (s *session) await(t *testing.T, what string, done func() bool) {
	t.Helper()

	for finished, last := false, -1; !finished; {
		harness.Eventually(t, s.connect.ClientID+": "+what, func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()

			before := last
			finished = done()
			last = s.next + len(s.received)

			return finished || last != before
		})
		if !finished {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// awaitPublished waits until all messages are acknowledged.
func (s *session) awaitPublished(t *testing.T) {
	t.Helper()
	s.await(t, "acknowledgements", func() bool { return s.established && s.next == s.limit && len(s.inflight) == 0 })
}

// finishPublishing ends the stream of a connected publisher, and returns what must arrive of it.
func (s *session) finishPublishing(t *testing.T) promise {
	t.Helper()
	count := s.stopPublishing()
	s.awaitPublished(t)
	qos1 := s.message(0).QoS == 1

	return promise{count: count, abandoned: s.abandoned, qos1: qos1, repeats: qos1 && !s.forgets}
}

// acknowledged returns the numbers of the messages for which PUBACK or PUBREC has arrived, in ascending order.
func (s *session) acknowledged() (numbers []int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for n := range s.next {
		isPending := func(o outgoing) bool { return o.n == n && !o.released }
		if !s.abandoned[n] && !slices.ContainsFunc(s.inflight, isPending) {
			numbers = append(numbers, n)
		}
	}

	return numbers
}

// awaitAcknowledgements waits until n more messages are acknowledged.
func (s *session) awaitAcknowledgements(t *testing.T, n int) {
	t.Helper()
	want := len(s.acknowledged()) + n
	harness.Eventually(t, s.connect.ClientID+": acknowledgements", func() bool { return len(s.acknowledged()) >= want })
}

// useUpCommitBurst makes the commit delay apply, with messages that no MQTT client or route reads. No other
// client may be publishing.
func (b *broker) useUpCommitBurst() {
	b.t.Helper()
	harness.UseUpCommitBurst(b.t, func() { b.Request(b.t, http.MethodPost, "/publish/noise", "0") })
}

// awaitSharedSyncs waits until the commit delay makes the messages of the connected sensor share syncs. Call
// useUpCommitBurst first. The broker must have no other publisher and no stalled subscriber, whose copies are synced at
// once.
func (b *broker) awaitSharedSyncs(sensor *session) {
	b.t.Helper()
	const messages, syncs = 20, "wayside_store_syncs_total"
	harness.Eventually(b.t, "PUBACKs to share syncs", func() bool {
		before := b.Metric(syncs)
		sensor.awaitAcknowledgements(b.t, messages)

		return b.Metric(syncs)-before < messages/2
	})
}

// awaitLast waits until the latest message begins with prefix, and returns all payloads.
func (s *session) awaitLast(t *testing.T, prefix string) (payloads []string) {
	t.Helper()
	s.await(t, "the message "+prefix, func() bool {
		payloads = s.received
		return len(payloads) > 0 && strings.HasPrefix(payloads[len(payloads)-1], prefix)
	})

	return payloads
}

// checkRetained checks that each of a publisher's topics retains its last acknowledged message, or a later one that it
// has published there. The publisher may be running.
func (s *session) checkRetained(b *broker) {
	b.t.Helper()
	least := map[string]int{}
	for _, n := range s.acknowledged() {
		least[s.message(n).Topic] = n
	}

	retained := b.retained("load/" + s.connect.ClientID + "/#")
	for topic, want := range least {
		var stream string
		var n int
		_, err := fmt.Sscan(retained[topic], &stream, &n)
		if p := s.message(n); err != nil || n < want || p.Topic != topic || p.Payload != retained[topic] {
			b.t.Errorf("%s retains %.20q, although message %d is acknowledged", topic, retained[topic], want)
		}
	}
}
