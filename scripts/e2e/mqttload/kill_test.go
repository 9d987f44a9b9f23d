package mqttload

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// endOfTest is the payload of the last message.
const endOfTest = "end 0"

// devices is the number of clients that connect with a will before each kill.
const devices = 4

// Through kills and link cuts, every acknowledged message and every will arrives once and in order at MQTT
// subscribers, at a Pulsar consumer and in the cloud. Only a delivery with QoS 1 may be repeated. Commands from the
// cloud wait for an absent device, and no device appears to be online after a restart. Half of the rounds have a
// commit delay.
func TestCloudMQTTKillsAndLinkCuts(t *testing.T) {
	kills := size(5, 200)
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	pulsarInstance := harness.FindPulsar(t)
	cloud := harness.NewClient(t, pulsarInstance.URL)
	name := fmt.Sprint("mqtt-", time.Now().UnixMilli())
	cloudLink := pulsarInstance.Listeners[0].Proxy(t, wiretest.ProxyOptions{DropRest: true})
	inCloud := consume(t, cloud, name)
	harness.NewConsumer(t, cloud, name+"-commands", "wayside."+name).Close()
	commands := harness.NewProducer(t, cloud, pulsar.ProducerOptions{Topic: name + "-commands"})

	settings := harness.Set("edge.id="+name, "uplink.url=pulsar://"+cloudLink.Addr(),
		`uplink.routes=[{from: mqtt, to: "{edge}"}]`,
		fmt.Sprintf("uplink.downlinks=[{from: %s-commands, to: mqtt}]", name))
	b := startBrokerWith(t, harness.Config{Dir: t.TempDir(), Args: settings, SDCard: hasCommitDelay(0)})
	mqttLink, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: b.mqtt, Raw: true})
	harness.Must(t, err)
	t.Cleanup(func() { mqttLink.Close() })
	local := consume(t, b.Client(), "mqtt")
	b.createSession("pump", "command/pump", 2)
	subs := newSubscribers()
	subs.create(b)
	subs.keepConnected(t, mqttLink.Addr())

	sensor := newSensor()
	publishers := []*session{sensor}

	for i, v := range []mqtttest.Version{mqtttest.V31, mqtttest.V311, mqtttest.V5, mqtttest.V5} {
		publishers = append(publishers, newPublisher(fmt.Sprint("publisher-", i), v, 2, 40))
	}

	for _, s := range publishers {
		s.pause = 3 * time.Millisecond
		s.keepConnected(t, mqttLink.Addr())
	}

	cuts := 0
	interrupted := 0
	for round := range kills {
		online := b.connectDevices(round)
		_, err := commands.Send(t.Context(), &pulsar.ProducerMessage{
			Key:        "command/pump",
			Payload:    []byte(numbered("command", round, 0)),
			Properties: map[string]string{"mqtt.qos": "2"},
		})
		harness.Must(t, err)

		for range rng.IntN(4) {
			sleepUpTo(rng, 300*time.Millisecond)
			cut(t, rng, []*wiretest.Proxy{mqttLink, cloudLink}[cuts%2])
			cuts++
		}

		sleepUpTo(rng, 500*time.Millisecond)
		online[rng.IntN(devices)].Close() // its will races with the kill
		sleepUpTo(rng, 5*time.Millisecond)
		b.Kill()
		b.checkLog()
		b.Config.SDCard = hasCommitDelay(round + 1)
		if round%4 == 3 {
			b.killDuringStart(rng)
			interrupted++
		}

		b.restart()
		b.checkDevicesOffline(round)
		sensor.checkRetained(b)

		for _, c := range online {
			c.Close()
		}

		if t.Failed() {
			t.Fatalf("failed in round %d", round)
		}
	}

	want := map[string]promise{}
	for i := range devices {
		want[fmt.Sprint("online-", i)] = promise{count: kills}
		want[fmt.Sprint("offline-", i)] = promise{count: kills}
	}

	for _, s := range publishers {
		want[s.connect.ClientID] = s.finishPublishing(t)
		s.checkRetained(b)
	}

	pump := newSession("pump", mqtttest.V311)
	pump.established = true
	pump.keepConnected(t, b.mqtt)
	wantCommands := map[string]promise{"command": {count: kills}}
	t.Logf("%d kills, %d more during a start, %d link cuts", kills, interrupted, cuts)
	t.Logf("absent device: %+v",
		checkStreams(t, "absent device", pump.awaitLast(t, numbered("command", kills-1, 0)), wantCommands))
	b.connect("").Publish(packet{Topic: "end", Payload: endOfTest, QoS: 2})
	t.Logf("cloud: %+v", checkStreams(t, "cloud", inCloud(), want))
	maps.Copy(want, wantCommands)
	t.Logf("Pulsar consumer: %+v", checkStreams(t, "Pulsar consumer", local(), want))
	subs.check(b, want)
	b.checkLog()
}

