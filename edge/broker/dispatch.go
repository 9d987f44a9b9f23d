package broker

import (
	"math"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// Bounds of one read for dispatch. The bytes are what a slow link can be given at
// once; a single larger entry still comes alone.
const (
	readEntries = 100
	readBytes   = 128 << 10
	readRanges  = 32
)

// readRetry is the pause after a read that failed.
const readRetry = time.Second

// dispatcher is one of the two families: single and shared. It is called with the
// subscription locked and does nothing but decide.
type dispatcher interface {
	// join admits a consumer, or says why not.
	join(c *Consumer) error
	// leave takes a consumer out and keeps what it held for the others.
	leave(c *Consumer)
	// seated is called after the list of consumers has changed.
	seated(s *Subscription)
	// plan says what to read.
	plan(v *view) readPlan
	// offer gives an entry to a consumer. It returns false when reading has to stop there.
	offer(v *view, p *readPlan, e *edge.Entry, g *memory.Lease) bool
	// pass goes by an entry that is acknowledged in a transaction.
	pass(e *edge.Entry, replay bool)
	// taker picks who is to get a message that nobody keeps, nil if it cannot be taken.
	taker(e *edge.Entry) *Consumer
	// acked is told of an acknowledgement; by may be nil.
	acked(p edge.Position, out cursor.AckResult, by *Consumer)
	// skipTo lets everything up to p be forgotten: cumulative acks, seeks, lost ranges.
	skipTo(p edge.Position)
	// lost lets entries be forgotten that are gone or damaged.
	lost(r edge.Range)
	// clear forgets everything about delivered entries.
	clear()
	// freed reports whether acknowledgements since the last call may let entries go
	// that had to wait.
	freed() bool
	// fill tells what stats show of it.
	fill(st *edge.SubscriptionStats)
}

// view is what a decision is made on.
type view struct {
	now     time.Time
	wall    int64                           // ms since 1970
	ripe    int64                           // what is to be delivered at that time may go
	arrival func(*edge.EntryMetadata) int64 // when an entry came, if delays count from then; else nil
	spans   edge.LedgerList
	limit   edge.Position // the last position that may be read
}

// readPlan is what a dispatcher wants from the ledger.
type readPlan struct {
	form    *compacted // to be read from instead of the topic, nil for the topic
	ranges  []edge.Range
	entries int
	room    int // bytes that can be taken, 0 if that is not known
	replay  bool
	deaf    bool      // nobody could take a new entry now
	moved   bool      // set by offer: something came forward, or who was planned for cannot take it any more
	scan    []int64   // ledgers whose delayed entries have to be found again first
	wakeAt  time.Time // when to look again though nothing happens; zero for never
}

// bytes is behind how many no further entry is read.
func (p *readPlan) bytes() int {
	if p.room > 0 {
		return min(p.room, readBytes)
	}
	return readBytes
}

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
	var p readPlan
	s.mu.Lock()
	s.deaf.Store(false) // first, so that an append after viewLocked wakes the loop
	v := s.viewLocked()
	ok := s.planLocked(&v, &p)
	s.deaf.Store(p.deaf)
	generation := s.generation
	s.mu.Unlock()
	if len(p.scan) > 0 {
		return s.scanDelayed(p.scan)
	}
	if !ok {
		return false
	}
	batch, lease, err := s.fetch(&v, &p)
	if p.superseded(err) {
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

func (s *Subscription) viewLocked() view {
	v := s.boundsLocked()
	v.now, v.wall = time.Now(), s.topic.broker.opts.Clock().UnixMilli()
	v.ripe, v.arrival = v.wall-1, s.topic.broker.arrival // clients round down: the millisecond has to be over
	if !s.topic.policies.Load().delays() {
		v.ripe = math.MaxInt64
	}
	return v
}

// boundsLocked is a view without the time.
func (s *Subscription) boundsLocked() view {
	v := view{spans: s.topic.ledger.Ledgers()}
	v.limit = s.topic.readable(v.spans)
	if s.follow != nil {
		v.limit = edge.Min(v.limit, *s.follow.marked.Load())
	}
	return v
}

// planLocked says what to read now, and arms the timer.
func (s *Subscription) planLocked(v *view, p *readPlan) bool {
	if s.closed != nil || s.pause != nil || len(s.consumers) == 0 {
		*p = readPlan{deaf: true}
		return false
	}
	previous := s.paused
	s.paused = edge.NotPaused
	s.tellEndLocked(v)
	*p = s.dispatch.plan(v)
	wants := len(p.ranges) > 0 && p.entries > 0 && s.pacedLocked(v, p)
	if s.paused == edge.NotPaused && len(p.ranges) == 0 && p.entries > 0 && s.heldByTransactionLocked(v) {
		s.paused = edge.PausedTransaction
	}
	if s.paused == edge.PausedPendingMemory || s.paused == edge.PausedAckMemory { // others may free it
		if at := v.now.Add(memoryRetry); p.wakeAt.IsZero() || at.Before(p.wakeAt) {
			p.wakeAt = at
		}
	}
	s.notePauseLocked(previous, v.now)
	s.wakeAtLocked(p.wakeAt, v.now)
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
func (s *Subscription) assignLocked(v *view, p *readPlan, b *edge.ReadResult, generation uint64, g *memory.Lease) bool {
	if s.closed != nil || s.pause != nil {
		return false
	}
	if s.generation != generation {
		return true
	}
	if p.form != nil {
		return s.assignCompactedLocked(v, p, b, g)
	}
	if len(b.Lost) > 0 {
		s.damagedLocked(v, b)
		s.loseLocked(v, b.Lost)
		p.moved = true
	}
	for i := range b.Entries {
		e := &b.Entries[i]
		switch {
		case s.cursor.Acked(e.Position): // since it was planned
			s.dispatch.acked(e.Position, cursor.AckResult{Complete: true}, nil)
			p.moved = true
		case e.Meta.Marker != 0 || e.Meta.InTxn && s.topic.Aborted(e.Position, &e.Meta):
			s.ackLocked(v, nil, e.Position, nil)
			s.changedLocked(nil)
			p.moved = true
		case s.passesLocked(e.Position):
			s.dispatch.pass(e, p.replay)
			p.moved = true
		default:
			s.average += (float64(e.Meta.Messages) - s.average) / 16
			if !s.dispatch.offer(v, p, e, g) {
				return p.moved
			}
		}
	}
	return p.moved // without progress the next wake tells when to look again
}

// loseLocked lets ranges that are gone or damaged count as acknowledged.
func (s *Subscription) loseLocked(v *view, lost []edge.Range) {
	s.topic.counts.lost.Add(int64(len(lost)))
	s.topic.broker.counts.lost.Add(int64(len(lost)))
	s.topic.broker.opts.Logger.Warn("entries are gone or damaged and are skipped",
		"topic", s.topic.name.String(), "subscription", s.name, "first", lost[0].First.String(),
		"last", lost[len(lost)-1].Last.String())
	s.cursor.AckLost(v.spans, lost)
	for _, r := range lost {
		s.dispatch.lost(r)
	}
	s.changedLocked(nil)
}

// wanted is how many entries so many permits are good for.
func (s *Subscription) wanted(permits int) int {
	n := math.Ceil(float64(permits) / max(s.average, 1))
	return int(min(max(n, 1), readEntries))
}

// unreadLocked are the unacknowledged ranges from a position up to the limit.
func (s *Subscription) unreadLocked(v *view, from edge.Position) []edge.Range {
	if v.limit.Less(from) {
		return nil
	}
	ranges := s.cursor.Unacked(nil, v.spans, from, readRanges)
	for i := range ranges {
		if v.limit.Less(ranges[i].First) {
			return ranges[:i]
		}
		ranges[i].Last = edge.Min(ranges[i].Last, v.limit)
	}
	return ranges
}

// fullLocked reports whether new entries have to wait because holes use up the memory.
// Of what fills the first of them, one read after the other is let through: the next
// when all of the last is acknowledged.
func (s *Subscription) fullLocked(v *view, read edge.Position) bool {
	if !s.ackMemoryFullLocked() {
		return false
	}
	p, ok := s.cursor.FirstUnacked(v.spans)
	return !ok || p.Less(read)
}

// queuedEntryBytes is the least memory of a delivery that waits for a client.
const queuedEntryBytes = 384

// deliverLocked hands an entry to a consumer. The caller has recorded what it holds.
func (s *Subscription) deliverLocked(v *view, c *Consumer, e *edge.Entry, rest []uint64, count uint32, g *memory.Lease) {
	s.countLocked(c, unackedOf(e, rest), len(e.Data), count > 0)
	s.chargeLocked(unackedOf(e, rest), len(e.Data))
	c.lastSent.Store(v.wall)
	s.lastSent.Store(v.wall)
	size := int64(len(e.Data))
	if !c.opts.Own { // small entries take more in a client's queue than their data
		size = max(size, queuedEntryBytes)
	}
	c.recv.Deliver(edge.Delivery{
		Entry: *e, Redelivered: count, AckSet: rest, Epoch: c.deliveredEpoch(),
		Lease: g.Split(size),
	})
	if n := len(s.unflushed); n == 0 || s.unflushed[n-1] != c.recv {
		s.unflushed = append(s.unflushed, c.recv)
	}
}

// countLocked counts a delivery, or with negative numbers takes one back.
func (s *Subscription) countLocked(c *Consumer, messages, bytes int, again bool) {
	c.take(messages, bytes)
	s.counts.out(int64(messages), int64(bytes))
	s.topic.counts.out(int64(messages), int64(bytes))
	s.topic.broker.counts.out(int64(messages), int64(bytes))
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

// unackedOf is the number of messages of an entry that are not acknowledged.
func unackedOf(e *edge.Entry, rest []uint64) int {
	if rest == nil {
		return int(e.Meta.Messages)
	}
	return min(cursor.AckSetLen(rest), int(e.Meta.Messages))
}

// tellEndLocked tells the consumers of a terminated topic, each once, that all is
// acknowledged.
func (s *Subscription) tellEndLocked(v *view) {
	if !s.topic.terminatedNow.Load() || s.cursor.Backlog(v.spans) > 0 {
		return
	}
	for _, c := range s.consumers {
		if !c.ended {
			c.ended = true
			c.recv.EndReached()
		}
	}
}
