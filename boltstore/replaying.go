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
	o.Read = rc.store.table.medium.readAt
	if rc.store.table.log, err = journal.Open(o); err != nil {
		return err
	}
	for _, what := range rc.store.table.log.Damage() {
		rc.store.remark("journal: " + what)
		rc.store.doubtful = true
	}
	if rc.store.table.log.EndLost() {
		rc.store.loss.noteUncounted()
	}
	if rc.bereft {
		if err := rc.rebuild(); err != nil {
			return err
		}
	}
	if err := rc.replay(); err != nil {
		return err
	}
	if rc.store.table.log.Torn() {
		rc.store.loss.tornCommit = true
		rc.store.logger().Info("discarded an incomplete last commit of the journal, which is normal after a power cut", "commit", rc.store.table.log.Next())
	}
	if err := rc.store.checkpointer.startLog(); isFull(err) {
		rc.store.logger().Warn("disk is full: all is served, nothing is taken until there is space", "error", err)
	} else if err != nil {
		return err
	}
	if err := rc.store.checkpointer.saveReplayed(); !isFull(err) {
		return err
	}
	return nil // it is in memory, and saved when there is space
}

// saveReplayed saves until the main file knows every commit of the journal.
func (cp *checkpointer) saveReplayed() error {
	for len(cp.store.table.unsaved) > 0 || cp.saving != nil || cp.settled+1 < cp.store.table.log.Next() {
		if err := cp.saveStep(); err != nil {
			return err
		}
	}
	return nil
}

// startLog goes on in a new segment of the journal, for which a full disk is given back all
// but what a commit takes.
func (cp *checkpointer) startLog() error {
	err := cp.store.table.log.Start()
	if isFull(err) && cp.store.allocator.cutTail(commitPages*pageSize) {
		err = cp.store.table.log.Start()
	}
	return err
}

// fileAll empties the journal.
func (cp *checkpointer) fileAll() error {
	for len(cp.store.table.loosened) > 0 {
		if cp.turning {
			if _, err := cp.finishStep(); err != nil {
				return err
			}
			continue
		}
		if err := cp.file(cp.store.table.looseTopics(math.MaxUint64), math.MaxUint64); err != nil {
			return err
		}
	}
	return cp.releaseFiled()
}

// removeJournal moves the journal's contents into the main file and deletes its files. The
// store accepts no appends or cursor changes afterwards.
func (cp *checkpointer) removeJournal() error {
	if err := cp.saveReplayed(); err != nil {
		return err
	}
	if err := cp.fileAll(); err != nil {
		return err
	}
	if err := cp.store.table.log.Remove(); err != nil {
		return err
	}
	cp.settled = 0
	return cp.store.committer.change(func(g *group) error {
		g.changed = true
		return g.tx.Bucket(bucketMeta).Delete(metaSettled)
	})
}

// releaseFiled gives back all segments but the current one, when the main file knows all
// that is in them: the next start need not meet what is damaged there.
func (cp *checkpointer) releaseFiled() error {
	list := cp.store.table.log.Segments()
	if len(list) == 0 || len(cp.store.table.unsaved) > 0 || cp.saving != nil || cp.settled+1 < cp.store.table.log.Next() || cp.store.committer.failure() != nil {
		return nil
	}
	if err := cp.store.committer.commitAgain(); err != nil {
		return err
	}
	for _, number := range list[:len(list)-1] {
		delete(cp.store.table.ends, number)
	}
	return cp.store.table.log.Release(list[len(list)-1])
}

// replay brings the journal into the table, and notes what is missing from it.
func (rc *recovery) replay() error {
	result, err := rc.store.table.replayJournal(replayOptions{settled: rc.store.checkpointer.settled, uptime: rc.store.uptimeBase, intactCursors: rc.intactCursors, logger: rc.store.logger()})
	if err != nil {
		return err
	}
	for _, gap := range result.gaps {
		rc.store.remark(fmt.Sprintf("the journal has lost %s: what they brought is missing", gap))
		rc.store.doubtful = true
		rc.store.loss.noteUncounted()
	}
	rc.suspect = rc.suspect || result.corrupt
	if result.nextLedger > 0 {
		rc.store.ids.start(result.nextLedger)
	}
	rc.store.active = 0
	for _, t := range rc.store.table.topics {
		rc.store.active += b2i(t.rec.open.span.Entries() > 0)
	}
	return nil
}

