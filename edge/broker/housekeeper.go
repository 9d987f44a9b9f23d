package broker

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"wayside/edge"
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
			b.trimOldest(b.openTopics(), excess)
		}
	}
}

// sweep is one round of housekeeping.
func (b *Broker) sweep(now time.Time) {
	b.clock.Check()
	b.tails.age()
	open := b.openTopics()
	b.enforceQuota()
	excess, full := b.excess()
	if excess > 0 {
		b.openQuiet(excess)
	}
	b.openExpired()
	b.dropInactive(now)
	for _, t := range open {
		for _, s := range *t.wakes.Load() {
			t.removeIfDone(s, now)
			s.logPause(now)
		}
		t.expire()
		t.compactIfDue(now)
		t.enforceBacklog()
		t.trimRetained(full)
		t.trimAborted()
		if since, idle := t.idle(); idle && now.Sub(since) > b.opts.IdleUnload {
			b.unloadIdle(t, now)
		}
	}
	b.trimOldest(open, excess)
	b.reclaim(0, nil)
	for _, t := range open {
		if b.pressure.High(0) {
			t.forgetGeneratedNames()
		}
	}
}

// unloadIdle gives the memory of an idle topic back. A client that comes meanwhile
// waits and opens it anew.
func (b *Broker) unloadIdle(t *Topic, now time.Time) {
	s, err := b.take(b.run, t.name, false)
	if err != nil || s == nil {
		return
	}
	if !s.topic.sealIdle(now, b.opts.IdleUnload) {
		b.putBack(t.name, s)
		return
	}
	if err := s.topic.close(context.Background(), edge.ErrUnloaded); err != nil {
		b.opts.Logger.Error("unloading an idle topic failed", "topic", t.name.String(), "error", err)
	}
	b.release(t.name, s)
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
	if b.shortage.lasts() {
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
			b.trimOldest([]*Topic{t}, excess)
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
	if b.shortage.justNow() || st.Quota > 0 && st.BacklogBytes >= st.Quota {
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
			t.mu.Lock()
			t.kickAllLocked(b.overQuota())
			t.mu.Unlock()
		}
	}
}

// waiting are the store's records, and the sum of their live bytes, less what has been acknowledged
// or dropped and is not saved: that may take a second.
func (b *Broker) waiting() (records []edge.TopicSummary, live int64) {
	records, open := b.store.Summaries(), map[edge.TopicName]*Topic{}
	for _, t := range b.openTopics() {
		open[t.name] = t
	}
	for i := range records {
		r := &records[i]
		if t := open[r.Name]; t != nil {
			r.BacklogBytes = min(r.BacklogBytes, t.backlogBytes())
		}
		live += r.BacklogBytes
	}
	return records, live
}

// dropOldest advances the slowest cursors of the topics with most live bytes until so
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
		excess -= t.dropOldest(min(excess, r.BacklogBytes), "the store is full, oldest messages are dropped")
	}
}

// dropOldest acknowledges the oldest entries for every cursor that stands before them,
// about so many bytes, and returns how many bytes that were. It logs warning if it drops any.
func (t *Topic) dropOldest(bytes int64, warning string) int64 {
	spans := t.ledger.Ledgers()
	subs := *t.wakes.Load()
	from := slowestDurable(subs, spans) // the others hold nothing that counts for the quota
	upTo := spans.PositionAfterBytes(from, bytes)
	var dropped int64
	for _, s := range subs {
		dropped += s.drop(upTo, edge.DropFull, nil)
	}
	if dropped > 0 {
		t.broker.counts.dropped.Add(dropped)
		t.broker.opts.Logger.Warn(warning, "topic", t.name.String(),
			"entries", dropped, "up to", upTo.String())
	}
	return spans.BytesBetween(from, upTo)
}
