package soak

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/boltstore/disktest"
	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

// The broker is killed or loses power while the queue of an mqtt route is compressed, and while it drains. Each round
// is one outage and its drain. Pulsar must get every reading once, in order and unchanged, apart from those in gap
// records and the counted repeats of a restore. Each kind of round has a commit delay every other time.
func TestBuiltCompressedQueueSurvivesCrashes(t *testing.T) {
	s := startQueueSite(t)
	rounds := []func(){s.editRound, s.wrongClockRound, s.overflowRound, s.restoreRound}
	wantCrashes := 1
	if harness.Full() {
		rounds = append(rounds, s.plainRound, s.overflowingDrainRound, s.plainRound, s.earlyRestoreRound)
		wantCrashes = 200
		s.crashesPerPhase = 6
	}

	for ; s.round < len(rounds) || s.kills+s.powerCuts < wantCrashes; s.round++ {
		s.roundStart = len(s.sensor.readings)
		s.sdCard = (s.round+s.round/len(rounds)+int(harness.Seed(t)%2))%2 == 0
		s.setLink(wiretest.Reset, 0)
		s.restart() // which saves the progress of the last drain, so that the backlog is known exactly
		rounds[s.round%len(rounds)]()
	}

	t.Logf("%d kills and %d power cuts; %d cuts met unsynced writes, and %d crashes the drain of a large backlog",
		s.kills, s.powerCuts, s.unsyncedCuts, s.drainCrashes)
	if harness.Full() && (s.unsyncedCuts < 20 || s.drainCrashes < 20) {
		t.Error("too few crashes have met unsynced writes or a drain")
	}

	t.Parallel() // gap records are sent a minute after the last start
	s.checkGapRecords()
}

const (
	largeQuota = "64MiB"
	smallQuota = "1MiB"

	// maxStoredBytes bounds the average size of a reading in a backlog. It takes about 280 bytes uncompressed.
	maxStoredBytes = 170
	// compressedAbove is the backlog in bytes from which a queue is compressed.
	compressedAbove = 64 << 10
)

const queueSiteConfig = `
edge: {id: gateway}
listen: {mqtt: %q}
storage: {quota: %s, when_full: drop-oldest, segment_size: 1MiB}
uplink: {url: "pulsar://%s", routes: [%s]}
`

// A queueSite is a broker with mqtt routes to one cloud topic, its sensor and its link.
type queueSite struct {
	t      *testing.T
	rng    *rand.Rand
	sensor *sensor
	cloud  *queueCloud
	link   *wiretest.Proxy
	clock  *harness.FakeClock
	broker *harness.Broker

	data, configFile, bootIDFile, traceFile string
	disk                                    *disktest.Disk // nil unless the broker's writes are recorded

	sdCard       bool // see harness.Config
	quota        string
	routeOptions string
	filters      []string // they select all of normalLevel
	extraFilters []string

	crashesPerPhase   int
	round, roundStart int // roundStart is the number of the round's first reading

	kills, powerCuts, unsyncedCuts, drainCrashes, restores int
}

func startQueueSite(t *testing.T) *queueSite {
	dir := t.TempDir()
	s := &queueSite{
		t:      t,
		rng:    rand.New(rand.NewPCG(harness.Seed(t), 0)),
		sensor: &sensor{addr: harness.FreeAddr(), rng: rand.New(rand.NewPCG(harness.Seed(t), 1))},
		cloud:  newQueueCloud(t),
		link:   harness.FindPulsar(t).Listeners[1].Proxy(t, wiretest.ProxyOptions{Raw: true}),
		clock:  harness.NewFakeClock(t),

		data:       t.TempDir(),
		configFile: filepath.Join(dir, "wayside.yaml"),
		bootIDFile: filepath.Join(dir, "boot_id"),
		traceFile:  filepath.Join(dir, "trace"),

		quota:           largeQuota,
		routeOptions:    "compression: zstd, linger: 2s",
		filters:         []string{"tele/#"},
		crashesPerPhase: 1,
	}

	s.newBoot()
	s.start(false)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("in round %d, the last broker has logged:\n%s", s.round, s.broker.Log())
		}
	})

	return s
}

func (s *queueSite) plainRound() {
	s.crashOffline()
	s.crashOffline()
	s.checkBacklog()
	s.crashDraining()
	s.finishDrain()
}

