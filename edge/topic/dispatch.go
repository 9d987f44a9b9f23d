package topic

import (
	"errors"
	"math"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/cursor"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// plannedRead is a dispatcher's plan together with the compacted ledger that it refers to.
type plannedRead struct {
	dispatch.Plan
	compacted *compaction.Ledger // nil to read the topic
	// readTo is set by a read of the compacted ledger: each entry up to it was returned or compacted away.
	readTo edge.Position
}

// memoryRetry is when to look again for memory that other subscriptions hold.
const memoryRetry = time.Second

// readRetry is the pause after a read that failed.
const readRetry = time.Second

// readLoop tracks the goroutine that dispatches a subscription. The goroutine exists only while
// there is work, so an idle subscription costs no stack.
type readLoop struct {
	mu      sync.Mutex // leaf lock
	running bool
	woken   bool // since the goroutine last started to look for work
	stopped bool
	wg      sync.WaitGroup
}

// wake starts the read loop, or makes the running one look for work again. It does not block and
// may be called with any lock held.
func (s *Subscription) wake() {
	l := &s.loop
	l.mu.Lock()
	defer l.mu.Unlock()
	l.woken = true
	if l.running || l.stopped {
		return
	}
	l.running = true
	l.wg.Go(func() {
		for l.takeWakeup() {
			for s.step() {
			}
		}
	})
}

// takeWakeup consumes a pending wakeup. If there is none, the goroutine must exit.
func (l *readLoop) takeWakeup() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running, l.woken = l.woken, false
	return l.running
}

// stop prevents new goroutines and reports whether none is running.
func (l *readLoop) stop() (idle bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	return !l.running
}

// stopAndWait stops the loop and waits for its goroutine. The subscription must be closed.
func (l *readLoop) stopAndWait() {
	l.stop()
	l.wg.Wait()
}

// step plans one read, performs it and dispatches the entries. It returns false when there is
// nothing to do until the next wake.
func (s *Subscription) step() bool {
	var p plannedRead
	s.mu.Lock()
	s.ignoreAppends.Store(false) // first, so that an append after viewLocked wakes the loop
	v := s.viewLocked()
	ok := s.planLocked(&v, &p)
	s.ignoreAppends.Store(p.IgnoreAppends)
	generation := s.generation
	s.mu.Unlock()
	if len(p.ScanLedgers) > 0 {
		return s.scanDelayed(p.ScanLedgers)
	}
	if !ok {
		return false
	}
	batch, lease, err := s.fetch(&v, &p)
	if p.compacted != nil && (errors.Is(err, edge.ErrClosed) || errors.Is(err, compaction.ErrLedgerGone)) {
		return true
	}
	if err != nil {
		s.readFailed(err)
		return false
	}
	s.mu.Lock()
	v = s.viewLocked()
	more := s.assignLocked(&v, &p, &batch, generation, &lease)
	receivers := s.unflushed
	s.unflushed = nil
	s.mu.Unlock()
	lease.Release()
	for _, r := range receivers {
		r.Flush()
	}
	return more
}

func (s *Subscription) viewLocked() dispatch.Bounds {
	v := s.boundsLocked()
	v.MessagesPerEntry = s.messagesPerEntry
	v.Now, v.WallMillis = time.Now(), s.topic.env.cfg.Clock().UnixMilli()
	v.DueMillis, v.ReceivedAt = v.WallMillis-1, s.topic.env.arrival // clients round down: the millisecond has to be over
	if !s.topic.policies.Load().DelaysDelivery() {
		v.DueMillis = math.MaxInt64
	}
	return v
}

// boundsLocked is a view without the time.
func (s *Subscription) boundsLocked() dispatch.Bounds {
	v := dispatch.Bounds{Ledgers: s.topic.ledger.Ledgers()}
	v.Limit = s.topic.readable(v.Ledgers)
	if s.follow != nil {
		v.Limit = edge.Min(v.Limit, *s.follow.marked.Load())
	}
	return v
}

// planLocked says what to read now, and arms the timer.
func (s *Subscription) planLocked(v *dispatch.Bounds, p *plannedRead) bool {
	if s.closed != nil || s.pause != nil || len(s.consumers) == 0 {
		p.IgnoreAppends = true
		return false
	}
	previous := s.paused
	s.tellEndLocked(v)
	compacted := s.topic.compactor.Ledger()
	if compacted != nil {
		v.CompactionHorizon = &compacted.State().Horizon
	}
	if p.Plan = s.dispatcher.Plan(v); p.Compacted {
		p.compacted = compacted
	}
	s.paused = p.Paused
	wants := len(p.Ranges) > 0 && p.MaxEntries > 0 && s.limitRateLocked(v, p)
	if s.paused == edge.NotPaused && len(p.Ranges) == 0 && p.MaxEntries > 0 && s.heldByTransactionLocked(v) {
		s.paused = edge.PausedTransaction
	}
	if s.paused == edge.PausedPendingMemory || s.paused == edge.PausedAckMemory { // others may free it
		if at := v.Now.Add(memoryRetry); p.WakeAt.IsZero() || at.Before(p.WakeAt) {
			p.WakeAt = at
		}
	}
	s.notePauseLocked(previous, v.Now)
	s.wakeAtLocked(p.WakeAt, v.Now)
	return wants
}

