package topic

import (
	"context"
	"errors"
	"fmt"
	"time"

	"wayside/edge"
)

// compactionWork is the compaction of one topic. The topic's lock guards it.
type compactionWork struct {
	edge.CompactionStatus
	cancel  context.CancelFunc // set while it runs
	done    chan struct{}      // closed when it has ended
	retryAt time.Time          // not before by itself, after a failure

	repairOnly bool // the current run was requested by a reader that found damage
}

// compactRetry is the pause behind a compaction that failed before the next one that
// nobody asks for.
const compactRetry = time.Minute

// Compact has the topic compacted up to its present end. It does not wait for it. ErrExists
// if that goes on already.
func (t *Topic) Compact() error { return t.startCompaction(false) }

// startCompaction queues a compaction. With repairOnly it leaves the horizon where it is.
func (t *Topic) startCompaction(repairOnly bool) error {
	switch {
	case !t.name.IsPersistent():
		return fmt.Errorf("%w: a non-persistent topic holds nothing to compact", edge.ErrNotAllowed)
	case t.env.cfg.BatchCodec == nil:
		return fmt.Errorf("%w: this broker cannot look into messages", edge.ErrNotAllowed)
	}
	if err := t.claimCompaction(repairOnly); err != nil {
		return err
	}
	if !t.env.compactor.add(t.env, t) {
		t.compactionEnded(0, 0, edge.ErrClosing)
		return edge.ErrClosing
	}
	return nil
}

func (t *Topic) claimCompaction(repairOnly bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed != nil {
		return t.closed
	}
	if t.compaction == nil {
		t.compaction = &compactionWork{}
	}
	if t.compaction.Running {
		return fmt.Errorf("%w: Compaction already in progress", edge.ErrExists)
	}
	t.compaction.Running, t.compaction.done = true, make(chan struct{})
	t.compaction.repairOnly = repairOnly
	return nil
}

// Compaction tells how the topic's compaction stands.
func (t *Topic) Compaction() edge.CompactionStatus {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.compaction == nil {
		return edge.CompactionStatus{}
	}
	return t.compaction.CompactionStatus
}

// stopCompaction ends one that runs or waits, and waits for that. The topic is closed to
// newcomers.
func (t *Topic) stopCompaction(ctx context.Context) error {
	t.mu.Lock()
	w := t.compaction
	if w == nil || !w.Running {
		t.mu.Unlock()
		return nil
	}
	if w.cancel != nil {
		w.cancel()
	}
	t.mu.Unlock()
	if t.env.compactor.drop(t) {
		t.compactionEnded(0, 0, edge.ErrUnloaded)
	}
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// compact does the work, on the compactor's goroutine.
func (t *Topic) compact(run context.Context) {
	ctx, cancel := context.WithCancel(run)
	defer cancel()
	t.mu.Lock()
	t.compaction.cancel = cancel
	closed, repairOnly := t.closed, t.compaction.repairOnly
	t.mu.Unlock()
	if closed != nil {
		t.compactionEnded(0, 0, closed)
		return
	}
	began := time.Now()
	r := compacting{t: t, ctx: ctx, opener: t.env.cfg.BatchCodec, repairOnly: repairOnly}
	err := r.all()
	if err != nil && ctx.Err() == nil {
		t.env.cfg.Logger.Error("compacting a topic failed", "topic", t.name.String(), "error", err)
		if c := t.compacted.Load(); c != nil && c.damaged.Load() {
			c.repairFailed.Store(true)
		}
	}
	t.compactionEnded(r.removed, time.Since(began), err)
	for _, s := range *t.wakes.Load() {
		s.wake() // it may be waiting for a repair
	}
}

func (t *Topic) compactionEnded(removed int64, took time.Duration, err error) {
	now := t.env.cfg.Clock().UnixMilli()
	t.mu.Lock()
	defer t.mu.Unlock()
	w := t.compaction
	w.Running, w.Ran, w.Err, w.cancel = false, true, err, nil
	if err != nil {
		w.Failed, w.retryAt = now, time.Now().Add(compactRetry)
	} else {
		w.Succeeded, w.Removed, w.Took = now, removed, took
	}
	t.used = time.Now()
	close(w.done)
}

// compactIfDue has the topic compacted whose rules ask for it: more than the threshold
// is not compacted yet. A subscription for it, made before, keeps that from being
// trimmed away.
func (t *Topic) compactIfDue(now time.Time) {
	threshold := t.policies.Load().CompactionThreshold
	if threshold == nil || *threshold <= 0 || !t.name.IsPersistent() || t.env.cfg.BatchCodec == nil {
		return
	}
	t.mu.Lock()
	s, w := t.subs[edge.CompactionSubscription], t.compaction
	waits := t.closed != nil || w != nil && (w.Running || now.Before(w.retryAt))
	t.mu.Unlock()
	if waits {
		return
	}
	if s == nil {
		if err := t.EnsureSubscription(t.env.ctx, edge.CompactionSubscription); err != nil && !errors.Is(err, edge.ErrUnloaded) {
			t.env.cfg.Logger.Warn("a topic cannot be prepared for compaction", "topic", t.name.String(), "error", err)
		}
		return // the next round sees to it
	}
	spans := t.ledger.Ledgers()
	if spans.BytesBetween(*s.marked.Load(), spans.End()) > *threshold {
		_ = t.Compact() // or it is closing, or somebody was quicker
	}
}

// compactedTo switches the topic to the complete compacted ledger of w and deletes the old one.
// The switch holds even if saving the cursor fails or ctx ends: the save may still become
// durable, and loadCompacted finds the new ledger without it.
func (t *Topic) compactedTo(ctx context.Context, s *Subscription, w *formWriter) error {
	saved := make(chan error, 1)
	s.mu.Lock()
	closed := s.closed
	if closed == nil {
		s.kind, s.typed = edge.Exclusive, s.typed || len(s.consumers) == 0 // as the reference's own reader leaves it
		s.switchCompactedLocked(w.state, func(err error) { saved <- err })
	}
	s.mu.Unlock()
	if closed != nil {
		w.discard()
		return closed
	}
	if old := t.compacted.Swap(newCompacted(t, w.state, w.ledger)); old != nil {
		old.retire()
	}
	select {
	case err := <-saved:
		if err != nil {
			return fmt.Errorf("save the compaction cursor: %w", err)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// switchCompactedLocked points the compaction cursor at a compacted ledger. done may be nil.
func (s *Subscription) switchCompactedLocked(state compactedState, done func(error)) {
	s.cursor.SetAttachment(state.encode())
	s.cursor.AckCumulative(s.topic.ledger.Ledgers(), state.Horizon, nil)
	s.changedLocked(done)
}

// dropCompacted lets the topic's compacted form go: its subscription was deleted.
func (t *Topic) dropCompacted() {
	if old := t.compacted.Swap(nil); old != nil {
		old.retire()
	}
}
