package topic

import (
	"slices"

	"wayside/edge"
	"wayside/edge/clock"
)

// Time to live (protocol 3.11): what was received longer ago counts as acknowledged on
// every subscription, durable or not, and nobody is told; but not on one that is patient
// (reserved.go). Rounds of housekeeping see to it, so it lasts a few seconds longer.

// ApplyTTL does so on one topic.
func (re *Retention) ApplyTTL() {
	ttl := re.topic.policies.Load().TTL
	if ttl == nil || *ttl <= 0 || !re.topic.name.IsPersistent() {
		return
	}
	spans := re.topic.ledger.Ledgers()
	now := re.topic.env.Clock.Snapshot()
	subs := slices.DeleteFunc(re.ageing(), func(s *Subscription) bool {
		return s.name == edge.CompactionSubscription // what expires may still be a key's newest
	})
	upTo, ok := re.olderThan(spans, slowestOf(subs, spans), &now, *ttl*1000)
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
func (re *Retention) olderThan(spans edge.LedgerList, after edge.Position, now *clock.Snapshot, ms int64) (last edge.Position, ok bool) {
	if after == spans.End() {
		return edge.Position{}, false
	}
	err := re.topic.ledger.Scan(edge.Range{after.Next(), spans.End()}, func(p edge.Position, f edge.EntryMetadata) bool {
		if now.Age(&f) <= ms {
			return false
		}
		last, ok = p, true
		return true
	})
	if err != nil {
		re.topic.env.cfg.Logger.Warn("the age of a backlog cannot be read", "topic", re.topic.name.String(), "error", err)
		return edge.Position{}, false
	}
	return last, ok
}