// editRound edits the routes before each crash. One edit adds a filter that selects stored readings.
func (s *queueSite) editRound() {
	const holder = "mqtt/subscription/holder" // it keeps those readings stored
	s.broker.TopicRequest(s.t, http.MethodPut, holder, "")
	s.sensor.extraLevel = fmt.Sprint("extra-", s.round)
	s.publish(1500)
	s.crashes(func() { s.publish(100); s.edit() })

	s.extraFilters = append(s.extraFilters, s.sensor.extraLevel+"/#")
	s.crashes(s.edit)
	s.sensor.extraLevel = ""
	s.broker.TopicRequest(s.t, http.MethodDelete, holder, "")
	s.checkBacklog()

	s.setLink(wiretest.Pass, slowLinkRate)
	s.crashes(func() { s.awaitSending(); s.edit() })
	s.finishDrain()
}

// wrongClockRound steps the clock while a batch is open. It corrects the clock within the same boot, so the cloud must
// get true event times, also after later boots.
func (s *queueSite) wrongClockRound() {
	s.publish(1000)

	for _, setWrong := range []func(){s.clock.SetToEpoch, func() { s.clock.Set(3 * time.Hour) }} {
		setWrong()
		s.crash()
		s.start(false)
		s.publish(100)

		s.clock.Set(0)
		s.broker.Request(s.t, http.MethodPost, api.Path+"/trust-clock", "")
		s.publish(100)
	}

	s.crashOffline()
	s.checkBacklog()
	s.crashDraining()
	s.finishDrain()
}

// overflowRound crashes while drop-oldest removes compressed batches.
func (s *queueSite) overflowRound() {
	s.overflow()
	s.crashOffline()
	s.endOverflow()

	// Only the drain shows how many readings were left.
	s.publish(1)
	s.checkCompression()
	shown := s.steadyBacklog()
	end := len(s.sensor.readings)

	s.crashDraining()
	s.finishDrain()
	if arrived := s.cloud.countArrived(s.roundStart, end); shown != arrived {
		s.t.Fatalf("the status showed a backlog of %d after the overflow, but %d readings have arrived", shown, arrived)
	}
}

// overflowingDrainRound crashes while the link is too slow for the sensor, so that readings are dropped as they are
// sent.
func (s *queueSite) overflowingDrainRound() {
	s.overflow()
	s.setLink(wiretest.Pass, slowLinkRate/4)
	s.crashes(func() { s.awaitSending(); s.publish(1000) })
	s.endOverflow()

	for _, r := range s.sensor.readings[s.roundStart:] {
		r.mayBeUnsure = true
	}

	s.finishDrain()
}

func (s *queueSite) overflow() {
	s.quota = smallQuota
	s.restart()

	for s.broker.MetricSum("wayside_dropped_messages_total") == 0 {
		if len(s.sensor.readings)-s.roundStart > 200_000 {
			s.t.Fatal("the store does not overflow")
		}

		s.publish(1000)
	}
}

func (s *queueSite) endOverflow() {
	s.quota = largeQuota
	s.restart()

	for _, r := range s.sensor.readings[s.roundStart:] {
		r.mayDrop = r.level == normalLevel
	}
}

// restoreRound restores a backup whose backlog the cloud has got meanwhile.
func (s *queueSite) restoreRound() {
	s.restoreAfter(func() {
		s.crashDraining()
		s.finishDrain()
	})
}

// earlyRestoreRound restores a backup while its backlog is being sent.
func (s *queueSite) earlyRestoreRound() { s.restoreAfter(s.crashDraining) }

// restoreAfter takes a backup with a compressed backlog and an open batch, calls meanwhile, and restores the backup.
func (s *queueSite) restoreAfter(meanwhile func()) {
	s.crashOffline()
	s.checkBacklog()
	archive := filepath.Join(s.t.TempDir(), "backup.tar")
	harness.Run(s.t, "backup", archive, "--data", s.data).Want(s.t, harness.ExitOK, harness.Any, harness.Any)
	backupEnd := len(s.sensor.readings)

	const repeatedMetric = "wayside_uplink_repeated_total"
	countedEarlier := s.broker.MetricSum(repeatedMetric)

	meanwhile()
	s.publish(1)
	s.broker.Kill()
	harness.Run(s.t, "restore", archive, "--force", "--only", "data", "--data", s.data).
		Want(s.t, harness.ExitOK, harness.Any, harness.Any)
	s.restores++

	for n := s.roundStart; n < len(s.sensor.readings); n++ {
		s.sensor.readings[n].inBackup = n < backupEnd
		s.sensor.readings[n].rolledBack = n >= backupEnd
	}

	// No crash follows, because it would reset a part of the counter.
	s.setLink(wiretest.Reset, 0)
	s.start(false)
	s.publish(1000)
	s.finishDrain()

	counted := int(s.broker.MetricSum(repeatedMetric) - countedEarlier)
	s.t.Logf("round %d: the restore has repeated %d readings, and %d are counted", s.round, s.cloud.repeats, counted)
	if s.cloud.repeats > counted {
		s.t.Fatal("repeats are not counted")
	}

	s.cloud.repeats = 0
	for _, r := range s.sensor.readings[s.roundStart:] {
		r.inBackup = false
	}
}

