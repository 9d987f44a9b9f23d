package broker

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/topic"
)

// keepHouse looks after quota, trimming and idle topics until the broker stops.
func (b *Broker) keepHouse() {
	tick := time.NewTicker(b.opts.BacklogCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-b.run.Done():
			return
		case <-tick.C:
			b.sweep(time.Now())
		case <-b.pressure.ReclaimRequests():
			b.reclaim(0, nil)
		case <-b.quotaDue:
			b.enforceQuota()
		case <-b.trimDue:
			b.untrimmed.Store(0)
			excess, _ := b.excess()
			topic.TrimOldest(b.openTopics(), excess)
		}
	}
}

// sweep is one round of housekeeping.
func (b *Broker) sweep(now time.Time) {
	b.clock.Check()
	b.env.AgeCache()
	open := b.openTopics()
	b.enforceQuota()
	excess, full := b.excess()
	if excess > 0 {
		b.openQuiet(excess)
	}
	b.openExpired()
	b.dropInactive(now)
	for _, t := range open {
		t.Maintain(now, full)
		if since, idle := t.IdleSince(); idle && now.Sub(since) > b.opts.IdleUnload {
			b.unloadIdle(t, now)
		}
	}
	topic.TrimOldest(open, excess)
	b.reclaim(0, nil)
	for _, t := range open {
		if b.pressure.High(0) {
			t.EvictGeneratedNames()
		}
	}
}

// unloadIdle gives the memory of an idle topic back. A client that comes meanwhile
// waits and opens it anew.
func (b *Broker) unloadIdle(t *topic.Topic, now time.Time) {
	s, err := b.take(b.run, t.Name(), false)
	if err != nil || s == nil {
		return
	}
	if !s.topic.SealIdle(now, b.opts.IdleUnload) {
		b.putBack(t.Name(), s)
		return
	}
	if err := s.topic.Close(context.Background(), edge.ErrUnloaded); err != nil {
		b.opts.Logger.Error("unloading an idle topic failed", "topic", t.Name().String(), "error", err)
	}
	b.release(t.Name(), s)
}

// excess is by how many bytes acknowledged data is more than may be kept, which is never more
// than there is room beside it; and whether the store is so full that what retention keeps has
// to give way.
func (b *Broker) excess() (excess int64, full bool) {
	var kept, retained, live int64
	for _, r := range b.store.Summaries() {
		live += r.BacklogBytes
		if b.catalog.Retains(r.Name) {
			retained += r.Bytes - r.BacklogBytes
		} else {
			kept += r.Bytes - r.BacklogBytes
		}
	}
	if b.env.DiskFull() {
		return kept, true // what is acknowledged is kept only as long as there is room
	}
	st := b.store.Stats()
	return kept - min(b.opts.KeepAcked, st.FreeBytes), retained > 0 && st.Quota > 0 && live+kept+retained >= st.Quota
}

// quietAtOnce bounds how many topics a round opens only to trim them.
const quietAtOnce = 10

// openQuiet opens topics that nobody uses and that hold most acknowledged data: the
// next round trims them, and later they are unloaded again.
func (b *Broker) openQuiet(excess int64) {
	acked := func(r *edge.TopicSummary) int64 { return r.Bytes - r.BacklogBytes }
	b.mu.Lock()
	open := maps.Clone(b.open)
	b.mu.Unlock()
	quiet := slices.DeleteFunc(b.Summaries(), func(r edge.TopicSummary) bool {
		return acked(&r) <= 0 || open[r.Name] != nil
	})
	slices.SortFunc(quiet, func(a, b edge.TopicSummary) int { return cmp.Compare(acked(&b), acked(&a)) })
	for i := range quiet[:min(len(quiet), quietAtOnce)] {
		name := quiet[i].Name
		if t, err := b.Open(b.run, name, false); err != nil {
			b.opts.Logger.Warn("a quiet topic cannot be opened for trimming", "topic", name.String(), "error", err)
		} else if excess > 0 && b.pressure.High(0) { // it would be unloaded before the next round
			topic.TrimOldest([]*topic.Topic{t}, excess)
			excess -= acked(&quiet[i])
		}
	}
}

// quotaRefusal says why no producer is admitted now, nil if one is.
func (b *Broker) quotaRefusal() error {
	if b.opts.WhenFull == FullDropOldest {
		return nil
	}
	st := b.store.Stats()
	if b.env.DiskFullBackoff() || st.Quota > 0 && st.BacklogBytes >= st.Quota {
		return b.overQuota()
	}
	return nil
}

