package boltstore

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// backgroundStepInterval is how many commits of a busy store pass between two steps of what is
// done beside: giving back pages, writing ahead, moving ledgers out of volumes.
const backgroundStepInterval = 8

// committer takes batches from the queue and makes them durable. Its goroutine is the only one
// that changes files; the other parts of a Store run in steps between its commits.
type committer struct {
	store *Store

	failing     atomic.Pointer[failure]
	lastTxID    uint64
	batches     int
	delay       groupCommitDelay
	lastSegment uint64 // segment of the last group, 0 before the first
	fatal       bool   // a failure that only a restart ends
	savedLease  int64  // the lease that the main file has
	savedUptime int64
	payload     []byte // values of the transaction under way
}

// run is the committer: the only goroutine that changes files. It ends when the queue
// is closed and empty.
func (c *committer) run() {
	defer close(c.store.done)
	for {
		work, save, closed := c.store.queue.next(c.store.opts.SaveInterval)
		switch {
		case work || save == 0 || closed && save > 0:
			if wait := c.groupDelay(); wait > 0 {
				c.sleep(wait)
			} else {
				c.commitNext()
			}
		case closed:
			c.store.checkpointer.checkpointAll()
			return
		case c.backgroundStep():
		default:
			c.idle(save)
		}
	}
}

// groupDelay is how long the line still waits for publishers that are about to come back.
func (c *committer) groupDelay() time.Duration {
	inLine, ripe := c.store.queue.setWakeThreshold(c.delay.expected, c.store.opts.BatchBytes)
	return c.delay.wait(inLine, ripe, time.Now())
}

// commitNext takes one group through.
func (c *committer) commitNext() {
	if d := c.store.opts.CommitDelay; d > 0 {
		c.waitCommitDelay(d)
	}
	ops, saves := c.store.queue.take(c.store.opts.BatchBytes, c.store.opts.SaveInterval)
	if len(saves) > 0 && len(ops) > 0 && !isJournaled(ops[0]) {
		c.newBatch(nil, saves).run() // cursors go to the journal, these operations do not
		saves = nil
	}
	c.newBatch(ops, saves).run()
	clear(ops)        // the line shares the array, and would keep what is done
	runtime.Gosched() // the answers are written before anything else is done here
	if c.store.checkpointer.urgent() {
		c.store.checkpointer.step()
	}
	if c.batches++; c.batches%backgroundStepInterval == 0 {
		c.backgroundStep()
	}
}

// waitCommitDelay lets a group grow for the commit delay.
func (c *committer) waitCommitDelay(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.store.closing:
	}
}

// idle waits for work, for the next save (none if negative), or for a retry.
func (c *committer) idle(save time.Duration) {
	wait := save
	if retry, ok := c.retryIn(); ok && (wait < 0 || retry < wait) {
		wait = retry
	}
	if due := c.store.checkpointer.nextCheckpointIn(); due >= 0 && (wait < 0 || due < wait) {
		wait = due
	}
	c.sleep(wait)
}

// sleep waits for a wake, and at most so long unless that is negative.
func (c *committer) sleep(most time.Duration) {
	if most < 0 {
		<-c.store.queue.wake
		return
	}
	t := time.NewTimer(most)
	defer t.Stop()
	select {
	case <-c.store.queue.wake:
	case <-t.C:
	}
}

// backgroundStep does one bounded step of what waits beside commits, and reports whether
// there was one.
func (c *committer) backgroundStep() bool {
	switch {
	case c.failure() != nil:
		return c.repairIfDue()
	case c.store.snapshotter.step():
		return true
	case c.store.checkpointer.step():
		return true
	case c.store.reclaimer.purging:
		if err := c.store.reclaimer.purge(); err != nil {
			c.store.logger().Warn("giving back pages failed", "error", err)
		}
		return true
	case c.store.allocator.preallocate():
		return true
	}
	return c.store.reclaimer.step()
}

// commit makes a transaction durable. After an error that leaves the file's state in
// doubt the store refuses changes until it has been repaired.
func (c *committer) commit(tx *bbolt.Tx) error {
	id := tx.ID()
	commit := tx.Commit
	if hook := c.store.opts.hooks.commit; hook != nil {
		commit = func() error { return hook(tx) }
	}
	err := boltfile.CatchFaults(func() error {
		if err := format.UnshareTopics(tx); err != nil {
			return err
		}
		return commit()
	})
	if tx.DB() != nil {
		err = joinRollback(err, tx) // a panic left it open
	}
	if err == nil {
		c.lastTxID = uint64(id)
		c.store.commits.Add(1)
		c.store.syncs.Add(syncsPerCommit)
		c.markMetaSaved()
		return c.store.allocator.measure()
	}
	if errors.Is(err, berrors.ErrMaxSizeReached) {
		return errors.Join(errNoContiguousSpace, c.store.allocator.measure())
	}
	err = fmt.Errorf("commit: %w", err)
	c.setFailure(err)
	return err
}

// errNoContiguousSpace says that a transaction did not fit into the file. Nothing was written.
var errNoContiguousSpace = fmt.Errorf("%w: no piece large enough", edge.ErrStoreFull)

// syncsPerCommit is what bbolt does: the pages, then the meta page that names them.
const syncsPerCommit = 2

// commitEmpty commits a transaction that changes nothing. bbolt keeps two states, and a
// start falls back to the older one if the newer is damaged. After commitEmpty neither
// refers to a journal segment or a volume that the previous commit has made obsolete.
func (c *committer) commitEmpty() error {
	c.store.allocator.tryReserve(0)
	err := c.update(func(g *commitBatch) error {
		g.changed = true
		// The write gives the new state a root page of its own.
		return format.PutNumber(g.tx.Bucket(format.BucketMeta), format.KeyLease, c.store.ids.LeaseEnd)
	})
	if vfs.IsFull(err) {
		return nil // the caller is about to free space
	}
	return err
}

// uptimeStep is how often the uptime is written at most, seconds.
const uptimeStep = 60

// writeMeta brings the numbers that have moved into a transaction.
func (c *committer) writeMeta(tx *bbolt.Tx) error {
	b := tx.Bucket(format.BucketMeta)
	if c.store.ids.LeaseEnd != c.savedLease {
		if err := format.PutNumber(b, format.KeyLease, c.store.ids.LeaseEnd); err != nil {
			return err
		}
	}
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		return format.PutNumber(b, format.KeyUptime, up)
	}
	return nil
}

// markMetaSaved remembers what a durable commit holds of them.
func (c *committer) markMetaSaved() {
	c.savedLease = c.store.ids.LeaseEnd
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		c.savedUptime = up
	}
}

// update makes one transaction of the committer's own.
func (c *committer) update(apply func(g *commitBatch) error) error {
	g := c.newBatch(nil, nil)
	if err := g.begin(); err != nil {
		return err
	}
	err := boltfile.CatchTxFaults(g.tx, func() error {
		if err := apply(g); err != nil {
			return err
		}
		return g.apply()
	})
	if err != nil || !g.changed {
		return joinRollback(c.store.table.Retrier.Classify(err), g.tx)
	}
	if err := c.commit(g.tx); err != nil {
		return err
	}
	g.publish()
	return nil
}

// ledgerBytes is where a ledger is closed: a quarter
// of what the broker's quota leaves to each active topic, never more than the option.
func (c *committer) ledgerBytes() int64 {
	limit := min(c.store.opts.LedgerBytes, c.store.opts.Quota/(4*max(1, c.store.activeTopics)))
	return max(limit, minLedgerBytes)
}

// minLedgerBytes keeps ledgers from becoming smaller than what they cost.
const minLedgerBytes = 64 << 10
