package uplink

import "testing"

func TestDeletedMQTTRouteIsRestoredWithLaterMessagesOnly(t *testing.T) {
	t.Parallel()

	for _, target := range []string{"out", "other"} {
		fx := newMQTTFixture(t, Route{MQTT: "a/#", To: "out"})
		fx.setPaused("", true)
		fx.send(0, "a/1")
		fx.reload()
		fx.settle()
		fx.send(1, "a/1", "b/1")
		if _, err := fx.up.Cursors().Delete(t.Context(), "a/#"); err != nil {
			t.Fatal(err)
		}

		fx.send(3, "a/1")
		fx.reload(Route{MQTT: "a/#", To: target})
		fx.setPaused("", false)
		fx.settle()
		fx.holds(target, "3")
		fx.reload(Route{MQTT: "#", To: target})
		fx.settle()
		fx.holds(target, "3 2")
	}
}
