package boltstore

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/edge"
)

// choreEvery is how many commits of a busy store pass between two steps of what is
// done beside: giving back pages, writing ahead, moving ledgers out of volumes.
const choreEvery = 8

// committer takes batches from the queue and makes them durable. Its goroutine is the only one
// that changes files; the other parts of a Store run in steps between its commits.
type committer struct {
	store *Store

	failing     atomic.Pointer[failure]
	confirmed   uint64
	groups      int
	company     company
	telling     uint64 // segment of the last group, 0 before the first
	hopeless    bool   // a failure that only a restart ends
	leaseNoted  int64  // the lease that the main file has
	uptimeNoted int64
	arena       []byte // values of the transaction under way
}

// run is the committer: the only goroutine that changes files. It ends when the queue
// is closed and empty.
func (c *committer) run() {
	defer close(c.store.done)
	for {
		work, save, closed := c.store.queue.next(c.store.opts.SaveInterval)
		switch {
		case work || save == 0 || closed && save > 0:
			if wait := c.forCompany(); wait > 0 {
				c.sleep(wait)
			} else {
				c.commitGroup()
			}
		case closed:
			c.store.checkpointer.saveAll()
			return
		case c.chore():
		default:
			c.rest(save)
		}
	}
}

// forCompany is how long the line still waits for publishers that are about to come back.
func (c *committer) forCompany() time.Duration {
	inLine, ripe := c.store.queue.expect(c.company.expected, c.store.opts.GroupBytes)
	return c.company.wait(inLine, ripe, time.Now())
}

// commitGroup takes one group through.
func (c *committer) commitGroup() {
	if d := c.store.opts.CommitDelay; d > 0 {
		c.gather(d)
	}
	ops, saves := c.store.queue.take(c.store.opts.GroupBytes, c.store.opts.SaveInterval)
	if len(saves) > 0 && len(ops) > 0 && !journals(ops[0]) {
		c.newGroup(nil, saves).run() // cursors go to the journal, these operations do not
		saves = nil
	}
	c.newGroup(ops, saves).run()
	clear(ops)        // the line shares the array, and would keep what is done
	runtime.Gosched() // the answers are written before anything else is done here
	if c.store.checkpointer.pushed() {
		c.store.checkpointer.settleStep()
	}
	if c.groups++; c.groups%choreEvery == 0 {
		c.chore()
	}
}

// gather lets a group grow for the commit delay.
func (c *committer) gather(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.store.closing:
	}
}

// rest waits for work, for the next save (none if negative), or for a retry.
func (c *committer) rest(save time.Duration) {
	wait := save
	if retry, ok := c.retryIn(); ok && (wait < 0 || retry < wait) {
		wait = retry
	}
	if due := c.store.checkpointer.saveIn(); due >= 0 && (wait < 0 || due < wait) {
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

// chore does one bounded step of what waits beside commits, and reports whether
// there was one.
func (c *committer) chore() bool {
	switch {
	case c.failure() != nil:
		return c.repairIfDue()
	case c.store.snapshotter.freezeStep():
		return true
	case c.store.checkpointer.settleStep():
		return true
	case c.store.reclaimer.sweeping:
		if err := c.store.reclaimer.sweep(); err != nil {
			c.store.logger().Warn("giving back pages failed", "error", err)
		}
		return true
	case c.store.allocator.writeAhead():
		return true
	}
	return c.store.reclaimer.compactStep()
}

// commit makes a transaction durable. After an error that leaves the file's state in
// doubt the store refuses changes until it has been repaired.
func (c *committer) commit(tx *bbolt.Tx) error {
	id := tx.ID()
	commit := tx.Commit
	if hook := c.store.opts.hooks.commit; hook != nil {
		commit = func() error { return hook(tx) }
	}
	err := protect(func() error {
		if err := unshareTopics(tx); err != nil {
			return err
		}
		return commit()
	})
	if tx.DB() != nil {
		err = joinRollback(err, tx) // a panic left it open
	}
	if err == nil {
		c.confirmed = uint64(id)
		c.store.commits.Add(1)
		c.store.syncs.Add(syncsPerCommit)
		c.notedMeta()
		return c.store.allocator.measure()
	}
	if errors.Is(err, berrors.ErrMaxSizeReached) {
		return errors.Join(errNoPiece, c.store.allocator.measure())
	}
	err = fmt.Errorf("commit: %w", err)
	c.setFailure(err)
	return err
}

// errNoPiece says that a transaction did not fit into the file. Nothing was written.
var errNoPiece = fmt.Errorf("%w: no piece large enough", edge.ErrStoreFull)

// syncsPerCommit is what bbolt does: the pages, then the meta page that names them.
const syncsPerCommit = 2

// commitAgain commits a transaction that changes nothing. bbolt keeps two states, and a
// start falls back to the older one if the newer is damaged. After commitAgain neither
// refers to a journal segment or a volume that the previous commit has made obsolete.
func (c *committer) commitAgain() error {
	c.store.allocator.makeTail(0)
	err := c.change(func(g *group) error {
		g.changed = true
		// The write gives the new state a root page of its own.
		return putNumber(g.tx.Bucket(bucketMeta), metaLease, c.store.ids.end)
	})
	if isFull(err) {
		return nil // the caller is about to free space
	}
	return err
}
