package systemtest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/edgetest"
	mqttapi "wayside/edge/frontend/mqtt/api"
	"wayside/edge/frontend/mqtt/mqtttest"
)

// serveMQTT starts a broker with an MQTT listener and the given settings.
func serveMQTT(t *testing.T, dir string, settings ...string) *testBroker {
	t.Helper()
	return serve(t, dir,
		setFlags(append(settings, "listen.mqtt="+anyPort, "topics.backlog_check_interval=100ms")...)...)
}

// sensorMessage returns the QoS 1 message number i, which has 8 KiB.
func sensorMessage(topic string, i int) mqtttest.Packet {
	return mqtttest.Packet{Type: mqtttest.PUBLISH, Topic: topic, Payload: fmt.Sprintf("%-8192d", i), QoS: 1, ID: 1}
}

// publishUntilRefused publishes messages under when_full: fail, and returns the number that were stored.
func publishUntilRefused(t *testing.T, c *mqtttest.Client, topic string) int {
	t.Helper()

	for i := range 20_000 {
		c.Send(sensorMessage(topic, i))
		if c.Expect(mqtttest.PUBACK).Reason >= 0x80 {
			return i
		}
	}

	t.Fatal("no publish was refused")

	return 0
}

// wantInHealth waits until the health report has all the parts.
func (b *testBroker) wantInHealth(parts ...string) {
	b.t.Helper()

	for _, part := range parts {
		cmdtest.Eventually(b.t, "health has "+part, func() bool {
			_, body := b.get("/readyz")
			return strings.Contains(body, part)
		})
	}
}

func (b *testBroker) wantReady() {
	b.t.Helper()
	cmdtest.Eventually(b.t, "the broker is ready", func() bool {
		status, _ := b.get("/readyz")
		return status == http.StatusOK
	})
}

// wantCommandsDelivered requires that MQTT and Pulsar topics without a backlog work.
func (b *testBroker) wantCommandsDelivered() {
	b.t.Helper()
	pump := b.connectMQTT("pump", "")
	panel := b.connectMQTT("panel", "")
	c := b.client()
	defer c.Close()

	pump.Subscribe("cmnd/pump", 1)
	valve := newConsumer(b.t, c, "valve", "s")
	p := newProducer(b.t, c, producerOptions("valve"))
	for _, command := range bodies("open", 20) {
		panel.Publish(mqtttest.Packet{Topic: "cmnd/pump", Payload: command, QoS: 1})
		publish(b.t, p, command)
		overMQTT := pump.Receive().Payload
		overPulsar := receive(b.t, valve, 1)[0]
		if overMQTT != command || overPulsar != command {
			b.t.Fatalf("got %q and %q, want %q", overMQTT, overPulsar, command)
		}
	}

	pump.Disconnect()
	panel.Disconnect()
}

// fillDuringOutage fills the store with a routed topic, and requires that this holds up no other topic.
func fillDuringOutage(t *testing.T, dir, code string, limits ...string) {
	cloudAddress := unusedAddress(t)
	settings := append(limits, "storage.when_full=fail", `mqtt.mappings=[{filter: "tele/#", topic: telemetry}]`,
		"uplink.url=pulsar://"+cloudAddress, "uplink.routes=[{from: telemetry}]")
	b := serveMQTT(t, dir, settings...)
	stored := publishUntilRefused(t, b.connectMQTT("sensor", ""), "tele/a")
	if stored < 100 {
		t.Fatalf("only %d messages were stored", stored)
	}

	b.wantInHealth(code, "Route telemetry holds", "wayside uplink routes delete telemetry")
	b.wantCommandsDelivered()
	b.stop()

	cloud := serve(t, t.TempDir(), "--listen", cloudAddress)
	arrivals := newConsumer(t, cloud.client(), "telemetry", "s")
	b = serveMQTT(t, dir, settings...)
	defer b.stop()

	for i, got := range receive(t, arrivals, stored) {
		if got != sensorMessage("", i).Payload {
			t.Fatalf("message %d of the cloud is %.10q", i, got)
		}
	}

	sensor := b.connectMQTT("sensor", "")
	cmdtest.Eventually(t, "the routed topic accepts messages", func() bool {
		sensor.Send(sensorMessage("tele/a", stored))
		return sensor.Expect(mqtttest.PUBACK).Reason < 0x80
	})
	b.wantReady()
}

func TestOutageHoldsUpOnlyTheRoutedTopic(t *testing.T) {
	t.Parallel()
	t.Run("quota", func(t *testing.T) { fillDuringOutage(t, t.TempDir(), "quota_exceeded", "storage.quota=4MiB") })
	t.Run("file_limit", func(t *testing.T) {
		skipIfShort(t)
		fillDuringOutage(t, t.TempDir(), "no room within storage.file_limit", "storage.quota=4MiB",
			"storage.file_limit=4MiB")
	})
}

func TestOutageOnASmallDiskHoldsUpOnlyTheRoutedTopic(t *testing.T) {
	skipIfShort(t)
	edgetest.OnSmallDisk(t, 16<<20, func(t *testing.T, dir string) { fillDuringOutage(t, dir, "no room on the disk") })
}

