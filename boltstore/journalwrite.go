package boltstore

import (
	"fmt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/edge"
)

// payloadHeaderSize is the space before a record's changes: the frame header and the time.
const payloadHeaderSize = journal.FrameHeaderSize + 8

// isJournaled reports whether op is written to the journal instead of the main file.
func isJournaled(op operation) bool {
	switch op.(type) {
	case *appendOp, *barrierOp, *saveCursorOp, *deleteCursorOp, *closeOp, *rollOp, *dropProducersOp:
		return true
	}
	return false
}

// beginPayload starts the batch's journal record.
func (g *commitBatch) beginPayload() {
	// The sizes exclude the change headers. Without spare room for those, append would copy the
	// payload.
	g.store.committer.resetPayload(g.appendBytes + g.appendBytes/64 + g.otherBytes + payloadHeaderSize + journal.Padding)
	b := append(g.store.committer.payload[:0], make([]byte, journal.FrameHeaderSize)...)
	g.store.committer.payload = format.AppendRecordTime(b, g.now)
}

// appendChange appends a change to the journal record. body appends the change's body.
func (g *commitBatch) appendChange(kind byte, w *topicDelta, body func(b []byte) []byte) {
	g.store.committer.payload = format.AppendChange(g.store.committer.payload, kind, w.topic.Number, w.meta.Incarnation, body)
}

// writeJournal commits the batch as one journal record.
func (g *commitBatch) writeJournal() error {
	if err := g.writeLargeCursors(); err != nil {
		return err
	}
	g.beginPayload()
	if err := g.applyAll(); err != nil {
		return err
	}
	s := g.store
	for _, c := range g.cursors {
		g.journalCursor(c)
	}
	for _, w := range g.deltas {
		g.journalBlocks(w)
		w.meta.BacklogBytes = w.backlogBytes()
	}
	if len(s.committer.payload) == payloadHeaderSize {
		g.publish() // nothing to write
		return nil
	}
	g.journalTopicHeaders()
	at, number, err := s.table.Journal.Append(s.committer.payload)
	if err != nil {
		if s.table.Journal.Failed() != nil {
			s.committer.setFailure(err)
		}
		return err
	}
	s.commits.Add(1)
	s.syncs.Add(1)
	s.checkpointer.onJournalAppend(at, number, len(s.committer.payload))
	g.setJournalOffset(at)
	g.publish()
	return nil
}

// journalBlocks encodes a topic's pending appends into the journal record.
func (g *commitBatch) journalBlocks(w *topicDelta) {
	for len(w.pending) > 0 {
		ops := w.pending[:min(len(w.pending), format.MaxBlockEntries)]
		w.pending = w.pending[len(ops):]
		first, in := ops[0].position, ops[0].index
		var at int
		g.appendChange(format.ChangeBlock, w, func(b []byte) []byte {
			b = format.AppendBlockPrefix(b, first, len(ops), func(i int) byte { return flagsOf(ops[i]) })
			at = len(b)
			return format.AppendBlock(b, first, in, len(ops), func(i int) (*edge.EntryMetadata, []byte) { return &ops[i].msg.Meta, ops[i].msg.Data })
		})
		w.journalRefs = append(w.journalRefs, index.JournalRef{
			Ledger: first.Ledger, First: first.Entry, Count: int32(len(ops)),
			Offset: int64(at - journal.FrameHeaderSize), Length: int32(len(g.store.committer.payload) - at),
		})
	}
	w.pending = nil
}

// journalRoll records that the open ledger was closed.
func (g *commitBatch) journalRoll(w *topicDelta, old format.LedgerMeta, next int64) {
	g.appendChange(format.ChangeRoll, w, func(b []byte) []byte { return format.AppendRoll(b, &old, next) })
	w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { u.Closed = append(u.Closed, old) })
}

func (g *commitBatch) journalCursor(c cursorWrite) {
	w := g.delta(c.log.Topic)
	name := c.name
	switch {
	case c.state == nil:
		w.deleteMark(name)
		g.appendChange(format.ChangeDeleteCursor, w, func(b []byte) []byte { return format.AppendCursorChange(b, name, nil) })
		w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { u.SetCursor(name, nil) })
	case c.value == nil:
		w.setMark(format.CursorMark{name, c.state.MarkDelete, true})
		g.appendChange(format.ChangeLargeCursor, w, func(b []byte) []byte { return format.AppendCursorChange(b, name, nil) })
		w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { delete(u.Cursors, name) })
	default:
		w.setMark(format.CursorMark{name, c.state.MarkDelete, len(c.value) > format.MaxInlineCursor})
		g.appendChange(format.ChangeCursor, w, func(b []byte) []byte { return format.AppendCursorChange(b, name, c.value) })
		w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { u.SetCursor(name, c.value) })
	}
}

