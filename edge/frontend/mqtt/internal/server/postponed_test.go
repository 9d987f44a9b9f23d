package server_test

import (
	"strings"
	"sync/atomic"
	"testing"

	"wayside/edge/broker"
	. "wayside/edge/frontend/mqtt/mqtttest"
	"wayside/edge/memory"
)

// requireOnlyOthers publishes a QoS 0 message with another name, which must be the next that sub receives.
func (s *scene) requireOnlyOthers(publisher, sub *Client) {
	s.Helper()
	other := s.message("other", "", 0)
	publisher.Publish(other)
	s.receive(sub, other)
}

func TestQoS0StaysBehindAHeldPublishOfItsClientAndTopic(t *testing.T) {
	eachVersion(t, func(b *testBroker, s *scene) {
		queue := b.fillQueue()
		sub := s.subscriber("#", 1)
		c := s.client()
		messages := []Packet{
			withID(s.message("routed", "1", 1), 1), s.message("routed", "2", 0),
			withID(s.message("routed", "3", 1), 2), s.message("routed", "4", 0),
		}
		c.Send(messages...)
		s.requireOnlyOthers(c, sub)

		b.check(queue.Subscriptions().DeleteSystem(b.t.Context(), "absent"))
		s.receiveOnly(sub, messages...)
	}, smallStore(broker.FullHold), withRoute(new(atomic.Bool)))
}

func TestQoS0IsDeliveredWhenTheHeldPublishBeforeItFails(t *testing.T) {
	b, s := startScene(t, V5, smallStore(broker.FullHold))
	b.consume()
	b.fill(s)
	sub := s.subscriber("a", 1) // "#" could get the filler, which may not be routed yet
	sub.Subscribe(s.topic("other"), 1)
	c := s.client()
	second := s.message("a", "second", 0)
	c.Send(withID(s.message("a", "first", 2), 1), second)
	s.requireOnlyOthers(c, sub)

	c.Close()
	s.receive(sub, second)
}

func TestOldestPostponedMessagesAreDroppedAndCounted(t *testing.T) {
	var removed atomic.Bool
	b, s := startScene(t, V5, smallStore(broker.FullHold), withRoute(&removed), func(s *settings) {
		s.broker.Memory = memory.NewLimiter(8 << 20) // two of the messages fit
	})
	b.fillQueue()
	sub := s.subscriber("#", 1)
	c := s.client()
	messages := []Packet{withID(s.message("routed", "held", 1), 1)}
	for _, letter := range []string{"a", "b", "c", "d", "e"} {
		messages = append(messages, s.message("routed", strings.Repeat(letter, 100<<10), 0))
	}

	c.Send(messages...)
	s.requireOnlyOthers(c, sub)
	removed.Store(true)

	s.receiveOnly(sub, messages[0], messages[4], messages[5])
	s.require(b.server.Stats().Dropped.QueueFull == 3, "%d drops were counted", b.server.Stats().Dropped.QueueFull)
}

// congest makes the store refuse so many copies that the router stops reading its log.
func (d *tightDisk) congest(b *testBroker, s *scene) {
	s.absent("stuck", 1)
	size := int(b.broker.Memory().Budget().MQTTCopies)
	d.stall(b, s.client(), s.message("stuck", strings.Repeat("x", size), 1))
}

func TestQoS0StaysBehindAMessageOfItsTopicThatWaitsInTheLog(t *testing.T) {
	for name, publish := range map[string]func(*testBroker, *scene, Packet){
		"MQTT client":     func(_ *testBroker, s *scene, m Packet) { s.client().Publish(m) },
		"Pulsar producer": func(b *testBroker, _ *scene, m Packet) { b.produce(m) },
		"before a restart": func(b *testBroker, s *scene, m Packet) {
			s.client().Publish(m)
			b.restart(s)
		},
	} {
		t.Run(name, func(t *testing.T) {
			var disk tightDisk
			b, s := startScene(t, V311, withMemory(16<<20), disk.wrap)
			disk.congest(b, s)

			first := s.message("a", "first", 1)
			publish(b, s, first)

			sub := s.subscriber("other", 1)
			sub.Subscribe(s.topic("a"), 1)
			c := s.client()
			second := s.message("a", "second", 0)
			c.Publish(second)
			s.requireOnlyOthers(c, sub)

			disk.refuses.Store(false)
			s.receiveOnly(sub, first, second)
		})
	}
}

func TestUnstoredMessageDoesNotOvertakeWhenTheDiskFills(t *testing.T) {
	var disk tightDisk
	b, s := startScene(t, V5, unstoredCameras, disk.wrap)
	s.absent("stuck", 1)
	lamp := s.connect(s.persistent("lamp", ReceiveMaximum.Int(1)))
	lamp.Subscribe(s.topic("camera/a"), 1)
	lamp.Subscribe(s.topic("other"), 0)
	display := s.subscriber("camera/a", 0)
	c := s.client()

	// The lamp does not acknowledge the first, so the second stays in its queue, and the third waits for that.
	for i, payload := range []string{"first", "second", "third"} {
		c.Publish(s.message("camera/a", payload, byte(1-i/2)))
		s.receive(display, s.message("camera/a", payload, 0))
	}

	first := lamp.Expect(PUBLISH)
	disk.stall(b, c, s.message("stuck", "", 1))
	c.Publish(s.message("other", "", 0))
	b.eventually("the drop to be counted", func() bool { return b.server.Stats().Dropped.QueueFull == 1 })

	disk.refuses.Store(false)
	s.receive(lamp, s.message("other", "", 0))
	lamp.Send(Packet{Type: PUBACK, ID: first.ID})
	s.receiveOnly(lamp, s.message("camera/a", "second", 1))
}