// edit reloads the broker with other options, and with other filters for the same readings.
func (s *queueSite) edit() {
	filters := [][]string{{"tele/#"}, {"tele/+/SENSOR"}, {"tele/+/+", "tele/room-1/#"}}
	options := []string{"compression: zstd, linger: 2s", "compression: zstd, provenance: full", "compression: lz4", ""}
	s.filters = filters[s.rng.IntN(len(filters))]
	s.routeOptions = options[s.rng.IntN(len(options))]

	s.writeConfig()
	s.broker.Request(s.t, http.MethodPost, api.Path+"/reload", "")
}

func (s *queueSite) writeConfig() {
	routes := []string{fmt.Sprintf(`{mqtt: "alarm/#", to: %s, priority: high, %s}`,
		s.cloud.target, strings.TrimSuffix(s.routeOptions, ", linger: 2s"))}
	for _, filter := range slices.Concat(s.filters, s.extraFilters) {
		routes = append(routes, fmt.Sprintf("{mqtt: %q, to: %s, %s}", filter, s.cloud.target, s.routeOptions))
	}

	text := fmt.Sprintf(queueSiteConfig, s.sensor.addr, s.quota, s.link.Addr(), strings.Join(routes, ", "))
	harness.Must(s.t, os.WriteFile(s.configFile, []byte(text), 0o600))
}

func (s *queueSite) newBoot() {
	id := fmt.Sprintf("%08x-2222-4333-8444-5555%08x\n", s.rng.Uint32(), s.rng.Uint32())
	harness.Must(s.t, os.WriteFile(s.bootIDFile, []byte(id), 0o600))
}

// start starts the broker. If isRecorded is set, its crash is a power cut.
func (s *queueSite) start(isRecorded bool) {
	s.writeConfig()
	wrapper := withBootID(s.bootIDFile)
	s.disk = nil

	if isRecorded {
		var err error
		s.disk, err = disktest.LoadDisk(s.data)
		harness.Must(s.t, err)

		// Slow syncs, as on an SD card, let most cuts fall between a write and its sync.
		wrapper = slices.Concat(wrapper, disktest.Strace(s.traceFile),
			[]string{"-e", "inject=fdatasync:delay_enter=5ms"})
	}

	config := s.clock.Config(s.data, "-c", s.configFile, "--set", frequentChecks, "--set", "storage.keep_acked=1MiB")
	config.Command = slices.Concat(wrapper, config.Command)
	config.SDCard = s.sdCard
	s.broker = harness.StartBrokerWith(s.t, config)
}

func (s *queueSite) restart() {
	s.broker.Stop()
	s.start(false)
}

// publish publishes at least n readings with QoS 1.
func (s *queueSite) publish(n int) {
	end := len(s.sensor.readings) + n
	harness.Must(s.t, s.sensor.publish(1, func() bool { return len(s.sensor.readings) < end }))
}

// crashes alternates between kills and power cuts, and calls prepare before each. It leaves the broker running.
func (s *queueSite) crashes(prepare func()) {
	needsCut := func() bool { return s.powerCuts < s.kills }
	if needsCut() {
		s.broker.Stop()
		s.start(true)
	}

	for left := s.crashesPerPhase; left > 0; left-- {
		prepare()
		s.crash()
		s.start(left > 1 && needsCut())
	}
}

// crash ends the broker at a random moment while the sensor publishes.
func (s *queueSite) crash() {
	due := len(s.sensor.readings) + s.rng.IntN([]int{100, 700}[s.rng.IntN(2)])
	delay := time.Duration(s.rng.Int64N(int64(20 * time.Millisecond)))

	var kill *time.Timer
	err := s.sensor.publish(2, func() bool {
		if kill == nil && len(s.sensor.readings) >= due {
			kill = time.AfterFunc(delay, s.broker.Kill)
		}

		return true
	})
	if kill == nil || kill.Stop() || errors.Is(err, mqtttest.ErrInvalid) {
		s.t.Fatalf("the sensor has failed before the crash: %v", err)
	}

	s.broker.Kill() // waits for the exit

	if s.disk == nil {
		s.kills++
	} else {
		s.cutPower()
	}
}

