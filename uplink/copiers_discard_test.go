package uplink

import "testing"

func TestDeletedMQTTRouteIsRestoredWithLaterMessagesOnly(t *testing.T) {
	deleted := Route{MQTT: "a/#", To: "out"}
	fx := newMQTTFixture(t, deleted)
	fx.setPaused("", true)
	fx.send(0, "a/1")
	fx.reload()
	fx.settle()
	fx.send(1, "a/1", "b/1")
	if _, err := fx.up.Cursors().Delete(t.Context(), "a/#"); err != nil {
		t.Fatal(err)
	}
	fx.send(3, "a/1")
	fx.crash(deleted, Route{MQTT: "b/#", To: "out"})
	fx.setPaused("", false)
	fx.settle()
	fx.holds("out", "2 3")
}