// journalDropProducers records that the named producers were dropped. nil means all.
func (g *commitBatch) journalDropProducers(w *topicDelta, names []string) {
	g.appendChange(format.ChangeDropProducers, w, func(b []byte) []byte { return format.AppendProducers(b, names) })
	w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { u.DropProducers(names) })
}

// writeLargeCursors encodes the batch's cursors. Those that are too large for the journal are
// committed to the main file first, so that the record can refer to them.
func (g *commitBatch) writeLargeCursors() error {
	var big []cursorWrite
	for i := range g.cursors {
		c := &g.cursors[i]
		if c.state == nil {
			continue
		}
		if value, fits := format.EncodeCursor(c.state); fits {
			c.value = value
		} else {
			big = append(big, *c)
		}
	}
	if len(big) == 0 {
		return nil
	}
	g.store.allocator.tryReserve(int64(len(big)) * largeCursorBytes)
	err := g.store.committer.update(func(f *commitBatch) error {
		for _, c := range big {
			if _, err := f.loadDelta(c.log.Topic); err != nil {
				return err
			}
			if err := f.writeCursor(c); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("write large cursor: %w", err)
	}
	return nil
}

// largeCursorBytes estimates the space that an update of a paged cursor needs.
const largeCursorBytes = 64 << 10

// setJournalOffset completes the batch's block references with the location of its record.
func (g *commitBatch) setJournalOffset(at journal.Offset) {
	g.store.committer.lastSegment = at.Segment
	for _, w := range g.deltas {
		if w.hasHeader {
			w.topic.HeaderSegment = at.Segment
		}
		for i := range w.journalRefs {
			w.journalRefs[i].Segment = at.Segment
			w.journalRefs[i].Offset += at.Pos
		}
	}
}

// applyToDirty adds a topic's journaled changes to its dirty state. The caller holds the table's
// mutex.
func (g *commitBatch) applyToDirty(w *topicDelta) {
	s := g.store
	s.table.AddJournalRefs(w.topic, w.journalRefs...)
	if len(w.dirtyUpdates)+len(w.journalRefs) == 0 {
		return
	}
	u := s.table.DirtyOf(w.topic)
	defer func(before int) { s.checkpointer.dirtyMemory += u.Bytes - before }(u.Bytes)
	for _, event := range w.dirtyUpdates {
		event(u)
	}
	uptime := s.uptime()
	for _, ops := range w.sequenced { // excludes appends that precede a drop of their producer
		for _, op := range ops {
			u.AdvanceProducer(&op.msg.Meta, op.msg.Generated, uptime)
		}
	}
}

func flagsOf(op *appendOp) (f byte) {
	if op.msg.Sequenced && op.msg.Meta.Producer != "" {
		f = format.FlagSequenced
		if op.msg.Generated {
			f |= format.FlagGenerated
		}
	}
	return f
}

// journalTopicHeaders adds a header for each topic of the batch that has none in the current
// segment yet. A header has the topic's name, open ledger and mark-delete positions as of before
// the batch.
//
// The headers let recovery rebuild topics from the journal if the main file is lost. Entries and
// acknowledgements that only that file held are not recovered.
func (g *commitBatch) journalTopicHeaders() {
	s := g.store
	turns := s.table.Journal.SegmentAvailable() < int64(len(s.committer.payload)+topicHeaderBytes*len(g.deltas))
	for _, w := range g.deltas {
		if turns || s.committer.lastSegment == 0 || w.topic.HeaderSegment != s.committer.lastSegment {
			g.appendChange(format.ChangeTopicHeader, w, w.appendHeader)
			w.hasHeader = true
		}
	}
}

// topicHeaderBytes estimates the size of a topic header.
const topicHeaderBytes = 256

// appendHeader appends the body of a ChangeTopicHeader.
func (w *topicDelta) appendHeader(b []byte) []byte {
	var marks []format.CursorMark
	if w.log != nil {
		marks = w.log.marks
	}
	return format.AppendTopicHeader(b, w.topic.Name, &w.topic.Meta.Open, marks)
}

// journalDeletions records the batch's topic deletions before the callbacks run, so that a rebuild
// from the journal does not restore those topics.
func (g *commitBatch) journalDeletions() {
	s := g.store
	if !s.serving {
		return
	}
	g.beginPayload()
	for _, w := range g.deltas {
		if w.deleted {
			g.appendChange(format.ChangeDeleteTopic, w, func(b []byte) []byte { return b })
		}
	}
	at, number, err := s.table.Journal.Append(s.committer.payload)
	if err != nil {
		s.logger().Warn("failed to journal a topic deletion; the topic may reappear if the main file is lost", "error", err)
		if s.table.Journal.Failed() != nil {
			s.committer.setFailure(err)
		}
		return
	}
	s.syncs.Add(1)
	s.checkpointer.onJournalAppend(at, number, len(s.committer.payload))
	s.committer.lastSegment = at.Segment
}