// replayOptions describe the main file that the journal is replayed over.
type replayOptions struct {
	settled uint64 // the last record whose state is in the main file
	uptime  int64  // the store's uptime in seconds, which dates producer sequences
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

// replaying applies journal records to a table.
type replaying struct {
	table  *table
	opts   replayOptions
	result replayResult
	topics map[uint64]*topic
	now    int64 // time of the last intact group, ms since 1970
}

// replayJournal applies the journal to the topics that were loaded from the main file. It changes no file.
func (tb *table) replayJournal(o replayOptions) (result replayResult, err error) {
	r := replaying{table: tb, opts: o, topics: map[uint64]*topic{}}
	for _, t := range tb.topics {
		r.topics[t.key] = t
	}
	if r.result.gaps, err = tb.log.Replay(o.settled, r.group); err != nil {
		return result, err
	}
	for t := range o.intactCursors {
		if tb.topics[t.name] == t {
			tb.unsavedOf(t) // saving recounts its cursors
		}
	}
	return r.result, nil
}

func (r *replaying) group(g journal.Group) error {
	// If cursors were lost, the main file does not know what the settled groups hold.
	fresh := g.Rotten || g.Commit > r.opts.settled || len(r.opts.intactCursors) > 0
	apply := func(c change) {
		if t := r.topics[c.topic]; t != nil && sameFamily(t.rec.birth, c.birth) { // else it was deleted
			r.apply(t, c, fresh, g.At)
		}
	}
	if g.Rotten {
		r.result.corrupt = true
		carveChunks(g.Data, apply)
		return nil
	}
	r.table.ends[g.At.Segment] = g.Commit
	r.now = recordTime(g.Data)
	if err := eachChange(g.Data, apply); err != nil {
		r.opts.logger.Error("a group of the journal cannot be understood", "commit", g.Commit)
	}
	return nil
}

// apply applies one change of the record at an offset. If the main file knows it, only its chunk counts.
func (r *replaying) apply(t *topic, c change, fresh bool, at journal.Place) {
	if c.kind == recordChunk {
		r.chunk(t, c, fresh, at)
		return
	}
	if !fresh {
		return
	}
	u := r.table.unsavedOf(t)
	switch c.kind {
	case recordRoll:
		if closed, next, ok := c.roll(); ok {
			r.roll(t, closed, next, r.now)
		}
	case recordTopic:
		if _, open, marks, ok := c.topicHeader(); ok {
			r.catchUp(t, open)
			r.restoreCursors(t, marks)
		}
	case recordCursor, recordGone:
		if name, state, ok := c.cursor(); ok {
			u.cursor(name, state)
		}
	case recordBig:
		if name, _, ok := c.cursor(); ok {
			delete(u.cursors, name)
		}
	case recordForget:
		u.forget(c.producers())
	}
}

// roll closes a topic's open ledger, if the main file does not know that.
func (r *replaying) roll(t *topic, old place, next, now int64) {
	if r.catchUp(t, old); t.rec.open.span.Ledger == old.span.Ledger {
		r.catchUp(t, old.following(next, now))
	}
}

// catchUp advances t to a state of its open ledger that the journal has recorded. If groups
// before that are lost, it leaves a hole in the indexes, which relinkLedgers fills.
func (r *replaying) catchUp(t *topic, to place) {
	open := &t.rec.open
	switch {
	case to.span.Ledger == open.span.Ledger && to.span.Last >= open.span.Last && to.span.Entries() > 0:
		open.span, open.newest = to.span, to.newest
	case to.span.Ledger > open.span.Ledger:
		if open.span.Entries() > 0 {
			u := r.table.unsavedOf(t)
			u.closed = append(u.closed, *open)
			t.rec.closed++
			t.rec.tail = open.span.End()
		}
		*open, open.file = to, noFile
		r.result.nextLedger = max(r.result.nextLedger, to.span.Ledger+1)
	}
}

// restoreCursors recreates cursors that the main file has lost, at their recorded positions.
func (r *replaying) restoreCursors(t *topic, marks []mark) {
	intact, lost := r.opts.intactCursors[t]
	u := r.table.unsavedOf(t)
	for _, m := range marks {
		if _, newer := u.cursors[m.name]; lost && !intact[m.name] && !newer {
			value, _ := encodeCursor(&edge.CursorState{MarkDelete: m.at})
			u.cursor(m.name, value)
		}
	}
}

// chunk notes where a chunk lies, and what its entries changed.
func (r *replaying) chunk(t *topic, in change, fresh bool, at journal.Place) {
	c, flags, err := in.chunk()
	if err != nil {
		r.opts.logger.Error("entries in the journal are damaged and lost", "topic", t.name.String(), "error", err)
		return
	}
	if n := len(t.loose); n > 0 && !t.loose[n-1].last().Less(edge.Position{Ledger: c.ledger, Entry: c.first}) {
		return // carved from an earlier use of the segment
	}
	l := looseChunk{
		ledger: c.ledger, first: c.first, count: int32(c.count),
		segment: at.Segment, offset: at.Offset + in.offset + int64(len(in.body)-c.value.size()), length: int32(c.value.size()),
	}
	if rec := &t.rec; !l.last().Less(rec.filed) && rec.floor.Less(l.last()) {
		r.table.loosen(t, l)
	}
	if fresh {
		r.entries(t, &c, flags, r.now)
	}
}

// entries counts those of a chunk.
func (r *replaying) entries(t *topic, c *chunk, flags []byte, now int64) {
	u := r.table.unsavedOf(t)
	open := &t.rec.open
	if c.ledger > open.span.Ledger {
		// The roll record is lost. Assume one message for each entry in between.
		next := open.following(c.ledger, now)
		skipped := max(int64(c.index)-c.first-next.span.MessagesBefore, 0)
		next.span.MessagesBefore += skipped
		next.span.EntriesBefore += skipped
		r.catchUp(t, next)
	}
	grows := c.ledger == open.span.Ledger && c.last() > open.span.Last
	if grows && open.span.Entries() == 0 {
		open.newest = math.MinInt64
	}
	walk := c.at(c.first)
	for i := 0; walk.more(); i++ {
		f, ok := walk.read()
		if !ok {
			continue
		}
		e, err := c.open(f)
		if err != nil {
			continue
		}
		if grows && f.entry > open.span.Last {
			open.span.Bytes += int64(len(e.Data))
			open.span.LastTime = e.Meta.PublishTime
			open.newest = max(open.newest, e.Meta.PublishTime)
		}
		if flag := flags[min(i, len(flags)-1)]; flag&flagSequenced != 0 {
			u.note(&e.Meta, flag&flagGenerated != 0, r.opts.uptime)
		}
	}
	if grows {
		open.span.Last = c.last()
		open.span.Messages = int64(c.index+c.messages) - open.span.MessagesBefore
		t.rec.lastAppend = now
	}
}
