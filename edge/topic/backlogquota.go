package topic

import (
	"errors"
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
)

// minDurableMarkDelete is the mark-delete of the slowest durable one, the end without any.
func minDurableMarkDelete(subs []*Subscription, ledgers edge.LedgerList) edge.Position {
	at := ledgers.End()
	for _, s := range subs {
		if s.durable {
			at = edge.Min(at, *s.markDelete.Load())
		}
	}
	return at
}

// exceedsSize is how many bytes of backlog there are beyond nine tenths of the topic's
// quota; false if the quota is kept.
func (re *Retention) exceedsSize(q *catalog.BacklogQuota) (excess int64, over bool) {
	if q == nil || q.Size < 0 {
		return 0, false
	}
	have := re.BacklogBytes()
	return have - q.Size/10*9, have >= q.Size
}

// BacklogBytes are those behind the slowest durable subscription.
func (re *Retention) BacklogBytes() int64 {
	ledgers := re.topic.log.Ledgers()
	return ledgers.BytesBetween(minDurableMarkDelete(*re.topic.subs.snapshot.Load(), ledgers), ledgers.End())
}

// exceedsAge reports whether the oldest entry that is not acknowledged is too old. It reads.
func (re *Retention) exceedsAge(q *catalog.BacklogQuota) (over bool, err error) {
	if q == nil || q.Time <= 0 {
		return false, nil
	}
	age, err := re.backlogAge()
	return age > q.Time*1000, err
}

// backlogAge is the age of that entry in ms, 0 without one.
func (re *Retention) backlogAge() (ms int64, err error) {
	ledgers := re.topic.log.Ledgers()
	p, ok := ledgers.After(minDurableMarkDelete(re.expirable(), ledgers))
	if !ok {
		return 0, nil
	}
	now := re.topic.env.Clock.Snapshot()
	err = re.topic.log.Scan(edge.Range{First: p, Last: p}, func(_ edge.Position, f edge.EntryMetadata) bool {
		ms = now.Age(&f)
		return false
	})
	return ms, err
}

// QuotaStatus is how a topic stands by its backlog quotas.
type QuotaStatus struct {
	Oldest    time.Duration // age of the backlog
	Verdict   string        // "kept", or which is exceeded and its policy
	NextCheck time.Duration // until present producers are closed or messages dropped for it
}

// QuotaStatus looks now, for which it reads.
func (re *Retention) QuotaStatus() (QuotaStatus, error) {
	age, err := re.backlogAge()
	policies := re.topic.policies.Load()
	r := QuotaStatus{time.Duration(age) * time.Millisecond, "kept", re.topic.env.Host.NextMaintenance()}
	if _, over := re.exceedsSize(policies.BacklogSize); over {
		r.Verdict = "destination_storage exceeded: " + policies.BacklogSize.Policy
	} else if _, seconds := policies.BacklogLimits(); seconds > 0 && age > seconds*1000 {
		r.Verdict = "message_age exceeded: " + policies.BacklogAge.Policy
	}
	return r, err
}

// checkQuota says why the topic admits no producer now, nil if it does. It may read.
func (re *Retention) checkQuota() error {
	policies := re.topic.policies.Load()
	if _, over := re.exceedsSize(policies.BacklogSize); over {
		if err := policies.BacklogSize.Err(); err != nil {
			return err
		}
	}
	over, err := re.exceedsAge(policies.BacklogAge)
	switch {
	case err != nil:
		return fmt.Errorf("%w: age of the backlog: %w", edge.ErrStorage, err)
	case over:
		return policies.BacklogAge.Err()
	}
	return nil
}

// enforceQuota closes all producers of a topic that is over its quota, or drops what
// is too much.
func (re *Retention) enforceQuota() {
	policies := re.topic.policies.Load()
	if policies.BacklogSize == nil && policies.BacklogAge == nil || !re.topic.name.IsPersistent() {
		re.quotaBlocked.Store(false)
		return
	}
	if q := policies.BacklogSize; q != nil && q.Policy == catalog.QuotaEvict {
		if excess, over := re.exceedsSize(q); over {
			re.DropOldest(excess, "backlog quota exceeded; dropped the oldest messages")
		}
	}
	if q := policies.BacklogAge; q != nil && q.Policy == catalog.QuotaEvict && q.Time > 0 {
		re.dropOlderThan(q.Time * 1000)
	}
	err := re.checkQuota()
	re.quotaBlocked.Store(errors.Is(err, edge.ErrQuotaHold) || errors.Is(err, edge.ErrQuotaFail))
	if err != nil {
		re.topic.mu.Lock()
		re.topic.producers.disconnectAllLocked(err)
		re.topic.mu.Unlock()
	}
}

// dropOlderThan acknowledges for all subscriptions what is older than so many ms, as far as
// it lies in front of the first entry that is not.
func (re *Retention) dropOlderThan(ms int64) {
	ledgers := re.topic.log.Ledgers()
	now := re.topic.env.Clock.Snapshot()
	subs := re.expirable()
	upTo, ok := re.lastOlderThan(ledgers, minDurableMarkDelete(subs, ledgers), &now, ms)
	if !ok {
		return
	}
	for _, s := range subs {
		s.drop(upTo, edge.DropAge, nil)
	}
}

// checkNewProducer says why a producer is not admitted for what the broker or the topic holds.
func (re *Retention) checkNewProducer() error {
	err := re.topic.env.Host.CheckStoreQuota()
	if err == nil {
		err = re.checkQuota()
	}
	if err != nil {
		return fmt.Errorf("%w: cannot create producer on topic %s", err, re.topic.name)
	}
	return nil
}

// DropOldest acknowledges the oldest entries for every cursor that stands before them,
// about so many bytes, and returns how many bytes that were. It logs warning if it drops any.
func (re *Retention) DropOldest(bytes int64, warning string) int64 {
	ledgers := re.topic.log.Ledgers()
	subs := *re.topic.subs.snapshot.Load()
	from := minDurableMarkDelete(subs, ledgers) // the others hold nothing that counts for the quota
	upTo := ledgers.PositionAfterBytes(from, bytes)
	var dropped int64
	for _, s := range subs {
		dropped += s.drop(upTo, edge.DropFull, nil)
	}
	if dropped > 0 {
		re.topic.env.counts.dropped.Add(dropped)
		re.topic.env.cfg.Logger.Warn(warning, "topic", re.topic.name.String(),
			"entries", dropped, "up to", upTo.String())
	}
	return ledgers.BytesBetween(from, upTo)
}

// QuotaBlocked reports whether a backlog quota rejected producers at the last call of Maintain.
func (re *Retention) QuotaBlocked() bool { return re.quotaBlocked.Load() }
