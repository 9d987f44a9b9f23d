package systemtest

import (
	"path/filepath"
	"testing"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// serveLingering starts a gateway on which a QoS 0 reading waits a minute for its sync, its copy 15 seconds for
// another, and its batch an hour. It publishes one such reading.
func serveLingering(t *testing.T, dir string, cloud *testBroker) *testBroker {
	t.Helper()
	b := serve(t, dir, setFlags("listen.mqtt="+anyPort, "storage.commit_delay=100ms", "mqtt.qos0_sync_interval=1m",
		"uplink.url="+cloud.url, `uplink.routes=[{mqtt: "#", to: readings, linger: 1h}]`)...)

	sensor := b.connectMQTT("sensor", "")
	sensor.Publish(mqtttest.Packet{Topic: "tele/pump", Payload: "21.5"})
	sensor.Ping()

	return b
}

func TestUplinkWaitAndAStopSendAReadingThatWaitsForItsSync(t *testing.T) {
	t.Parallel()

	for name, action := range map[string]func(*testing.T, *testBroker){
		"uplink wait": func(t *testing.T, b *testBroker) {
			run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
		},
		"a stop": func(_ *testing.T, b *testBroker) { b.stop() },
	} {
		t.Run(name, func(t *testing.T) {
			cloud := serve(t, t.TempDir())
			action(t, serveLingering(t, t.TempDir(), cloud))

			if n := cloud.metricValue("wayside_messages_in_total"); n != 1 {
				t.Errorf("the cloud has %v messages, want 1", n)
			}
		})
	}
}

func TestBackupHasAReadingThatWaitsForItsSync(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	archive := filepath.Join(t.TempDir(), "b.tar")
	b := serveLingering(t, dir, serve(t, t.TempDir()))
	run(t, "", "backup", archive, "--data", dir).want(t, exit.OK, anything, anything)
	b.stop()

	restored := filepath.Join(t.TempDir(), "data")
	run(t, "", "restore", archive, "--data", restored).want(t, exit.OK, anything, anything)
	b = serve(t, restored)
	run(t, "", "consume", "mqtt", "--from", "earliest", "-n", "1", "--url", b.url).want(t, exit.OK, "21.5", anything)
}
