package boltstore

import (
	"fmt"
	"time"

	"wayside/edge"
)

// What the journal holds is brought into the files in two ways, both in steps between
// commits. Saving writes what a start would have to find out again: cursors, sequences,
// ledgers and records; it is due when much of that is new, and before a segment can go.
// Filing moves chunks from the oldest segment into the main file, when the journal has
// reached its size; those of ledgers that were trimmed meanwhile never touch it.
const (
	saveBytes  = 8 << 20 // of journal between two savings
	saveAfter  = time.Minute
	saveTopics = 128       // in one transaction
	maxUnsaved = 4096      // topics
	saveMemory = 1 << 20   // bytes of unsaved cursors and sequences that force a saving
	fileBytes  = 512 << 10 // moved in one transaction
	fileTopics = 64        // in one transaction
	maxLoose   = 48 << 10
	// mergedBytes is where chunks that are put together end, wholeBytes where one is not
	// put together with others.
	mergedBytes = 256 << 10
	wholeBytes  = 16 << 10
)

// checkpointer moves what the journal holds into the main file, so that segments can be recycled.
type checkpointer struct {
	store *Store

	settled     uint64    // commits up to it are saved
	fresh       int64     // bytes of the journal that are not saved
	freshMemory int       // bytes by which unsaved has grown since the last saving began
	since       time.Time // of the first of them
	saving      *saving   // nil when none is under way
	filing      []byte    // values that are moved
	filedAt     uint64    // the last bbolt transaction that moved chunks out of the journal
	turning     bool      // the main file is to turn over
	pause       time.Time // until then nothing is settled, after a failure
	refill      time.Time // until then no segment is made for acknowledgements alone
}

// saveDue reports whether it is time to save.
func (cp *checkpointer) saveDue() bool {
	return cp.fresh >= saveBytes || cp.fresh > 0 && time.Since(cp.since) >= saveAfter || len(cp.store.table.unsaved) >= maxUnsaved || cp.freshMemory >= saveMemory
}

// saveIn is how long it is until then, negative for ever. After a failure of the store it
// comes with the repair.
func (cp *checkpointer) saveIn() time.Duration {
	if cp.fresh == 0 || cp.store.committer.failure() != nil {
		return -1
	}
	return max(0, saveAfter-time.Since(cp.since), time.Until(cp.pause))
}

// fileDue reports whether chunks have to leave the journal.
func (cp *checkpointer) fileDue() bool {
	return cp.store.table.log.Used() > cp.store.opts.JournalBytes || cp.store.table.loose > maxLoose
}

// pushed reports whether settling cannot wait until the store is quiet.
func (cp *checkpointer) pushed() bool {
	return cp.turning || cp.saving != nil || cp.fresh >= 2*saveBytes || cp.freshMemory >= saveMemory || cp.fileDue()
}

// settleStep does one step of saving or filing, if one is due, and reports whether it did.
func (cp *checkpointer) settleStep() (did bool) {
	if cp.store.committer.failure() != nil || time.Now().Before(cp.pause) {
		return false
	}
	var err error
	if cp.turning {
		did, err = cp.finishStep()
	}
	switch {
	case did || err != nil:
	case cp.saving != nil || cp.saveDue():
		did, err = true, cp.saveStep()
	case cp.fileDue():
		did, err = cp.fileStep()
	}
	if err != nil {
		cp.pause = time.Now().Add(settlePause)
		cp.store.logger().Warn("bringing the journal into the files failed", "error", err)
		return false
	}
	return did
}

// settlePause is how long settling waits after a failure.
const settlePause = time.Second

// saveAll leaves nothing for a replay.
func (cp *checkpointer) saveAll() {
	if cp.store.committer.failure() != nil {
		return
	}
	for len(cp.store.table.unsaved) > 0 || cp.saving != nil {
		if err := cp.saveStep(); err != nil {
			cp.store.logger().Warn("state stays in the journal", "error", err)
			return
		}
		if cp.saving == nil && cp.store.table.unsavedQuarantined() != nil {
			return
		}
	}
}

// roomAhead sees to it that appends leave acknowledgements some room even if the disk
// gives no further segment.
func (cp *checkpointer) roomAhead(appends int) error {
	reserve := cp.store.opts.JournalSegment / 8
	if cp.store.table.log.Room() >= int64(appends)+reserve {
		return nil
	}
	err := cp.store.table.log.Prepare()
	for i := 0; i < sweepsWhenFull && isFull(err) && cp.giveWay(); i++ {
		err = cp.store.table.log.Prepare()
	}
	if isFull(err) {
		return fmt.Errorf("%w: no room for another segment of the journal: %w", edge.ErrStoreFull, err)
	}
	return nil
}

// giveWay gives something of the disk back for another segment: what the main file has
// written ahead, or what the oldest segment takes once nothing in it is needed. It reports
// whether it did some of that.
func (cp *checkpointer) giveWay() bool {
	if cp.store.allocator.cutTail(cp.store.allocator.space.step) {
		return true
	}
	did, err := cp.fileStep()
	return did && err == nil
}

// refillReserve sees to it that acknowledgements go on in a full store to which nobody
// appends: once half of their reserve is used up, another segment is made for them.
func (cp *checkpointer) refillReserve() {
	if cp.store.table.log.Room() >= cp.store.opts.JournalSegment/16 || time.Now().Before(cp.refill) {
		return
	}
	if cp.roomAhead(0) != nil {
		cp.refill = time.Now().Add(fullBackoff)
	}
}

// journalRoom says why appends have no room in the journal.
func (cp *checkpointer) journalRoom(appends int) error {
	if appends == 0 {
		cp.refillReserve()
		return nil
	}
	if err := cp.roomAhead(appends); err != nil {
		return err
	}
	limit := cp.store.opts.JournalBytes + 2*max(cp.store.opts.JournalSegment, int64(appends))
	for range sweepsWhenFull {
		if cp.store.table.log.Used() <= limit {
			return nil
		}
		if !cp.settleStep() {
			break
		}
	}
	// What is only behind, or has its oldest segment in a reader's hands, catches up.
	if cp.store.committer.failure() == nil && !time.Now().Before(cp.pause) {
		limit *= 2
	}
	// A single oversized segment can be released only after an append has started the next.
	if cp.store.table.log.Used() <= limit || len(cp.store.table.log.Segments()) == 1 {
		return nil
	}
	return fmt.Errorf("%w: the journal takes %d bytes and cannot be brought into the files", edge.ErrStoreFull, cp.store.table.log.Used())
}
