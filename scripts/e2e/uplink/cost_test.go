package uplink

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"wayside/scripts/e2e/harness"
)

// The loads of the measured sites.
var (
	busyLoad   = sensorLoad{sensors: 200, interval: time.Second / 200}
	mediumLoad = sensorLoad{sensors: 60, interval: time.Second / 6}
	rareLoad   = sensorLoad{sensors: 10, interval: time.Minute / 10}
)

// costRun collects the figures of TestSiteCost.
type costRun struct {
	duration time.Duration // of each count of bytes

	mu      sync.Mutex
	figures map[string]float64 // by "NAME/BROKER"; scripts/bench/report/page.md.tmpl has the names and the units
}

// A costRow measures one or more figures on a site of its own.
type costRow struct {
	name      string
	only      string   // the broker to which the row applies; empty for both
	metered   bool     // the uplink is that of the guide "Metered links", not that of the README
	fromRoute bool     // the uplink also forwards the local topics "meter-*"
	ownDisk   bool     // the data is on a loopDisk
	mosquitto []string // further settings of the bridging Mosquitto
	sqlite    bool     // the bridging Mosquitto has the SQLite plugin with "sync full"
	timed     bool     // the row needs the CPU and the storage device to itself
	measure   func(*costSite)
}

// sqlitePluginVariable names the environment variable with the path of Mosquitto's SQLite persistence plugin.
const sqlitePluginVariable = "WAYSIDE_MOSQUITTO_SQLITE"

func costRows() []costRow {
	persistence := []string{"persistence true"} // as in Debian's package
	autosave := []string{"persistence true", "autosave_interval 60"}
	powerCut := (*costSite).measurePowerCut
	writes := (*costSite).measureWrites

	return []costRow{
		{name: "power", ownDisk: true, mosquitto: persistence, measure: powerCut},
		{name: "power-autosave", only: "mosquitto", ownDisk: true, mosquitto: autosave, measure: powerCut},
		{name: "power-sqlite", only: "mosquitto", ownDisk: true, sqlite: true, measure: powerCut},
		{name: "writes", ownDisk: true, mosquitto: persistence, measure: writes},
		{name: "writes-sqlite", only: "mosquitto", ownDisk: true, sqlite: true, measure: writes},
		{name: "buffer", measure: (*costSite).measureBuffer},
		{name: "buffer-from", only: "wayside", fromRoute: true, measure: (*costSite).measureFromBuffer},
		{name: "memory", only: "wayside", measure: (*costSite).measureMemory},

		{name: "busy", measure: func(s *costSite) { s.measureLink(busyLoad) }},
		{name: "medium", measure: func(s *costSite) { s.measureLink(mediumLoad) }},
		{name: "rare", measure: func(s *costSite) { s.measureLink(rareLoad) }},
		{name: "metered", metered: true, measure: func(s *costSite) { s.measureLink(rareLoad) }},
		{name: "idle", measure: (*costSite).measureIdleLink},
		{name: "reconnect", measure: (*costSite).measureReconnect},
		{name: "drain", measure: (*costSite).measureDrain},
		{name: "delay", timed: true, measure: (*costSite).measureDelays},
	}
}

// TestSiteCost measures the section "What a site costs" of the benchmark page. No figure fails it.
//
// WAYSIDE_ROWS selects rows by their comma-separated names. WAYSIDE_CARD is the directory for the data of the timed
// rows, and WAYSIDE_FIGURES is the file that receives the figures as JSON. All three are optional. Without
// WAYSIDE_MOSQUITTO_SQLITE, the rows that need that plugin are skipped.
func TestSiteCost(t *testing.T) {
	rows := selectCostRows(t, costRows())

	run := &costRun{figures: map[string]float64{}}
	run.duration, _ = harness.Duration(t, time.Minute)

	var running sync.WaitGroup

	for _, row := range rows {
		for _, broker := range []string{"wayside", "mosquitto"} {
			if row.only != "" && row.only != broker {
				continue
			}

			if row.timed {
				running.Wait()
			}

			running.Go(func() {
				t.Run(row.name+"/"+broker, func(t *testing.T) { row.measure(startCostSite(t, run, row, broker)) })
			})
		}
	}

	running.Wait()

	figures, err := json.Marshal(run.figures)
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(cmp.Or(os.Getenv("WAYSIDE_FIGURES"), os.DevNull), figures, 0o600))
}

