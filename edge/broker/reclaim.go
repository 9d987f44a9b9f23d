package broker

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/pressure"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// reclaimer unloads idle topics when the memory for objects runs low.
type reclaimer struct {
	broker *Broker
	pass   atomic.Pointer[chan struct{}] // closed when the running pass ends; nil if there is none

	// Only the running pass uses these.
	lastFailed time.Time // when a pass last ran out of idle topics
	scanned    int       // the topics that it last examined
}

// recordBytes is the memory of a topic that is not loaded.
func recordBytes(name edge.TopicName) int64 {
	const overhead = 900 // the store's record, and the copies that listings make of it
	return overhead + 3*int64(len(name.Tenant)+len(name.Namespace)+len(name.Local))
}

// Reserve charges n bytes for an object that ends with the connection c. object names it in the
// error, for example "a producer". Reserve may wait while idle topics are unloaded, and may evict
// larger holders. If there is still no room, the error wraps ErrLimit. The caller must release the charge.
func (b *Broker) Reserve(c *memory.Client, n int64, object string) (memory.Charge, error) {
	b.reclaimer.reclaim(n, nil)
	charge := c.NewCharge()
	err := b.Grow(&charge, n, object)
	return charge, err
}

// Grow is like Reserve, but adds n bytes to any charge and never waits.
func (b *Broker) Grow(c *memory.Charge, n int64, object string) error {
	b.pressure.RequestReclaim()
	return b.pressure.Refuse(c.TrySet(c.Bytes()+n), object)
}

// Pressure returns the monitor through which front ends report what they refuse for lack of room.
func (b *Broker) Pressure() *pressure.Monitor { return b.pressure }

// ChargeForwarding charges n bytes of uplink state for a routed topic. It never fails: the uplink
// checks Limiter.FitsForwarding first, and new routed topics are refused while Limiter.Forwarding
// is full. The caller must release the charge.
func (b *Broker) ChargeForwarding(n int64) memory.Charge {
	c := b.limiter.Forwarding().NewCharge()
	c.Set(n)
	b.pressure.RequestReclaim()
	return c
}

// reclaim unloads idle topics other than keep, least recently opened first, until n more
// bytes cause no pressure or none is left. It waits for the store; no lock may be held.
//
// Concurrent callers share a pass. If each ran its own, a client would wait for those of all others.
func (r *reclaimer) reclaim(n int64, keep *topic.Topic) {
	// The first pass may have begun before the call, and may have had a smaller goal.
	for waited := 0; waited < 2 && r.broker.pressure.High(n); {
		if running := r.pass.Load(); running != nil {
			<-*running
			waited++
		} else if done := make(chan struct{}); r.pass.CompareAndSwap(nil, &done) {
			defer close(done)
			defer r.pass.Store(nil)
			r.runPass(n, keep)
			return
		}
	}
}

func (r *reclaimer) runPass(n int64, keep *topic.Topic) {
	// While busy topics alone cause the pressure, scan again only after a pause. It is shorter before
	// a refusal, which can come while an eighth is free, but still keeps refusals from being spent on scans.
	pause := reclaimPause
	if !r.broker.limiter.FitsClients(n + r.broker.limiter.Objects().Limit()/8) {
		pause = min(pause, time.Duration(r.scanned-cheapScan)*pausePerTopic)
	}
	if !r.broker.pressure.High(n) || time.Since(r.lastFailed) < pause {
		return
	}
	loaded := r.broker.topics.snapshot()
	r.scanned = len(loaded)
	idle := slices.DeleteFunc(loaded, func(t *topic.Topic) bool {
		_, idle := t.IdleSince()
		return !idle || t == keep || awaitsClient(t)
	})
	slices.SortFunc(idle, func(x, y *topic.Topic) int {
		_, xOpened := x.MemoryUse()
		_, yOpened := y.MemoryUse()
		return xOpened.Compare(yOpened)
	})
	for len(idle) > 0 && r.broker.pressure.High(n) {
		var unloading sync.WaitGroup
		for count, freed := 0, int64(0); len(idle) > 0 && count < reclaimBatch && freed < r.broker.limiter.Objects().Limit()/32; count++ {
			t := idle[0]
			bytes, _ := t.MemoryUse()
			idle, freed = idle[1:], freed+bytes
			unloading.Go(func() { r.broker.topics.evict(t) })
		}
		unloading.Wait()
	}
	if r.broker.pressure.High(n) {
		r.lastFailed = time.Now()
	}
}

const (
	// reclaimBatch is the number of topics that reclaim unloads at once, so that they share commits.
	reclaimBatch = 32
	// reclaimPause limits how often reclaim scans all topics in vain.
	reclaimPause = 100 * time.Millisecond
	// pausePerTopic is many times what a scan needs for one topic.
	pausePerTopic = 10 * time.Microsecond
	// cheapScan is the number of topics that reclaim scans before every refusal, without a pause.
	cheapScan = 100
)

// awaitsClient reports whether t is small and was opened a moment ago by a caller that has
// not used it yet. Unloading it would gain little, and could starve that caller.
func awaitsClient(t *topic.Topic) bool {
	const grace, small = 250 * time.Millisecond, 8 << 10
	bytes, opened := t.MemoryUse()
	used, _ := t.IdleSince()
	return time.Since(opened) < grace && !used.After(opened) && bytes < small
}
