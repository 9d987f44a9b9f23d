package topic

import (
	"errors"
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
)

// slowestDurable is the mark-delete of the slowest durable one, the end without any.
func slowestDurable(subs []*Subscription, spans edge.LedgerList) edge.Position {
	at := spans.End()
	for _, s := range subs {
		if s.durable {
			at = edge.Min(at, *s.markDelete.Load())
		}
	}
	return at
}

// overSize is how many bytes of backlog there are beyond nine tenths of the topic's
// quota; false if the quota is kept.
func (t *Topic) overSize(q *catalog.BacklogQuota) (excess int64, over bool) {
	if q == nil || q.Size < 0 {
		return 0, false
	}
	have := t.BacklogBytes()
	return have - q.Size/10*9, have >= q.Size
}

// BacklogBytes are those behind the slowest durable subscription.
func (t *Topic) BacklogBytes() int64 {
	spans := t.ledger.Ledgers()
	return spans.BytesBetween(slowestDurable(*t.wakes.Load(), spans), spans.End())
}

// overAge reports whether the oldest entry that is not acknowledged is too old. It reads.
func (t *Topic) overAge(q *catalog.BacklogQuota) (over bool, err error) {
	if q == nil || q.Time <= 0 {
		return false, nil
	}
	age, err := t.backlogAge()
	return age > q.Time*1000, err
}

// backlogAge is the age of that entry in ms, 0 without one.
func (t *Topic) backlogAge() (ms int64, err error) {
	spans := t.ledger.Ledgers()
	p, ok := spans.After(slowestDurable(t.ageing(), spans))
	if !ok {
		return 0, nil
	}
	now := t.env.Clock.Snapshot()
	err = t.ledger.Scan(edge.Range{p, p}, func(_ edge.Position, f edge.EntryMetadata) bool {
		ms = now.Age(&f)
		return false
	})
	return ms, err
}

// QuotaReport is how a topic stands by its backlog quotas.
type QuotaReport struct {
	Oldest    time.Duration // age of the backlog
	Verdict   string        // "kept", or which is exceeded and its policy
	NextCheck time.Duration // until present producers are closed or messages dropped for it
}

// Quota looks now, for which it reads.
func (t *Topic) Quota() (QuotaReport, error) {
	age, err := t.backlogAge()
	rules := t.policies.Load()
	r := QuotaReport{time.Duration(age) * time.Millisecond, "kept", t.env.Host.NextMaintenance()}
	if _, over := t.overSize(rules.BacklogSize); over {
		r.Verdict = "destination_storage exceeded: " + rules.BacklogSize.Policy
	} else if _, seconds := rules.BacklogLimits(); seconds > 0 && age > seconds*1000 {
		r.Verdict = "message_age exceeded: " + rules.BacklogAge.Policy
	}
	return r, err
}

// backlogRefusal says why the topic admits no producer now, nil if it does. It may read.
func (t *Topic) backlogRefusal() error {
	rules := t.policies.Load()
	if _, over := t.overSize(rules.BacklogSize); over {
		if err := rules.BacklogSize.Err(); err != nil {
			return err
		}
	}
	over, err := t.overAge(rules.BacklogAge)
	switch {
	case err != nil:
		return fmt.Errorf("%w: age of the backlog: %w", edge.ErrStorage, err)
	case over:
		return rules.BacklogAge.Err()
	}
	return nil
}

// enforceBacklog closes all producers of a topic that is over its quota, or drops what
// is too much.
func (t *Topic) enforceBacklog() {
	rules := t.policies.Load()
	if rules.BacklogSize == nil && rules.BacklogAge == nil || !t.name.IsPersistent() {
		t.quotaBlocked.Store(false)
		return
	}
	if q := rules.BacklogSize; q != nil && q.Policy == catalog.QuotaEvict {
		if excess, over := t.overSize(q); over {
			t.DropOldest(excess, "backlog quota exceeded; dropped the oldest messages")
		}
	}
	if q := rules.BacklogAge; q != nil && q.Policy == catalog.QuotaEvict && q.Time > 0 {
		t.dropOlder(q.Time * 1000)
	}
	err := t.backlogRefusal()
	t.quotaBlocked.Store(errors.Is(err, edge.ErrQuotaHold) || errors.Is(err, edge.ErrQuotaFail))
	if err != nil {
		t.mu.Lock()
		t.kickAllLocked(err)
		t.mu.Unlock()
	}
}

// dropOlder acknowledges for all subscriptions what is older than so many ms, as far as
// it lies in front of the first entry that is not.
func (t *Topic) dropOlder(ms int64) {
	spans := t.ledger.Ledgers()
	now := t.env.Clock.Snapshot()
	subs := t.ageing()
	upTo, ok := t.olderThan(spans, slowestDurable(subs, spans), &now, ms)
	if !ok {
		return
	}
	for _, s := range subs {
		s.drop(upTo, edge.DropAge, nil)
	}
}

// hasRoom says why a producer is not admitted for what the broker or the topic holds.
func (t *Topic) hasRoom() error {
	err := t.env.Host.CheckStoreQuota()
	if err == nil {
		err = t.backlogRefusal()
	}
	if err != nil {
		return fmt.Errorf("%w: cannot create producer on topic %s", err, t.name)
	}
	return nil
}

// DropOldest acknowledges the oldest entries for every cursor that stands before them,
// about so many bytes, and returns how many bytes that were. It logs warning if it drops any.
func (t *Topic) DropOldest(bytes int64, warning string) int64 {
	spans := t.ledger.Ledgers()
	subs := *t.wakes.Load()
	from := slowestDurable(subs, spans) // the others hold nothing that counts for the quota
	upTo := spans.PositionAfterBytes(from, bytes)
	var dropped int64
	for _, s := range subs {
		dropped += s.drop(upTo, edge.DropFull, nil)
	}
	if dropped > 0 {
		t.env.counts.dropped.Add(dropped)
		t.env.cfg.Logger.Warn(warning, "topic", t.name.String(),
			"entries", dropped, "up to", upTo.String())
	}
	return spans.BytesBetween(from, upTo)
}

// QuotaBlocked reports whether a backlog quota rejected producers at the last call of Maintain.
func (t *Topic) QuotaBlocked() bool { return t.quotaBlocked.Load() }
