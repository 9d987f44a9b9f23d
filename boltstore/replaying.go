package boltstore

import (
	"fmt"
	"log/slog"
	"math"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// openJournal replays what the main file does not know, and saves it.
func (rc *recovery) openJournal() error {
	o := journal.DefaultOptions()
	o.Dir, o.Logger, o.SegmentBytes = rc.store.opts.Path, rc.store.opts.Logger, rc.store.opts.JournalSegment
	o.Sync = rc.store.opts.hooks.sync
	var err error
	o.Read = rc.store.table.retrier.readAt
	if rc.store.table.journal, err = journal.Open(o); err != nil {
		return err
	}
	for _, what := range rc.store.table.journal.Damage() {
		rc.store.addRecoveryNote("journal: " + what)
		rc.store.mayHaveLostCommits = true
	}
	if rc.store.table.journal.EndLost() {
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
	if rc.store.table.journal.Torn() {
		rc.store.loss.tornCommit = true
		rc.store.logger().Info("discarded an incomplete last commit of the journal, which is normal after a power cut", "commit", rc.store.table.journal.NextLSN())
	}
	if err := rc.store.checkpointer.startJournal(); isFull(err) {
		rc.store.logger().Warn("disk is full: all is served, nothing is taken until there is space", "error", err)
	} else if err != nil {
		return err
	}
	if err := rc.store.checkpointer.checkpointReplayed(); !isFull(err) {
		return err
	}
	return nil // it is in memory, and saved when there is space
}

// checkpointReplayed saves until the main file knows every commit of the journal.
func (cp *checkpointer) checkpointReplayed() error {
	for len(cp.store.table.dirty) > 0 || cp.running != nil || cp.lsn+1 < cp.store.table.journal.NextLSN() {
		if err := cp.checkpointStep(); err != nil {
			return err
		}
	}
	return nil
}

// startJournal goes on in a new segment of the journal, for which a full disk is given back all
// but what a commit takes.
func (cp *checkpointer) startJournal() error {
	err := cp.store.table.journal.Start()
	if isFull(err) && cp.store.allocator.shrink(commitPages*pageSize) {
		err = cp.store.table.journal.Start()
	}
	return err
}

// flushAll empties the journal.
func (cp *checkpointer) flushAll() error {
	for len(cp.store.table.unflushed) > 0 {
		if cp.rotationPending {
			if _, err := cp.flushPartialStep(); err != nil {
				return err
			}
			continue
		}
		if err := cp.flushTopics(cp.store.table.unflushedTopics(math.MaxUint64, flushTopics), math.MaxUint64); err != nil {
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
	if err := cp.store.table.journal.Remove(); err != nil {
		return err
	}
	cp.lsn = 0
	return cp.store.committer.update(func(g *commitBatch) error {
		g.changed = true
		return deleteKey(g.tx.Bucket(bucketMeta), keyCheckpoint)
	})
}

// releaseFlushed gives back all segments but the current one, when the main file knows all
// that is in them: the next start need not meet what is damaged there.
func (cp *checkpointer) releaseFlushed() error {
	list := cp.store.table.journal.Segments()
	if len(list) == 0 || len(cp.store.table.dirty) > 0 || cp.running != nil || cp.lsn+1 < cp.store.table.journal.NextLSN() || cp.store.committer.failure() != nil {
		return nil
	}
	if err := cp.store.committer.commitEmpty(); err != nil {
		return err
	}
	for _, number := range list[:len(list)-1] {
		delete(cp.store.table.lastLSN, number)
	}
	return cp.store.table.journal.Release(list[len(list)-1])
}

// replay brings the journal into the table, and notes what is missing from it.
func (rc *recovery) replay() error {
	result, err := rc.store.table.replay(replayOptions{checkpoint: rc.store.checkpointer.lsn, uptime: rc.store.uptimeBase, intactCursors: rc.intactCursors, logger: rc.store.logger()})
	if err != nil {
		return err
	}
	for _, gap := range result.gaps {
		rc.store.addRecoveryNote(fmt.Sprintf("the journal has lost %s: what they brought is missing", gap))
		rc.store.mayHaveLostCommits = true
		rc.store.loss.addUncounted()
	}
	rc.needsAudit = rc.needsAudit || result.corrupt
	if result.nextLedger > 0 {
		rc.store.ids.skipTo(result.nextLedger)
	}
	rc.store.activeTopics = 0
	for _, t := range rc.store.table.topics {
		rc.store.activeTopics += boolToInt(t.meta.open.info.Entries() > 0)
	}
	return nil
}

// replayOptions describe the main file that the journal is replayed over.
type replayOptions struct {
	checkpoint uint64 // the last record whose state is in the main file
	uptime     int64  // the store's uptime in seconds, which dates producer sequences
	// intactCursors holds, for each topic with lost or corrupt cursors, the names of the others.
	// If it is not empty, all records are applied, to restore as many cursors as possible.
	intactCursors map[*topic]map[string]bool
	logger        *slog.Logger
}

// replayResult is what a replay has found besides the state of topics.
type replayResult struct {
	gaps       []journal.Gap // records that are missing
	corrupt    bool          // corrupt data was skipped
	nextLedger int64         // above all ledger IDs that only the journal knows; 0 if there are none
}

// replayer applies journal records to a table.
type replayer struct {
	table  *table
	opts   replayOptions
	result replayResult
	topics map[uint64]*topic
	now    int64 // time of the last intact group, ms since 1970
}

// replay applies the journal to the topics that were loaded from the main file. It changes no file.
func (tb *table) replay(o replayOptions) (result replayResult, err error) {
	r := replayer{table: tb, opts: o, topics: map[uint64]*topic{}}
	for _, t := range tb.topics {
		r.topics[t.number] = t
	}
	if r.result.gaps, err = tb.journal.Replay(o.checkpoint, r.record); err != nil {
		return result, err
	}
	for t := range o.intactCursors {
		if tb.topics[t.name] == t {
			tb.dirtyOf(t) // saving recounts its cursors
		}
	}
	return r.result, nil
}

func (r *replayer) record(g journal.Record) error {
	// If cursors were lost, the main file does not know what the settled groups hold.
	fresh := g.Corrupt || g.LSN > r.opts.checkpoint || len(r.opts.intactCursors) > 0
	apply := func(c change) {
		if t := r.topics[c.topic]; t != nil && sameLineage(t.meta.incarnation, c.incarnation) { // else it was deleted
			r.apply(t, c, fresh, g.At)
		}
	}
	if g.Corrupt {
		r.result.corrupt = true
		carveBlocks(g.Data, apply)
		return nil
	}
	r.table.lastLSN[g.At.Segment] = g.LSN
	r.now = recordTime(g.Data)
	if err := eachChange(g.Data, apply); err != nil {
		r.opts.logger.Error("a group of the journal cannot be understood", "commit", g.LSN)
	}
	return nil
}

// apply applies one change of the record at an offset. If the main file knows it, only its chunk counts.
func (r *replayer) apply(t *topic, c change, fresh bool, at journal.Offset) {
	if c.kind == changeBlock {
		r.applyBlock(t, c, fresh, at)
		return
	}
	if !fresh {
		return
	}
	u := r.table.dirtyOf(t)
	switch c.kind {
	case changeRoll:
		if closed, next, ok := c.roll(); ok {
			r.roll(t, closed, next, r.now)
		}
	case changeTopicHeader:
		if _, open, marks, ok := c.topicHeader(); ok {
			r.catchUp(t, open)
			r.restoreCursors(t, marks)
		}
	case changeCursor, changeDeleteCursor:
		if name, state, ok := c.cursor(); ok {
			u.setCursor(name, state)
		}
	case changeLargeCursor:
		if name, _, ok := c.cursor(); ok {
			delete(u.cursors, name)
		}
	case changeDropProducers:
		u.dropProducers(c.producers())
	}
}

// roll closes a topic's open ledger, if the main file does not know that.
func (r *replayer) roll(t *topic, old ledgerMeta, next, now int64) {
	if r.catchUp(t, old); t.meta.open.info.Ledger == old.info.Ledger {
		r.catchUp(t, old.next(next, now))
	}
}

// catchUp advances t to a state of its open ledger that the journal has recorded. If groups
// before that are lost, it leaves a hole in the indexes, which relinkLedgers fills.
func (r *replayer) catchUp(t *topic, to ledgerMeta) {
	open := &t.meta.open
	switch {
	case to.info.Ledger == open.info.Ledger && to.info.Last >= open.info.Last && to.info.Entries() > 0:
		open.info, open.maxPublishTime = to.info, to.maxPublishTime
	case to.info.Ledger > open.info.Ledger:
		if open.info.Entries() > 0 {
			u := r.table.dirtyOf(t)
			u.closed = append(u.closed, *open)
			t.meta.closedLedgers++
			t.meta.lastClosed = open.info.End()
		}
		*open, open.file = to, noFile
		r.result.nextLedger = max(r.result.nextLedger, to.info.Ledger+1)
	}
}

// restoreCursors recreates cursors that the main file has lost, at their recorded positions.
func (r *replayer) restoreCursors(t *topic, marks []cursorMark) {
	intact, lost := r.opts.intactCursors[t]
	u := r.table.dirtyOf(t)
	for _, m := range marks {
		if _, newer := u.cursors[m.name]; lost && !intact[m.name] && !newer {
			value, _ := encodeCursor(&edge.CursorState{MarkDelete: m.markDelete})
			u.setCursor(m.name, value)
		}
	}
}

// applyBlock notes where a chunk lies, and what its entries changed.
func (r *replayer) applyBlock(t *topic, in change, fresh bool, at journal.Offset) {
	c, flags, err := in.block()
	if err != nil {
		r.opts.logger.Error("entries in the journal are damaged and lost", "topic", t.name.String(), "error", err)
		return
	}
	if n := len(t.journalRefs); n > 0 && !t.journalRefs[n-1].last().Less(edge.Position{Ledger: c.ledger, Entry: c.firstEntry}) {
		return // carved from an earlier use of the segment
	}
	l := journalRef{
		ledger: c.ledger, first: c.firstEntry, count: int32(c.count),
		segment: at.Segment, offset: at.Pos + in.offset + int64(len(in.body)-c.value.size()), length: int32(c.value.size()),
	}
	if meta := &t.meta; !l.last().Less(meta.flushedTo) && meta.lastTrimmed.Less(l.last()) {
		r.table.addJournalRefs(t, l)
	}
	if fresh {
		r.applyEntries(t, &c, flags, r.now)
	}
}

// applyEntries counts those of a chunk.
func (r *replayer) applyEntries(t *topic, c *block, flags []byte, now int64) {
	u := r.table.dirtyOf(t)
	open := &t.meta.open
	if c.ledger > open.info.Ledger {
		// The roll record is lost. Assume one message for each entry in between.
		next := open.next(c.ledger, now)
		skipped := max(int64(c.firstIndex)-c.firstEntry-next.info.MessagesBefore, 0)
		next.info.MessagesBefore += skipped
		next.info.EntriesBefore += skipped
		r.catchUp(t, next)
	}
	grows := c.ledger == open.info.Ledger && c.lastEntry() > open.info.Last
	if grows && open.info.Entries() == 0 {
		open.maxPublishTime = math.MinInt64
	}
	walk := c.framesFrom(c.firstEntry)
	for i := 0; walk.more(); i++ {
		f, ok := walk.readFrame()
		if !ok {
			continue
		}
		e, err := c.decode(f)
		if err != nil {
			continue
		}
		if grows && f.entry > open.info.Last {
			open.info.Bytes += int64(len(e.Data))
			open.info.LastTime = e.Meta.PublishTime
			open.maxPublishTime = max(open.maxPublishTime, e.Meta.PublishTime)
		}
		if flag := flags[min(i, len(flags)-1)]; flag&flagSequenced != 0 {
			u.advanceProducer(&e.Meta, flag&flagGenerated != 0, r.opts.uptime)
		}
	}
	if grows {
		open.info.Last = c.lastEntry()
		open.info.Messages = int64(c.firstIndex+c.messages) - open.info.MessagesBefore
		t.meta.lastAppend = now
	}
}