// wakeAtLocked arms the subscription's one timer.
func (s *Subscription) wakeAtLocked(at, now time.Time) {
	switch {
	case at.IsZero() || s.closed != nil:
		return
	case s.timer == nil:
		s.timer = time.AfterFunc(at.Sub(now), s.wake)
	default:
		s.timer.Reset(at.Sub(now))
	}
}

// assignLocked hands a batch out. A batch that was read before a seek or a rewind is
// dropped: what it holds is read again.
func (s *Subscription) assignLocked(v *dispatch.Bounds, p *plannedRead, b *edge.ReadResult, generation uint64, g *memory.Lease) bool {
	if s.closed != nil || s.pause != nil {
		return false
	}
	if s.generation != generation {
		return true
	}
	if p.compacted != nil {
		return s.assignCompactedLocked(v, p, b, g)
	}
	if len(b.Lost) > 0 {
		s.damagedLocked(v, b)
		s.loseLocked(v, b.Lost)
		p.Progressed = true
	}
	for i := range b.Entries {
		e := &b.Entries[i]
		switch {
		case s.cursor.Acked(e.Position): // since it was planned
			s.dispatcher.Acked(e.Position, cursor.AckResult{Complete: true})
			p.Progressed = true
		case e.Meta.Marker != 0 || e.Meta.InTxn && s.topic.Aborted(e.Position, &e.Meta):
			s.ackLocked(v, e.Position, nil)
			s.changedLocked(nil)
			p.Progressed = true
		case s.passesLocked(e.Position):
			if s.kind == edge.KeyShared {
				s.txns.SetKeyHash(e.Position, e.Meta.KeyHash)
			}
			s.dispatcher.Skip(&p.Plan, e.Position)
		default:
			s.messagesPerEntry += (float64(e.Meta.Messages) - s.messagesPerEntry) / 16
			if !s.dispatcher.Offer(v, &p.Plan, e, g) {
				return p.Progressed
			}
		}
	}
	return p.Progressed // without progress the next wake tells when to look again
}

// loseLocked lets ranges that are gone or damaged count as acknowledged.
func (s *Subscription) loseLocked(v *dispatch.Bounds, lost []edge.Range) {
	s.topic.counts.lost.Add(int64(len(lost)))
	s.topic.env.counts.lost.Add(int64(len(lost)))
	s.topic.env.cfg.Logger.Warn("entries are gone or damaged and are skipped",
		"topic", s.topic.name.String(), "subscription", s.name, "first", lost[0].First.String(),
		"last", lost[len(lost)-1].Last.String())
	s.cursor.AckLost(v.Ledgers, lost)
	for _, r := range lost {
		s.dispatcher.Drop(r)
	}
	s.changedLocked(nil)
}

// queuedEntryBytes is the least memory of a delivery that waits for a client.
const queuedEntryBytes = 384

// countLocked counts a delivery, or with negative numbers takes one back.
func (s *Subscription) countLocked(c *Consumer, messages, bytes int, again bool) {
	c.flow.UsePermits(messages)
	c.msgOut.Add(int64(messages))
	c.bytesOut.Add(int64(bytes))
	s.counts.out(int64(messages), int64(bytes))
	s.topic.counts.out(int64(messages), int64(bytes))
	s.topic.env.counts.out(int64(messages), int64(bytes))
	if again {
		c.redelivered.Add(int64(messages))
		s.redelivers.Add(int64(messages))
	}
}

func (c *Consumer) deliveredEpoch() int64 {
	if c.opts.Type.IsShared() {
		return -1
	}
	return c.epoch
}

// tellEndLocked tells the consumers of a terminated topic, each once, that all is
// acknowledged.
func (s *Subscription) tellEndLocked(v *dispatch.Bounds) {
	if !s.topic.terminatedNow.Load() || s.cursor.Backlog(v.Ledgers) > 0 {
		return
	}
	for _, c := range s.consumers {
		if !c.ended {
			c.ended = true
			c.recv.EndReached()
		}
	}
}
