package systemtest

import (
	"path/filepath"
	"testing"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// serveLingering starts a gateway on which a QoS 0 reading waits a minute for its sync, and publishes one.
func serveLingering(t *testing.T, dir string, settings ...string) *testBroker {
	t.Helper()
	settings = append(settings, "listen.mqtt="+anyPort, "storage.commit_delay=100ms", "mqtt.qos0_sync_interval=1m")
	b := serve(t, dir, setFlags(settings...)...)

	sensor := b.connectMQTT("sensor", "")
	sensor.Publish(mqtttest.Packet{Topic: "tele/pump", Payload: "21.5"})
	sensor.Ping()

	return b
}

func wantLingeringReading(t *testing.T, dir string) {
	t.Helper()
	b := serve(t, dir)
	run(t, "", "consume", "mqtt", "--from", "earliest", "-n", "1", "--url", b.url).want(t, exit.OK, "21.5", anything)
}

func TestUplinkWaitSendsAReadingThatWaitsForItsSync(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	routes := `uplink.routes=[{mqtt: "#", to: readings, linger: 1h}]`
	b := serveLingering(t, t.TempDir(), "uplink.url="+cloud.url, routes)

	run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
	if n := cloud.metricValue("wayside_messages_in_total"); n != 1 {
		t.Errorf("the cloud has %v messages, want 1", n)
	}
}

func TestBackupAndStopKeepAReadingThatWaitsForItsSync(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	archive := filepath.Join(t.TempDir(), "b.tar")
	restored := filepath.Join(t.TempDir(), "data")

	serveLingering(t, dir)
	run(t, "", "backup", archive, "--data", dir).want(t, exit.OK, anything, anything)
	run(t, "", "restore", archive, "--data", restored).want(t, exit.OK, anything, anything)
	wantLingeringReading(t, restored)

	dir = t.TempDir()
	serveLingering(t, dir).stop()
	wantLingeringReading(t, dir)
}
