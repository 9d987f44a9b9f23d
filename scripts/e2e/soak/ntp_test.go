package soak

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const (
	powerCutLength  = 3 * time.Hour
	offlineReadings = 3000 // enough for a compressed queue
	unverifiedMark  = "unverified-time"
)

// ntpSite is a gateway without NTP, whose clock is behind by the length of a power cut.
type ntpSite struct {
	t        *testing.T
	clock    *harness.FakeClock
	config   harness.Config
	gateway  *harness.Broker
	cloud    pulsar.Client
	resumed  time.Time // the true time
	boot     int
	mqttAddr string
}

// newNTPSite returns a site whose gateway has never been started.
func newNTPSite(t *testing.T) *ntpSite {
	if synchronized() {
		t.Skip("needs a machine whose clock is not synchronized")
	}

	cloud := harness.StartBroker(t, t.TempDir())
	for _, topic := range []string{"readings", "alarms", "local", "dated"} {
		harness.NewConsumer(t, cloud.Client(), topic, "s").Close()
	}

	s := &ntpSite{t: t, clock: harness.NewFakeClock(t), cloud: cloud.Client(), mqttAddr: harness.FreeAddr()}
	routes := `[{mqtt: "tele/#", to: readings}, {mqtt: "alarm/#", to: alarms, priority: high}, ` +
		`{from: local, to: local}, {from: dated, to: dated}]`
	s.config = s.clock.Config(t.TempDir(),
		harness.Set(frequentChecks, "listen.mqtt="+s.mqttAddr, "uplink.url="+cloud.URL, "uplink.routes="+routes)...)

	return s
}

// startNTPSite returns a site that had NTP before a power cut, and whose link has returned before NTP.
func startNTPSite(t *testing.T) *ntpSite {
	s := newNTPSite(t)
	s.runBootWithNTP()
	s.startAndPublish()

	s.expect("alarms", 1, unverifiedMark, -powerCutLength)
	s.expectWait()

	return s
}

// runBootWithNTP runs the gateway for one boot, in which its clock counts as synchronized.
func (s *ntpSite) runBootWithNTP() {
	t := s.t
	s.start(0)
	s.reportSynchronized()
	awaitTimeSaved(t, s.gateway, s.clock, -powerCutLength)
	s.clock.Set(-powerCutLength)
	harness.Eventually(t, "another check", func() bool { return s.gateway.Metric("wayside_clock_steps_total") > 1 })
	s.gateway.Stop()

	s.boot++
}

func (s *ntpSite) startAndPublish(settings ...string) {
	s.start(0, settings...)
	s.resumed = time.Now()
	s.publish()
}

// start starts the gateway with further "key=value" settings, as if it had been stopped for the given time.
func (s *ntpSite) start(later time.Duration, settings ...string) {
	bootID := harness.TempFile(s.t, fmt.Appendf(nil, "%08d-2222-4333-8444-555555555555\n", s.boot))
	uptime := []string{"unshare", "--time", "--boottime", strconv.Itoa(int(later.Seconds()))}

	config := s.config
	config.Command = slices.Concat(withBootID(bootID), uptime, config.Command)
	config.Args = slices.Concat(config.Args, harness.Set(settings...))
	s.clock.Set(later - powerCutLength)
	s.gateway = harness.StartBrokerWith(s.t, config)
}

// reportSynchronized makes adjtimex(2) report a synchronized clock to the gateway's process alone.
func (s *ntpSite) reportSynchronized() {
	tracer := exec.CommandContext(s.t.Context(), "strace", "-f", "-o", os.DevNull, "-e", "trace=adjtimex",
		"-e", "inject=adjtimex:retval=0", "-p", strconv.Itoa(s.gateway.PID))
	messages, err := tracer.StderrPipe()
	harness.Must(s.t, err)
	harness.Must(s.t, tracer.Start())
	s.t.Cleanup(func() { _ = tracer.Wait() }) // the test's context kills it

	_, err = messages.Read(make([]byte, 1)) // it reports that it has attached to all threads
	harness.Must(s.t, err)
}

func (s *ntpSite) publish() {
	sensor := mqtttest.Connect(s.t, s.mqttAddr, mqtttest.V5, mqtttest.Packet{ClientID: "sensor"})
	for i := range offlineReadings {
		reading := mqtttest.Packet{Topic: "tele/a", Payload: fmt.Sprintf("%-200d", i)}
		if i%100 == 99 {
			reading.QoS = 1
		}

		sensor.Publish(reading)
	}

	sensor.Publish(mqtttest.Packet{Topic: "alarm/a", Payload: "0", QoS: 1})
	sensor.Disconnect()

	s.gateway.TopicRequest(s.t, "PUT", "local", "")
	s.gateway.TopicRequest(s.t, "POST", "local/wayside/messages", `{"payload":"0"}`)

	// This event time comes from the gateway's clock.
	producer := harness.NewProducer(s.t, s.gateway.Client(), pulsar.ProducerOptions{Topic: "dated"})
	defer producer.Close()

	_, err := producer.Send(s.t.Context(),
		&pulsar.ProducerMessage{Payload: []byte("0"), EventTime: time.Now().Add(-powerCutLength)})
	harness.Must(s.t, err)
}