func sleepUpTo(rng *rand.Rand, d time.Duration) { time.Sleep(time.Duration(rng.Int64N(int64(d)))) }

// cut makes a link lose data for a moment, and then resets its connections, as a timeout would.
func cut(t *testing.T, rng *rand.Rand, link *wiretest.Proxy) {
	modes := []wiretest.Mode{wiretest.Reset, wiretest.Blackhole, wiretest.DropUp, wiretest.DropDown}
	harness.Must(t, link.SetMode(modes[rng.IntN(len(modes))]))
	sleepUpTo(rng, 100*time.Millisecond)
	harness.Must(t, link.SetMode(wiretest.Pass))
	link.ResetAll()
}

// killDuringStart starts the broker and kills it at about the time of its recovery.
func (b *broker) killDuringStart(rng *rand.Rand) {
	line := b.Config.CommandLine()
	cmd := exec.Command(line[0], line[1:]...)
	harness.Must(b.t, cmd.Start())
	sleepUpTo(rng, 150*time.Millisecond)
	cmd.Process.Kill()
	if cmd.Wait(); cmd.ProcessState.Exited() {
		b.t.Fatalf("the broker did not start: %v", cmd.ProcessState)
	}
}

// status returns a device's retained birth message or will.
func status(device int, state string, round int) *packet {
	return &packet{
		Topic:   fmt.Sprint("status/", device),
		Payload: numbered(fmt.Sprint(state, "-", device), round, 0),
		QoS:     2,
		Retain:  true,
	}
}

// connectDevices connects clients that announce themselves and leave a will. Every other one has a
// clean session.
func (b *broker) connectDevices(round int) (clients []*mqtttest.Client) {
	for i := range devices {
		c := mqtttest.Connect(b.t, b.mqtt, mqtttest.V311, packet{
			ClientID:   fmt.Sprint("device-", i),
			CleanStart: i%2 == 0,
			Will:       status(i, "offline", round),
		})
		c.Publish(*status(i, "online", round))
		clients = append(clients, c)
	}

	return clients
}

func (b *broker) checkDevicesOffline(round int) {
	b.t.Helper()
	retained := b.retained("status/+")
	for i := range devices {
		if will := status(i, "offline", round); retained[will.Topic] != will.Payload {
			b.t.Errorf("%s retains %q, want %q", will.Topic, retained[will.Topic], will.Payload)
		}
	}
}

// quickRetry is a backoff policy that keeps up with a broker that is killed every second.
type quickRetry struct{}

func (quickRetry) Next() time.Duration       { return 50 * time.Millisecond }
func (quickRetry) IsMaxBackoffReached() bool { return false }
func (quickRetry) Reset()                    {}

// consume receives and acknowledges a topic's messages in the background. wait returns the payloads
// up to endOfTest. Pulsar redelivers a message whose acknowledgement was lost under the same message
// ID; only such redeliveries are left out.
func consume(t *testing.T, client pulsar.Client, topic string) (wait func() []string) {
	c, err := client.Subscribe(pulsar.ConsumerOptions{
		Topic:                       topic,
		SubscriptionName:            "check",
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
		BackOffPolicyFunc:           func() backoff.Policy { return quickRetry{} },
	})
	harness.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	t.Cleanup(func() { cancel(); <-done })
	var payloads []string
	go func() {
		defer close(done)

		seen := map[[3]int64]bool{}
		for {
			m, err := c.Receive(ctx)
			if err != nil || string(m.Payload()) == endOfTest {
				return
			}

			if id := [3]int64{m.ID().LedgerID(), m.ID().EntryID(), int64(m.ID().BatchIdx())}; !seen[id] {
				seen[id] = true
				payloads = append(payloads, string(m.Payload()))
			}

			c.Ack(m)
		}
	}()

	return func() []string {
		timeout := time.AfterFunc(3*harness.Timeout, cancel)
		if <-done; !timeout.Stop() {
			t.Errorf("%s: the last message did not arrive", topic)
		}

		c.Close() // while the broker still runs

		return payloads
	}
}
