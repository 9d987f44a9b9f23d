package broker

import (
	"slices"

	"wayside/edge"
	"wayside/edge/clock"
)

// Time to live (protocol 3.11): what was received longer ago counts as acknowledged on
// every subscription, durable or not, and nobody is told; but not on one that is patient
// (reserved.go). Rounds of housekeeping see to it, so it lasts a few seconds longer.

// expire does so on one topic.
func (t *Topic) expire() {
	ttl := t.policies.Load().TTL
	if ttl == nil || *ttl <= 0 || !t.name.IsPersistent() {
		return
	}
	spans := t.ledger.Ledgers()
	now := t.broker.clock.Snapshot()
	subs := slices.DeleteFunc(t.ageing(), func(s *Subscription) bool {
		return s.name == edge.CompactionSubscription // what expires may still be a key's newest
	})
	upTo, ok := t.olderThan(spans, slowestOf(subs, spans), &now, *ttl*1000)
	if !ok {
		return
	}
	for _, s := range subs {
		if n := s.drop(upTo, edge.DropAge, nil); n > 0 {
			s.expired.Add(n)
			s.lastExpired.Store(now.Wall)
		}
	}
}

// olderThan is the last of the entries behind a position that are older than so many ms,
// up to the first that is not; false if there is none. It reads.
func (t *Topic) olderThan(spans edge.LedgerList, after edge.Position, now *clock.Snapshot, ms int64) (last edge.Position, ok bool) {
	if after == spans.End() {
		return edge.Position{}, false
	}
	err := t.ledger.Scan(edge.Range{after.Next(), spans.End()}, func(p edge.Position, f edge.EntryMetadata) bool {
		if now.Age(&f) <= ms {
			return false
		}
		last, ok = p, true
		return true
	})
	if err != nil {
		t.broker.opts.Logger.Warn("the age of a backlog cannot be read", "topic", t.name.String(), "error", err)
		return edge.Position{}, false
	}
	return last, ok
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
			t.expire()
		}
	}
}

func (b *Broker) isOpen(name edge.TopicName) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.open[name] != nil
}