// cutPower loses or tears the writes that the killed broker had not synced.
func (s *queueSite) cutPower() {
	events, err := disktest.Parse(s.data, s.traceFile)
	harness.Must(s.t, err)

	for _, ev := range events {
		s.disk.Apply(ev)
	}

	s.powerCuts++
	if s.disk.HasUnsynced() {
		s.unsyncedCuts++
	}

	harness.Must(s.t, s.disk.Cut(s.rng, s.data))
	s.newBoot()
}

// crashOffline crashes during the outage. A flush closes a batch early, so the next start finds other batch boundaries.
func (s *queueSite) crashOffline() {
	s.crashes(func() {
		s.publish(s.rng.IntN(400))
		if s.rng.IntN(4) > 0 {
			s.flush()
		}
	})
}

func (s *queueSite) flush() { s.broker.Request(s.t, http.MethodPost, api.Path+"/flush", "{}") }

// slowLinkRate in bytes per second lets a drain outlast several crashes.
const slowLinkRate = 100_000

func (s *queueSite) setLink(mode wiretest.Mode, rate int) {
	s.link.SetRate(rate)
	harness.Must(s.t, s.link.SetMode(mode))
	if mode == wiretest.Pass {
		s.broker.Request(s.t, http.MethodPost, api.Path+"/retry", "{}")
	}
}

func (s *queueSite) crashDraining() {
	s.setLink(wiretest.Pass, slowLinkRate)
	s.crashes(s.awaitSending)
}

// awaitSending waits until this process has sent some of the normal queue, which is the larger one.
func (s *queueSite) awaitSending() {
	status := s.awaitStatus("the drain to begin", func(status api.Status) bool {
		isWaiting := func(t api.TopicStatus) bool { return t.BacklogBytes > compressedAbove && t.Sent == 0 }
		return len(status.Topics) > 0 && status.Uncounted == 0 && !slices.ContainsFunc(status.Topics, isWaiting)
	})
	if status.BacklogBytes > compressedAbove {
		s.drainCrashes++
	}
}

// finishDrain waits until the status shows no backlog. The cloud must have the round's readings by then.
func (s *queueSite) finishDrain() {
	s.publish(maxBurst)
	s.setLink(wiretest.Pass, 0)
	s.awaitStatus("the end of the drain", func(status api.Status) bool {
		s.flush()
		return status.Backlog == 0 && status.Uncounted == 0
	})
	s.checkArrivals()
}

func (s *queueSite) awaitStatus(what string, cond func(api.Status) bool) api.Status {
	s.t.Helper()

	for deadline := time.Now().Add(harness.Timeout); ; time.Sleep(20 * time.Millisecond) {
		status := s.broker.UplinkStatus()
		if cond(status) {
			return status
		}

		if time.Now().After(deadline) {
			s.t.Fatalf("timed out waiting for %s; the backlog is %d: %+v", what, status.Backlog, status)
		}
	}
}

// checkBacklog prolongs the outage, and checks the count and the stored size of its backlog.
func (s *queueSite) checkBacklog() {
	s.publish(3000)
	time.Sleep(2 * timeTolerance) // the readings of one batch get times that can be told apart
	s.publish(1)

	var want int64
	for _, r := range s.sensor.readings[s.roundStart:] {
		if r.level != unroutedLevel {
			want++
		}
	}

	s.awaitStatus(fmt.Sprint("a backlog of ", want), func(status api.Status) bool { return status.Backlog == want })
	s.checkCompression()
}

// checkCompression checks the stored size of the backlog, as the uplink and as the store report it.
func (s *queueSite) checkCompression() {
	const heldForSessions = 1 << 20 // the source keeps this much until the next checkpoint of the MQTT sessions
	status := s.awaitStatus("a compressed backlog", func(status api.Status) bool {
		inStore := int64(s.broker.Metric("wayside_store_live_bytes")) - heldForSessions
		return max(status.BacklogBytes, inStore) < maxStoredBytes*status.Backlog
	})
	s.t.Logf("round %d: %d readings take %d bytes each", s.round, status.Backlog, status.BacklogBytes/status.Backlog)
}

// steadyBacklog returns the backlog once 50 status reports in a row agree.
func (s *queueSite) steadyBacklog() int {
	var last, agreeing int64
	s.awaitStatus("a steady backlog", func(status api.Status) bool {
		if status.Backlog != last {
			agreeing = 0
		}

		last = status.Backlog
		agreeing++

		return agreeing == 50
	})

	return int(last)
}
