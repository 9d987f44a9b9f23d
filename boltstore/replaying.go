package boltstore

import (
	"fmt"
	"math"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
)

// openJournal replays what the main file does not know, and saves it.
func (rc *recovery) openJournal() error {
	o := journal.DefaultOptions()
	o.Dir, o.Logger, o.SegmentBytes = rc.store.opts.Path, rc.store.opts.Logger, rc.store.opts.JournalSegment
	o.Sync = rc.store.opts.hooks.sync
	var err error
	o.Read = rc.store.table.Retrier.ReadAt
	if rc.store.table.Journal, err = journal.Open(o); err != nil {
		return err
	}
	for _, what := range rc.store.table.Journal.Damage() {
		rc.store.addRecoveryNote("journal: " + what)
		rc.store.mayHaveLostCommits = true
	}
	if rc.store.table.Journal.EndLost() {
		rc.store.loss.addUncounted()
	}
	if rc.metadataLost {
		if err := rc.rebuild(); err != nil {
			return err
		}
	}
	if err := rc.replay(); err != nil {
		return err
	}
	if rc.store.table.Journal.Torn() {
		rc.store.loss.tornCommit = true
		rc.store.logger().Info("discarded an incomplete last commit of the journal, which is normal after a power cut", "commit", rc.store.table.Journal.NextLSN())
	}
	if err := rc.store.checkpointer.startJournal(); vfs.IsFull(err) {
		rc.store.logger().Warn("disk is full: all is served, nothing is taken until there is space", "error", err)
	} else if err != nil {
		return err
	}
	if err := rc.store.checkpointer.checkpointReplayed(); !vfs.IsFull(err) {
		return err
	}
	return nil // it is in memory, and saved when there is space
}

// checkpointReplayed saves until the main file knows every commit of the journal.
func (cp *checkpointer) checkpointReplayed() error {
	for len(cp.store.table.Dirty) > 0 || cp.running != nil || cp.lsn+1 < cp.store.table.Journal.NextLSN() {
		if err := cp.checkpointStep(); err != nil {
			return err
		}
	}
	return nil
}

// startJournal goes on in a new segment of the journal, for which a full disk is given back all
// but what a commit takes.
func (cp *checkpointer) startJournal() error {
	err := cp.store.table.Journal.Start()
	if vfs.IsFull(err) && cp.store.allocator.shrink(commitPages*boltfile.PageSize) {
		err = cp.store.table.Journal.Start()
	}
	return err
}

// flushAll empties the journal.
func (cp *checkpointer) flushAll() error {
	for len(cp.store.table.Unflushed) > 0 {
		if cp.rotationPending {
			if _, err := cp.flushPartialStep(); err != nil {
				return err
			}
			continue
		}
		if err := cp.flushTopics(cp.store.table.UnflushedTopics(math.MaxUint64, flushTopics), math.MaxUint64); err != nil {
			return err
		}
	}
	return cp.releaseFlushed()
}

// removeJournal moves the journal's contents into the main file and deletes its files. The
// store accepts no appends or cursor changes afterwards.
func (cp *checkpointer) removeJournal() error {
	if err := cp.checkpointReplayed(); err != nil {
		return err
	}
	if err := cp.flushAll(); err != nil {
		return err
	}
	if err := cp.store.table.Journal.Remove(); err != nil {
		return err
	}
	cp.lsn = 0
	return cp.store.committer.update(func(g *commitBatch) error {
		g.changed = true
		return format.DeleteKey(g.tx.Bucket(format.BucketMeta), format.KeyCheckpoint)
	})
}

// releaseFlushed gives back all segments but the current one, when the main file knows all
// that is in them: the next start need not meet what is damaged there.
func (cp *checkpointer) releaseFlushed() error {
	list := cp.store.table.Journal.Segments()
	if len(list) == 0 || len(cp.store.table.Dirty) > 0 || cp.running != nil || cp.lsn+1 < cp.store.table.Journal.NextLSN() || cp.store.committer.failure() != nil {
		return nil
	}
	if err := cp.store.committer.commitEmpty(); err != nil {
		return err
	}
	for _, number := range list[:len(list)-1] {
		delete(cp.store.table.LastLSN, number)
	}
	return cp.store.table.Journal.Release(list[len(list)-1])
}

// replay brings the journal into the table, and notes what is missing from it.
func (rc *recovery) replay() error {
	result, err := rc.store.table.Replay(index.ReplayOptions{Checkpoint: rc.store.checkpointer.lsn, Uptime: rc.store.uptimeBase, IntactCursors: rc.intactCursors, Logger: rc.store.logger()})
	if err != nil {
		return err
	}
	for _, gap := range result.Gaps {
		rc.store.addRecoveryNote(fmt.Sprintf("the journal has lost %s: what they brought is missing", gap))
		rc.store.mayHaveLostCommits = true
		rc.store.loss.addUncounted()
	}
	rc.needsAudit = rc.needsAudit || result.Corrupt
	if result.NextLedger > 0 {
		rc.store.ids.SkipTo(result.NextLedger)
	}
	rc.store.activeTopics = 0
	for _, t := range rc.store.table.Topics {
		rc.store.activeTopics += boolToInt(t.Meta.Open.Info.Entries() > 0)
	}
	return nil
}
