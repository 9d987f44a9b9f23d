package topic

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
)

// counters count what passes, since their owner was made.
type counters struct {
	msgIn, bytesIn   atomic.Int64
	msgOut, bytesOut atomic.Int64
	lost             atomic.Int64 // ranges that were gone or damaged
	dropped          atomic.Int64 // entries that gave way when the store was full, messages that nobody could take
	rate             rate
}

func (c *counters) in(messages, bytes int64) {
	c.msgIn.Add(messages)
	c.bytesIn.Add(bytes)
}

func (c *counters) out(messages, bytes int64) {
	c.msgOut.Add(messages)
	c.bytesOut.Add(bytes)
}

// rate remembers counts of about a minute ago, to say how fast they grow. It takes
// memory only once somebody has asked.
type rate struct{ past atomic.Pointer[rateState] }

type rateState struct {
	mu       sync.Mutex
	at, was  time.Time
	now, old [5]int64
}

// rateWindow is the least time that a rate is averaged over; Pulsar's is a minute.
const rateWindow = time.Minute

// per returns the growth per second of the given counts over the last minute or two.
func (r *rate) per(t time.Time, counts [5]int64) (perSecond [5]float64) {
	if r.past.Load() == nil {
		r.past.CompareAndSwap(nil, &rateState{at: t, was: t, now: counts, old: counts})
	}
	return r.past.Load().per(t, counts)
}

func (r *rateState) per(t time.Time, counts [5]int64) (perSecond [5]float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.Sub(r.at) >= rateWindow {
		r.was, r.old = r.at, r.now
		r.at, r.now = t, counts
	}
	if d := t.Sub(r.was).Seconds(); d >= 1 {
		for i := range counts {
			perSecond[i] = float64(counts[i]-r.old[i]) / d
		}
	}
	return perSecond
}

func (c *counters) rates(t time.Time) [5]float64 {
	return c.rate.per(t, [5]int64{c.msgIn.Load(), c.bytesIn.Load(), c.msgOut.Load(), c.bytesOut.Load(), c.dropped.Load()})
}

// Stats is a snapshot of the topic.
func (t *Topic) Stats() edge.TopicStats {
	now := time.Now()
	spans := t.ledger.Ledgers()
	c := &t.counts
	r := c.rates(now)
	st := edge.TopicStats{
		Name: t.name, IncarnationID: t.ledger.IncarnationID(), Ledgers: spans,
		MsgIn: c.msgIn.Load(), BytesIn: c.bytesIn.Load(), MsgOut: c.msgOut.Load(), BytesOut: c.bytesOut.Load(),
		RateIn: r[0], ThroughputIn: r[1], RateOut: r[2], ThroughputOut: r[3],
		Dropped: c.dropped.Load(), DropRate: r[4],
		Subscriptions: map[string]edge.SubscriptionStats{}, Deduplication: t.dedup.deduplicates(),
	}
	st.Entries, _, st.StorageSize = spans.Totals()
	st.Transactions, st.Committed, st.Aborted = t.txns.txnCounts()
	st.QuotaSize, st.QuotaTime = t.policies.Load().BacklogLimits()
	st.Compaction = t.Compaction()
	if compacted := t.compactor.Ledger(); compacted != nil {
		st.CompactedEntries, st.CompactedBytes = compacted.State().Entries, compacted.Bytes()
	}
	t.tail.lastMu.Lock()
	st.LastPublish = t.tail.published
	t.tail.lastMu.Unlock()
	t.mu.Lock()
	st.Created = t.state.Created
	st.Waiting, st.Terminated, st.Epoch, st.Properties = len(t.producers.queue), t.state.Terminated, t.state.Epoch-1, t.state.Properties
	producers := t.producers.allProducersLocked()
	subs := *t.subs.wakes.Load()
	if h := t.publishLimiter.Load(); h != nil {
		st.RateLimited = h.timesLimited
	}
	t.mu.Unlock()
	st.Publishers = slices.Grow(st.Publishers, len(producers))
	for _, p := range producers {
		st.Publishers = append(st.Publishers, p.stats(now))
	}
	for _, s := range subs {
		ss := s.stats(now, spans)
		st.BacklogSize = max(st.BacklogSize, ss.BacklogBytes)
		st.Subscriptions[s.name] = ss
	}
	return st
}

func (p *Producer) stats(now time.Time) edge.ProducerStats {
	r := p.rate.per(now, [5]int64{p.msgIn.Load(), p.bytesIn.Load()})
	return edge.ProducerStats{
		ID: p.opts.ID, Name: p.name, Address: p.peer.Address(), Version: p.peer.Version(), Connected: p.since,
		Metadata: p.opts.Metadata, Access: p.opts.Access,
		MsgIn: p.msgIn.Load(), BytesIn: p.bytesIn.Load(), RateIn: r[0], ThroughputIn: r[1],
	}
}

