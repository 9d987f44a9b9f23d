package topic

import (
	"errors"
	"math"
	"time"

	"wayside/edge"
	"wayside/edge/internal/compaction"
	"wayside/edge/internal/dispatch"
	"wayside/edge/memory"
)

// What dispatch reads, and with what memory.

// fetch brings what is planned: the newest entries from memory, all else from the ledger.
func (s *Subscription) fetch(v *dispatch.Bounds, p *plannedRead) (edge.ReadResult, memory.Lease, error) {
	env := s.topic.env
	var entries []edge.Entry
	var bytes int64
	ok := false
	if p.compacted == nil {
		entries, bytes, ok = env.cache.Read(s.topic, p.Ranges, p.MaxEntries, dispatch.MaxReadBytes)
	}
	if !ok {
		return s.read(p, s.expected(v, p.Ranges[0].First))
	}
	grant, err := env.limiter.Acquire(env.ctx, memory.PoolRead, bytes)
	return edge.ReadResult{Entries: entries}, grant, err
}

// expected is about how many bytes a read from a position brings: where entries are
// large one alone is more than is asked for.
func (s *Subscription) expected(v *dispatch.Bounds, from edge.Position) int64 {
	one := v.Ledgers.BytesBetween(from.Before(), from) // the average of its ledger
	return min(max(one, dispatch.MaxReadBytes), int64(max(s.topic.env.cfg.MaxMessageSize, dispatch.MaxReadBytes)))
}

// read asks the ledger, with memory for what it is expected to bring. What came beyond
// that overdraws the share at once, so that further readers wait. Concurrent reads can each
// overdraw it by an entry, so they take turns while objects leave no room for that, and
// once large entries are known to exist. A read that expects one has reserved its memory.
func (s *Subscription) read(p *plannedRead, bytes int64) (batch edge.ReadResult, grant memory.Lease, err error) {
	env := s.topic.env
	err = s.reading(func() error {
		if env.limiter.UnderPressure(memory.PoolRead) || env.largeEntries.Load() && !env.limiter.IsLarge(memory.PoolRead, bytes) {
			env.readMu.Lock()
			defer env.readMu.Unlock()
		}
		if grant, err = env.limiter.Acquire(env.ctx, memory.PoolRead, bytes); err != nil {
			return err
		}
		batch, err = s.readLog(p)
		brought := int64(0)
		for i := range batch.Entries {
			brought += int64(len(batch.Entries[i].Data))
			env.noteEntrySize(len(batch.Entries[i].Data))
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
func (env *Env) noteEntrySize(n int) {
	if env.limiter.IsLarge(memory.PoolRead, int64(n)) {
		env.largeEntries.Store(true)
	}
}

// reading does something within the broker's bound of concurrent reads.
func (s *Subscription) reading(do func() error) error {
	env := s.topic.env
	select {
	case env.reads <- struct{}{}:
	case <-env.ctx.Done():
		return edge.ErrClosing
	}
	defer func() { <-env.reads }()
	return do()
}

// readFailed notes a failed read and tries again later.
func (s *Subscription) readFailed(err error) {
	if s.topic.env.ctx.Err() != nil {
		return
	}
	if !errors.Is(err, compaction.ErrRepairPending) { // the repair logs its outcome
		s.topic.env.cfg.Logger.Error("reading a topic failed, trying again",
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
		f.DeliverAt = dispatch.DueTime(&f, s.topic.env.arrival)
		d.RestoreDelayed(p, &f)
	}
	return ok && s.closed == nil
}

// noteDelayed lets ledgers be scanned again that could not be.
func (s *Subscription) noteDelayed(ledgers []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d, ok := s.dispatcher.(*dispatch.Shared); ok {
		d.Rescan(ledgers, s.topic.env.cfg.Clock().UnixMilli())
	}
}