func (s *ntpSite) status() string { return s.gateway.Request(s.t, "GET", harness.StatusPath, "") }

func (s *ntpSite) expectWait() {
	s.t.Helper()
	harness.Eventually(s.t, "the backlog to wait for NTP", func() bool {
		status := s.gateway.UplinkStatus()
		return strings.Contains(status.Reason, "NTP") && status.Backlog == offlineReadings+2
	})

	if status := s.status(); strings.Contains(status, "uplink_stalled") {
		s.t.Errorf("the wait counts as a stall: %s", status)
	}
}

// expect checks the order, the mark and the error of the event time of the next n messages on a cloud topic.
func (s *ntpSite) expect(topic string, n int, mark string, offset time.Duration) {
	s.t.Helper()
	consumer := harness.NewConsumer(s.t, s.cloud, topic, "s")
	defer consumer.Close()

	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Timeout)
	defer cancel()

	for i := range n {
		m, err := consumer.Receive(ctx)
		harness.Must(s.t, err)

		at := m.EventTime().Add(-offset)
		hasTime := at.After(s.resumed.Add(-time.Second)) && at.Before(time.Now().Add(time.Second))
		number := strings.TrimSpace(string(m.Payload()))
		if !hasTime || number != strconv.Itoa(i) || m.Properties()["wayside.altered"] != mark {
			s.t.Fatalf("message %d on %s is %s, dated %v, with %v", i, topic, number, m.EventTime(), m.Properties())
		}
	}
}

func TestBuiltReadingsWaitForNTPThroughAKill(t *testing.T) {
	t.Parallel()
	s := startNTPSite(t)
	s.gateway.Kill()
	s.start(0)
	s.expectWait()

	s.clock.Set(0)
	s.reportSynchronized()
	s.expect("readings", offlineReadings, "", 0)
	s.expect("local", 1, "", 0)
	s.expect("dated", 1, unverifiedMark, -powerCutLength)
}

func TestBuiltNewCardWaitsForNTP(t *testing.T) {
	t.Parallel()
	s := newNTPSite(t)
	s.startAndPublish("clock.mode=ntp")
	s.expect("alarms", 1, unverifiedMark, -powerCutLength)
	s.expectWait()
	if status := s.status(); !strings.Contains(status, "clock.mode") {
		t.Errorf("health does not name the setting: %s", status)
	}

	s.clock.Set(0)
	s.reportSynchronized()
	s.expect("readings", offlineReadings, "", 0)
}

func TestBuiltWaitEndsWhenClockModeIsRemoved(t *testing.T) {
	t.Parallel()
	s := newNTPSite(t)
	s.startAndPublish("clock.mode=ntp")
	s.expectWait()

	s.gateway.Stop()
	s.start(0)
	s.expect("readings", offlineReadings, "", -powerCutLength)
}

func TestBuiltTrustedClockNeitherWaitsNorMarks(t *testing.T) {
	t.Parallel()
	s := newNTPSite(t)
	s.runBootWithNTP()
	s.startAndPublish("clock.mode=trusted")

	s.expect("readings", offlineReadings, "", -powerCutLength)
	s.expect("dated", 1, "", -powerCutLength)
	if status := s.status(); strings.Contains(status, "clock_untrusted") {
		t.Errorf("health doubts the clock: %s", status)
	}
}

func TestBuiltReadingsAreMarkedIfNTPNeverComes(t *testing.T) {
	t.Parallel()
	s := startNTPSite(t)
	s.gateway.Kill()
	s.start(10*time.Minute - 5*time.Second)

	s.expect("readings", offlineReadings, unverifiedMark, -powerCutLength)
	s.expect("local", 1, unverifiedMark, -powerCutLength)
	harness.Run(t, "status", "--admin", s.gateway.AdminURL).Want(t, harness.ExitFailed, "NTP has not set", harness.Any)
}

func TestBuiltReadingsAreMarkedAfterASecondPowerCutBeforeNTP(t *testing.T) {
	t.Parallel()
	s := startNTPSite(t)
	s.gateway.Kill()
	s.boot++
	s.start(0)

	s.clock.Set(0)
	s.reportSynchronized()
	s.expect("readings", offlineReadings, unverifiedMark, -powerCutLength)
}

func TestBuiltClockTrustEndsTheWaitForNTP(t *testing.T) {
	t.Parallel()
	s := startNTPSite(t)

	s.clock.Set(0)
	harness.Run(t, "clock", "trust", "--admin", s.gateway.AdminURL).Want(t, harness.ExitOK, "trusted", "")
	s.expect("readings", offlineReadings, "", 0)
}

func TestBuiltAlarmBeforeNTPLeavesNoWarning(t *testing.T) {
	t.Parallel()
	s := startNTPSite(t)

	var severity string
	harness.Eventually(t, "health to list the marked alarm", func() bool {
		_, rest, found := strings.Cut(s.status(), `"code":"uplink_messages_altered","severity":"`)
		severity, _, _ = strings.Cut(rest, `"`)

		return found
	})

	if severity != "info" {
		t.Errorf("the marked alarm has the severity %s, want info", severity)
	}
}