func (s *Subscription) stats(now time.Time, spans edge.LedgerList) edge.SubscriptionStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.counts.rates(now)
	st := edge.SubscriptionStats{
		Type: s.kind, Typed: s.typed, Durable: s.durable && s.topic.name.IsPersistent(),
		Backlog: s.cursor.Backlog(spans), BacklogBytes: s.cursor.BacklogBytes(spans),
		MsgOut: s.counts.msgOut.Load(), BytesOut: s.counts.bytesOut.Load(), Redelivered: s.redelivered.Load(),
		RateOut: r[2], ThroughputOut: r[3], MarkDelete: s.cursor.MarkDelete(), Holes: s.cursor.AckedRanges(),
		Properties: s.cursor.Properties(), LastAck: s.lastAck.Load(), LastFlow: s.lastFlow.Load(),
		LastSent: s.lastSent.Load(), LastMove: s.lastMove.Load(),
		OutOfOrder: s.outOfOrder, Sticky: s.sticky, Paused: s.pauses.currentLocked().String(), Dropped: s.counts.dropped.Load(), DropRate: r[4],
		Expired: s.expired.Load(), LastExpire: s.lastExpired.Load(),
	}
	st.Missing, st.Gaps = s.gaps.reported, len(s.cursor.Gaps)
	if st.Gaps > 0 {
		st.BehindGaps = s.cursor.Gaps[st.Gaps-1].Last + 1
	}
	s.cursor.Gaps.Count(&st.Missing)
	s.dispatcher.FillStats(&st)
	st.Consumers = slices.Grow(st.Consumers, len(s.consumers))
	for _, c := range s.consumers {
		st.Consumers = append(st.Consumers, c.statsLocked(now, st.Backlog))
	}
	return st
}

// Stats is a snapshot of the consumer.
func (c *Consumer) Stats() edge.ConsumerStats {
	s := c.sub
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.statsLocked(time.Now(), s.cursor.Backlog(s.topic.ledger.Ledgers()))
}

func (c *Consumer) statsLocked(now time.Time, backlog int64) edge.ConsumerStats {
	r := c.rate.per(now, [5]int64{c.msgOut.Load(), c.bytesOut.Load(), c.redelivered.Load()})
	st := edge.ConsumerStats{
		ID: c.opts.ID, Name: c.opts.Consumer, Address: c.peer.Address(), Version: c.peer.Version(), Connected: c.since,
		Metadata: c.opts.Metadata, Kind: c.opts.Type, Permits: int64(c.flow.Permits()), Unacked: int64(c.flow.Unacked()), Blocked: c.flow.Blocked(),
		MsgOut: c.msgOut.Load(), BytesOut: c.bytesOut.Load(), Redelivered: c.redelivered.Load(),
		RateOut: r[0], ThroughputOut: r[1], RateRedeliver: r[2],
		LastAck: c.lastAck.Load(), LastSent: c.lastSent.Load(), LastFlow: c.lastFlow.Load(), Backlog: backlog,
	}
	if d, ok := c.sub.dispatcher.(*dispatch.Shared); ok {
		st.Ranges = d.HashRanges(c.flow)
	}
	return st
}

// Counters are the sums over all topics since the broker started.
type Counters struct {
	MsgIn, BytesIn, MsgOut, BytesOut int64
	// Lost counts ranges of entries that were missing or corrupt.
	Lost int64
	// Dropped counts entries dropped by a backlog quota or because the store was full.
	Dropped int64
	// Duplicates counts messages dropped by deduplication.
	Duplicates int64
	// EvictedProducerNames counts unused names whose deduplication state was dropped because of a limit.
	EvictedProducerNames int64
	// Pauses counts how often delivery was paused, by reason.
	Pauses [edge.PauseReasons]int64
}

// Counters returns the current counters. It takes no lock.
func (env *Env) Counters() Counters {
	c := &env.counts
	sum := Counters{
		MsgIn: c.msgIn.Load(), BytesIn: c.bytesIn.Load(), MsgOut: c.msgOut.Load(), BytesOut: c.bytesOut.Load(),
		Lost: c.lost.Load(), Dropped: c.dropped.Load(), Duplicates: env.duplicates.Load(), EvictedProducerNames: env.evictedNames.Load(),
	}
	for reason := range sum.Pauses {
		sum.Pauses[reason] = env.pauses[reason].Load()
	}
	return sum
}

// Rates returns the traffic of all topics per second, averaged over the last minute or two.
func (env *Env) Rates() (msgIn, bytesIn, msgOut, bytesOut float64) {
	r := env.counts.rates(time.Now())
	return r[0], r[1], r[2], r[3]
}

// Gauges describe the current state of a set of loaded topics.
type Gauges struct {
	Open, Producers, Consumers int
	// OwnProducers and ReservedConsumers are the part of Producers and Consumers that belongs to the broker.
	OwnProducers, ReservedConsumers int
	// Paused counts the subscriptions whose delivery is paused, by reason.
	Paused [edge.PauseReasons]int
}

// Measure returns the gauges of topics. It locks each topic and subscription briefly.
func Measure(topics []*Topic) Gauges {
	g := Gauges{Open: len(topics)}
	for _, t := range topics {
		t.mu.Lock()
		g.Producers += len(t.producers.producers) + len(t.producers.queue)
		for _, p := range t.producers.producers {
			if p.opts.Own {
				g.OwnProducers++
			}
		}
		t.mu.Unlock()
		for _, s := range *t.subs.wakes.Load() {
			s.mu.Lock()
			n := len(s.consumers)
			g.Paused[s.pauses.currentLocked()]++
			s.mu.Unlock()
			g.Consumers += n
			if n > 0 && t.Reserved(s.name) {
				g.ReservedConsumers += n
			}
		}
	}
	g.Paused[edge.NotPaused] = 0
	return g
}
