package broker

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
)

// storeQuota enforces the store's quota on the total backlog, according to Options.WhenFull.
type storeQuota struct {
	broker    *Broker
	allowance atomic.Int64  // bytes that may be stored before the next check
	checkDue  chan struct{} // capacity one; asks the monitor for a check
}

// checkProducer returns an error while the store is too full for new producers.
func (q *storeQuota) checkProducer() error {
	if q.broker.opts.WhenFull == FullDropOldest {
		return nil
	}
	st := q.broker.store.Stats()
	if q.broker.env.DiskFullBackoff() || st.Quota > 0 && st.BacklogBytes >= st.Quota {
		return q.err()
	}
	return nil
}

// err returns the error that producers get at the quota.
func (q *storeQuota) err() error {
	if q.broker.opts.WhenFull == FullFail {
		return edge.ErrQuotaFail
	}
	return edge.ErrQuotaHold
}

// quotaSteps limits the checks that publishing triggers to one per 1/quotaSteps of the quota.
const quotaSteps = 64

// renewAllowance schedules the next check for when enough bytes are stored to reach the quota. A
// burst can therefore exceed the quota by only one step, plus what is admitted during the check. It
// returns the store's statistics.
func (q *storeQuota) renewAllowance() edge.StoreStats {
	left := q.allowance.Load() // bytes stored from here on may be missing from st, so they stay deducted
	st := q.broker.store.Stats()
	room := max(st.Quota-st.BacklogBytes, st.Quota/quotaSteps)
	if st.Quota <= 0 {
		room = math.MaxInt64 / 2
	}
	q.allowance.Add(room - left)
	return st
}

// enforce disconnects all producers or drops the oldest messages if the backlog has reached the
// quota.
func (q *storeQuota) enforce() {
	st := q.renewAllowance()
	if st.Quota <= 0 || st.BacklogBytes < st.Quota {
		return
	}
	summaries, backlog := q.backlogs()
	switch {
	case backlog < st.Quota:
	case q.broker.opts.WhenFull == FullDropOldest:
		q.dropOldest(summaries, backlog-st.Quota/10*9)
	default:
		for _, t := range q.broker.topics.snapshot() {
			t.DisconnectProducers(q.err())
		}
	}
}

// backlogs returns the store's summaries and their total backlog in bytes. It excludes entries that
// are acknowledged or dropped but whose cursor is not saved yet, which can take a second.
func (q *storeQuota) backlogs() (summaries []edge.TopicSummary, total int64) {
	summaries, open := q.broker.store.Summaries(), map[edge.TopicName]*topic.Topic{}
	for _, t := range q.broker.topics.snapshot() {
		open[t.Name()] = t
	}
	for i := range summaries {
		r := &summaries[i]
		if t := open[r.Name]; t != nil {
			r.BacklogBytes = min(r.BacklogBytes, t.Retention().BacklogBytes())
		}
		total += r.BacklogBytes
	}
	return summaries, total
}

// dropOldest drops excess bytes of the oldest messages, starting with the topic that has the
// largest backlog.
func (q *storeQuota) dropOldest(summaries []edge.TopicSummary, excess int64) {
	summaries = slices.DeleteFunc(summaries, func(summary edge.TopicSummary) bool { return !summary.Name.IsTopic() })
	slices.SortFunc(summaries, func(a, b edge.TopicSummary) int { return cmp.Compare(b.BacklogBytes, a.BacklogBytes) })
	for _, summary := range summaries {
		if excess <= 0 || summary.BacklogBytes == 0 {
			return
		}
		ctx, cancel := context.WithTimeout(q.broker.ctx, 10*time.Second)
		t, err := q.broker.Open(ctx, summary.Name, false)
		cancel()
		if err != nil {
			continue
		}
		excess -= t.Retention().DropOldest(min(excess, summary.BacklogBytes), "the store is full; dropped the oldest messages")
	}
}
