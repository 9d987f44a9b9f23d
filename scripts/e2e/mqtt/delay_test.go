package mqtt

import (
	"strconv"
	"testing"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// startPacedSite returns a site that has used up its burst of syncs, so that commit_delay delays each further one.
func startPacedSite(t *testing.T) *site {
	const burst = 1000
	s := startSite(t, "routes: []\nstorage: {commit_delay: 1s}")

	c := s.connect()
	for range burst {
		c.Publish(mqtttest.Packet{Topic: "warmup", QoS: 1})
	}

	return s
}

// Background work can cause a sync at any time, so each case tries until it meets an interval without one.
func TestBuiltDeliveryWaitsForNoOtherSyncThanItsOwn(t *testing.T) {
	t.Parallel()
	s := startPacedSite(t)
	sensor := s.connect()
	button := s.connect()

	panel := s.subscribe("panel", "home/#")
	harness.Eventually(t, "QoS 0 to overtake an unsynced message of another client and topic", func() bool {
		sensor.Send(mqtttest.Packet{Type: mqtttest.PUBLISH, ID: 1, QoS: 1, Topic: "home/lamp", Payload: "on"})
		sensor.Send(mqtttest.Packet{Type: mqtttest.PINGREQ})
		sensor.Next() // PINGRESP or PUBACK: the broker has read the message

		button.Publish(mqtttest.Packet{Topic: "home/bell", Payload: "ring"})
		button.Publish(mqtttest.Packet{Topic: "home/lamp", Payload: "off"})
		sensor.Next()

		got := bodies(panel.take(3))
		want(t, "the last message", got[2], "off")

		return got[0] == "ring"
	})

	relay := mqtttest.Connect(t, s.addr, mqtttest.V311, mqtttest.Packet{ClientID: "relay"})
	relay.Subscribe("relay", 1)
	harness.Eventually(t, "a delivery after one sync", func() bool {
		before := s.wayside.Metric("wayside_store_syncs_total")
		button.Publish(mqtttest.Packet{Topic: "relay", QoS: 1})
		relay.Receive()
		return s.wayside.Metric("wayside_store_syncs_total") == before+1
	})
}

func TestBuiltRuleDoesNotWaitForTheQoS0SyncInterval(t *testing.T) {
	t.Parallel()
	s := startSite(t, `routes: []
mqtt: {qos0_sync_interval: 1m}
rules: [{name: light, mqtt: button, to_mqtt: lamp, select: value}]`)
	lamp := s.subscribe("lamp", "lamp")
	button := s.connect()

	// A few presses could be synced along with background work.
	presses := 0
	harness.Eventually(t, "the lamp to follow 40 presses", func() bool {
		presses++
		button.Publish(mqtttest.Packet{Topic: "button", Payload: strconv.Itoa(presses)})
		wantPayload(t, lamp, strconv.Itoa(presses))
		return presses == 40
	})
}
