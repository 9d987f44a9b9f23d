package mqtt_test

import (
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	. "wayside/edge/frontend/mqtt/mqtttest"
	"wayside/edge/pattern"
)

// setPart gives the names of a filter a log of their own, as a reload with a new route does.
func (b *testBroker) setPart(filter string) edge.TopicName {
	parts := (&pattern.Layout{Default: b.settings.mqtt.Topic}).AssignParts(nil, []pattern.Part{{Filter: filter}})
	b.check(b.server.OpenParts(parts))
	_ = b.server.SetParts(parts, func() error { return nil })
	return parts[0].Topic
}

func TestPartHasThePermissionsOfTheDefaultLog(t *testing.T) {
	b, s := startScene(t, V5, withUsers(&userNames{}))
	b.grant(b.settings.mqtt.Topic, catalog.Permissions{"owner": {catalog.Produce, catalog.Consume}})
	owner := s.connect(as("owner", s.clean("owner")))
	owner.Subscribe(s.topic("#"), 1)
	part := b.setPart("#")
	s.connect(as("owner", s.clean("sensor"))).Publish(s.message("a", "moved", 1))
	s.receive(owner, s.message("a", "moved", 1))
	stats, err := b.broker.TopicStats(t.Context(), part)
	b.check(err)
	s.require(stats.Entries == 1, "the part has %d entries, want 1", stats.Entries)
}

func TestHeldPublishFollowsItsNameOutOfAFullPart(t *testing.T) {
	b, s := startScene(t, V311, func(s *settings) { s.broker.MaintenanceInterval = 20 * time.Millisecond })
	part := b.setPart("+/cam/#")
	topic, err := b.broker.Open(t.Context(), part, true)
	b.check(err)
	b.check(topic.Subscriptions().Create(t.Context(), "absent", edge.Earliest))
	b.check(b.broker.UpdatePolicies(t.Context(), part.String(), func(p *catalog.Policies) error {
		p.BacklogSize = &catalog.BacklogQuota{Size: 1000, Policy: catalog.QuotaHold}
		return nil
	}))
	s.publish(s.message("cam/1", strings.Repeat("x", 2000), 1))
	b.eventually("the quota to take effect", func() bool { return len(b.log.matching("cannot store MQTT messages")) > 0 })
	camera := s.client()
	camera.Send(withID(s.message("cam/1", "held", 1), 1))
	b.eventually("the message to be held", func() bool { return b.server.Stats().Held == 1 })
	_ = b.server.SetParts(nil, func() error { return nil })
	camera.ExpectAck(PUBACK, 1)
	s.require(len(b.log.matching("out of order")) == 0, "the logs have not settled")
}
