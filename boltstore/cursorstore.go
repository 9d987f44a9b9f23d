package boltstore

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/edge"
)

// writeCursor saves or deletes one cursor in the transaction.
func (g *commitBatch) writeCursor(c cursorWrite) error {
	w := g.delta(c.log.Topic)
	if w.deleted {
		return nil
	}
	b, err := g.bucket(w.topic)
	if err != nil {
		return err
	}
	if c.state == nil {
		w.deleteMark(c.name)
		err = format.DeleteCursor(b, c.name)
	} else {
		_, fits := format.EncodeCursor(c.state)
		err = format.PutCursor(b, w.topic.Number, c.name, c.state)
		w.setMark(format.CursorMark{c.name, c.state.MarkDelete, !fits})
	}
	if err != nil {
		return fmt.Errorf("cursor %q of %s: %w", c.name, w.topic.Name, err)
	}
	return nil
}

func (w *topicDelta) setMark(m format.CursorMark) {
	marks := w.cursorMarks()
	i, ok := format.FindCursorMark(marks, m.Name)
	if !ok {
		marks = slices.Insert(marks, i, m)
	}
	marks[i] = m
	w.marks = marks
}

func (w *topicDelta) deleteMark(name string) {
	marks := w.cursorMarks()
	if i, ok := format.FindCursorMark(marks, name); ok {
		w.marks = slices.Delete(marks, i, i+1)
	}
}

// loadMarks reads where a topic's cursors stand.
func loadMarks(topic *bbolt.Bucket, key uint64, v *index.View) (marks []format.CursorMark, err error) {
	err = format.EachCursor(topic, key, func(name string, s edge.CursorState, err error) {
		i, _ := format.FindCursorMark(marks, name)
		marks = slices.Insert(marks, i, format.CursorMark{Name: name, MarkDelete: v.UsableCursor(s, err).MarkDelete})
	})
	return marks, err
}

// Cursors implements edge.Log.
func (l *topicLog) Cursors() (map[string]edge.CursorState, error) {
	states := map[string]edge.CursorState{}
	damaged := map[string]error{}
	err := l.store.table.EachCursor(l.Topic, func(name string, s edge.CursorState, err error) {
		states[name] = l.CurrentView().UsableCursor(s, err)
		if err != nil {
			damaged[name] = err
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cursors of %s: %w", l.Topic.Name, err)
	}
	for name, err := range damaged {
		l.store.loss.addMetadata(l.Topic.Name.String() + " subscription " + name)
		if errors.Is(err, format.ErrPendingLost) {
			l.store.logger().Error("pending set is corrupt; acknowledged parts of batches will be redelivered", "topic", l.Topic.Name.String(), "subscription", name)
			continue
		}
		l.store.logger().Error("subscription state is damaged, it starts again at the first message", "topic", l.Topic.Name.String(), "subscription", name)
	}
	return states, nil
}
