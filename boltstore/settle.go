package boltstore

import (
	"fmt"
	"time"

	"wayside/boltstore/internal/vfs"
	"wayside/edge"
)

// What the journal holds is brought into the files in two ways, both in steps between
// commits. Saving writes what a start would have to find out again: cursors, sequences,
// ledgers and records; it is due when much of that is new, and before a segment can go.
// Filing moves chunks from the oldest segment into the main file, when the journal has
// reached its size; those of ledgers that were trimmed meanwhile never touch it.
const (
	checkpointBytes    = 8 << 20 // of journal between two savings
	checkpointInterval = time.Minute
	checkpointTopics   = 128       // in one transaction
	maxDirtyTopics     = 4096      // topics
	checkpointMemory   = 1 << 20   // bytes of unsaved cursors and sequences that force a saving
	flushBytes         = 512 << 10 // moved in one transaction
	flushTopics        = 64        // in one transaction
	maxJournalBlocks   = 48 << 10
	// maxMergedBlock is where chunks that are put together end, minUnmergedBlock where one is not
	// put together with others.
	maxMergedBlock   = 256 << 10
	minUnmergedBlock = 16 << 10
)

// checkpointer moves what the journal holds into the main file, so that segments can be recycled.
type checkpointer struct {
	store *Store

	lsn             uint64      // commits up to it are saved
	dirtyBytes      int64       // bytes of the journal that are not saved
	dirtyMemory     int         // bytes by which unsaved has grown since the last saving began
	dirtySince      time.Time   // of the first of them
	running         *checkpoint // nil when none is under way
	flushBuf        []byte      // values that are moved
	lastFlushTxID   uint64      // the last bbolt transaction that moved chunks out of the journal
	rotationPending bool        // the main file is to turn over
	retryAt         time.Time   // until then nothing is settled, after a failure
	refillAt        time.Time   // until then no segment is made for acknowledgements alone
}

// checkpointDue reports whether it is time to save.
func (cp *checkpointer) checkpointDue() bool {
	return cp.dirtyBytes >= checkpointBytes || cp.dirtyBytes > 0 && time.Since(cp.dirtySince) >= checkpointInterval || len(cp.store.table.Dirty) >= maxDirtyTopics || cp.dirtyMemory >= checkpointMemory
}

// nextCheckpointIn is how long it is until then, negative for ever. After a failure of the store it
// comes with the repair.
func (cp *checkpointer) nextCheckpointIn() time.Duration {
	if cp.dirtyBytes == 0 || cp.store.committer.failure() != nil {
		return -1
	}
	return max(0, checkpointInterval-time.Since(cp.dirtySince), time.Until(cp.retryAt))
}

// flushDue reports whether chunks have to leave the journal.
func (cp *checkpointer) flushDue() bool {
	return cp.store.table.Journal.UsedBytes() > cp.store.opts.JournalBytes || cp.store.table.JournalBlocks > maxJournalBlocks
}

// urgent reports whether settling cannot wait until the store is quiet.
func (cp *checkpointer) urgent() bool {
	return cp.rotationPending || cp.running != nil || cp.dirtyBytes >= 2*checkpointBytes || cp.dirtyMemory >= checkpointMemory || cp.flushDue()
}

// step does one step of saving or filing, if one is due, and reports whether it did.
func (cp *checkpointer) step() (did bool) {
	if cp.store.committer.failure() != nil || time.Now().Before(cp.retryAt) {
		return false
	}
	var err error
	if cp.rotationPending {
		did, err = cp.flushPartialStep()
	}
	switch {
	case did || err != nil:
	case cp.running != nil || cp.checkpointDue():
		did, err = true, cp.checkpointStep()
	case cp.flushDue():
		did, err = cp.flushStep()
	}
	if err != nil {
		cp.retryAt = time.Now().Add(checkpointBackoff)
		cp.store.logger().Warn("bringing the journal into the files failed", "error", err)
		return false
	}
	return did
}

// checkpointBackoff is how long settling waits after a failure.
const checkpointBackoff = time.Second

// checkpointAll leaves nothing for a replay.
func (cp *checkpointer) checkpointAll() {
	if cp.store.committer.failure() != nil {
		return
	}
	for len(cp.store.table.Dirty) > 0 || cp.running != nil {
		if err := cp.checkpointStep(); err != nil {
			cp.store.logger().Warn("state stays in the journal", "error", err)
			return
		}
		if cp.running == nil && cp.store.table.DirtyQuarantined() != nil {
			return
		}
	}
}

// prepareSegment sees to it that appends leave acknowledgements some room even if the disk
// gives no further segment.
func (cp *checkpointer) prepareSegment(appends int) error {
	reserve := cp.store.opts.JournalSegment / 8
	if cp.store.table.Journal.Available() >= int64(appends)+reserve {
		return nil
	}
	err := cp.store.table.Journal.Prepare()
	for i := 0; i < maxStepsWhenFull && vfs.IsFull(err) && cp.freeDiskSpace(); i++ {
		err = cp.store.table.Journal.Prepare()
	}
	if vfs.IsFull(err) {
		return fmt.Errorf("%w: no room for another segment of the journal: %w", edge.ErrStoreFull, err)
	}
	return nil
}

// freeDiskSpace gives something of the disk back for another segment: what the main file has
// written ahead, or what the oldest segment takes once nothing in it is needed. It reports
// whether it did some of that.
func (cp *checkpointer) freeDiskSpace() bool {
	if cp.store.allocator.shrink(cp.store.allocator.space.step) {
		return true
	}
	did, err := cp.flushStep()
	return did && err == nil
}

// refillReserve sees to it that acknowledgements go on in a full store to which nobody
// appends: once half of their reserve is used up, another segment is made for them.
func (cp *checkpointer) refillReserve() {
	if cp.store.table.Journal.Available() >= cp.store.opts.JournalSegment/16 || time.Now().Before(cp.refillAt) {
		return
	}
	if cp.prepareSegment(0) != nil {
		cp.refillAt = time.Now().Add(fullBackoff)
	}
}

// reserveJournal says why appends have no room in the journal.
func (cp *checkpointer) reserveJournal(appends int) error {
	if appends == 0 {
		cp.refillReserve()
		return nil
	}
	if err := cp.prepareSegment(appends); err != nil {
		return err
	}
	limit := cp.store.opts.JournalBytes + 2*max(cp.store.opts.JournalSegment, int64(appends))
	for range maxStepsWhenFull {
		if cp.store.table.Journal.UsedBytes() <= limit {
			return nil
		}
		if !cp.step() {
			break
		}
	}
	// What is only behind, or has its oldest segment in a reader's hands, catches up.
	if cp.store.committer.failure() == nil && !time.Now().Before(cp.retryAt) {
		limit *= 2
	}
	// A single oversized segment can be released only after an append has started the next.
	if cp.store.table.Journal.UsedBytes() <= limit || len(cp.store.table.Journal.Segments()) == 1 {
		return nil
	}
	return fmt.Errorf("%w: the journal takes %d bytes and cannot be brought into the files", edge.ErrStoreFull, cp.store.table.Journal.UsedBytes())
}
