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

// cursorWrite is a batch's final change to one cursor. A nil state deletes the cursor.
type cursorWrite struct {
	log      *topicLog
	name     string
	getState func() edge.CursorState
	state    *edge.CursorState
	value    []byte // state encoded for the journal; nil if too large
}

// addCursorSave adds a cursor save to the batch, replacing any earlier change to that cursor.
func (cb *commitBatch) addCursorSave(l *topicLog, name string, getState func() edge.CursorState) {
	cb.addCursorWrite(cursorWrite{log: l, name: name, getState: getState})
}

func (cb *commitBatch) addCursorWrite(c cursorWrite) {
	id := cursorID{c.log, c.name}
	if i, ok := cb.cursorIndex[id]; ok {
		cb.cursors[i] = c
		return
	}
	if cb.cursorIndex == nil {
		cb.cursorIndex = map[cursorID]int{}
	}
	cb.cursorIndex[id] = len(cb.cursors)
	cb.cursors = append(cb.cursors, c)
}

type cursorID struct {
	log  *topicLog
	name string
}

// collectCursors calls each cursor's getState once, outside any lock or transaction.
func (cb *commitBatch) collectCursors() {
	for i := range cb.cursors {
		if c := &cb.cursors[i]; c.getState != nil {
			s := c.getState()
			c.state = &s
		}
	}
}

// cursorWeight is the size that a cursor operation counts toward the batch limit.
const cursorWeight = 256

// saveCursorOp is a cursor save with a completion callback.
type saveCursorOp struct {
	topicLog *topicLog
	name     string
	state    func() edge.CursorState
	done     func(error)
}

// SaveCursor implements edge.Log.
func (l *topicLog) SaveCursor(name string, state func() edge.CursorState, done func(error)) {
	if done == nil {
		l.store.queue.markDirty(l, name, state)
		return
	}
	l.store.queue.put(&saveCursorOp{l, name, state, done})
}

func (op *saveCursorOp) log() *topicLog { return op.topicLog }

func (op *saveCursorOp) size() int { return cursorWeight }

func (op *saveCursorOp) apply(*commitBatch) error { return nil }

func (op *saveCursorOp) finish(err error) { callDone(op.done, err) }

func (op *saveCursorOp) prepare(cb *commitBatch) error {
	if err := op.topicLog.checkUsable("save cursor"); err != nil {
		return err
	}
	cb.addCursorSave(op.topicLog, op.name, op.state)
	return nil
}

// deleteCursorOp removes a cursor.
type deleteCursorOp struct {
	topicLog *topicLog
	name     string
	done     func(error)
}

// DeleteCursor implements edge.Log.
func (l *topicLog) DeleteCursor(name string, done func(error)) {
	l.store.queue.putDelete(&deleteCursorOp{l, name, done})
}

func (op *deleteCursorOp) log() *topicLog { return op.topicLog }

func (op *deleteCursorOp) size() int { return cursorWeight }

func (op *deleteCursorOp) apply(*commitBatch) error { return nil }

func (op *deleteCursorOp) finish(err error) { callDone(op.done, err) }

func (op *deleteCursorOp) prepare(cb *commitBatch) error {
	if err := op.topicLog.checkUsable("delete cursor"); err != nil {
		return err
	}
	cb.addCursorWrite(cursorWrite{log: op.topicLog, name: op.name})
	return nil
}

// writeCursor saves or deletes one cursor in the transaction.
func (cb *commitBatch) writeCursor(c cursorWrite) error {
	td := cb.delta(c.log.Topic)
	if td.deleted {
		return nil
	}
	b, err := cb.bucket(td.topic)
	if err != nil {
		return err
	}
	if c.state == nil {
		td.deleteMark(c.name)
		err = format.DeleteCursor(b, c.name)
	} else {
		_, fits := format.EncodeCursor(c.state)
		err = format.PutCursor(b, td.topic.Number, c.name, c.state)
		td.setMark(format.NewCursorMark(c.name, c.state, !fits))
	}
	if err != nil {
		return fmt.Errorf("cursor %q of %s: %w", c.name, td.topic.Name, err)
	}
	return nil
}

func (td *topicDelta) setMark(m format.CursorMark) {
	marks := td.cursorMarks()
	i, ok := format.FindCursorMark(marks, m.Name)
	if !ok {
		marks = slices.Insert(marks, i, m)
	}
	marks[i] = m
	td.marks = marks
}

func (td *topicDelta) deleteMark(name string) {
	marks := td.cursorMarks()
	if i, ok := format.FindCursorMark(marks, name); ok {
		td.marks = slices.Delete(marks, i, i+1)
	}
}

// loadMarks reads the mark-delete positions of a topic's cursors.
func loadMarks(topic *bbolt.Bucket, key uint64, v *index.View) (marks []format.CursorMark, err error) {
	err = format.EachCursor(topic, key, func(name string, s edge.CursorState, err error) {
		i, _ := format.FindCursorMark(marks, name)
		marks = slices.Insert(marks, i, format.NewCursorMark(name, new(v.UsableCursor(s, err)), false))
	})
	return marks, err
}

// Cursors implements edge.Store.
func (s *Store) Cursors(name edge.TopicName) (map[string]edge.CursorState, error) {
	s.table.Mu.RLock()
	t := s.table.Topics[name]
	s.table.Mu.RUnlock()
	states := map[string]edge.CursorState{}
	if t == nil {
		return states, nil
	}
	err := s.table.EachCursor(t, func(name string, c edge.CursorState, err error) {
		if !errors.Is(err, edge.ErrCorrupt) {
			states[name] = c
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cursors of %s: %w", name, err)
	}
	return states, nil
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
		l.store.logger().Error("subscription state is damaged; delivery restarts at the first message", "topic", l.Topic.Name.String(), "subscription", name)
	}
	return states, nil
}
