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

// checkProducer says why no producer is admitted now, nil if one is.
func (s *storeQuota) checkProducer() error {
	if s.broker.opts.WhenFull == FullDropOldest {
		return nil
	}
	st := s.broker.store.Stats()
	if s.broker.env.DiskFullBackoff() || st.Quota > 0 && st.BacklogBytes >= st.Quota {
		return s.err()
	}
	return nil
}

// err is what producers are told at the quota.
func (s *storeQuota) err() error {
	if s.broker.opts.WhenFull == FullFail {
		return edge.ErrQuotaFail
	}
	return edge.ErrQuotaHold
}

// quotaSteps is into how many steps the quota is cut: publishing has it looked at once in each at most.
const quotaSteps = 64

// renewAllowance has the quota looked at again when so much has been stored as could reach it, so that no burst
// passes it by more than a step and what is admitted meanwhile. It returns how the store stands.
func (s *storeQuota) renewAllowance() edge.StoreStats {
	left := s.allowance.Load() // what is stored from now on may not be in the figures, and stays counted
	st := s.broker.store.Stats()
	room := max(st.Quota-st.BacklogBytes, st.Quota/quotaSteps)
	if st.Quota <= 0 {
		room = math.MaxInt64 / 2
	}
	s.allowance.Add(room - left)
	return st
}

// enforce closes all producers while live bytes are over the quota, or makes room.
func (s *storeQuota) enforce() {
	st := s.renewAllowance()
	if st.Quota <= 0 || st.BacklogBytes < st.Quota {
		return
	}
	records, live := s.backlogs()
	switch {
	case live < st.Quota:
	case s.broker.opts.WhenFull == FullDropOldest:
		s.dropOldest(records, live-st.Quota/10*9)
	default:
		for _, t := range s.broker.topics.snapshot() {
			t.DisconnectProducers(s.err())
		}
	}
}

// backlogs are the store's records, and the sum of their live bytes, less what has been acknowledged
// or dropped and is not saved: that may take a second.
func (s *storeQuota) backlogs() (records []edge.TopicSummary, live int64) {
	records, open := s.broker.store.Summaries(), map[edge.TopicName]*topic.Topic{}
	for _, t := range s.broker.topics.snapshot() {
		open[t.Name()] = t
	}
	for i := range records {
		r := &records[i]
		if t := open[r.Name]; t != nil {
			r.BacklogBytes = min(r.BacklogBytes, t.Retention().BacklogBytes())
		}
		live += r.BacklogBytes
	}
	return records, live
}

// DropOldest advances the slowest cursors of the topics with most live bytes until so
// many bytes are free.
func (s *storeQuota) dropOldest(records []edge.TopicSummary, excess int64) {
	records = slices.DeleteFunc(records, func(r edge.TopicSummary) bool { return r.Name.IsCompactedLog() })
	slices.SortFunc(records, func(a, b edge.TopicSummary) int { return cmp.Compare(b.BacklogBytes, a.BacklogBytes) })
	for _, r := range records {
		if excess <= 0 || r.BacklogBytes == 0 {
			return
		}
		ctx, cancel := context.WithTimeout(s.broker.ctx, 10*time.Second)
		t, err := s.broker.Open(ctx, r.Name, false)
		cancel()
		if err != nil {
			continue
		}
		excess -= t.Retention().DropOldest(min(excess, r.BacklogBytes), "the store is full, oldest messages are dropped")
	}
}
