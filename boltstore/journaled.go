package boltstore

import (
	"fmt"
	"slices"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// groupHead is what stands before the records: room for the journal's own head, the time.
const groupHead = journal.FrameHead + 8

// journals reports whether operations of this kind go to the journal.
func journals(op operation) bool {
	switch op.(type) {
	case *appendOp, *barrierOp, *saveCursorOp, *deleteCursorOp, *closeOp, *rollOp, *dropSequencesOp:
		return true
	}
	return false
}

// beginPayload starts the payload of a group.
func (g *group) beginPayload() {
	// The sizes exclude the headers of records. Without spare room for those, append would copy the payload.
	g.store.committer.resetArena(g.appends + g.appends/64 + g.others + groupHead + journal.Padding)
	b := append(g.store.committer.arena[:0], make([]byte, journal.FrameHead)...)
	g.store.committer.arena = appendRecordTime(b, g.now)
}

// record appends one to the payload. body appends its body.
func (g *group) record(kind byte, w *touch, body func(b []byte) []byte) {
	g.store.committer.arena = appendChange(g.store.committer.arena, kind, w.topic.key, w.rec.birth, body)
}

// journalGroup makes a group durable by the journal.
func (g *group) journalGroup() error {
	if err := g.fileBigCursors(); err != nil {
		return err
	}
	g.beginPayload()
	if err := g.applyAll(); err != nil {
		return err
	}
	s := g.store
	for _, c := range g.cursors {
		g.recordCursor(c)
	}
	for _, w := range g.touched {
		g.recordChunk(w)
		w.rec.live = w.liveBytes()
	}
	if len(s.committer.arena) == groupHead {
		g.publish() // nothing that has to be kept
		return nil
	}
	g.tellTopics()
	at, number, err := s.table.log.Append(s.committer.arena)
	if err != nil {
		if s.table.log.Failed() != nil {
			s.committer.setFailure(err)
		}
		return err
	}
	s.commits.Add(1)
	s.syncs.Add(1)
	s.checkpointer.noteCommit(at, number, len(s.committer.arena))
	g.place(at)
	g.publish()
	return nil
}

// recordChunk moves the pending appends of a topic into the payload.
func (g *group) recordChunk(w *touch) {
	for len(w.pending) > 0 {
		ops := w.pending[:min(len(w.pending), maxChunkEntries)]
		w.pending = w.pending[len(ops):]
		first, index := ops[0].at, ops[0].n
		var at int
		g.record(recordChunk, w, func(b []byte) []byte {
			b = appendChunkPrefix(b, first, len(ops), func(i int) byte { return flagsOf(ops[i]) })
			at = len(b)
			return appendChunk(b, first, index, len(ops), func(i int) (*edge.EntryMetadata, []byte) { return &ops[i].m.Meta, ops[i].m.Data })
		})
		w.chunks = append(w.chunks, looseChunk{
			ledger: first.Ledger, first: first.Entry, count: int32(len(ops)),
			offset: int64(at - journal.FrameHead), length: int32(len(g.store.committer.arena) - at),
		})
	}
	w.pending = nil
}

// recordRoll notes that the open ledger was closed.
func (g *group) recordRoll(w *touch, old place, next int64) {
	g.record(recordRoll, w, func(b []byte) []byte { return appendRoll(b, &old, next) })
	w.events = append(w.events, func(u *unsaved) { u.closed = append(u.closed, old) })
}

func (g *group) recordCursor(c cursorWrite) {
	w := g.touch(c.led.topic)
	name := c.name
	switch {
	case c.state == nil:
		w.unmark(name)
		g.record(recordGone, w, func(b []byte) []byte { return appendCursorChange(b, name, nil) })
		w.events = append(w.events, func(u *unsaved) { u.cursor(name, nil) })
	case c.value == nil:
		w.mark(mark{name, c.state.MarkDelete, true})
		g.record(recordBig, w, func(b []byte) []byte { return appendCursorChange(b, name, nil) })
		w.events = append(w.events, func(u *unsaved) { delete(u.cursors, name) })
	default:
		w.mark(mark{name, c.state.MarkDelete, len(c.value) > cursorInline})
		g.record(recordCursor, w, func(b []byte) []byte { return appendCursorChange(b, name, c.value) })
		w.events = append(w.events, func(u *unsaved) { u.cursor(name, c.value) })
	}
}

// recordForget notes that producers' names are forgotten, all for nil.
func (g *group) recordForget(w *touch, names []string) {
	g.record(recordForget, w, func(b []byte) []byte { return appendProducers(b, names) })
	w.events = append(w.events, func(u *unsaved) { u.forget(names) })
}

// fileBigCursors writes states that are too large for the journal into the main file
// first, so that a record can say that they are there.
func (g *group) fileBigCursors() error {
	var big []cursorWrite
	for i := range g.cursors {
		c := &g.cursors[i]
		if c.state == nil {
			continue
		}
		if value, fits := encodeCursor(c.state); fits {
			c.value = value
		} else {
			big = append(big, *c)
		}
	}
	if len(big) == 0 {
		return nil
	}
	g.store.allocator.makeTail(int64(len(big)) * bigCursor)
	err := g.store.committer.change(func(f *group) error {
		for _, c := range big {
			if _, err := f.touchAny(c.led.topic); err != nil {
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

// bigCursor is about what a state in pages changes in a file.
const bigCursor = 64 << 10

// place notes where a group lies.
func (g *group) place(at journal.Place) {
	g.store.committer.telling = at.Segment
	for _, w := range g.touched {
		if w.told {
			w.topic.told = at.Segment
		}
		for i := range w.chunks {
			w.chunks[i].segment = at.Segment
			w.chunks[i].offset += at.Offset
		}
	}
}

// keep notes in memory what the main file does not know yet. It is a part of publish.
func (g *group) keep(w *touch) {
	s := g.store
	s.table.loosen(w.topic, w.chunks...)
	if len(w.events)+len(w.chunks) == 0 {
		return
	}
	u := s.table.unsavedOf(w.topic)
	defer func(before int) { s.checkpointer.freshMemory += u.bytes - before }(u.bytes)
	for _, event := range w.events {
		event(u)
	}
	uptime := s.uptime()
	for _, ops := range w.sequenced { // of names that were forgotten, those behind it
		for _, op := range ops {
			u.note(&op.m.Meta, op.m.Generated, uptime)
		}
	}
}

// tighten removes the first n of a topic's loose chunks.
func (tb *table) tighten(t *topic, n int) {
	tb.loose -= n
	if t.loose = slices.Clone(t.loose[n:]); len(t.loose) == 0 {
		t.loose = nil
		delete(tb.loosened, t)
	}
}

func flagsOf(op *appendOp) (f byte) {
	if op.m.Sequenced && op.m.Meta.Producer != "" {
		f = flagSequenced
		if op.m.Generated {
			f |= flagGenerated
		}
	}
	return f
}

// loosen adds chunks that lie in the journal to a topic.
func (tb *table) loosen(t *topic, chunks ...looseChunk) {
	if len(chunks) > 0 {
		tb.loose += len(chunks)
		t.loose = append(t.loose, chunks...)
		tb.loosened[t] = struct{}{}
	}
}
