package system

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

// A phase is the state of the machine in which it is killed.
type phase string

const (
	booting    phase = "during the boot"
	starting   phase = "during the service's start"
	buffering  phase = "under load with a wrong clock"
	forwarding phase = "under load while forwarding"
)

// After each kill of the virtual machine the service starts by itself, and in the end the cloud has
// every acknowledged message once and in order.
func testKills(t *testing.T, s *site, kills int, rng *rand.Rand) {
	k := &killer{rng: rng, bootTime: 15 * time.Second, startTime: 3 * time.Second}
	// The first kill interrupts the first start, which creates the data directory.
	plan := []phase{
		starting, booting, starting, buffering, buffering, forwarding, forwarding, forwarding, forwarding, forwarding,
	}
	rng.Shuffle(len(plan)-1, func(i, j int) { plan[i+1], plan[j+1] = plan[j+1], plan[i+1] })

	for i := range kills {
		p := plan[i%len(plan)]
		s.boot()
		k.advance(t, s, p)
		s.kill()
		t.Logf("boot %d: killed after %.1f s, %s", s.boots, time.Since(s.powerOn).Seconds(), p)
		harness.Must(t, s.link.SetMode(wiretest.Pass))
		s.link.ResetAll()
		checkConsole(t, s.console())
	}

	s.boot()
	k.awaitRecovery(t, s)
	t.Log(s.run(t, "uname -rm; grep MemTotal /proc/meminfo"))

	want := guestPlatform(t).pageSize
	if got := s.run(t, "getconf PAGESIZE"); got != strconv.Itoa(want) {
		t.Errorf("the guest's pages have %s bytes, want %d", got, want)
	}

	s.synchronizeClock(t)
	s.checkCloud(t)
	t.Log(s.run(t,
		"wayside status || true; systemctl stop wayside; runuser -u wayside wayside store check /var/lib/wayside"))
	checkConsole(t, s.console())
	slices.Sort(k.startTimes)
	t.Logf("start of the service after a kill: median %v, maximum %v",
		k.startTimes[len(k.startTimes)/2], slices.Max(k.startTimes))
}

// A killer chooses the moments of the kills.
type killer struct {
	rng *rand.Rand
	// of the latest complete boot: until the broker runs, and from then until it is ready
	bootTime, startTime time.Duration
	startTimes          []time.Duration
}

// advance waits until a machine that was just powered on is at a random moment of a phase.
func (k *killer) advance(t *testing.T, s *site, p phase) {
	switch p {
	case booting:
		k.sleepUpTo(k.bootTime)
	case starting:
		s.awaitConsole(brokerStarting)
		k.sleepUpTo(k.startTime)
	case buffering:
		k.awaitRecovery(t, s)
		k.sleepUpTo(3 * time.Second)
	case forwarding:
		k.awaitRecovery(t, s)
		s.synchronizeClock(t)
		s.awaitForwarding(t)
		k.sleepUpTo(3 * time.Second)
		if k.rng.IntN(2) == 0 { // the cloud stores messages whose receipts never arrive
			harness.Must(t, s.link.SetMode(wiretest.DropDown))
			k.sleepUpTo(300 * time.Millisecond)
		}
	}
}

// awaitRecovery waits until the service has started and acknowledges the messages of every sensor.
func (k *killer) awaitRecovery(t *testing.T, s *site) {
	k.bootTime = s.awaitConsole(brokerStarting)
	k.startTime = max(s.awaitConsole(serviceStarted)-k.bootTime, time.Millisecond).Round(time.Millisecond)
	k.startTimes = append(k.startTimes, k.startTime)
	s.sensors.awaitProgress(t, 10)
}

func (k *killer) sleepUpTo(d time.Duration) { time.Sleep(time.Duration(k.rng.Int64N(int64(d)))) }

// checkConsole fails the test if the broker has logged an error or exited unexpectedly.
func checkConsole(t *testing.T, console string) {
	t.Helper()
	const errorColor = "\x1b[0;1;31m" // journald prints errors in red
	for line := range strings.Lines(console) {
		if (strings.Contains(line, "wayside[") && strings.Contains(line, errorColor)) ||
			strings.Contains(line, "wayside.service: Failed") {
			t.Errorf("the console shows: %s", line)
		}
	}
}
