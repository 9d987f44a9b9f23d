package mqtt_test

import (
	"sync/atomic"
	"testing"

	"wayside/edge/component"
	. "wayside/edge/frontend/mqtt/mqtttest"
)

func TestSystemTopicsAreRetainedAndFollowChanges(t *testing.T) {
	const name = "$SYS/broker/connection/pump/state"
	var value atomic.Pointer[string]
	value.Store(new("0"))
	_, s := startScene(t, V311, func(s *settings) {
		s.mqtt.SystemTopics = func() []component.SystemTopic { return []component.SystemTopic{{Name: name, Value: *value.Load()}} }
	})
	c := s.client()
	c.Subscribe("$SYS/broker/connection/+/state", 1)
	p := c.Receive()
	s.require(p.Topic == name && p.Payload == "0" && p.Retain, "got %v, want a retained 0", p)
	value.Store(new("1"))
	p = c.Receive()
	s.require(p.Topic == name && p.Payload == "1", "got %v, want 1", p)
}
