package broker

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

// recordBytes is the memory of a topic that is not loaded.
func recordBytes(name edge.TopicName) int64 {
	const overhead = 900 // the store's record, and the copies that listings make of it
	return overhead + 3*int64(len(name.Tenant)+len(name.Namespace)+len(name.Local))
}

// Reserve charges n bytes for an object of a front end, such as a connection. object names
// it in the error, for example "a producer". Reserve may wait while idle topics are unloaded.
// If there is still no room, the error wraps ErrLimit. The caller must release the charge.
func (b *Broker) Reserve(n int64, object string) (memory.Charge, error) {
	b.reclaim(n, nil)
	c := b.limiter.Objects().NewCharge()
	c.Set(n) // before the check, so that concurrent callers see each other
	if !b.limiter.FitsClients(0, 0) {
		c.Release()
		return c, b.pressure.Refuse(b.limiter.Objects(), object)
	}
	return c, nil
}

// ChargeForwarding charges n bytes of uplink state for a routed topic. It never fails: the uplink
// checks Budget.FitsForwarding first, and new routed topics are refused while
// Budget.Forwarding is full. The caller must release the charge.
func (b *Broker) ChargeForwarding(n int64) memory.Charge {
	c := b.limiter.Forwarding().NewCharge()
	c.Set(n)
	b.pressure.RequestReclaim()
	return c
}

// roomForRouted refuses a new topic that the uplink would keep loaded, if that would leave
// too little memory for clients.
func (b *Broker) roomForRouted(name edge.TopicName) error {
	full := b.limiter.Forwarding().Exceeded(0)
	if full == nil || b.opts.OnCreate == nil || len(b.opts.OnCreate(name)) == 0 {
		return nil
	}
	return b.pressure.Refuse(full, "a new topic with an uplink route")
}

// reclaim unloads idle topics other than keep, least recently opened first, until n more
// bytes cause no pressure or none is left. It waits for the store; no lock may be held.
func (b *Broker) reclaim(n int64, keep *topic.Topic) {
	if !b.pressure.High(n) {
		return
	}
	b.reclaimMu.Lock()
	defer b.reclaimMu.Unlock()
	// While busy topics alone cause the pressure, scan again only before a refusal or after a pause.
	if !b.pressure.High(n) || time.Since(b.reclaimFailed) < reclaimPause && b.limiter.FitsClients(n, 0) {
		return
	}
	idle := slices.DeleteFunc(b.openTopics(), func(t *topic.Topic) bool {
		_, idle := t.IdleSince()
		return !idle || t == keep || awaitsClient(t)
	})
	slices.SortFunc(idle, func(x, y *topic.Topic) int {
		_, xOpened := x.MemoryUse()
		_, yOpened := y.MemoryUse()
		return xOpened.Compare(yOpened)
	})
	for len(idle) > 0 && b.pressure.High(n) {
		var unloading sync.WaitGroup
		for count, freed := 0, int64(0); len(idle) > 0 && count < reclaimBatch && freed < b.limiter.Objects().Limit()/32; count++ {
			t := idle[0]
			bytes, _ := t.MemoryUse()
			idle, freed = idle[1:], freed+bytes
			unloading.Go(func() { b.evict(t) })
		}
		unloading.Wait()
	}
	if b.pressure.High(n) {
		b.reclaimFailed = time.Now()
	}
}

// evict unloads t if it is still loaded and idle. Unlike take it never waits for another
// goroutine's slot, whose owner may itself be waiting in reclaim.
func (b *Broker) evict(t *topic.Topic) {
	b.mu.Lock()
	s := b.open[t.Name()]
	ok := s != nil && !s.going && isClosed(s.ready) && s.topic == t && t.SealIdle(time.Now(), math.MinInt64)
	if ok {
		s.going = true
	}
	b.mu.Unlock()
	if !ok {
		return
	}
	if err := t.Close(context.Background(), edge.ErrUnloaded); err != nil {
		b.opts.Logger.Error("failed to unload an idle topic", "topic", t.Name().String(), "err", err)
	}
	b.release(t.Name(), s)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

const (
	// reclaimBatch is the number of topics that reclaim unloads at once, so that they share commits.
	reclaimBatch = 32
	// reclaimPause limits how often reclaim scans all topics in vain.
	reclaimPause = 100 * time.Millisecond
)

// awaitsClient reports whether t is small and was opened a moment ago by a caller that has
// not used it yet. Unloading it would gain little, and could starve that caller.
func awaitsClient(t *topic.Topic) bool {
	const grace, small = 250 * time.Millisecond, 8 << 10
	bytes, opened := t.MemoryUse()
	used, _ := t.IdleSince()
	return time.Since(opened) < grace && !used.After(opened) && bytes < small
}
