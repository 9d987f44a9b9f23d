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
	scanned    int       // the number of topics that the last pass examined
}

// recordBytes is the memory of a topic that is not loaded.
func recordBytes(name edge.TopicName) int64 {
	const overhead = 900 // the store's record, and the copies that listings make of it
	return overhead + 3*int64(len(name.Tenant)+len(name.Namespace)+len(name.Local))
}

// evictionTimeout is how long Reserve waits for evicted connections to end.
const evictionTimeout = 3 * time.Second

// Reserve charges n bytes for an object that ends with the connection c. object names it in the
// error, for example "a producer". Reserve may wait while idle topics are unloaded or evicted connections end,
// and may evict larger holders. If there is still no room, the error wraps ErrLimit. The caller must release the
// charge.
func (b *Broker) Reserve(c *memory.Client, n int64, object string) (memory.Charge, error) {
	b.reclaimer.reclaim(n, nil)
	c.AwaitEvicted(n, evictionTimeout)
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
	if !r.broker.pressure.High(n) || time.Since(r.lastFailed) < r.backoff(n) {
		return
	}

	loaded := r.broker.topics.snapshot()
	r.scanned = len(loaded)
	idle := slices.DeleteFunc(loaded, func(t *topic.Topic) bool {
		_, idle := t.IdleSince()
		return !idle || t == keep
	})
	slices.SortFunc(idle, func(x, y *topic.Topic) int {
		_, xOpened := x.MemoryUse()
		_, yOpened := y.MemoryUse()
		return xOpened.Compare(yOpened)
	})
	idle = spareAwaited(idle, r.broker.limiter.Budget().AwaitedTopics)
	for len(idle) > 0 && r.broker.pressure.High(n) {
		idle = r.unloadBatch(idle)
	}

	if r.broker.pressure.High(n) {
		r.lastFailed = time.Now()
	}
}

// backoff returns how long after a failed pass the next one may scan the topics again. It is shorter if a request
// for n bytes may be refused, which can happen once no more than Budget.LowWater is free.
func (r *reclaimer) backoff(n int64) time.Duration {
	const (
		longest   = 100 * time.Millisecond
		perTopic  = 10 * time.Microsecond // This is many times what a scan needs for one topic.
		cheapScan = 100                   // Up to this many topics are scanned before every refusal.
	)
	if limiter := r.broker.limiter; limiter.FitsClients(n + limiter.Budget().LowWater) {
		return longest
	}

	return min(longest, time.Duration(r.scanned-cheapScan)*perTopic)
}

// unloadBatch unloads the first topics of idle concurrently, so that they share commits, and returns the others.
func (r *reclaimer) unloadBatch(idle []*topic.Topic) (rest []*topic.Topic) {
	const maxTopics = 32
	goal := r.broker.limiter.Budget().UnloadBatch // bytes
	var unloading sync.WaitGroup
	defer unloading.Wait()

	var freed int64
	for i, t := range idle {
		if i == maxTopics || freed >= goal {
			return idle[i:]
		}

		bytes, _ := t.MemoryUse()
		freed += bytes
		unloading.Go(func() { r.broker.topics.evict(t) })
	}

	return nil
}

// spareAwaited removes from idle the last topics that await a client, up to limit bytes. Without the limit, a task
// that opens many topics in a row would take the memory that is reserved for clients.
func spareAwaited(idle []*topic.Topic, limit int64) []*topic.Topic {
	for i, t := range slices.Backward(idle) {
		if limit > 0 && awaitsClient(t) {
			bytes, _ := t.MemoryUse()
			limit -= bytes
			idle = slices.Delete(idle, i, i+1)
		}
	}

	return idle
}

// awaitsClient reports whether t is small and was opened a moment ago by a caller that has
// not used it yet. Unloading it would gain little, and could starve that caller.
func awaitsClient(t *topic.Topic) bool {
	const grace, small = 250 * time.Millisecond, 8 << 10
	bytes, opened := t.MemoryUse()
	used, _ := t.IdleSince()
	return time.Since(opened) < grace && !used.After(opened) && bytes < small
}
