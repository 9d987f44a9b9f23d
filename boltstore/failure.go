package boltstore

import (
	"errors"
	"fmt"
	"time"

	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// failure holds the error with which changes are rejected, and the time of the next repair attempt.
type failure struct {
	err     error
	next    time.Time
	backoff time.Duration
}

const (
	// The backoff between repair attempts doubles from minRepairBackoff to maxRepairBackoff. The
	// minimum is long because bbolt scans the whole file after a failed commit.
	minRepairBackoff = time.Second
	maxRepairBackoff = 30 * time.Second
)

// failure returns the error with which changes are rejected, or nil.
func (c *committer) failure() error {
	if f := c.failing.Load(); f != nil {
		return f.err
	}

	return nil
}

// setFailure rejects changes until a repair succeeds. Reads are unaffected.
func (c *committer) setFailure(err error) {
	c.failing.Store(&failure{err: err, next: time.Now().Add(minRepairBackoff), backoff: minRepairBackoff})
	c.store.logger().Error("write failed; the store rejects changes until it is repaired", "err", err)
}

// checkNotUnlinked fails the store if the main file has been deleted. Writes to such a file are
// lost when the process exits, so they must not be confirmed. No repair is attempted, because the
// data is readable only while the file stays open.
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
	c.store.logger().Error("store rejects changes until the broker is restarted", "err", err)
	return err
}

// retryIn returns the time until the next repair attempt. It is negative if none is scheduled.
func (c *committer) retryIn() time.Duration {
	f := c.failing.Load()
	if f == nil || c.fatal {
		return -1
	}

	return max(0, time.Until(f.next))
}

// repairIfDue attempts a repair if the backoff has expired, and reports whether it succeeded.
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
		c.store.logger().Warn("failed to repair the store; retrying", "err", err)
	}

	backoff := min(2*f.backoff, maxRepairBackoff)
	c.failing.Store(&failure{err: f.err, next: time.Now().Add(backoff), backoff: backoff})

	return false
}

// repair reverts the main file to the last confirmed transaction, verifies it and reopens it. The
// failed transaction did not overwrite the pages of that state, so it does not matter which of its
// writes reached the disk.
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

	c.commitErr = nil
	if c.store.table.Journal.Failed() != nil {
		return c.store.checkpointer.startJournal()
	}

	return nil
}

// forgetTopic drops the journal state of a deleted topic. The caller holds the table's mutex.
func (c *committer) forgetTopic(t *index.Topic) {
	delete(c.store.table.Dirty, t)
	delete(c.store.logs, t)
	c.store.table.DropJournalRefs(t, len(t.JournalRefs))
	if t.QuarantineErr != nil {
		c.store.quarantined.Add(-1)
	}
}

// updateTopics is like updateGrowing for a transaction on several topics. It calls apply for each one that is neither
// deleted nor quarantined, and then finish, unless that is nil. If a topic is corrupt, it is quarantined and the
// transaction is retried.
func (c *committer) updateTopics(topics []*index.Topic, apply topicUpdate, finish func(cb *commitBatch) error) error {
	var at *index.Topic
	err := c.updateGrowing(func(cb *commitBatch) error {
		for _, at = range topics {
			if c.store.table.Topics[at.Name] != at || at.QuarantineErr != nil {
				continue
			}

			td, err := cb.loadDelta(at)
			if err == nil {
				err = apply(cb, td)
			}

			if err != nil {
				return err
			}
		}

		at = nil
		if finish == nil {
			return nil
		}

		return finish(cb)
	})
	if at == nil || !errors.Is(err, edge.ErrCorrupt) {
		return err
	}

	c.quarantine(at, err)

	return c.updateTopics(topics, apply, finish)
}

// topicUpdate changes one topic, whose state is td, in the transaction of cb.
type topicUpdate func(cb *commitBatch, td *topicDelta) error

// quarantine makes a topic with corrupt pages reject changes until the next start has repaired the
// file. Its entries and cursors stay in the journal and remain readable.
func (c *committer) quarantine(t *index.Topic, cause error) {
	t.QuarantineErr = fmt.Errorf("%w: topic %s: %w", edge.ErrStorage, t.Name, cause)
	c.store.quarantined.Add(1)
	if c.store.serving {
		c.store.logger().Error("topic is damaged and rejects writes; restart the broker to repair it",
			"topic", t.Name.String(), "err", cause)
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

// failOnQuarantined fails the store, because it cannot free journal space without dropping data of the
// quarantined topic t.
func (c *committer) failOnQuarantined(t *index.Topic) error {
	return c.failUntilRestart(fmt.Errorf(
		"the journal is full and holds data of a damaged topic; restart the broker to repair it: %w", t.QuarantineErr))
}
