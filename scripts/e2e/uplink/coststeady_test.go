package uplink

import (
	"time"

	"wayside/scripts/e2e/harness"
)

const (
	// settleTime is the time from the start of a load to its measurement.
	settleTime = 20 * time.Second

	// linkSettleTime lets the uplink close the connection of its first lookup.
	linkSettleTime = 2 * time.Minute
)

// costCounters are the totals of a site at one moment.
type costCounters struct {
	at                 time.Time
	published, arrived float64 // readings
	link, card         float64 // bytes
	cpu                float64 // seconds
	syncs              float64 // 0 for Mosquitto
}

// countAfterNextArrival reads the counters when a reading has arrived in the cloud. Two such counts are whole batches
// apart, whatever the linger is.
func (s *costSite) countAfterNextArrival() costCounters {
	s.awaitArrival()
	time.Sleep(5 * costLink.rtt) // for the rest of the batch and the receipt

	cpu, err := harness.ReadCPUSeconds(s.pid())
	harness.Must(s.t, err)

	c := costCounters{
		at:        time.Now(),
		published: float64(s.published.Load()),
		arrived:   float64(s.arrived.Load()),
		link:      float64(s.path.offeredBytes()),
		cpu:       cpu,
	}

	if s.card != nil {
		c.card = s.card.writtenBytes()
	}

	if s.gateway != nil {
		c.syncs = s.gateway.Metric("wayside_store_syncs_total")
	}

	return c
}

// measureSteady records what a site on a card takes while it forwards a load: the megabytes of the link per month and
// of the card per day, the syncs per second, the microseconds of CPU time per reading, and the peaks of memory in MiB.
func (s *costSite) measureSteady(load sensorLoad, duration time.Duration) {
	stop := s.startSensors(load)
	time.Sleep(settleTime)

	before := s.countAfterNextArrival()

	// In the first half, Wayside may still hold memory from its aging.
	time.Sleep(duration / 2)

	var anonymous, resident float64

	for end := before.at.Add(duration - time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		anonymous = max(anonymous, s.memoryBytes("RssAnon"))
		resident = max(resident, s.memoryBytes("VmRSS"))
	}

	after := s.countAfterNextArrival()
	elapsed := after.at.Sub(before.at)

	stop()
	s.awaitCloud()

	s.recordLink(load, before, after)
	s.record(s.row.name+"-card", (after.card-before.card)/elapsed.Hours()*24/1e6)
	s.record(s.row.name+"-cpu", (after.cpu-before.cpu)/(after.published-before.published)*1e6)
	s.record(s.row.name+"-anonymous", anonymous/(1<<20))
	s.record(s.row.name+"-resident", resident/(1<<20))

	if s.gateway != nil {
		s.record(s.row.name+"-syncs", (after.syncs-before.syncs)/elapsed.Seconds())
	}
}

// measureThousand is measureSteady for a minute of thousandLoad.
func (s *costSite) measureThousand() { s.measureSteady(thousandLoad, time.Minute) }

// recordLink records the link's megabytes per month.
func (s *costSite) recordLink(load sensorLoad, before, after costCounters) {
	readings := after.arrived - before.arrived
	perReading := (after.link - before.link) / readings

	s.t.Logf("%.1f bytes on the link for each of %.0f readings", perReading, readings)
	s.record(s.row.name+"-link", perReading*float64(month/load.interval)/1e6)
}

// quietLinkTime returns for how long a row counts after linkSettleTime, so that it ends with the other rows.
func (s *costSite) quietLinkTime() time.Duration {
	return max(s.run.duration-linkSettleTime, time.Minute)
}

// measureQuietLink records the link's megabytes per month for a load so light that pings are much of them.
func (s *costSite) measureQuietLink(load sensorLoad) {
	time.Sleep(linkSettleTime)

	stop := s.startSensors(load)
	before := s.countAfterNextArrival()
	time.Sleep(s.quietLinkTime().Truncate(load.interval) - time.Second)
	after := s.countAfterNextArrival()

	stop()
	s.awaitCloud()

	s.recordLink(load, before, after)
}

// measureIdleLink records the link's megabytes per month for a site that only waits for commands.
func (s *costSite) measureIdleLink() {
	time.Sleep(linkSettleTime)

	before := s.path.offeredBytes()
	time.Sleep(s.quietLinkTime())
	bytes := s.path.offeredBytes() - before

	s.exchangeCommand()
	s.record("idle-link", float64(bytes)/s.quietLinkTime().Seconds()*month.Seconds()/1e6)
}
