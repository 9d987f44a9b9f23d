package boltstore

import (
	"fmt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/edge"
)

// payloadHeaderSize is what stands before the records: room for the journal's own head, the time.
const payloadHeaderSize = journal.FrameHeaderSize + 8

// isJournaled reports whether operations of this kind go to the journal.
func isJournaled(op operation) bool {
	switch op.(type) {
	case *appendOp, *barrierOp, *saveCursorOp, *deleteCursorOp, *closeOp, *rollOp, *dropProducersOp:
		return true
	}
	return false
}

// beginPayload starts the payload of a group.
func (g *commitBatch) beginPayload() {
	// The sizes exclude the headers of records. Without spare room for those, append would copy the payload.
	g.store.committer.resetPayload(g.appendBytes + g.appendBytes/64 + g.otherBytes + payloadHeaderSize + journal.Padding)
	b := append(g.store.committer.payload[:0], make([]byte, journal.FrameHeaderSize)...)
	g.store.committer.payload = format.AppendRecordTime(b, g.now)
}

// AppendChange appends one to the payload. body appends its body.
func (g *commitBatch) appendChange(kind byte, w *topicDelta, body func(b []byte) []byte) {
	g.store.committer.payload = format.AppendChange(g.store.committer.payload, kind, w.topic.Number, w.meta.Incarnation, body)
}

// writeJournal makes a group durable by the journal.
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
		g.publish() // nothing that has to be kept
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

// JournalBlocks moves the pending appends of a topic into the payload.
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

// journalRoll notes that the open ledger was closed.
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

// journalDropProducers notes that producers' names are forgotten, all for nil.
func (g *commitBatch) journalDropProducers(w *topicDelta, names []string) {
	g.appendChange(format.ChangeDropProducers, w, func(b []byte) []byte { return format.AppendProducers(b, names) })
	w.dirtyUpdates = append(w.dirtyUpdates, func(u *index.DirtyState) { u.DropProducers(names) })
}

// writeLargeCursors writes states that are too large for the journal into the main file
// first, so that a record can say that they are there.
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
		return fmt.Errorf("large cursor: %w", err)
	}
	return nil
}

// largeCursorBytes is about what a state in pages changes in a file.
const largeCursorBytes = 64 << 10

// setJournalOffset notes where a group lies.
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

// applyToDirty notes in memory what the main file does not know yet. It is a part of publish.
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
	for _, ops := range w.sequenced { // of names that were forgotten, those behind it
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

// Every segment of the journal tells the names of the topics that it has records of, so
// that topics whose main file was lost come back with what the journal has of them:
// ChangeTopicHeader is told once in a segment, with the topic as it stood before that group.
// Entries that lay in the lost file are lost, and acknowledgements that were only there are
// forgotten. Deletions are told too, or what was deleted not long ago would come back.
//
// Its body is the four parts of the name, the open ledger, and names and mark-deletes of
// cursors, as far as maxHeaderCursors allows.

// journalTopicHeaders adds to the payload what its segment does not tell yet.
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

// topicHeaderBytes is about what is told of a topic.
const topicHeaderBytes = 256

// appendHeader appends the body of a ChangeTopicHeader.
func (w *topicDelta) appendHeader(b []byte) []byte {
	var marks []format.CursorMark
	if w.log != nil {
		marks = w.log.marks
	}
	return format.AppendTopicHeader(b, w.topic.Name, &w.topic.Meta.Open, marks)
}

// journalDeletions tells which topics the group has deleted, before anybody is answered.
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
		s.logger().Warn("a deletion is not in the journal: the topic would come back if the main file were lost", "error", err)
		if s.table.Journal.Failed() != nil {
			s.committer.setFailure(err)
		}
		return
	}
	s.syncs.Add(1)
	s.checkpointer.onJournalAppend(at, number, len(s.committer.payload))
	s.committer.lastSegment = at.Segment
}
