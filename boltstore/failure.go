package boltstore

import (
	"errors"
	"fmt"
	"time"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// failure is why changes are refused, and when a repair is tried next.
type failure struct {
	err     error
	next    time.Time
	backoff time.Duration
}

const (
	// minRepairBackoff is the pause before the first try, which doubles up to the second.
	// A failed commit has cost bbolt a walk of its whole file, so the first is no
	// shorter than this.
	minRepairBackoff = time.Second
	maxRepairBackoff = 30 * time.Second
)

// failure returns why changes are refused, or nil.
func (c *committer) failure() error {
	if f := c.failing.Load(); f != nil {
		return f.err
	}
	return nil
}

// setFailure refuses changes from now on. Reads go on.
func (c *committer) setFailure(err error) {
	c.failing.Store(&failure{err: err, next: time.Now().Add(minRepairBackoff), backoff: minRepairBackoff})
	c.store.logger().Error("store refuses changes until its file is repaired", "error", err)
}

// checkNotUnlinked makes sure that the main file still has a name. What is written to one that
// was removed is gone with the process, so nothing of that may be confirmed; what it
// holds stays readable until then, and so it is not closed for a repair.
func (c *committer) checkNotUnlinked() error {
	removed, err := vfs.IsUnlinked(c.store.allocator.space.handle)
	if err != nil {
		return fmt.Errorf("main file: %w", err)
	}
	if !removed {
		return nil
	}
	return c.failUntilRestart(fmt.Errorf("%s was removed while it was in use", c.store.main.Path))
}

// failUntilRestart refuses all changes from now on and returns err. Pulse fails too, so that
// a service manager's watchdog restarts the process.
func (c *committer) failUntilRestart(err error) error {
	c.fatal = true
	c.failing.Store(&failure{err: err})
	c.store.logger().Error("store refuses changes until a restart", "error", err)
	return err
}

// retryIn tells how long to wait for the next repair.
func (c *committer) retryIn() (time.Duration, bool) {
	f := c.failing.Load()
	if f == nil || c.fatal {
		return 0, false
	}
	return max(0, time.Until(f.next)), true
}

// repairIfDue tries to bring a failed main file back, and reports whether it is.
func (c *committer) repairIfDue() bool {
	f := c.failing.Load()
	if time.Now().Before(f.next) || c.fatal {
		return false
	}
	err := c.repair()
	if err == nil {
		c.failing.Store(nil)
		c.store.logger().Info("store is repaired")
		return true
	}
	if f.backoff == minRepairBackoff { // the first attempt
		c.store.logger().Warn("failed to repair the store; retrying", "error", err)
	}
	pause := min(2*f.backoff, maxRepairBackoff)
	c.failing.Store(&failure{err: f.err, next: time.Now().Add(pause), backoff: pause})
	return false
}

// repair closes the main file, takes it back to the last transaction that was
// confirmed, checks it and opens it anew. The pages of that state have not been
// written since, so what the system may have dropped of the failed transaction does
// not matter; nothing of it is called good.
func (c *committer) repair() error {
	if hook := c.store.opts.hooks.reopen; hook != nil {
		if err := hook(); err != nil {
			return err
		}
	}
	// The file stays open for readers until the device has accepted a write.
	if err := c.store.main.Revert(c.lastTxID, c.store.logger()); err != nil {
		return err
	}
	if err := c.store.allocator.openMain(c.store.main); err != nil {
		return err
	}
	if c.store.table.Journal.Failed() != nil {
		return c.store.checkpointer.startJournal()
	}
	return nil
}

// joinRollback ends a transaction that failed before its commit.
func joinRollback(err error, tx interface{ Rollback() error }) error {
	return errors.Join(err, boltfile.CatchFaults(tx.Rollback))
}

// forgetTopic drops the journal state of a deleted topic. The caller holds mu.
func (c *committer) forgetTopic(t *index.Topic) {
	delete(c.store.table.Dirty, t)
	delete(c.store.logs, t)
	c.store.table.DropJournalRefs(t, len(t.JournalRefs))
	if t.QuarantineErr != nil {
		c.store.quarantined.Add(-1)
	}
}

// updateSkippingCorrupt makes a transaction on several topics. One whose pages are damaged, at says
// which is worked on, is given up, and it is tried again without that one.
func (c *committer) updateSkippingCorrupt(apply func(g *commitBatch, at **index.Topic) error) error {
	for {
		var at *index.Topic
		err := c.update(func(g *commitBatch) error { return apply(g, &at) })
		if at == nil || !errors.Is(err, edge.ErrCorrupt) {
			return err
		}
		c.quarantine(at, err)
	}
}

// quarantine quarantines a topic whose pages are damaged: it refuses changes until the next start
// has repaired the file. Its entries and cursors stay in the journal, and stay readable.
func (c *committer) quarantine(t *index.Topic, cause error) {
	t.QuarantineErr = fmt.Errorf("%w: topic %s: %w", edge.ErrStorage, t.Name, cause)
	c.store.quarantined.Add(1)
	if c.store.serving {
		c.store.logger().Error("topic is damaged and refuses writes; restart the broker to repair it", "topic", t.Name.String(), "error", cause)
		return
	}
	// Recovery itself has failed on this topic, so another start would not free the journal.
	c.store.addRecoveryNote(t.QuarantineErr.Error())
	c.store.loss.addUncounted()
	c.store.table.Mu.Lock()
	defer c.store.table.Mu.Unlock()
	delete(c.store.table.Dirty, t)
	c.store.table.DropJournalRefs(t, len(t.JournalRefs))
}

// blockedBy stops the store, because it cannot make room without dropping what the journal
// holds of the quarantined topic t.
func (c *committer) blockedBy(t *index.Topic) error {
	return c.failUntilRestart(fmt.Errorf("the journal is full and holds data of a damaged topic; restart the broker to repair it: %w", t.QuarantineErr))
}
