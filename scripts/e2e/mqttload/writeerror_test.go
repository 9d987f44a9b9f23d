package mqttload

import (
	"bytes"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// maxRepeatAge is the documented time that local repeats can cover after a crash, about 20 seconds, plus an allowance
// for the restart.
const maxRepeatAge = 30 * time.Second

// The store's writes or syncs fail for a moment, and in most rounds a kill follows. Subscribers and the cloud must get
// every acknowledged message in order, and no retained value may be older than an acknowledged one.
func TestBuiltWriteErrorsAndKills(t *testing.T) {
	t.Parallel()
	harness.BothWays(t, testWriteErrorsAndKills)
}

func testWriteErrorsAndKills(t *testing.T, sdCard bool) {
	// These are arguments of strace's inject. There are five, so that each meets each of the three outcomes of a round.
	faults := []string{
		"pwrite64:error=EIO", "fdatasync:error=EIO", "pwrite64:error=ENOSPC",
		"fdatasync:error=EIO:when=1+3", "pwrite64:error=EIO:when=2+5",
	}
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	cloudAddr := harness.FreeAddr()
	inCloud := startCloud(t, cloudAddr)
	b := startBrokerWith(t, harness.Config{Dir: t.TempDir(), Args: routeAllTo(cloudAddr), SDCard: sdCard})

	subs := newSubscribers()
	sensor := newSensor()
	busy := []*session{newPublisher("qos1", mqtttest.V311, 1, 100), newPublisher("qos2", mqtttest.V311, 2, 100)}
	publishers := append([]*session{sensor}, busy...)

	for _, s := range append(subs.all(), publishers...) {
		s.expectsRefusals = true
	}

	for _, s := range busy {
		s.pause = 5 * time.Millisecond
	}

	subs.create(b)
	subs.keepConnected(t, b.mqtt)
	disconnectSensor := sensor.keepConnected(t, b.mqtt)

	for round := range size(5, 60) {
		// In every seventh round the sensor is alone. One such round of the full form outlasts maxRepeatAge.
		var disconnects []func()
		switch {
		case round%7 > 0:
			subs.disconnectStalled()
			subs.disconnectStalled = subs.stalled.keepConnected(t, b.mqtt)

			for _, s := range busy {
				disconnects = append(disconnects, s.keepConnected(t, b.mqtt))
				s.awaitAcknowledgements(t, 1+rng.IntN(50))
			}
		case round == 21:
			sensor.awaitAcknowledgements(t, int(3*maxRepeatAge/2/sensor.pause))
		case sdCard:
			subs.disconnectStalled()
			disconnectSensor()
			b.useUpCommitBurst()
			disconnectSensor = sensor.keepConnected(t, b.mqtt)
			b.awaitSharedSyncs(sensor)
		}

		fault := faults[round%len(faults)]
		repair := b.failSystemCalls(fault)
		sleepUpTo(rng, 300*time.Millisecond)

		switch round % 3 {
		case 0: // the broker stores further messages before the kill
			repair()
			sensor.awaitAcknowledgements(t, 1+rng.IntN(2*window))
			b.Kill()
			b.restart()
		case 1:
			b.Kill()
			repair()
			b.restart()
		case 2:
			repair()
		}

		for _, disconnect := range disconnects {
			disconnect()
		}

		sensor.awaitAcknowledgements(t, 2*window)

		for _, s := range publishers {
			s.checkRetained(b)
		}

		if t.Failed() {
			t.Fatalf("failed in round %d, with %s", round, fault)
		}
	}

	want := map[string]promise{}
	for _, s := range publishers {
		if s != sensor {
			s.keepConnected(t, b.mqtt)
		}

		want[s.connect.ClientID] = s.finishPublishing(t)
		s.checkRetained(b)
	}

	b.connect("").Publish(packet{Topic: "end", Payload: endOfTest, QoS: 2})
	subs.check(b, want)
	subs.panel.checkRepeatAges(t, sensor)
	stored := inCloud(b)
	t.Logf("cloud: %+v", checkStreams(t, "cloud", stored, want))
	checkTaken(t, sdCard, subs.countTaken(t, stored, want))
}

// failSystemCalls makes system calls of the broker fail until repair is called. It returns when one has failed. fault
// is an argument of strace's inject.
func (b *broker) failSystemCalls(fault string) (repair func()) {
	t := b.t
	t.Helper()
	log := filepath.Join(t.TempDir(), "strace")
	tracer := exec.CommandContext(t.Context(), "strace", "-f", "-qq", "-o", log, "-e", "trace=pwrite64,fdatasync",
		"-e", "inject="+fault, "-p", strconv.Itoa(b.PID))
	harness.Must(t, tracer.Start())
	t.Cleanup(func() { _ = tracer.Wait() }) // the test's context kills it

	harness.Eventually(t, fault, func() bool {
		calls, _ := os.ReadFile(log) // strace creates it
		return bytes.Contains(calls, []byte("(INJECTED)"))
	})

	return func() {
		_ = tracer.Process.Signal(os.Interrupt) // strace has exited if the broker has
		_ = tracer.Wait()
	}
}

// checkRepeatAges checks that a present subscriber has got no message of the publisher again later than maxRepeatAge
// after its previous arrival. The publisher must not retransmit.
func (s *session) checkRepeatAges(t *testing.T, publisher *session) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()

	var oldest time.Duration
	arrived := map[int]time.Time{}
	for i, payload := range s.received {
		stream, n := parseNumbered(t, payload)
		if stream != publisher.connect.ClientID {
			continue
		}

		if earlier, ok := arrived[n]; ok {
			oldest = max(oldest, s.receivedAt[i].Sub(earlier))
		}

		arrived[n] = s.receivedAt[i]
	}

	if t.Logf("the oldest repeat came after %v", oldest.Round(time.Second/10)); oldest > maxRepeatAge {
		t.Errorf("want at most %v", maxRepeatAge)
	}
}
