package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/edge"
)

// writeCursor saves or deletes one cursor in the transaction.
func (g *commitBatch) writeCursor(c cursorWrite) error {
	w := g.delta(c.log.topic)
	if w.deleted {
		return nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	if c.state == nil {
		w.deleteMark(c.name)
		err = deleteCursor(b, c.name)
	} else {
		_, fits := encodeCursor(c.state)
		err = putCursor(b, w.topic.number, c.name, c.state)
		w.setMark(cursorMark{c.name, c.state.MarkDelete, !fits})
	}
	if err != nil {
		return fmt.Errorf("cursor %q of %s: %w", c.name, w.topic.name, err)
	}
	return nil
}

func (w *topicDelta) setMark(m cursorMark) {
	marks := w.cursorMarks()
	i, ok := findCursorMark(marks, m.name)
	if !ok {
		marks = slices.Insert(marks, i, m)
	}
	marks[i] = m
	w.marks = marks
}

func (w *topicDelta) deleteMark(name string) {
	marks := w.cursorMarks()
	if i, ok := findCursorMark(marks, name); ok {
		w.marks = slices.Delete(marks, i, i+1)
	}
}

// eachCursor visits the states of a topic's cursors, those that only the journal has and
// the others from the main file.
func (tb *table) eachCursor(t *topic, visit func(name string, c edge.CursorState, err error)) error {
	newer := tb.dirtyCursors(t) // before the file is read
	return tb.viewTopic(t, func(b *bbolt.Bucket) error { return eachNewestCursor(b, t.number, newer, visit) })
}

// eachNewestCursor is like eachCursor, but prefers the encoded states in newer, which come from
// the journal. A nil state there marks a deleted cursor.
func eachNewestCursor[B bucketReader[B]](b B, topic uint64, newer map[string][]byte, visit func(name string, c edge.CursorState, err error)) error {
	for name, value := range newer {
		if value != nil { // else it was deleted
			c, err := decodeCursor(value)
			visit(name, c, err)
		}
	}
	return eachCursor(b, topic, func(name string, c edge.CursorState, err error) {
		if _, ok := newer[name]; !ok {
			visit(name, c, err)
		}
	})
}

// usableCursor makes a state that was read usable: a damaged one starts again at the topic's
// first entry, since delivering twice is better than losing, and none stands before
// the floor.
func (v *view) usableCursor(s edge.CursorState, err error) edge.CursorState {
	if errors.Is(err, edge.ErrCorrupt) {
		return edge.CursorState{MarkDelete: edge.Max(v.ledgers.Start(), v.lastTrimmed)}
	}
	return s.AdvancedTo(v.lastTrimmed)
}

// loadMarks reads where a topic's cursors stand.
func loadMarks(topic *bbolt.Bucket, key uint64, v *view) (marks []cursorMark, err error) {
	err = eachCursor(topic, key, func(name string, s edge.CursorState, err error) {
		i, _ := findCursorMark(marks, name)
		marks = slices.Insert(marks, i, cursorMark{name: name, markDelete: v.usableCursor(s, err).MarkDelete})
	})
	return marks, err
}

// Cursors implements edge.Log.
func (l *topicLog) Cursors() (map[string]edge.CursorState, error) {
	states := map[string]edge.CursorState{}
	damaged := map[string]error{}
	err := l.store.table.eachCursor(l.topic, func(name string, s edge.CursorState, err error) {
		states[name] = l.currentView().usableCursor(s, err)
		if err != nil {
			damaged[name] = err
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cursors of %s: %w", l.topic.name, err)
	}
	for name, err := range damaged {
		l.store.loss.addMetadata(l.topic.name.String() + " subscription " + name)
		if errors.Is(err, errPendingLost) {
			l.store.logger().Error("pending set is corrupt; acknowledged parts of batches will be redelivered", "topic", l.topic.name.String(), "subscription", name)
			continue
		}
		l.store.logger().Error("subscription state is damaged, it starts again at the first message", "topic", l.topic.name.String(), "subscription", name)
	}
	return states, nil
}
