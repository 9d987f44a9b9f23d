package compaction

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
)

// retryDelay is the time after a failure during which no automatic compaction starts.
const retryDelay = time.Minute

// Source is the topic that a Compactor works on. Its methods are called with none of this
// package's locks held, except for Name.
type Source interface {
	Name() edge.TopicName
	Log() edge.Log
	// ReadLimit returns the last position that consumers may read.
	ReadLimit() edge.Position
	// Aborted reports whether an entry belongs to an aborted transaction.
	Aborted(p edge.Position, meta *edge.EntryMetadata) bool
	// OpenCursor creates the compaction subscription if necessary. It may block.
	OpenCursor(ctx context.Context) (SaveFunc, error)
	// IfOpen calls fn and returns its error, or returns the error that closed the topic. The topic
	// cannot close during fn.
	IfOpen(fn func() error) error
	// MarkUsed restarts the time after which an idle topic is unloaded.
	MarkUsed()
	// WakeReaders makes subscriptions retry reads that have returned ErrRepairPending.
	WakeReaders()
}

// SaveFunc moves the compaction cursor to state.Horizon and saves it with state as its attachment.
// It calls done when that is durable, unless it fails at once because the subscription is closed.
type SaveFunc func(state State, done func(error)) error

// Compactor owns the compacted ledger of one topic and schedules its compactions. It is safe for
// concurrent use.
type Compactor struct {
	svc     *Service
	topic   Source
	current atomic.Pointer[Ledger] // nil without a compacted ledger

	mu       sync.Mutex // leaf
	task     *task      // nil until a compaction is requested
	retiring *Ledger    // the ledger that was replaced last; it may not be deleted yet
}

// task is the state of the current or the last compaction.
type task struct {
	edge.CompactionStatus
	repairOnly bool               // requested by a reader that found damage; the horizon stays
	cancel     context.CancelFunc // set while it runs
	done       chan struct{}      // closed when it has ended
	retryAt    time.Time
}

// NewCompactor returns the compactor of a topic. The caller must call Load before using it.
func (s *Service) NewCompactor(topic Source) *Compactor { return &Compactor{svc: s, topic: topic} }

// Load finds the topic's compacted ledger and deletes the one that a crash may have left.
// attachment is that of the compaction cursor, or nil. The cursor can be older than the ledger, or
// lost. Load then returns the state that the caller must save in it, and otherwise nil.
func (c *Compactor) Load(attachment []byte) (unsaved *State) {
	saved, ok := decodeState(attachment)
	if !ok {
		saved = State{Side: -1}
	}

	state := saved
	name := c.topic.Name()
	for side := range 2 {
		if side == saved.Side || !c.svc.stored[name.CompactedLogName(side)] {
			continue
		}

		other, complete, err := c.svc.readState(name.CompactedLogName(side))
		if err != nil {
			continue // the next load or compaction decides
		}

		obsolete := side
		if complete && (state.Side < 0 || state.olderThan(&other)) {
			state, obsolete = other, state.Side
		}

		if obsolete >= 0 {
			c.svc.cfg.Store.DeleteLog(name.CompactedLogName(obsolete), func(error) {})
		}
	}

	if state.Side >= 0 {
		c.current.Store(newLedger(c, state, nil))
	}

	if state == saved {
		return nil
	}

	return &state
}

// Ledger returns the current compacted ledger, or nil.
func (c *Compactor) Ledger() *Ledger { return c.current.Load() }

// DeleteLedger deletes the compacted ledger as soon as it has no readers.
func (c *Compactor) DeleteLedger() { c.replace(nil) }

func (c *Compactor) replace(l *Ledger) {
	if old := c.current.Swap(l); old != nil {
		old.retire()
	}
}

// Status returns the state of the current or the last compaction.
func (c *Compactor) Status() edge.CompactionStatus {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.task == nil {
		return edge.CompactionStatus{}
	}

	return c.task.CompactionStatus
}

// CanAutoStart reports whether compaction is enabled, is not running and has not failed recently.
func (c *Compactor) CanAutoStart(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.svc.cfg.Codec != nil && (c.task == nil || (!c.task.Running && !now.Before(c.task.retryAt)))
}

// Start queues a compaction up to the topic's current end and does not wait for it. The error wraps
// edge.ErrExists if one is already queued or running.
func (c *Compactor) Start() error { return c.start(false) }

func (c *Compactor) start(repairOnly bool) error {
	switch {
	case !c.topic.Name().IsPersistent():
		return fmt.Errorf("%w: cannot compact a non-persistent topic", edge.ErrNotAllowed)
	case c.svc.cfg.Codec == nil:
		return fmt.Errorf("%w: compaction is disabled because the broker has no batch codec", edge.ErrNotAllowed)
	}

	if err := c.topic.IfOpen(func() error { return c.begin(repairOnly) }); err != nil {
		return err
	}

	if !c.svc.enqueue(c) {
		c.finish(0, 0, edge.ErrClosing)
		return edge.ErrClosing
	}

	return nil
}

func (c *Compactor) begin(repairOnly bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.task == nil {
		c.task = &task{}
	}

	if c.task.Running {
		return fmt.Errorf("%w: Compaction already in progress", edge.ErrExists)
	}

	c.task.Running = true
	c.task.done = make(chan struct{})
	c.task.repairOnly = repairOnly

	return nil
}

// Stop cancels a queued or running compaction and waits for it. The topic must be closed already.
func (c *Compactor) Stop(ctx context.Context) error {
	c.mu.Lock()
	t := c.task
	if t == nil || !t.Running {
		c.mu.Unlock()
		return nil
	}

	if t.cancel != nil {
		t.cancel()
	}

	c.mu.Unlock()
	if c.svc.dequeue(c) {
		c.finish(0, 0, edge.ErrUnloaded)
	}

	select {
	case <-t.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// compact runs on the service's goroutine.
func (c *Compactor) compact() {
	ctx, cancel := context.WithCancel(c.svc.cfg.Tasks.Context())
	defer cancel()

	r := run{c: c, ctx: ctx}
	closed := c.topic.IfOpen(func() error {
		c.mu.Lock()
		defer c.mu.Unlock()

		c.task.cancel = cancel
		r.repairOnly = c.task.repairOnly

		return nil
	})
	if closed != nil {
		c.finish(0, 0, closed)
		return
	}

	began := time.Now()
	err := r.compactAll()
	if err != nil && ctx.Err() == nil {
		c.svc.cfg.Logger.Error("compaction failed", "topic", c.topic.Name().String(), "err", err)
		if l := c.current.Load(); l != nil && l.damaged.Load() {
			l.repairFailed.Store(true)
		}
	}

	c.finish(r.removed, time.Since(began), err)
	c.topic.WakeReaders()
}

func (c *Compactor) finish(removed int64, took time.Duration, err error) {
	now := c.svc.cfg.Now().UnixMilli()
	c.topic.MarkUsed() // first, or the topic could be unloaded as idle at once
	c.mu.Lock()
	defer c.mu.Unlock()

	t := c.task
	t.Running = false
	t.Ran = true
	t.Err = err
	t.cancel = nil
	if err != nil {
		t.Failed = now
		t.retryAt = time.Now().Add(retryDelay)
	} else {
		t.Succeeded = now
		t.Removed = removed
		t.Took = took
	}

	close(t.done)
}
