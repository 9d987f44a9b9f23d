package boltstore

import (
	"fmt"
	"maps"
	"time"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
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

// checkpoint is one under way.
type checkpoint struct {
	upTo   uint64
	topics []*index.Topic
}

// onJournalAppend counts what a commit brought to the journal.
func (cp *checkpointer) onJournalAppend(at journal.Offset, number uint64, bytes int) {
	if cp.dirtyBytes == 0 {
		cp.dirtySince = time.Now()
	}
	cp.dirtyBytes += int64(bytes)
	cp.store.table.LastLSN[at.Segment] = number
}

// checkpointStep saves some topics. The step after the last of them notes how far the main
// file knows everything.
func (cp *checkpointer) checkpointStep() error {
	if cp.running == nil {
		cp.running = &checkpoint{upTo: cp.store.table.Journal.NextLSN() - 1}
		for t := range cp.store.table.Dirty {
			cp.running.topics = append(cp.running.topics, t)
		}
		cp.dirtyBytes, cp.dirtyMemory = 0, 0
	}
	v := cp.running
	n := min(len(v.topics), checkpointTopics)
	batch := v.topics[:n]
	last := n == len(v.topics)
	cp.store.allocator.tryReserve(int64(n) * cursorBytes)
	err := cp.store.committer.updateSkippingCorrupt(func(g *commitBatch, at **index.Topic) error {
		for _, *at = range batch {
			if err := g.checkpointTopic(*at); err != nil {
				return err
			}
		}
		*at = nil
		if cp.store.table.DirtyQuarantined() != nil {
			v.upTo = cp.lsn // the next start has to replay what follows
		}
		if !last {
			return nil
		}
		g.changed = true
		return format.PutNumber(g.tx.Bucket(format.BucketMeta), format.KeyCheckpoint, int64(v.upTo))
	})
	if err != nil {
		cp.running = nil
		cp.dirtyBytes = max(cp.dirtyBytes, 1)
		return fmt.Errorf("save state of topics: %w", err)
	}
	v.topics = v.topics[n:]
	if last {
		cp.lsn, cp.running = v.upTo, nil
		cp.store.committer.payload = nil // so that an idle store does not keep the memory of a burst
	}
	return nil
}

// checkpointTopic brings a topic's record up to date, and all that writeDirtyState does.
func (g *commitBatch) checkpointTopic(t *index.Topic) error {
	if g.store.table.Topics[t.Name] != t || t.QuarantineErr != nil {
		return nil
	}
	w, err := g.loadDelta(t)
	if err == nil && g.store.logs[t] == nil { // nobody has counted its cursors
		w.marks, w.marksChanged = w.log.marks, true
	}
	return err
}

// writeDirtyState writes what the main file does not know of a topic, but for its record and
// its chunks, into a transaction.
func (g *commitBatch) writeDirtyState(t *index.Topic) error {
	s := g.store
	u := s.table.Dirty[t]
	if u == nil || g.checkpointed[t] {
		return nil
	}
	b, err := g.bucket(t)
	if err != nil {
		return err
	}
	w := g.delta(t)
	for i := range u.Closed {
		p := &u.Closed[i]
		if !w.meta.LastTrimmed.Less(p.Info.End()) {
			continue // trimmed
		}
		if err := format.PutLedger(b, t.Number, p); err != nil {
			return err
		}
	}
	if err := g.writeDirtyCursors(t, u); err != nil {
		return err
	}
	if g.checkpointed == nil {
		g.checkpointed = map[*index.Topic]bool{}
	}
	g.checkpointed[t] = true
	if err := g.writeDirtyProducers(w, u); err != nil {
		return err
	}
	g.onCommit = append(g.onCommit, func() {
		s.table.Mu.Lock()
		defer s.table.Mu.Unlock()
		delete(s.table.Dirty, t)
	})
	return nil
}

func (g *commitBatch) writeDirtyCursors(t *index.Topic, u *index.DirtyState) error {
	b, err := g.bucket(t)
	if err == nil { // reads the topic's page, so that corruption in it is attributed to t
		_, err = format.EnsureBucket(b, format.BucketCursors)
	}
	if err != nil {
		return err
	}
	for name, value := range u.Cursors {
		var state edge.CursorState
		if value == nil {
			err = format.DeleteCursor(b, name)
		} else if state, err = format.DecodeCursor(value); err == nil {
			err = format.PutCursor(b, t.Number, name, &state)
		}
		if err != nil {
			return fmt.Errorf("cursor %q of %s: %w", name, t.Name, err)
		}
	}
	return nil
}

func (g *commitBatch) writeDirtyProducers(w *topicDelta, u *index.DirtyState) error {
	if !u.DroppedAll && len(u.Dropped)+len(u.Producers) == 0 {
		return nil
	}
	if u.DroppedAll {
		if err := g.dropAllProducers(w); err != nil {
			return err
		}
	}
	b, err := g.subBucket(w.topic, format.BucketProducers)
	if err == nil {
		err = dropProducers(w, b, maps.Keys(u.Dropped))
	}
	if err != nil {
		return err
	}
	for name, q := range u.Producers {
		if v := b.Get([]byte(name)); v == nil {
			w.meta.Producers++
		} else if old, err := format.DecodeProducer(format.UnkeyCRC(w.topic.Number, []byte(name), v)); err == nil {
			q.Highest = max(q.Highest, old.Highest)
		}
		if err := format.PutKeyed(b, w.topic.Number, []byte(name), q.Encode()); err != nil {
			return fmt.Errorf("sequence of %s: %w", w.topic.Name, err)
		}
	}
	if w.meta.Producers > edge.MaxSequences {
		return g.evictProducers(w, b)
	}
	return nil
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
