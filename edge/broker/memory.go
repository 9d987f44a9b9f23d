package broker

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
)

// Estimated sizes of objects in bytes, without their strings. They are measured on a 64-bit
// platform and include the share of the maps that hold the objects.
const (
	topicRecordBytes  = 900 // the store's record, and the copies that listings make of it
	topicBytes        = 1800
	subscriptionBytes = 1600 // with the largest dispatcher
	sequenceBytes     = 160
)

// storedPropertiesBytes also counts the copies that the store makes to save the properties.
func storedPropertiesBytes(m map[string]string) int64 { return 2 * memory.PropertiesBytes(m) }

// recordBytes is the memory of a topic that is not loaded.
func recordBytes(name edge.TopicName) int64 {
	return topicRecordBytes + 3*int64(len(name.Tenant)+len(name.Namespace)+len(name.Local))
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

// pin counts the topic's memory as pinned until the topic is unloaded.
func (t *Topic) pin() { t.broker.limiter.Pin(t.account) }

func (t *Topic) isPinned() bool { return t.broker.limiter.IsPinned(t.account) }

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

// admitClient refuses a new client of t while clients exceed their memory, so that loading
// stored topics, which is never refused, cannot hold more memory than the limit allows.
// It leaves room for n more bytes if it can, and may wait while idle topics are unloaded.
func (t *Topic) admitClient(n int64, object string) error {
	t.broker.reclaim(n, t)
	var own int64 // a topic must be usable even if it is larger than the clients' minimum
	if !t.isPinned() {
		own = t.account.Used()
	}
	if t.broker.limiter.FitsClients(0, own) {
		return nil
	}
	return t.broker.pressure.Refuse(t.broker.limiter.Objects(), object)
}

const (
	// reclaimBatch is the number of topics that reclaim unloads at once, so that they share commits.
	reclaimBatch = 32
	// reclaimPause limits how often reclaim scans all topics in vain.
	reclaimPause = 100 * time.Millisecond
)

// reclaim unloads idle topics other than keep, least recently opened first, until n more
// bytes cause no pressure or none is left. It waits for the store; no lock may be held.
func (b *Broker) reclaim(n int64, keep *Topic) {
	if !b.pressure.High(n) {
		return
	}
	b.reclaimMu.Lock()
	defer b.reclaimMu.Unlock()
	// While busy topics alone cause the pressure, scan again only before a refusal or after a pause.
	if !b.pressure.High(n) || time.Since(b.reclaimFailed) < reclaimPause && b.limiter.FitsClients(n, 0) {
		return
	}
	idle := slices.DeleteFunc(b.openTopics(), func(t *Topic) bool {
		_, idle := t.idle()
		return !idle || t == keep || t.awaitsClient()
	})
	slices.SortFunc(idle, func(x, y *Topic) int { return cmp.Compare(x.lastOpened.Load(), y.lastOpened.Load()) })
	for len(idle) > 0 && b.pressure.High(n) {
		var unloading sync.WaitGroup
		for count, freed := 0, int64(0); len(idle) > 0 && count < reclaimBatch && freed < b.limiter.Objects().Limit()/32; count++ {
			t := idle[0]
			idle, freed = idle[1:], freed+t.account.Used()
			unloading.Go(func() { b.evict(t) })
		}
		unloading.Wait()
	}
	if b.pressure.High(n) {
		b.reclaimFailed = time.Now()
	}
}

// awaitsClient reports whether t is small and was opened a moment ago by a caller that has
// not used it yet. Unloading it would gain little, and could starve that caller.
func (t *Topic) awaitsClient() bool {
	const moment, small = 250 * time.Millisecond, 8 << 10
	opened := t.broker.started.Add(time.Duration(t.lastOpened.Load()))
	used, _ := t.idle()
	return time.Since(opened) < moment && !used.After(opened) && t.account.Used() < small
}

func (t *Topic) noteOpened() { t.lastOpened.Store(int64(time.Since(t.broker.started))) }

// evict unloads t if it is still loaded and idle. Unlike take it never waits for another
// goroutine's slot, whose owner may itself be waiting in reclaim.
func (b *Broker) evict(t *Topic) {
	b.mu.Lock()
	s := b.open[t.name]
	ok := s != nil && !s.going && isClosed(s.ready) && s.topic == t && t.sealIdle(time.Now(), math.MinInt64)
	if ok {
		s.going = true
	}
	b.mu.Unlock()
	if !ok {
		return
	}
	if err := t.close(context.Background(), edge.ErrUnloaded); err != nil {
		b.opts.Logger.Error("failed to unload an idle topic", "topic", t.name.String(), "err", err)
	}
	b.release(t.name, s)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// accountLocked updates the topic's own charge. t.mu is held, or t is not shared yet.
func (t *Topic) accountLocked() {
	if t.closed != nil {
		return
	}
	t.memory.Set(topicBytes + int64(len(t.name.Local)) + storedPropertiesBytes(t.state.Properties) + t.sequenceMemory)
}

// accountLocked updates the subscription's charge.
func (s *Subscription) accountLocked() {
	if s.closed != nil {
		s.memory.Release()
		return
	}
	before := s.memory.Bytes()
	s.memory.Set(s.fixedMemory + s.cursor.MemoryBytes() + s.txns.Bytes())
	if s.memory.Bytes() > before {
		s.topic.broker.pressure.RequestReclaim()
	}
}

// subscriptionMemory is the size of a subscription without acknowledgement state.
func subscriptionMemory(name string, properties map[string]string) int64 {
	return subscriptionBytes + 3*int64(len(name)) + storedPropertiesBytes(properties)
}