func selectCostRows(t *testing.T, all []costRow) []costRow {
	list := os.Getenv("WAYSIDE_ROWS")
	if list == "" {
		return all
	}

	names := strings.Split(list, ",")
	rows := slices.DeleteFunc(all, func(row costRow) bool { return !slices.Contains(names, row.name) })

	if len(rows) != len(names) {
		t.Fatalf("%q has an unknown or repeated row; scripts/bench/run -h lists the names", list)
	}

	return rows
}

func (s *costSite) record(name string, value float64) {
	s.t.Logf("%s/%s: %.2f", name, s.broker, value)

	s.run.mu.Lock()
	defer s.run.mu.Unlock()

	if !s.t.Failed() {
		s.run.figures[name+"/"+s.broker] = value
	}
}

// measureLink records the link's megabytes per month. It counts from one arrival in the cloud to another, so that it
// covers whole batches whatever the linger is.
func (s *costSite) measureLink(load sensorLoad) {
	afterNextArrival := func() (bytes, readings float64) {
		s.awaitArrival()
		time.Sleep(5 * costLink.rtt) // for the rest of the batch and the receipt

		return float64(s.path.offeredBytes()), float64(s.arrived.Load())
	}

	stop := s.startSensors(load)
	if load == busyLoad {
		s.awaitCommitDelay()
	}

	bytesBefore, readingsBefore := afterNextArrival()
	time.Sleep(s.run.duration - time.Second)
	bytes, readings := afterNextArrival()

	stop()
	s.awaitCloud()

	perReading := (bytes - bytesBefore) / (readings - readingsBefore)
	s.t.Logf("%.1f bytes on the link for each of %.0f readings", perReading, readings-readingsBefore)
	s.record(s.row.name, perReading*float64(month/load.interval)/1e6)
}

// measureIdleLink records the megabytes per month of a site that only waits for commands.
func (s *costSite) measureIdleLink() {
	time.Sleep(s.run.duration / 3)

	before := s.path.offeredBytes()
	time.Sleep(s.run.duration)
	bytes := s.path.offeredBytes() - before

	s.exchangeCommand()
	s.record("idle", float64(bytes)/s.run.duration.Seconds()*month.Seconds()/1e6)
}

// measureReconnect records the kilobytes from the end of an outage until a reading and a command have crossed the link.
func (s *costSite) measureReconnect() {
	const (
		outage = 140 * time.Second // both brokers and both clouds give up their connections
		settle = 5 * time.Second
	)

	time.Sleep(settle)
	s.path.change(func(l *linkShape) { l.down = true })
	s.publishOneReading()
	time.Sleep(outage)

	before := s.path.offeredBytes()
	s.path.change(func(l *linkShape) { l.down = false })

	s.awaitArrival()
	s.exchangeCommand()
	time.Sleep(settle)

	s.record("reconnect", float64(s.path.offeredBytes()-before)/1e3)
}

// measureMemory records the peak resident memory, in MiB, of a busy Wayside that forwards.
func (s *costSite) measureMemory() {
	stop := s.startSensors(busyLoad)
	time.Sleep(s.run.duration)
	stop()
	s.awaitCloud()

	s.record("memory", s.gateway.PeakTotalMiB())
}

// measureBuffer records the millions of readings that 1 GiB of quota holds in an outage of a busy site. For Mosquitto,
// it is 1 GiB of memory.
func (s *costSite) measureBuffer() {
	s.path.change(func(l *linkShape) { l.down = true })

	stop := s.startSensors(busyLoad)
	s.awaitCommitDelay()

	bytesBefore, readingsBefore := s.storedBacklog()
	time.Sleep(s.run.duration)
	bytes, readings := s.storedBacklog()

	stop()
	s.record("buffer", millionsPerGiB(bytes-bytesBefore, readings-readingsBefore))
}

