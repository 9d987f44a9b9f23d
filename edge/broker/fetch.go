package broker

import (
	"errors"
	"math"
	"time"

	"wayside/edge"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// What dispatch reads, and with what memory.

// fetch brings what is planned: the newest entries from memory, all else from the ledger.
func (s *Subscription) fetch(v *dispatch.Bounds, p *plannedRead) (edge.ReadResult, memory.Lease, error) {
	b := s.topic.broker
	var entries []edge.Entry
	var bytes int64
	ok := false
	if p.form == nil {
		entries, bytes, ok = b.tails.read(s.topic, p.Ranges, p.MaxEntries, dispatch.MaxReadBytes)
	}
	if !ok {
		return s.read(p, s.expected(v, p.Ranges[0].First))
	}
	grant, err := b.limiter.Acquire(b.run, memory.PoolRead, bytes)
	return edge.ReadResult{Entries: entries}, grant, err
}

// expected is about how many bytes a read from a position brings: where entries are
// large one alone is more than is asked for.
func (s *Subscription) expected(v *dispatch.Bounds, from edge.Position) int64 {
	one := v.Ledgers.BytesBetween(from.Before(), from) // the average of its ledger
	return min(max(one, dispatch.MaxReadBytes), int64(max(s.topic.broker.opts.MaxMessageSize, dispatch.MaxReadBytes)))
}

// read asks the ledger, with memory for what it is expected to bring. What came beyond
// that overdraws the share at once, so that further readers wait. Concurrent reads can each
// overdraw it by an entry, so they take turns while objects leave no room for that, and
// once large entries are known to exist. A read that expects one has reserved its memory.
func (s *Subscription) read(p *plannedRead, bytes int64) (batch edge.ReadResult, grant memory.Lease, err error) {
	b := s.topic.broker
	err = s.reading(func() error {
		if b.limiter.UnderPressure(memory.PoolRead) || b.largeEntries.Load() && !b.limiter.IsLarge(memory.PoolRead, bytes) {
			b.readMu.Lock()
			defer b.readMu.Unlock()
		}
		if grant, err = b.limiter.Acquire(b.run, memory.PoolRead, bytes); err != nil {
			return err
		}
		batch, err = s.bring(p)
		brought := int64(0)
		for i := range batch.Entries {
			brought += int64(len(batch.Entries[i].Data))
			b.noteEntrySize(len(batch.Entries[i].Data))
		}
		grant.GrowTo(brought)
		return err
	})
	if err != nil {
		grant.Release()
		return edge.ReadResult{}, memory.Lease{}, err
	}
	return batch, grant, nil
}

// noteEntrySize records that an entry of n bytes was stored or read.
func (b *Broker) noteEntrySize(n int) {
	if b.limiter.IsLarge(memory.PoolRead, int64(n)) {
		b.largeEntries.Store(true)
	}
}

// reading does something within the broker's bound of concurrent reads.
func (s *Subscription) reading(do func() error) error {
	b := s.topic.broker
	select {
	case b.reads <- struct{}{}:
	case <-b.run.Done():
		return edge.ErrClosing
	}
	defer func() { <-b.reads }()
	return do()
}

// readFailed notes a failed read and tries again later.
func (s *Subscription) readFailed(err error) {
	if s.topic.broker.run.Err() != nil {
		return
	}
	if !errors.Is(err, errRepairPending) { // the repair logs its outcome
		s.topic.broker.opts.Logger.Error("reading a topic failed, trying again",
			"topic", s.topic.name.String(), "subscription", s.name, "error", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeAtLocked(time.Now().Add(readRetry), time.Now())
}

// scanDelayed finds the delayed entries of ledgers anew, of which too many were
// delayed to keep them all in memory. Those that are due by now are among them.
func (s *Subscription) scanDelayed(ledgers []int64) bool {
	for _, l := range ledgers {
		all := edge.Range{edge.Position{l, 0}, edge.Position{l, math.MaxInt64}}
		err := s.reading(func() error { return s.topic.ledger.Scan(all, s.foundDelayed) })
		if err != nil {
			s.noteDelayed(ledgers)
			s.readFailed(err)
			return false
		}
	}
	return true
}

// foundDelayed takes in what a scan comes upon.
func (s *Subscription) foundDelayed(p edge.Position, f edge.EntryMetadata) bool {
	if f.DeliverAt == 0 {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	d, ok := s.dispatcher.(*dispatch.Shared)
	if ok {
		f.DeliverAt = dispatch.DueTime(&f, s.topic.broker.arrival)
		d.RestoreDelayed(p, &f)
	}
	return ok && s.closed == nil
}

// noteDelayed lets ledgers be scanned again that could not be.
func (s *Subscription) noteDelayed(ledgers []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		d.Rescan(ledgers, s.topic.broker.opts.Clock().UnixMilli())
	}
}