// The journal's segments are sized for the whole disk, and must not count as all that is left of it.
func TestStoreDrainsOnADiskThatAnotherProgramFilled(t *testing.T) {
	skipIfShort(t)
	edgetest.OnSmallDisk(t, 384<<20, func(t *testing.T, dir string) {
		b := serveMQTT(t, dir, "storage.when_full=fail", `mqtt.mappings=[{filter: "tele/#", topic: telemetry}]`)
		defer b.stop()

		c := b.client()
		sensor := b.connectMQTT("sensor", "")
		defer c.Close()

		newConsumer(t, c, "telemetry", "archive").Close()
		sensor.Publish(sensorMessage("tele/a", 0))
		edgetest.FillDisk(t, dir)
		stored := 1 + publishUntilRefused(t, sensor, "tele/a")
		b.wantInHealth("no room on the disk",
			"wayside subscriptions delete persistent://public/default/telemetry archive")
		b.wantCommandsDelivered()
		archive := newConsumer(t, c, "telemetry", "archive")
		receive(t, archive, stored)
		archive.Close()
		b.wantReady()
		cmdtest.Eventually(t, "there is room for a new backlog", func() bool {
			return publishUntilRefused(t, sensor, "tele/a") >= 100
		})
	})
}

func TestHealthNamesTheCommandThatFreesTheStore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	settings := []string{
		"storage.quota=2MiB",
		"storage.when_full=fail",
		`mqtt.mappings=[{filter: "tele/#", topic: telemetry}]`,
	}
	b := serveMQTT(t, dir, settings...)
	c := b.client()
	newConsumer(t, c, "telemetry", "archive")
	c.Close()
	publishUntilRefused(t, b.connectMQTT("sensor", ""), "tele/a")
	b.stop()

	b = serveMQTT(t, dir, settings[0]) // no client or mapping loads the topic
	const command = "subscriptions delete persistent://public/default/telemetry archive"
	b.wantInHealth("quota_exceeded", "wayside "+command)
	run(t, "", append(strings.Fields(command), "--yes", "--admin", b.admin)...).want(t, exit.OK, anything, anything)
	b.wantReady()
}

// floodAbsentSubscriber publishes more messages for an absent MQTT client than the store holds.
func floodAbsentSubscriber(t *testing.T, dir string, messages int, retain bool, limits ...string) {
	const topics = 230
	b := serveMQTT(t, dir, limits...)
	defer b.stop()

	absent := b.connectMQTT("absent", "")
	absent.Subscribe("data/#", 1)
	absent.Disconnect()
	sensor := b.connectMQTT("sensor", "")
	const window = 10 // These messages share a sync.
	for first := 0; first < messages; first += window {
		for i := first; i < first+window; i++ {
			m := sensorMessage(fmt.Sprint("data/", i%topics), i)
			m.Retain = retain
			m.ID = uint16(i + 1)
			sensor.Send(m)
		}

		for i := first; i < first+window; i++ {
			sensor.ExpectAck(mqtttest.PUBACK, uint16(i+1))
		}
	}

	b.wantCommandsDelivered()
	b.wantInHealth("mqtt_not_delivered", `\"absent\"`, "wayside mqtt delete")
	var report struct{ Sections struct{ MQTT mqttapi.Status } }
	status := &report.Sections.MQTT
	cmdtest.Eventually(t, "each message is queued or counted", func() bool {
		err := json.Unmarshal([]byte(run(t, "", "status", "--json", "--admin", b.admin).stdout), &report)
		return err == nil && status.QueuedMessages+status.Dropped.QueueFull == int64(messages)
	})
	if status.QueuedMessages < 50 || (retain && status.RetainedMessages != topics) {
		t.Errorf("%d messages are queued and %d retained", status.QueuedMessages, status.RetainedMessages)
	}

	absent = b.connectMQTT("absent", "")
	for i, last := 0, -1; last != messages-1; i++ { // the queue has the newest messages
		previous := last
		if _, err := fmt.Sscan(absent.Receive().Payload, &last); err != nil || (i > 0 && last != previous+1) {
			t.Fatalf("got message %d after %d: %v", last, previous, err)
		}
	}
}

func TestAbsentSubscriberDoesNotStopPublishers(t *testing.T) {
	t.Parallel()
	messages := 3000
	if testing.Short() {
		messages = 1200
	}

	floodAbsentSubscriber(t, t.TempDir(), messages, true, "storage.quota=8MiB", "storage.file_limit=16MiB")
}

func TestAbsentSubscriberDoesNotFillASmallDisk(t *testing.T) {
	skipIfShort(t)
	edgetest.OnSmallDisk(t, 16<<20, func(t *testing.T, dir string) { floodAbsentSubscriber(t, dir, 3000, false) })
}

func TestDropOldestKeepsAcceptingMessagesOnASmallDisk(t *testing.T) {
	skipIfShort(t)
	edgetest.OnSmallDisk(t, 32<<20, func(t *testing.T, dir string) {
		b := serveMQTT(t, dir, "storage.when_full=drop-oldest", `mqtt.mappings=[{filter: "tele/#", topic: telemetry}]`)
		defer b.stop()

		c := b.client()
		sensor := b.connectMQTT("sensor", "")
		defer c.Close()

		newConsumer(t, c, "telemetry", "archive").Close()

		for i := range 8000 { // twice the size of the disk
			sensor.Publish(sensorMessage("tele/a", i))
		}

		b.wantInHealth("backlog_dropped")
		b.wantCommandsDelivered()
	})
}