// measureFromBuffer is measureBuffer for a "from" route, whose backlog is not compressed. The readings are published
// over HTTP, with a message key.
func (s *costSite) measureFromBuffer() {
	const (
		meters   = 30
		perMeter = 200
	)

	s.path.change(func(l *linkShape) { l.down = true })

	var posting sync.WaitGroup

	for number := range meters {
		posting.Go(func() {
			sensor := newHomeSensor(number)

			for range perMeter {
				_, payload := sensor.next()
				if err := s.post(fmt.Sprint("meter-", number), payload); err != nil {
					s.t.Errorf("publish a reading of meter %d: %v", number, err)
					return
				}
			}
		})
	}

	posting.Wait()
	s.waitFor("the backlog to be counted", func() bool { return s.gateway.UplinkStatus().Backlog >= meters*perMeter })

	s.record(s.row.name, millionsPerGiB(float64(s.gateway.UplinkStatus().BacklogBytes), meters*perMeter))
}

func millionsPerGiB(bytes, readings float64) float64 { return (1 << 30) / (bytes / readings) / 1e6 }

// measureDrain records the readings per second with which the backlog of a busy site crosses a link of 1 Mbit/s.
func (s *costSite) measureDrain() {
	s.path.change(func(l *linkShape) { l.down = true })

	stop := s.startSensors(busyLoad)
	s.awaitCommitDelay()
	time.Sleep(s.run.duration)

	stop()
	s.path.change(func(l *linkShape) { *l = linkShape{kbits: 1000, rtt: costLink.rtt} })
	s.awaitArrival()

	began := time.Now()
	backlog := s.published.Load() - s.arrived.Load()
	s.awaitCloud()

	s.record("drain", float64(backlog)/time.Since(began).Seconds())
}

// storedBacklog returns the size of a growing backlog, and the readings published so far. The size includes a batch
// that is not compressed yet, so storedBacklog watches for a few seconds and picks a moment when one was just stored.
//
// The store's total is of no use in a short run. It includes acknowledged messages, up to storage.keep_acked.
func (s *costSite) storedBacklog() (bytes, readings float64) {
	if s.gateway == nil {
		return s.bridge.anonymousBytes(s.t), float64(s.published.Load())
	}

	for range 30 {
		size := float64(s.gateway.UplinkStatus().BacklogBytes)
		published := float64(s.published.Load())

		if readings == 0 || size/published < bytes/readings {
			bytes = size
			readings = published
		}

		time.Sleep(100 * time.Millisecond)
	}

	return bytes, readings
}

// measureDelays records the median milliseconds from a switch to a lamp.
func (s *costSite) measureDelays() {
	stop := s.startSensors(busyLoad)
	s.awaitCommitDelay()

	s.record("qos0", s.medianDelay("home/hall/switch", "home/hall/switch", 0, 100*time.Millisecond))
	s.record("qos1", s.medianDelay("home/porch/switch", "home/porch/switch", 1, 100*time.Millisecond))

	stop()
	s.awaitCloud()

	if s.gateway != nil {
		s.record("rule", s.medianDelay("home/boiler/temperature", "cmnd/boiler/POWER", 0, time.Second))
	}
}

// medianDelay returns the median milliseconds from a publish on one topic to a delivery on another. With QoS 1, the
// subscriber has a persistent session. The pauses vary around their mean, so that they match no timer of the broker.
func (s *costSite) medianDelay(from, to string, qos byte, meanPause time.Duration) float64 {
	const minSamples = 21

	delivered := make(chan time.Time, 1)
	lamp := s.dial(s.path.device, "lamp-"+to, qos > 0)
	harness.Must(s.t, awaitToken(lamp.Subscribe(to, qos, func(paho.Client, paho.Message) { delivered <- time.Now() })))

	button := s.dial(s.path.device, "switch-"+from, false)

	var delays []float64

	for end := time.Now().Add(s.run.duration / 12); time.Now().Before(end) || len(delays) < minSamples; {
		time.Sleep(meanPause/2 + rand.N(meanPause))

		temperature := 40 + 30*(len(delays)%2) // the rule switches at 55
		sent := time.Now()
		harness.Must(s.t, awaitToken(button.Publish(from, qos, false, fmt.Sprint(temperature))))
		s.published.Add(1)

		select {
		case at := <-delivered:
			delays = append(delays, at.Sub(sent).Seconds()*1000)
		case <-time.After(localTimeout):
			s.t.Fatalf("nothing was delivered on %s within %v", to, localTimeout)
		}
	}

	return harness.Median(delays)
}