// overQuota is what producers are told at the quota.
func (b *Broker) overQuota() error {
	if b.opts.WhenFull == FullFail {
		return edge.ErrQuotaFail
	}
	return edge.ErrQuotaHold
}

// quotaSteps is into how many steps the quota is cut: publishing has it looked at once in each at most.
const quotaSteps = 64

// allow has the quota looked at again when so much has been stored as could reach it, so that no burst
// passes it by more than a step and what is admitted meanwhile. It returns how the store stands.
func (b *Broker) allow() edge.StoreStats {
	left := b.allowance.Load() // what is stored from now on may not be in the figures, and stays counted
	st := b.store.Stats()
	room := max(st.Quota-st.BacklogBytes, st.Quota/quotaSteps)
	if st.Quota <= 0 {
		room = math.MaxInt64 / 2
	}
	b.allowance.Add(room - left)
	return st
}

// enforceQuota closes all producers while live bytes are over the quota, or makes room.
func (b *Broker) enforceQuota() {
	st := b.allow()
	if st.Quota <= 0 || st.BacklogBytes < st.Quota {
		return
	}
	records, live := b.waiting()
	switch {
	case live < st.Quota:
	case b.opts.WhenFull == FullDropOldest:
		b.dropOldest(records, live-st.Quota/10*9)
	default:
		for _, t := range b.openTopics() {
			t.DisconnectProducers(b.overQuota())
		}
	}
}

// waiting are the store's records, and the sum of their live bytes, less what has been acknowledged
// or dropped and is not saved: that may take a second.
func (b *Broker) waiting() (records []edge.TopicSummary, live int64) {
	records, open := b.store.Summaries(), map[edge.TopicName]*topic.Topic{}
	for _, t := range b.openTopics() {
		open[t.Name()] = t
	}
	for i := range records {
		r := &records[i]
		if t := open[r.Name]; t != nil {
			r.BacklogBytes = min(r.BacklogBytes, t.BacklogBytes())
		}
		live += r.BacklogBytes
	}
	return records, live
}

// DropOldest advances the slowest cursors of the topics with most live bytes until so
// many bytes are free.
func (b *Broker) dropOldest(records []edge.TopicSummary, excess int64) {
	records = slices.DeleteFunc(records, func(r edge.TopicSummary) bool { return r.Name.IsCompactedLog() })
	slices.SortFunc(records, func(a, b edge.TopicSummary) int { return cmp.Compare(b.BacklogBytes, a.BacklogBytes) })
	for _, r := range records {
		if excess <= 0 || r.BacklogBytes == 0 {
			return
		}
		ctx, cancel := context.WithTimeout(b.run, 10*time.Second)
		t, err := b.Open(ctx, r.Name, false)
		cancel()
		if err != nil {
			continue
		}
		excess -= t.DropOldest(min(excess, r.BacklogBytes), "the store is full, oldest messages are dropped")
	}
}

// grown counts what is stored. When that has become a part of what may be kept, the
// housekeeper trims at once: what waits longer is moved out of the journal for nothing.
// When it may have reached the quota, the housekeeper looks at that.
func (b *Broker) grown(bytes int64) {
	due := max(b.opts.KeepAcked/8, 1<<20)
	if n := b.untrimmed.Add(bytes); n >= due && n-bytes < due {
		async.Signal(b.trimDue)
	}
	if b.allowance.Add(-bytes) <= 0 {
		async.Signal(b.quotaDue)
	}
}

// openExpired opens some of the topics that nobody uses and in which all has expired:
// the next round drops it.
func (b *Broker) openExpired() {
	if !b.catalog.HasPolicies() {
		return
	}
	now := b.opts.Clock().UnixMilli()
	left := quietAtOnce
	for _, r := range b.Summaries() {
		if r.BacklogBytes == 0 {
			delete(b.aged, r.Name)
			continue
		}
		if left == 0 || b.aged[r.Name] == r.End || b.isOpen(r.Name) {
			continue
		}
		ttl := b.catalog.Effective(r.Name).TTL
		if ttl == nil || *ttl <= 0 || r.LastAppend >= now-*ttl*1000 {
			continue
		}
		left--
		b.aged[r.Name] = r.End
		if t, err := b.Open(b.run, r.Name, false); err != nil {
			b.opts.Logger.Warn("a quiet topic cannot be opened to let its messages expire", "topic", r.Name.String(), "error", err)
		} else if b.pressure.High(0) { // it would be unloaded before the next round
			t.ApplyTTL()
		}
	}
}

// retains reports whether the store has to leave what is acknowledged of a topic. When it
// finds no room this gives way.
func (b *Broker) retains(name edge.TopicName) bool {
	return !b.env.DiskFull() && b.catalog.Retains(name)
}
